//! Workers that race for the ticks of one job. Whatever happens, a tick is started at most once,
//! ticks are started in order, and an acknowledged success stays.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::client::{Board, on};
use super::records::StartedTick;
use crate::Network;
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::job::{ClaimedTick, JobId, Jobs, Slot, State, Tick};

const JOB: &str = r#"{
    "schedule": "* * * * * *", "api": "https://example.com/", "type": "AT_MOST_ONCE",
    "isRecurring": true
}"#;

/// Half of the executions that a job is sure to remember. Claims whose response was lost are among
/// those, too.
const CHECKED_TICKS: usize = 50;

pub(super) async fn work(board: Board, network: Network, mut chance: StdRng) {
    let jobs = Jobs::new(&network, "jobs");
    let mut id = None;
    while !on(&board).stopped {
        sleep(Duration::from_millis(chance.random_range(1..1_000))).await;
        let Some(id) = id else {
            let created = jobs.create_named("job", JOB).await;
            id = created.ok().map(|(status, _)| status.id());
            continue;
        };
        // A worker follows its own clock, which may be hours ahead of the cluster's.
        let tick = Tick::of_utc(network.clock().now_ms()).expect("the year is 2026");
        run(
            &board,
            &jobs,
            id,
            Slot::Tick(tick),
            ClaimId(chance.random()),
        )
        .await;
    }
}

async fn run(board: &Board, jobs: &Jobs, id: JobId, slot: Slot, claim: ClaimId) {
    let job = jobs.job(id);
    let Ok(ClaimedTick::Here(execution, _)) = job.claim(claim, slot, 1).await else {
        return;
    };
    let mut started = StartedTick {
        version: execution.version,
        has_succeeded: false,
    };
    let earlier = on(board).ticks.insert(slot, started);
    if let Some(earlier) = earlier {
        let wrong = format!("tick {slot} was started as {earlier:?} and as {started:?}");
        on(board).wrong.push(wrong);
    }
    if let Ok(true) = job.finish(claim, slot, Outcome::SUCCESS.into()).await {
        started.has_succeeded = true;
        on(board).ticks.insert(slot, started);
    }
}

/// All is well: the job's history agrees with what its workers were told.
pub(super) async fn check(board: &Board, network: &Network) -> Result<(), String> {
    let ticks = on(board).ticks.clone();
    if !ticks.values().map(|tick| tick.version).is_sorted() {
        return Err(format!("ticks were started out of order: {ticks:?}"));
    }
    let jobs = Jobs::new(network, "jobs");
    let failed = |error| format!("the job cannot be read: {error}");
    let history = match jobs.find("job").await.map_err(failed)? {
        Some(job) => jobs.executions(job.id(), None, 2 * CHECKED_TICKS).await,
        None => Ok(Vec::new()),
    };
    let history = history.map_err(failed)?;
    for (slot, tick) in ticks.iter().rev().take(CHECKED_TICKS) {
        let execution = history.iter().find(|execution| execution.slot == *slot);
        let state = execution.map(|execution| execution.state);
        if state.is_none() || tick.has_succeeded && state != Some(State::Succeeded) {
            return Err(format!("tick {slot}, {tick:?}, is now {state:?}"));
        }
    }
    Ok(())
}
