//! The scheduling policy: a pure function from a job's row and the leader's time to a worker's next
//! step.

use super::schedule::{Schedule, timestamp};
use crate::engine::state_machine::job::{
    ExecutionPhase, JobRow, Overlap, SkipReason, SkippedTicks, Slot, Tick,
};

/// How late a tick of an at-most-once job may start, unless the job sets `startWithin`.
pub(super) const DEFAULT_START_WITHIN_MS: u64 = 60_000;

/// Ticks that are at most this late all run in order, so a short stall or a leader change loses
/// none. Later ticks are coalesced: only the most recent one runs.
pub(super) const CATCH_UP_WINDOW_MS: u64 = 5_000;

/// A tick that was due at most this long before the worker started does not count as missed.
const STARTUP_GRACE_MS: u64 = 500;

/// The count of skipped ticks saturates at this value.
pub(super) const SKIPPED_COUNT_MAX: u32 = 1_000;

/// A worker's view of the leader's clock, in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderClock {
    pub(super) now_ms: u64,
    /// When the worker started.
    pub(super) started_ms: u64,
    /// How long this worker delays a due claim, so that workers do not all claim simultaneously.
    pub(super) jitter_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    /// There is nothing to do until the job changes.
    Idle,
    /// Evaluate the job again at this time.
    WaitUntil(u64),
    /// Claim this attempt at the slot.
    Claim(Slot, u32),
    /// Record that these ticks will not run.
    Skip(SkippedTicks),
    /// An execution is running: have the leader check its worker's liveness.
    CheckLiveness,
}

/// Returns the next step for a job. An active execution of an exclusive job comes first, then a
/// requested manual run, then the schedule.
pub(super) fn plan(job: &JobRow, schedule: &Schedule, clock: LeaderClock) -> Plan {
    if let Some(active) = job.exclusive_run() {
        return match job.phase(active) {
            ExecutionPhase::Waiting if job.is_paused_for(active.slot) => Plan::Idle,
            ExecutionPhase::Waiting => Plan::Claim(active.slot, active.attempt + 1),
            _ => Plan::CheckLiveness,
        };
    }

    if let Some(request) = job.pending_manual_run() {
        return Plan::Claim(Slot::Now(request), 1);
    }

    let is_scheduled = !job.is_paused && !job.is_exhausted;
    if is_scheduled {
        plan_ticks(job, schedule, clock)
    } else if job.is_active() {
        Plan::CheckLiveness
    } else {
        Plan::Idle
    }
}

/// Plans the ticks after `last_tick`: waits for the first, claims one, or records some as skipped.
fn plan_ticks(job: &JobRow, schedule: &Schedule, clock: LeaderClock) -> Plan {
    let ticks = Ticks {
        job,
        schedule,
        clock,
    };

    let Some(first) = ticks.after(job.last_tick) else {
        return Plan::Idle;
    };
    if first.due_ms + clock.jitter_ms > clock.now_ms {
        return Plan::WaitUntil(first.due_ms + clock.jitter_ms);
    }

    // With `overlap: skip`, drop the ticks that were due before the last execution ended.
    if job.spec.extension.overlap == Overlap::Skip
        && let Some(until_ms) = last_end_ms(job)
        && first.due_ms < until_ms
    {
        let last = ticks.last_due(until_ms - 1).unwrap_or(first);
        return ticks.skip(first, last, SkipReason::Overlap);
    }

    // Several ticks may be due. Within the catch-up window they run in order, starting with the
    // first. After it, only the last one runs.
    let last = if job.spec.is_recurring {
        ticks
            .last_due(clock.now_ms - clock.jitter_ms)
            .unwrap_or(first)
    } else {
        first
    };
    let catch_up_until_ms = start_by_ms(job, first.due_ms).min(first.due_ms + CATCH_UP_WINDOW_MS);
    let can_catch_up = clock.now_ms <= catch_up_until_ms;
    let next = if can_catch_up { first } else { last };

    if ticks.may_start(next) {
        if next == first {
            return Plan::Claim(Slot::Tick(first.tick), 1);
        }

        // Record the earlier ticks as skipped first. The next evaluation claims the latest one.
        let last_skipped = ticks.before(last).unwrap_or(first);
        return ticks.skip(first, last_skipped, ticks.skip_reason(last_skipped.due_ms));
    }

    // This worker may not start the tick, but one that was running when it came due may until the
    // deadline. If `next` is not `last`, the catch-up window is still open, so nothing is skipped
    // yet: its end is only the time to evaluate the job again, with `last` as `next`.
    let deadline_ms = if next == last {
        start_by_ms(job, last.due_ms)
    } else {
        first.due_ms + CATCH_UP_WINDOW_MS
    };
    if clock.now_ms > deadline_ms {
        return ticks.skip(first, last, ticks.skip_reason(deadline_ms));
    }

    // Evaluate the job again when the deadline has passed or another tick is due.
    let later = if job.spec.is_recurring {
        ticks.after(last.tick)
    } else {
        None
    };
    let later_ms = later.map_or(u64::MAX, |later| later.due_ms + clock.jitter_ms);
    Plan::WaitUntil(later_ms.min(deadline_ms.saturating_add(1)))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DueTick {
    tick: Tick,
    due_ms: u64,
}

/// The ticks of a job, evaluated at one instant.
struct Ticks<'a> {
    job: &'a JobRow,
    schedule: &'a Schedule,
    clock: LeaderClock,
}

