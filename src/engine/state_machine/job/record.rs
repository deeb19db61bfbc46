//! The stored form of a job and its recent executions. A row's size is bounded, so that a namespace
//! can reserve space for each job in advance.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::marker::{Marker, payload};
use super::{JobSpec, Tick};
use crate::codec::{self, Decode, Encode};
use crate::engine::state_machine::rows;
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome, Policy};
use crate::id::{GroupId, Version};

/// The most executions kept in a job's row.
pub(crate) const HISTORY_MAX: usize = 16;

/// The most bytes that a row's executions may occupy. A job with long error messages keeps fewer.
pub(crate) const HISTORY_BYTES_MAX: usize = 1_024;

/// The longest stored failure reason, in bytes. It ensures that one execution always fits.
pub(crate) const ERROR_BYTES_MAX: usize = 256;

/// How many operator command IDs a job keeps, to deduplicate retries after a lost response.
pub(crate) const OPERATIONS_MAX: usize = 4;

/// The minimum time for which an ended job is kept. A client that retries its creation must still
/// find it, and its worker may have started that late.
pub(crate) const ENDED_JOB_TTL_MS: u64 = 2 * 60 * 1_000;

/// The most bytes that a job's row needs besides its spec and executions.
pub(crate) const OVERHEAD_BYTES_MAX: usize = 360;

/// A job's ID: the log index at which it was created. IDs are never reused.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct JobId(u64);

impl JobId {
    /// An ID that no job has.
    pub(crate) const NONE: Self = Self(0);

    /// The range of all IDs.
    #[cfg(any(test, feature = "jobs"))]
    pub(crate) const ALL: std::ops::RangeInclusive<Self> = Self::NONE..=Self(u64::MAX);

    #[doc(hidden)]
    pub fn from_version(version: Version) -> Self {
        Self(version.as_u64())
    }

    /// Returns the key of the job's row in `table`, which is the prefix of its keys if it has
    /// several.
    pub(super) fn key(self, table: u8, group: GroupId) -> Vec<u8> {
        rows::key(table, group, &self.0.to_be_bytes())
    }

    /// Returns the ID as a number.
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

/// Identifies an execution of a job: a scheduled tick or a manual run. Each slot is claimed once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Slot {
    /// A tick of the schedule.
    Tick(Tick),
    /// A manual run, requested at this version.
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

debug_is_display!(Slot);

/// An execution, as of its latest attempt.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExecutionRow {
    pub(crate) slot: Slot,
    /// Starts at 1. It is 0 for a missed tick.
    pub(crate) attempt: u32,
    pub(crate) claim: ClaimId,
    pub(crate) worker: String,
    /// When this attempt was claimed, by the leader's wall clock.
    pub(crate) at_ms: u64,
    /// The log index of the claim, usable as a fencing token.
    pub(crate) version: Version,
    pub(crate) end: Option<ExecutionEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ExecutionEnd {
    pub(crate) duration_ms: u64,
    pub(crate) version: Version,
    pub(crate) result: ExecutionResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ExecutionResult {
    /// The worker reported this outcome.
    Ended(Outcome),
    /// The worker missed its heartbeats, and the attempt may be retried.
    Expired,
    /// The tick did not run. No release writes this variant.
    Missed,
    /// The worker reported a failure and when to retry.
    Failed { failure: Failure, retry: Retry },
    /// The worker missed its heartbeats, and the attempt must not be retried.
    Abandoned,
    /// A run of ticks was skipped. The execution's slot is the last of them.
    Skipped { ticks: u32, reason: SkipReason },
}

impl ExecutionResult {
    /// Returns the failure that the worker reported.
    pub(crate) fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Ended(Outcome::Failed(failure)) | Self::Failed { failure, .. } => Some(failure),
            _ => None,
        }
    }
}

/// When a failed attempt may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Retry {
    /// The failure is permanent.
    Never,
    /// After at least this delay.
    After { delay_ms: u64 },
}

/// Why ticks were skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum SkipReason {
    /// No worker claimed them in time.
    Late,
    /// The job was still running.
    Overlap,
}

/// The state of an execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecutionPhase {
    Running,
    /// An attempt has failed, and a retry is pending.
    Waiting,
    Succeeded,
    Failed,
    Missed,
    /// The worker is presumed dead, and the execution must not be retried.
    Abandoned,
}

impl ExecutionRow {
    /// Returns how the latest attempt has ended, or `None` if it is running.
    pub(crate) fn result(&self) -> Option<&ExecutionResult> {
        Some(&self.end.as_ref()?.result)
    }

