//! What is kept of one job.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::{JobSpec, Tick};
use crate::codec::{self, Decode, Encode};
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome};
use crate::id::Version;

/// The most executions that are remembered of a job.
pub(crate) const HISTORY_MAX: usize = 16;

/// What they take at most, in bytes: a job whose failures have much to say keeps fewer.
pub(crate) const HISTORY_BYTES_MAX: usize = 1_024;

/// The longest reason of a failure that is kept of a job, in bytes. One execution always fits.
pub(crate) const ERROR_BYTES_MAX: usize = 256;

/// How many operator commands a job remembers by their ids. If an answer was lost, the node sends
/// the command again with the same id, and the job knows that it is done.
pub(crate) const OPERATIONS_MAX: usize = 4;

/// A job that has ended is kept for so long at least, in milliseconds. A client that created it and
/// got no answer asks again and finds it. Its worker may also have started that late.
pub(crate) const ENDED_KEPT_MS: u64 = 2 * 60 * 1_000;

/// What a job takes at most beside its spec and its history.
pub(crate) const FRAME_BYTES_MAX: usize = 360;

/// The number of a job: where in the log it was created. No other job ever has it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct JobId(u64);

impl JobId {
    /// No job has it.
    pub(crate) const NONE: Self = Self(0);

    /// The range of all IDs.
    #[cfg(any(test, feature = "jobs"))]
    pub(crate) const ALL: std::ops::RangeInclusive<Self> = Self::NONE..=Self(u64::MAX);

    #[doc(hidden)]
    pub fn of(version: Version) -> Self {
        Self(version.as_u64())
    }

    /// As a number.
    pub fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for JobId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// What an execution is for. Each is claimed once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Slot {
    /// A tick of the schedule.
    Tick(Tick),
    /// Somebody has asked for it, at this version.
    Now(Version),
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tick(tick) => tick.fmt(f),
            Self::Now(version) => write!(f, "now-{version}"),
        }
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// One execution, in its last attempt.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExecutionRow {
    pub(crate) slot: Slot,
    /// From 1; 0 if it was missed.
    pub(crate) attempt: u32,
    pub(crate) claim: ClaimId,
    pub(crate) worker: String,
    /// When this attempt was claimed, by the leader's wall clock.
    pub(crate) at_ms: u64,
    /// Where in the log: a fencing token.
    pub(crate) version: Version,
    pub(crate) end: Option<ExecutionEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ExecutionEnd {
    pub(crate) took_ms: u64,
    pub(crate) version: Version,
    pub(crate) how: ExecutionResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ExecutionResult {
    /// As the worker said.
    Ended(Outcome),
    /// The worker was not heard of for too long.
    Expired,
    /// It was not run. No release writes this.
    Missed,
    /// As the worker said, and when it may be tried again.
    Failed { failure: Failure, retry: Retry },
    /// The worker was not heard of for too long, and nobody else may run it.
    Abandoned,
    /// So many ticks were not run. The execution has the name of the last of them.
    Skipped { ticks: u32, why: Why },
}

/// When an attempt that has failed may be followed by another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Retry {
    /// Another one would fail, too.
    Never,
    /// After this pause at the earliest.
    After { pause_ms: u64 },
}

/// Why ticks were not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Why {
    /// No worker was there in time.
    Late,
    /// The job was still running.
    Overlap,
}

/// Where an execution stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecutionPhase {
    Running,
    /// An attempt has failed, and another is to follow.
    Waiting,
    Succeeded,
    Failed,
    Missed,
    /// Its worker has died, and nobody else may run it.
    Abandoned,
}

impl ExecutionRow {
    /// `retries` are those of the job's policy.
    pub(crate) fn phase(&self, retries: u32) -> ExecutionPhase {
        match self.end.as_ref().map(|end| &end.how) {
            None => ExecutionPhase::Running,
            Some(ExecutionResult::Missed | ExecutionResult::Skipped { .. }) => {
                ExecutionPhase::Missed
            }
            Some(ExecutionResult::Abandoned) => ExecutionPhase::Abandoned,
            Some(ExecutionResult::Ended(outcome)) if outcome.is_success() => {
                ExecutionPhase::Succeeded
            }
            Some(ExecutionResult::Failed {
                retry: Retry::Never,
                ..
            }) => ExecutionPhase::Failed,
            Some(_) if self.attempt <= retries => ExecutionPhase::Waiting,
            Some(_) => ExecutionPhase::Failed,
        }
    }

    /// Where it changed last.
    pub(crate) fn changed(&self) -> Version {
        self.end.as_ref().map_or(self.version, |end| end.version)
    }
}

/// A request to run the job now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RequestedRun {
    pub(crate) version: Version,
    pub(crate) is_taken: bool,
}

/// Who made it, and when.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobOrigin {
    /// The id of the request. A repeated request has the same id and has no second effect.
    pub(crate) id: ClaimId,
    pub(crate) by: String,
    pub(crate) at_ms: u64,
}

/// A job: all that is stored of it, under one key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobRow {
    pub(crate) id: JobId,
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) made: JobOrigin,
    /// Where it changed last.
    pub(crate) changed: Version,
    /// What operators did last, oldest first, and where the last of it: the creation, if nothing
    /// else.
    pub(crate) operations: Vec<ClaimId>,
    pub(crate) operated: Version,
    pub(crate) is_paused: bool,
    /// Its schedule is gone.
    pub(crate) is_over: bool,
    /// The last tick that was taken, or passed over: only later ones can be claimed.
    pub(crate) last: Tick,
    pub(crate) asked: Option<RequestedRun>,
    /// The last ones, oldest first.
    pub(crate) executions: Vec<ExecutionRow>,
}

