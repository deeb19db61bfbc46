//! The task workload. Under any faults, a task starts at most once, and an acknowledged outcome is
//! never lost.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::client::{SharedState, lock_state};
use super::records::StartedTask;
use super::states::checked;
use crate::Network;
use crate::task::{Claimed, Outcome, State, TaskError, Tasks};

/// The maximum number of attempts for a claim that is in doubt.
const CLAIMS_MAX: u32 = 4;

pub(super) async fn run_task_worker(
    state: SharedState,
    network: Network,
    mut rng: StdRng,
    think_ms: u64,
) {
    let tasks = Tasks::new(&network, "tasks");
    while !lock_state(&state).stopped {
        let ms = rng.random_range(0..=10 * think_ms);
        tokio::time::sleep(Duration::from_millis(ms)).await;
        let newest = lock_state(&state).cells.max(1);
        let number = rng.random_range(newest.saturating_sub(3)..newest);
        run_task(
            &state,
            &network,
            &tasks,
            number,
            rng.random_range(1..=CLAIMS_MAX),
        )
        .await;
    }
}

async fn run_task(state: &SharedState, network: &Network, tasks: &Tasks, number: u32, claims: u32) {
    let task = tasks.task(format!("task-{number}"));
    let claim = tasks.new_claim_id();
    let mut claims_left = claims;
    loop {
        match checked(network, task.claim_as(claim).await) {
            Ok(Claimed::Here(_)) => break,
            Ok(_) => return,
            Err(TaskError::InDoubt(_)) if claims_left > 1 => claims_left -= 1,
            Err(TaskError::InDoubt(_)) => return,
            Err(error) if is_unconfirmed(&error) => return,
            Err(error) => panic!("a claim of a task: {error}"),
        }
    }
    {
        let mut shared = lock_state(state);
        let has_succeeded = false;
        let start = StartedTask { has_succeeded };
        if let Some(first) = shared.started.insert(number, start) {
            let violation = format!("task {number} was started by {first:?} and by {claim}");
            shared.violations.push(violation);
        }
    }
    match checked(network, task.finish(claim, Outcome::SUCCESS).await) {
        Ok(_) => {
            if let Some(started) = lock_state(state).started.get_mut(&number) {
                started.has_succeeded = true;
            }
        }
        Err(error) if is_unconfirmed(&error) => {}
        Err(error) => panic!("finishing a task: {error}"),
    }
}

/// Checks, after healing, that a node sees every started task and every acknowledged success.
pub(super) async fn check(state: &SharedState, network: &Network) -> Result<(), String> {
    let started = lock_state(state).started.clone();
    let tasks = Tasks::new(network, "tasks");
    let statuses = tasks.list().await;
    let statuses = statuses.map_err(|error| format!("tasks cannot be read: {error}"))?;
    for (number, started) in started {
        let name = format!("task-{number}");
        let status = statuses.iter().find(|status| status.name == name);
        let is_lost = match status {
            None => true,
            Some(status) => started.has_succeeded && status.state != State::Succeeded,
        };
        if is_lost {
            return Err(format!("task {number}, {started:?}, is now {status:?}"));
        }
    }
    Ok(())
}

/// Returns whether a fault of the simulation can make a call end with `error`.
fn is_unconfirmed(error: &TaskError) -> bool {
    error.is_retryable() || matches!(error, TaskError::Refused(_) | TaskError::NetworkDown)
}