    /// Returns whether the latest attempt has ended because its worker missed its heartbeats.
    #[cfg(feature = "jobs")]
    pub(crate) fn has_expired(&self) -> bool {
        matches!(
            self.result(),
            Some(ExecutionResult::Expired | ExecutionResult::Abandoned)
        )
    }

    /// Returns the version of the execution's last change.
    pub(crate) fn changed(&self) -> Version {
        self.end.as_ref().map_or(self.version, |end| end.version)
    }
}

/// A request for a manual run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RequestedRun {
    pub(crate) version: Version,
    pub(crate) is_claimed: bool,
}

/// Who created a job, and when.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobOrigin {
    /// The ID of the creating command, which makes creation idempotent.
    pub(crate) id: ClaimId,
    pub(crate) by: String,
    pub(crate) at_ms: u64,
}

/// A job's main row.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobRow {
    pub(crate) id: JobId,
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) origin: JobOrigin,
    /// The version of the last change.
    pub(crate) changed: Version,

    /// The IDs of the latest operator commands, oldest first. The creation counts as one.
    pub(crate) operations: Vec<ClaimId>,
    /// The version of the latest operator command.
    pub(crate) operator_version: Version,

    pub(crate) is_paused: bool,
    /// Whether a one-time job has used up its tick.
    pub(crate) is_exhausted: bool,
    /// The high-water mark of claimed or skipped ticks. Only later ticks can be claimed.
    pub(crate) last_tick: Tick,
    pub(crate) manual_run: Option<RequestedRun>,

    /// The most recent executions, oldest first.
    pub(crate) executions: Vec<ExecutionRow>,
}

impl JobRow {
    /// Returns the job's name, or its ID if it has none.
    #[cfg(feature = "jobs")]
    pub(crate) fn name_or_id(&self) -> String {
        self.spec
            .name()
            .map_or_else(|| self.id.to_string(), String::from)
    }

    pub(crate) fn retries(&self) -> u32 {
        self.spec.policy.retries()
    }

    /// Returns whether an attempt may be retried.
    pub(crate) fn is_at_least_once(&self) -> bool {
        self.spec.policy != Policy::AtMostOnce
    }

    pub(crate) fn execution(&self, slot: Slot) -> Option<&ExecutionRow> {
        self.executions
            .iter()
            .rfind(|execution| execution.slot == slot)
    }

    pub(crate) fn phase(&self, execution: &ExecutionRow) -> ExecutionPhase {
        match execution.result() {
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
            Some(_) if execution.attempt <= self.retries() => ExecutionPhase::Waiting,
            Some(_) => ExecutionPhase::Failed,
        }
    }

    /// Returns the version of a manual run that no worker has claimed yet.
    pub(crate) fn pending_manual_run(&self) -> Option<Version> {
        let run = self.manual_run.filter(|run| !run.is_claimed)?;
        Some(run.version)
    }

    /// Returns the latest execution in this row that was not skipped.
    pub(crate) fn last_run(&self) -> Option<&ExecutionRow> {
        self.executions
            .iter()
            .rfind(|execution| self.phase(execution) != ExecutionPhase::Missed)
    }

    /// Returns when the job becomes evictable, in milliseconds since the Unix epoch. Only one-time
    /// jobs do, `ENDED_JOB_TTL_MS` after they end. An at-most-once attempt counts as ended after
    /// its timeout, even if its worker never reported.
    pub(super) fn evictable_at_ms(&self) -> Option<u64> {
        if !self.is_exhausted || self.pending_manual_run().is_some() {
            return None;
        }

        let mut evictable_at_ms = 0_u64;
        for execution in &self.executions {
            // An execution that may still be retried keeps the job.
            let duration_ms = match (&execution.end, self.phase(execution)) {
                (_, ExecutionPhase::Waiting) => return None,
                (Some(end), _) => end.duration_ms,
                (None, _) if self.is_at_least_once() => return None,
                (None, _) => self.spec.timeout_ms,
            };
            let ended_ms = execution.at_ms.saturating_add(duration_ms);
            evictable_at_ms = evictable_at_ms.max(ended_ms.saturating_add(ENDED_JOB_TTL_MS));
        }
        Some(evictable_at_ms)
    }

    /// Returns the executions that are running or awaiting a retry.
    pub(crate) fn active_executions(&self) -> impl Iterator<Item = &ExecutionRow> {
        self.executions.iter().filter(|execution| {
            matches!(
                self.phase(execution),
                ExecutionPhase::Running | ExecutionPhase::Waiting
            )
        })
    }

    /// Returns whether an execution is running or awaiting a retry.
    #[cfg(feature = "jobs")]
    pub(crate) fn is_active(&self) -> bool {
        self.active_executions().next().is_some()
    }