impl Ticks<'_> {
    fn due(&self, tick: Tick) -> Option<DueTick> {
        let due_ms = self.schedule.due_ms(tick)?;
        Some(DueTick { tick, due_ms })
    }

    fn after(&self, tick: Tick) -> Option<DueTick> {
        self.due(self.schedule.next(tick)?)
    }

    fn before(&self, due: DueTick) -> Option<DueTick> {
        self.due(self.schedule.previous(due.tick)?)
    }

    /// Returns the last tick that is due by time `ms`.
    fn last_due(&self, ms: u64) -> Option<DueTick> {
        self.due(self.schedule.last_due(timestamp(ms))?)
    }

    /// Returns whether this worker may start the tick now.
    fn may_start(&self, due: DueTick) -> bool {
        // By default, an at-most-once tick is missed if no worker was running when it came due.
        let may_wait =
            self.job.is_at_least_once() || self.job.spec.extension.start_within_ms.is_some();
        let was_running = due.due_ms + STARTUP_GRACE_MS >= self.clock.started_ms;
        self.clock.now_ms <= start_by_ms(self.job, due.due_ms) && (may_wait || was_running)
    }

    /// Returns the reason that a tick had not started by `by_ms`.
    fn skip_reason(&self, by_ms: u64) -> SkipReason {
        // `at_ms` is the start of the last attempt. A retried run counts as begun, because its
        // earlier attempts delayed ticks too.
        let has_begun = self
            .job
            .last_run()
            .is_some_and(|run| run.attempt > 1 || run.at_ms <= by_ms);
        let was_busy = has_begun && last_end_ms(self.job) > Some(by_ms);

        if self.job.spec.is_exclusive() && was_busy {
            SkipReason::Overlap
        } else {
            SkipReason::Late
        }
    }

    /// Returns the plan that records the ticks from `first` to `last` as skipped.
    fn skip(&self, first: DueTick, last: DueTick, reason: SkipReason) -> Plan {
        let mut ticks = 1;
        let mut current = first;
        while current.tick < last.tick
            && ticks < SKIPPED_COUNT_MAX
            && let Some(next) = self.after(current.tick)
        {
            current = next;
            ticks += 1;
        }

        Plan::Skip(SkippedTicks {
            first: first.tick,
            last: last.tick,
            ticks,
            reason,
        })
    }
}

/// Returns the start deadline of a tick, in Unix milliseconds.
pub(super) fn start_by_ms(job: &JobRow, due_ms: u64) -> u64 {
    if let Some(within_ms) = job.spec.extension.start_within_ms {
        return due_ms.saturating_add(within_ms);
    }
    if job.is_at_least_once() {
        return u64::MAX;
    }

    // Time spent waiting for the previous execution does not count as lateness.
    let waited_until_ms = match job.spec.extension.overlap {
        Overlap::Forbid => last_end_ms(job).unwrap_or(0),
        Overlap::Allow | Overlap::Skip => 0,
    };
    due_ms
        .max(waited_until_ms)
        .saturating_add(DEFAULT_START_WITHIN_MS)
}

/// Returns when the last execution ended, in Unix milliseconds.
fn last_end_ms(job: &JobRow) -> Option<u64> {
    let run = job.last_run()?;
    Some(run.at_ms.saturating_add(run.end.as_ref()?.duration_ms))
}

#[cfg(test)]
mod tests;
