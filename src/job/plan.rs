//! What a worker is to do about a job: decided from how the job stands and what the clock says, and
//! nothing else.

use super::schedule::{Schedule, timestamp};
use crate::engine::state_machine::job::{
    ExecutionPhase, JobRow, Overlap, SkippedTicks, Slot, Tick, Why,
};

/// For how long a tick of a job that runs at most once may be late, in milliseconds, if the job
/// says nothing else.
pub(super) const LATE_MS_MAX: u64 = 60_000;

/// Ticks that are late by no more than this run one after the other, in milliseconds: a short pause
/// of a machine or a change of the leader loses none. Of ticks that are later, only the last one
/// runs.
const IN_TURN_MS: u64 = 5_000;

/// How long a worker may take to start, in milliseconds. A tick that is due in this time is not
/// missed.
const STARTING_MS: u64 = 500;

/// The most ticks that are counted when they were not run: this number stands for more, too.
pub(super) const COUNTED_MAX: u32 = 1_000;

/// What a worker knows of the leader's time, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderClock {
    pub(super) now_ms: u64,
    /// Since when the worker has been there.
    pub(super) since_ms: u64,
    /// How much later than due it claims, so that not all do at once.
    pub(super) delay_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    /// Nothing, until the job changes.
    Nothing,
    /// Look again at this time.
    At(u64),
    Claim(Slot, u32),
    /// These ticks will not be run.
    Skip(SkippedTicks),
    /// A worker runs it: ask the leader whether it still hears from that worker.
    Look,
}

pub(super) fn plan(job: &JobRow, schedule: &Schedule, clock: LeaderClock) -> Plan {
    let open = job.open().next();
    if let Some(open) = open.filter(|_| job.spec.runs_alone()) {
        let is_paused = job.is_paused && matches!(open.slot, Slot::Tick(_));
        return match job.phase(open) {
            ExecutionPhase::Waiting if is_paused => Plan::Nothing,
            ExecutionPhase::Waiting => Plan::Claim(open.slot, open.attempt + 1),
            _ => Plan::Look,
        };
    }
    if let Some(asked) = job.requested() {
        return Plan::Claim(Slot::Now(asked), 1);
    }
    match (job.is_paused || job.is_over, open) {
        (false, _) => of_ticks(job, schedule, clock),
        (true, None) => Plan::Nothing,
        (true, Some(_)) => Plan::Look,
    }
}

fn of_ticks(job: &JobRow, schedule: &Schedule, clock: LeaderClock) -> Plan {
    let ticks = Ticks {
        job,
        schedule,
        clock,
    };
    let Some(first) = ticks.after(job.last) else {
        return Plan::Nothing;
    };
    if first.due_ms + clock.delay_ms > clock.now_ms {
        return Plan::At(first.due_ms + clock.delay_ms);
    }
    if let Some(until_ms) = ticks.busy_until_ms()
        && first.due_ms < until_ms
    {
        let last = ticks.last_due(until_ms - 1).unwrap_or(first);
        return ticks.skip(first, last, Why::Overlap);
    }
    let last = if job.spec.is_recurring {
        ticks
            .last_due(clock.now_ms - clock.delay_ms)
            .unwrap_or(first)
    } else {
        first
    };
    let in_turn_ms = start_by_ms(job, first.due_ms).min(first.due_ms + IN_TURN_MS);
    let is_in_turn = clock.now_ms <= in_turn_ms;
    let next = if is_in_turn { first } else { last };
    if ticks.may_start(next) {
        if next == first {
            return Plan::Claim(Slot::Tick(first.tick), 1);
        }
        let passed = ticks.before(last).unwrap_or(first);
        return ticks.skip(first, passed, ticks.why(passed.due_ms));
    }
    // Another worker may still start it.
    let over_ms = if next == last {
        start_by_ms(job, last.due_ms)
    } else {
        first.due_ms + IN_TURN_MS
    };
    if clock.now_ms > over_ms {
        return ticks.skip(first, last, ticks.why(over_ms));
    }
    let later = ticks.after(last.tick).filter(|_| job.spec.is_recurring);
    let later_ms = later.map_or(u64::MAX, |later| later.due_ms + clock.delay_ms);
    Plan::At(later_ms.min(over_ms.saturating_add(1)))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Due {
    tick: Tick,
    due_ms: u64,
}

/// The ticks of a job, seen at one moment.
struct Ticks<'a> {
    job: &'a JobRow,
    schedule: &'a Schedule,
    clock: LeaderClock,
}