impl JobRow {
    pub(crate) fn retries(&self) -> u32 {
        self.spec.policy.retries()
    }

    /// It may be run again after a failure.
    pub(crate) fn is_at_least_once(&self) -> bool {
        self.spec.policy != crate::engine::state_machine::task::Policy::AtMostOnce
    }

    pub(crate) fn execution(&self, slot: Slot) -> Option<&ExecutionRow> {
        self.executions
            .iter()
            .rev()
            .find(|execution| execution.slot == slot)
    }

    pub(crate) fn phase(&self, execution: &ExecutionRow) -> ExecutionPhase {
        execution.phase(self.retries())
    }

    /// Where somebody has asked for a run that no worker has begun.
    pub(crate) fn requested(&self) -> Option<Version> {
        let asked = self.asked.filter(|asked| !asked.is_taken)?;
        Some(asked.version)
    }

    /// The last execution that was run, if it is remembered.
    pub(crate) fn last_run(&self) -> Option<&ExecutionRow> {
        let is_run = |execution: &&ExecutionRow| self.phase(execution) != ExecutionPhase::Missed;
        self.executions.iter().rev().find(is_run)
    }

    /// From when on it may make room for another job, in milliseconds since the Unix epoch: it was
    /// to run once, and ended a while before. An attempt that may not be repeated has ended when
    /// its timeout is over, even if its worker never said so.
    pub(super) fn over_at_ms(&self) -> Option<u64> {
        if !self.is_over || self.requested().is_some() {
            return None;
        }
        self.executions
            .iter()
            .try_fold(0, |latest: u64, execution| {
                let took_ms = match (&execution.end, self.phase(execution)) {
                    (_, ExecutionPhase::Waiting) => return None,
                    (Some(end), _) => end.took_ms,
                    (None, _) if self.is_at_least_once() => return None,
                    (None, _) => self.spec.timeout_ms,
                };
                let ended_ms = execution.at_ms.saturating_add(took_ms);
                Some(latest.max(ended_ms.saturating_add(ENDED_KEPT_MS)))
            })
    }

    /// Those that have not ended for good.
    pub(crate) fn open(&self) -> impl Iterator<Item = &ExecutionRow> {
        let is_open = |execution: &&ExecutionRow| {
            matches!(
                self.phase(execution),
                ExecutionPhase::Running | ExecutionPhase::Waiting
            )
        };
        self.executions.iter().filter(is_open)
    }

    /// Whether a worker can begin one more execution, and all that are open then stay until they
    /// have ended.
    pub(crate) fn has_room_for(&self, worker: &str) -> bool {
        let mut all: Vec<_> = self.open().cloned().collect();
        let Some(mut new) = all.last().cloned() else {
            return true;
        };
        let longest = Failure::Error("x".repeat(ERROR_BYTES_MAX));
        new.worker = worker.into();
        new.end = Some(ExecutionEnd {
            took_ms: u64::MAX,
            version: new.version,
            how: ExecutionResult::Ended(Outcome::Failed(longest)),
        });
        all.push(new);
        // One more place is for ticks that are not run.
        all.len() < HISTORY_MAX && is_within(&all)
    }

    /// Takes out the oldest beyond the limits, first of those that have ended. The last one stays;
    /// of a job that runs alone no other is open.
    pub(crate) fn trim(&mut self) -> Vec<ExecutionRow> {
        let mut past = Vec::new();
        // These ticks come again, because the clock was ahead when they ran.
        let is_again = |execution: &mut ExecutionRow| {
            let is_later = matches!(execution.slot, Slot::Tick(tick) if tick > self.last);
            is_later && execution.end.is_some()
        };
        past.extend(self.executions.extract_if(.., is_again));
        while self.executions.len() > 1 && !is_within(&self.executions) {
            let ended = self
                .executions
                .iter()
                .position(|execution| execution.end.is_some());
            let oldest = ended
                .filter(|at| at + 1 < self.executions.len())
                .unwrap_or(0);
            past.push(self.executions.remove(oldest));
        }
        past
    }

    /// What it may take for as long as it is there, in bytes.
    pub(crate) fn bytes_max(spec: &JobSpec) -> usize {
        spec.bytes() + FRAME_BYTES_MAX + HISTORY_BYTES_MAX
    }

    /// With what is open and the last execution that was run: what workers need to know.
    pub(super) fn without_history(mut self) -> Self {
        let last = self.last_run().map(|run| run.slot);
        let open: Vec<_> = self.open().map(|open| open.slot).collect();
        let is_kept = |slot| Some(slot) == last || open.contains(&slot);
        self.executions.retain(|execution| is_kept(execution.slot));
        self
    }
}

fn is_within(executions: &[ExecutionRow]) -> bool {
    executions.len() <= HISTORY_MAX && codec::encode(0, &executions).len() <= HISTORY_BYTES_MAX
}

pub(crate) fn check_error(outcome: &Outcome) -> Result<(), &'static str> {
    match outcome {
        Outcome::Failed(Failure::Error(reason)) if reason.len() > ERROR_BYTES_MAX => {
            Err("the reason of a failure of a job has 256 bytes at most")
        }
        _ => Ok(()),
    }
}
