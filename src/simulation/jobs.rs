//! The job workload: workers race for the ticks of one job. Under any faults, a tick starts at most
//! once, ticks start in order, and an acknowledged success is never lost.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::client::{SharedState, lock_state};
use super::records::StartedTick;
use crate::Network;
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::job::{ClaimResult, JobId, Jobs, Slot, State, Tick};

const JOB: &str = r#"{
    "schedule": "* * * * * *", "api": "https://example.com/", "type": "AT_MOST_ONCE",
    "isRecurring": true
}"#;

/// How many of the latest ticks are checked. It is half of the executions that a job is guaranteed
/// to retain, because claims whose response was lost also count toward those.
const CHECKED_TICKS: usize = 50;

pub(super) async fn run_job_worker(state: SharedState, network: Network, mut rng: StdRng) {
    let jobs = Jobs::new(&network, "jobs");
    let mut id = None;
    while !lock_state(&state).stopped {
        sleep(Duration::from_millis(rng.random_range(1..1_000))).await;
        let Some(id) = id else {
            let created = jobs.create_named("job", JOB).await;
            id = created.ok().map(|(status, _)| status.id());
            continue;
        };
        // A worker follows its own clock, which may be hours ahead of the cluster's.
        let tick = Tick::from_unix_ms(network.clock().now_ms()).expect("the year is 2026");
        run_tick(&state, &jobs, id, Slot::Tick(tick), ClaimId(rng.random())).await;
    }
}

async fn run_tick(state: &SharedState, jobs: &Jobs, id: JobId, slot: Slot, claim: ClaimId) {
    let job = jobs.job(id);
    let Ok(ClaimResult::Won(execution, _)) = job.claim(claim, slot, 1).await else {
        return;
    };
    let mut started = StartedTick {
        version: execution.version,
        has_succeeded: false,
    };
    let earlier = lock_state(state).ticks.insert(slot, started);
    if let Some(earlier) = earlier {
        let violation = format!("tick {slot} was started as {earlier:?} and as {started:?}");
        lock_state(state).violations.push(violation);
    }
    if let Ok(true) = job.finish(claim, slot, Outcome::SUCCESS.into()).await {
        started.has_succeeded = true;
        lock_state(state).ticks.insert(slot, started);
    }
}

/// Checks, after healing, that the job's history agrees with the responses that its workers
/// received.
pub(super) async fn check(state: &SharedState, network: &Network) -> Result<(), String> {
    let ticks = lock_state(state).ticks.clone();
    if !ticks.values().map(|tick| tick.version).is_sorted() {
        return Err(format!("ticks were started out of order: {ticks:?}"));
    }
    let jobs = Jobs::new(network, "jobs");
    let to_error = |error| format!("the job cannot be read: {error}");
    let history = match jobs.find("job").await.map_err(to_error)? {
        Some(job) => jobs.executions(job.id(), None, 2 * CHECKED_TICKS).await,
        None => Ok(Vec::new()),
    };
    let history = history.map_err(to_error)?;
    for (slot, tick) in ticks.iter().rev().take(CHECKED_TICKS) {
        let execution = history.iter().find(|execution| execution.slot == *slot);
        let state = execution.map(|execution| execution.state);
        if state.is_none() || tick.has_succeeded && state != Some(State::Succeeded) {
            return Err(format!("tick {slot}, {tick:?}, is now {state:?}"));
        }
    }
    Ok(())
}