impl Ticks<'_> {
    fn due(&self, tick: Tick) -> Option<Due> {
        let due_ms = self.schedule.due(tick)?.as_millisecond();
        let due_ms = u64::try_from(due_ms).ok()?;
        Some(Due { tick, due_ms })
    }

    fn after(&self, tick: Tick) -> Option<Due> {
        self.due(self.schedule.next(tick)?)
    }

    fn before(&self, due: Due) -> Option<Due> {
        self.due(self.schedule.previous(due.tick)?)
    }

    /// The last tick that is due by then.
    fn last_due(&self, ms: u64) -> Option<Due> {
        self.due(self.schedule.last_due(timestamp(ms))?)
    }

    /// This worker may start it.
    fn may_start(&self, due: Due) -> bool {
        // A tick is missed if no worker was there when it was due, unless the job says otherwise.
        let may_wait = self.job.is_at_least_once() || self.job.spec.more.start_within_ms.is_some();
        let was_there = due.due_ms + STARTING_MS >= self.clock.since_ms;
        self.clock.now_ms <= start_by_ms(self.job, due.due_ms) && (may_wait || was_there)
    }

    /// Until when the last execution kept later ticks from running, if they do not wait for its
    /// end.
    fn busy_until_ms(&self) -> Option<u64> {
        if self.job.spec.more.overlap != Overlap::Skip {
            return None;
        }
        last_end_ms(self.job)
    }

    /// Why a tick had not started by this time.
    fn why(&self, by_ms: u64) -> Why {
        let has_begun = self.job.last_run().is_some_and(|run| run.at_ms <= by_ms);
        let was_busy = has_begun && last_end_ms(self.job) > Some(by_ms);
        if self.job.spec.runs_alone() && was_busy {
            Why::Overlap
        } else {
            Why::Late
        }
    }

    fn skip(&self, first: Due, last: Due, why: Why) -> Plan {
        let mut ticks = 1;
        let mut at = first;
        while at.tick < last.tick
            && ticks < COUNTED_MAX
            && let Some(next) = self.after(at.tick)
        {
            (at, ticks) = (next, ticks + 1);
        }
        Plan::Skip(SkippedTicks {
            first: first.tick,
            last: last.tick,
            ticks,
            why,
        })
    }
}

/// By when a tick must have started, in milliseconds since 1970.
pub(super) fn start_by_ms(job: &JobRow, due_ms: u64) -> u64 {
    if let Some(within_ms) = job.spec.more.start_within_ms {
        return due_ms.saturating_add(within_ms);
    }
    if job.is_at_least_once() {
        return u64::MAX;
    }
    // A tick that had to wait for the last execution is not late yet.
    let waited_until_ms = match job.spec.more.overlap {
        Overlap::Forbid => last_end_ms(job).unwrap_or(0),
        Overlap::Allow | Overlap::Skip => 0,
    };
    due_ms.max(waited_until_ms).saturating_add(LATE_MS_MAX)
}

/// When the last execution ended, in milliseconds since 1970.
fn last_end_ms(job: &JobRow) -> Option<u64> {
    let run = job.last_run()?;
    Some(run.at_ms.saturating_add(run.end.as_ref()?.took_ms))
}

#[cfg(test)]
mod tests;