    /// Returns whether the job's pause keeps `slot` from being claimed. Manual runs ignore it.
    pub(crate) fn is_paused_for(&self, slot: Slot) -> bool {
        self.is_paused && matches!(slot, Slot::Tick(_))
    }

    /// Returns the active execution of a job that forbids overlap. No other execution can start
    /// until it ends.
    pub(crate) fn exclusive_run(&self) -> Option<&ExecutionRow> {
        if self.spec.is_exclusive() {
            self.active_executions().next()
        } else {
            None
        }
    }

    /// Returns the executions whose latest attempt has not ended.
    pub(crate) fn running_executions(&self) -> impl Iterator<Item = &ExecutionRow> {
        self.executions
            .iter()
            .filter(|execution| execution.end.is_none())
    }

    /// Returns whether an attempt is running.
    pub(crate) fn is_running(&self) -> bool {
        self.running_executions().next().is_some()
    }

    /// Returns the ID of the command that requests a stop of this execution. The row remembers
    /// it until `OPERATIONS_MAX` later operator commands have replaced it.
    pub(crate) fn stop_request(&self, execution: &ExecutionRow) -> Option<ClaimId> {
        // An operator's request covers every execution that was claimed up to the version in its
        // payload. The execution's own claim is a request too if the leader made it in order to
        // drop a retry. See `Marker::Stop`.
        let version = execution.version.as_u64();
        let covers = |id: &ClaimId| *id == execution.claim || version <= payload(*id);

        let ids = self.operations.iter().copied().chain([execution.claim]);
        ids.filter(|id| Marker::Stop.is_on(*id))
            .find(covers)
            .or_else(|| self.delete_request())
    }

    /// Returns the ID of the command that requests the job's deletion, unless a later operator
    /// command has overruled it.
    pub(crate) fn delete_request(&self) -> Option<ClaimId> {
        let latest = self.operations.last().copied();
        latest.filter(|id| Marker::Delete.is_on(*id))
    }

    /// Returns whether `worker` can start another execution without the risk that an active one is
    /// evicted from the row.
    pub(crate) fn has_room_for(&self, worker: &str) -> bool {
        let mut executions: Vec<_> = self.active_executions().cloned().collect();
        let Some(mut new) = executions.last().cloned() else {
            return true;
        };

        // Assume the worst case: the new execution fails with the longest reason.
        let longest = Failure::Error("x".repeat(ERROR_BYTES_MAX));
        new.worker = worker.into();
        new.end = Some(ExecutionEnd {
            duration_ms: u64::MAX,
            version: new.version,
            result: ExecutionResult::Ended(Outcome::Failed(longest)),
        });
        executions.push(new);

        // Reserve one entry for skipped ticks.
        executions.len() < HISTORY_MAX && fits_in_row(&executions)
    }

    /// Evicts and returns the executions that exceed the row's limits, oldest first and preferring
    /// ended ones. The newest always stays, which for a job without overlap is the only one that
    /// can be active.
    pub(crate) fn trim(&mut self) -> Vec<ExecutionRow> {
        // A tick beyond the high-water mark ran while a clock was ahead, and the mark has since
        // been moved back. Evict such ticks so that they can be claimed again.
        let is_rewound = |execution: &mut ExecutionRow| {
            let is_later = matches!(execution.slot, Slot::Tick(tick) if tick > self.last_tick);
            is_later && execution.end.is_some()
        };
        let mut evicted: Vec<_> = self.executions.extract_if(.., is_rewound).collect();

        while self.executions.len() > 1 && !fits_in_row(&self.executions) {
            let newest = self.executions.len() - 1;
            let oldest = self.executions[..newest]
                .iter()
                .position(|execution| execution.end.is_some())
                .unwrap_or(0);
            evicted.push(self.executions.remove(oldest));
        }

        evicted
    }

    /// Returns the largest size that the row of a job with this spec can reach, in bytes.
    pub(crate) fn bytes_max(spec: &JobSpec) -> usize {
        spec.bytes() + OVERHEAD_BYTES_MAX + HISTORY_BYTES_MAX
    }

    /// Keeps only the executions that workers need: the active ones and the last that ran.
    pub(super) fn without_history(mut self) -> Self {
        let last_run = self.last_run().map(|run| run.slot);
        let active: Vec<_> = self.active_executions().map(|active| active.slot).collect();
        let is_kept = |slot| Some(slot) == last_run || active.contains(&slot);
        self.executions.retain(|execution| is_kept(execution.slot));
        self
    }
}

fn fits_in_row(executions: &[ExecutionRow]) -> bool {
    executions.len() <= HISTORY_MAX && codec::encode(0, &executions).len() <= HISTORY_BYTES_MAX
}
