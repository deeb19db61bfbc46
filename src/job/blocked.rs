//! Decides when a job counts as blocked. Its status and the workers' alerts both derive that from
//! the job's row and the leader's time, so nothing is stored.

use super::plan::CATCH_UP_WINDOW_MS;
use super::schedule::{Schedule, timestamp};
use crate::engine::state_machine::job::{ExecutionRow, JobRow, Marker, NO_TIMEOUT_MS, Tick};

/// A job is blocked once this many ticks could not start, or one has waited for `WAIT_MS_MAX`.
const TICKS_MAX: usize = 3;
const WAIT_MS_MAX: u64 = 60 * 60 * 1_000;

pub(super) const WORKERS_FULL: &str = "every worker is full";

/// Returns when the job becomes blocked if neither `first` nor a later tick starts.
pub(super) fn blocked_at_ms(job: &JobRow, schedule: &Schedule, first: Tick) -> Option<u64> {
    let first_ms = schedule.due_ms(first)?;

    // Find when `TICKS_MAX` ticks are due. `first` is one of them, and `nth` counts from 0.
    let last = if job.spec.is_recurring {
        schedule.upcoming(first).nth(TICKS_MAX - 2)
    } else {
        None
    };
    let last_ms = last.and_then(|(tick, _)| schedule.due_ms(tick));

    // Within the catch-up window, all ticks still run, so the job is not blocked before it ends.
    let earliest_ms = first_ms + CATCH_UP_WINDOW_MS;
    let latest_ms = first_ms + WAIT_MS_MAX;
    Some(last_ms.unwrap_or(u64::MAX).clamp(earliest_ms, latest_ms))
}

/// Returns the execution for which the job's ticks have to wait, and when it blocks the job.
pub(super) fn blocking_run<'a>(
    job: &'a JobRow,
    schedule: &Schedule,
    now_ms: u64,
) -> Option<(&'a ExecutionRow, u64)> {
    let mut first = first_unclaimed(job, schedule)?;
    let Some(run) = job.exclusive_run() else {
        return hung_run(job, schedule).filter(|(_, at_ms)| *at_ms <= now_ms);
    };

    // This run has not blocked the ticks that were already late when it began. That correction is
    // possible only for a first attempt, because the row does not record when a retried execution
    // began.
    if run.attempt == 1
        && let Some(after_start) = first_after(schedule, run)
    {
        first = first.max(after_start);
    }

    Some((run, blocked_at_ms(job, schedule, first)?))
}

/// Returns the oldest run of a job that allows overlap, and when that run would block a job that
/// forbids it. No tick waits for such a run, so unless it has a timeout, nothing else would report
/// that it hangs.
fn hung_run<'a>(job: &'a JobRow, schedule: &Schedule) -> Option<(&'a ExecutionRow, u64)> {
    if job.spec.timeout_ms != NO_TIMEOUT_MS {
        return None;
    }

    let run = job.running_executions().next()?;
    let first = first_after(schedule, run)?;
    Some((run, blocked_at_ms(job, schedule, first)?))
}

/// Describes why `run` blocks the job, as a clause of a longer message.
pub(super) fn describe_run(job: &JobRow, run: &ExecutionRow) -> String {
    match run.end {
        None if !job.spec.is_exclusive() => {
            let runs = job
                .running_executions()
                .map(|open| format!("{} on worker {}", open.slot, open.worker));
            format!(
                "runs have not ended ({})",
                runs.collect::<Vec<_>>().join(", ")
            )
        }
        None => format!("its run on worker {} has not ended", run.worker),
        Some(_) => "its last run is still being retried".into(),
    }
}

/// Returns whether the job is blocked because its live workers are full. `job` must include its
/// history.
pub(super) fn is_starved(job: &JobRow, schedule: &Schedule, now_ms: u64) -> bool {
    let is_due = |tick: &Tick| {
        schedule
            .due_ms(*tick)
            .is_some_and(|due_ms| due_ms <= now_ms)
    };

    let Some(waiting) = first_unclaimed(job, schedule).filter(is_due) else {
        return false;
    };
    // The tick waits for a run of the job itself, not for capacity.
    if job.exclusive_run().is_some() {
        return false;
    }

    let was_missed_while_full = job
        .executions
        .last()
        .is_some_and(|last| Marker::Full.is_on(last.claim));
    if !was_missed_while_full {
        // Several due ticks mean that a worker has only just started, because even a full one
        // records all but the last as missed.
        let has_several_due =
            job.spec.is_recurring && schedule.next(waiting).as_ref().is_some_and(is_due);
        return !has_several_due && is_overdue(schedule, waiting, now_ms);
    }

    // Ticks are being missed for lack of capacity, so count from the first one after the last run.
    let first = match job.last_run() {
        Some(run) => first_after(schedule, run),
        None => schedule.next(job.spec.after),
    };
    let at_ms = first.and_then(|first| blocked_at_ms(job, schedule, first));
    at_ms.is_some_and(|at_ms| at_ms <= now_ms)
}

/// Returns whether a tick has waited so long that it blocks its job by itself.
pub(super) fn is_overdue(schedule: &Schedule, tick: Tick, now_ms: u64) -> bool {
    schedule
        .due_ms(tick)
        .is_some_and(|due_ms| due_ms + WAIT_MS_MAX <= now_ms)
}

/// Returns the next tick that a worker has to claim, which may be due already.
pub(super) fn first_unclaimed(job: &JobRow, schedule: &Schedule) -> Option<Tick> {
    if job.is_paused || job.is_exhausted {
        return None;
    }
    schedule.next(job.last_tick)
}

/// Returns the first tick after the start of the run's latest attempt.
fn first_after(schedule: &Schedule, run: &ExecutionRow) -> Option<Tick> {
    schedule.next(schedule.tick_at(timestamp(run.at_ms))?)
}
