//! Programs that run tasks. Whatever happens, a task is started once at most, and an outcome that
//! was acknowledged stays.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::client::{Board, on};
use super::records::Started;
use crate::Network;
use crate::task::{Claimed, Outcome, State, TaskError, Tasks};

/// How often a claim that is in doubt is repeated at most.
const CLAIMS_MAX: u32 = 4;

pub(super) async fn work(board: Board, network: Network, mut chance: StdRng, think_ms: u64) {
    let tasks = Tasks::new(&network, "tasks");
    while !on(&board).stopped {
        let ms = chance.random_range(0..=10 * think_ms);
        tokio::time::sleep(Duration::from_millis(ms)).await;
        let newest = on(&board).cells.max(1);
        let number = chance.random_range(newest.saturating_sub(3)..newest);
        run(&board, &tasks, number, chance.random_range(1..=CLAIMS_MAX)).await;
    }
}

async fn run(board: &Board, tasks: &Tasks, number: u32, claims: u32) {
    let task = tasks.task(format!("task-{number}"));
    let claim = tasks.new_claim_id();
    let mut claims_left = claims;
    loop {
        match task.claim_as(claim).await {
            Ok(Claimed::Here(_)) => break,
            Ok(_) => return,
            Err(TaskError::InDoubt(_)) if claims_left > 1 => claims_left -= 1,
            Err(TaskError::InDoubt(_)) => return,
            Err(TaskError::Offline | TaskError::NetworkDown | TaskError::Busy) => return,
            Err(error) => panic!("a claim of a task: {error}"),
        }
    }
    {
        let mut shared = on(board);
        let has_succeeded = false;
        let start = Started { has_succeeded };
        if let Some(first) = shared.started.insert(number, start) {
            let wrong = format!("task {number} was started by {first:?} and by {claim}");
            shared.wrong.push(wrong);
        }
    }
    match task.finish(claim, Outcome::SUCCESS).await {
        Ok(_) => {
            if let Some(started) = on(board).started.get_mut(&number) {
                started.has_succeeded = true;
            }
        }
        Err(TaskError::Offline | TaskError::NetworkDown | TaskError::Busy) => {}
        Err(error) => panic!("the end of a task: {error}"),
    }
}

/// All is well: every node finds what was acknowledged.
pub(super) async fn check(board: &Board, network: &Network) -> Result<(), String> {
    let started = on(board).started.clone();
    let tasks = Tasks::new(network, "tasks");
    let found = tasks.list().await;
    let found = found.map_err(|error| format!("tasks cannot be read: {error}"))?;
    for (number, started) in started {
        let name = format!("task-{number}");
        let status = found.iter().find(|status| status.name == name);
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
