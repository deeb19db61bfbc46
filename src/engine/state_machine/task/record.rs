//! The stored form of a task, and the policy, outcome and claim types that jobs share.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER_PERMISSIVE;

use crate::codec::{Decode, Encode, Extended};
use crate::id::Version;

/// The name of a task within its namespace.
pub type TaskName = String;

/// The longest task name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 200;

/// The longest executor or operator name, in bytes.
pub const ACTOR_BYTES_MAX: usize = 128;

/// The longest stored failure reason, in bytes.
pub const REASON_BYTES_MAX: usize = 512;

/// Retry counts and backoffs above these limits are rejected as mistakes.
pub(crate) const RETRIES_MAX: u32 = 1_000;
pub(crate) const BACKOFF_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// The largest total size of a task's labels and annotations, including their keys.
pub(crate) const METADATA_BYTES_MAX: usize = 8 * 1024;

/// How often an action may start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub enum Policy {
    /// At most once. A failure is recorded and not retried. If the process dies, the task is
    /// abandoned until an operator resolves or resets it.
    #[default]
    AtMostOnce,
    /// Until it succeeds or has no retries left. If the process stops sending heartbeats, another
    /// process starts the action, **even if the first is still running**. Attempt numbers
    /// distinguish them.
    AtLeastOnce {
        /// The most retries after the first attempt.
        retries_max: u32,
        /// The backoff before the first retry, in milliseconds. It doubles with each retry.
        backoff_first_ms: u64,
        /// The maximum backoff, in milliseconds.
        backoff_max_ms: u64,
    },
}

impl Policy {
    /// Returns a policy with three retries, after 1, 2 and 4 seconds.
    pub const fn at_least_once() -> Self {
        Self::AtLeastOnce {
            retries_max: 3,
            backoff_first_ms: 1_000,
            backoff_max_ms: 300_000,
        }
    }

    /// Returns the backoff between failed attempt number `attempt` and the next.
    pub(crate) fn backoff_ms(&self, attempt: u32) -> u64 {
        match self {
            Self::AtMostOnce => 0,
            Self::AtLeastOnce {
                backoff_first_ms,
                backoff_max_ms,
                ..
            } => {
                let doublings = attempt.saturating_sub(1).min(u64::BITS - 1);
                let backoff_ms = backoff_first_ms.saturating_mul(1 << doublings);
                backoff_ms.min(*backoff_max_ms)
            }
        }
    }

    pub(crate) fn retries(&self) -> u32 {
        match self {
            Self::AtMostOnce => 0,
            Self::AtLeastOnce { retries_max, .. } => *retries_max,
        }
    }
}

/// How an action ended.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// Success, with this exit code: 0, unless the caller counts other codes as success.
    Succeeded {
        /// The exit code.
        code: i32,
    },
    /// Failure.
    Failed(Failure),
}

impl Outcome {
    /// Success with exit code 0.
    pub const SUCCESS: Self = Self::Succeeded { code: 0 };

    /// Returns whether the action succeeded.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Succeeded { .. })
    }

    pub(crate) fn failed(reason: impl Into<String>) -> Self {
        Self::Failed(Failure::Error(reason.into()))
    }

    /// Truncates a failure reason to `bytes_max`.
    pub(crate) fn truncated(self, bytes_max: usize) -> Self {
        const ELLIPSIS: &str = " [..]";
        match self {
            Self::Failed(Failure::Error(reason)) if reason.len() > bytes_max => {
                let end = reason.floor_char_boundary(bytes_max - ELLIPSIS.len());
                Self::failed(format!("{}{ELLIPSIS}", &reason[..end]))
            }
            other => other,
        }
    }
}

/// Why an action failed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Failure {
    /// The process exited with this code.
    Exit(i32),
    /// The process was terminated by this signal.
    Signal(i32),
    /// An error message. It is truncated to 512 bytes.
    Error(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exit(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "ended by signal {signal}"),
            Self::Error(reason) => f.write_str(reason),
        }
    }
}

/// Identifies one start of an action. It is a random number that the executor generates, not a host
/// identity. A retried claim reuses its ID, and an outcome is accepted only for the matching claim.
///
/// Its text form is 32 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ClaimId(#[doc(hidden)] pub [u8; 16]);

impl fmt::Display for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

debug_is_display!(ClaimId);

/// The error returned when a string is not a valid [`ClaimId`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a claim ID must be the 32 hexadecimal digits that the claim returned")]
pub struct ClaimIdError;

debug_is_display!(ClaimIdError);

impl FromStr for ClaimId {
    type Err = ClaimIdError;

    fn from_str(text: &str) -> Result<Self, ClaimIdError> {
        let bytes = HEXLOWER_PERMISSIVE
            .decode(text.as_bytes())
            .map_err(|_| ClaimIdError)?;
        bytes.try_into().map(Self).map_err(|_| ClaimIdError)
    }
}

/// A task's configuration. Only its TTL can change within a generation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskSpec {
    pub policy: Policy,
    /// How long the task is kept after it ends.
    pub ttl_ms: Option<u64>,
}

impl TaskSpec {
    pub fn check(&self) -> Result<(), &'static str> {
        match self.policy {
            Policy::AtLeastOnce { retries_max, .. } if retries_max > RETRIES_MAX => {
                Err("a task can be retried at most 1,000 times")
            }
            Policy::AtLeastOnce { backoff_max_ms, .. } if backoff_max_ms > BACKOFF_MS_MAX => {
                Err("the retry backoff must be at most one day")
            }
            _ => Ok(()),
        }
    }
}

/// Who started a generation, and when.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TaskOrigin {
    /// The ID of the command that started it, which makes that command idempotent.
    pub id: ClaimId,
    pub by: String,
    pub at_ms: u64,
}

/// One start of the action.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AttemptRow {
    /// Starts at 1 and increases with each attempt.
    pub number: u32,
    pub claim: ClaimId,
    pub(crate) executor: String,
    pub at_ms: u64,
    /// The log index of the claim: a fencing token that also increases across generations.
    pub version: Version,
    pub end: Option<AttemptEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AttemptEnd {
    pub at_ms: u64,
    pub result: AttemptResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum AttemptResult {
    /// The executor reported this outcome.
    Ended(Outcome),
    /// The executor missed its heartbeats.
    Expired,
    /// An operator supplied the outcome.
    Resolved {
        id: ClaimId,
        outcome: Outcome,
        by: String,
    },
}

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TaskPhase {
    /// No attempt has been claimed.
    Pending,
    Running,
    /// An attempt has failed, and a retry is allowed.
    Waiting,
    Succeeded,
    Failed,
}

/// The row of a task's current generation. Its encoding starts with the generation, which is never
/// 0, as `Extended` requires.
pub type TaskRow = Extended<BaseTask, MetadataRow>;

/// The fields of the original task format.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BaseTask {
    /// The log index at which the generation started. It is unique even across deleted and expired
    /// tasks.
    pub generation: Version,
    /// The version of the last state change, excluding metadata. See `TaskRow::version`.
    pub changed: Version,
    pub spec: TaskSpec,
    pub origin: TaskOrigin,
    /// The latest attempt.
    pub attempt: Option<AttemptRow>,
}

/// Kubernetes-style labels and annotations. They do not affect execution.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskMetadata {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

impl TaskMetadata {
    pub fn check(&self) -> Result<(), &'static str> {
        let entries = self.labels.iter().chain(&self.annotations);
        let bytes: usize = entries.map(|(name, value)| name.len() + value.len()).sum();
        let fits = bytes <= METADATA_BYTES_MAX;
        fits.ok_or("a task's labels and annotations must total at most 8,192 bytes")
    }
}

/// A task's metadata, with the command and version that wrote it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct MetadataRow {
    pub(crate) metadata: TaskMetadata,
    /// The ID of the writing command, which makes that command idempotent.
    pub(crate) id: ClaimId,
    pub(crate) changed: Version,
}

impl TaskRow {
    /// Returns the version of the last change to the task's state or metadata.
    pub(crate) fn version(&self) -> Version {
        self.changed.max(self.extension.changed)
    }

    pub(crate) fn phase(&self) -> TaskPhase {
        let Some(attempt) = &self.attempt else {
            return TaskPhase::Pending;
        };

        match self.last_result() {
            None => TaskPhase::Running,
            Some(AttemptResult::Ended(outcome) | AttemptResult::Resolved { outcome, .. })
                if outcome.is_success() =>
            {
                TaskPhase::Succeeded
            }
            Some(AttemptResult::Ended(_) | AttemptResult::Expired)
                if attempt.number <= self.spec.policy.retries() =>
            {
                TaskPhase::Waiting
            }
            Some(_) => TaskPhase::Failed,
        }
    }

    /// Returns the result of the latest attempt, if it has ended.
    pub(super) fn last_result(&self) -> Option<&AttemptResult> {
        let end = self.attempt.as_ref()?.end.as_ref()?;
        Some(&end.result)
    }

    /// Returns whether the task has a final outcome.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase(), TaskPhase::Succeeded | TaskPhase::Failed)
    }

    /// Returns when the task expires, in milliseconds since the Unix epoch. Only an ended task with
    /// a TTL does.
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        if !self.has_ended() {
            return None;
        }

        let end = self.attempt.as_ref()?.end.as_ref()?;
        Some(end.at_ms.saturating_add(self.spec.ttl_ms?))
    }

    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Returns the claim of the running attempt.
    pub fn running_claim(&self) -> Option<ClaimId> {
        let attempt = self.attempt.as_ref()?;
        attempt.end.is_none().then_some(attempt.claim)
    }
}

/// An audit history entry: one operator action.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct HistoryRow {
    pub(crate) version: Version,
    pub(crate) at_ms: u64,
    pub(crate) by: String,
    /// The task's name. In a group of jobs, the job's name or ID.
    pub(crate) task: TaskName,
    /// The task's generation before the action.
    pub(crate) generation: Version,
    pub(crate) kind: HistoryAction,
    /// The ID of the command that performed the action.
    pub(crate) id: ClaimId,
    /// The ID of the command that created that generation.
    pub(crate) origin_id: ClaimId,
}

/// The kind of operator action in a history entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum HistoryAction {
    /// The task was reset, starting a new generation.
    Reset,
    /// The task was deleted.
    Deleted,
    /// An abandoned task was given an outcome.
    Resolved,
    /// A job was created.
    Created,
    /// A job was paused.
    Paused,
    /// A job was resumed.
    Resumed,
    /// A manual run of a job was requested.
    RunNow,
    /// A job was changed.
    Changed,
}

pub fn check_name(name: &str) -> Result<(), &'static str> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err("a task name must be 1 to 200 bytes, without control characters");
    }
    Ok(())
}

pub(crate) fn check_actor(name: &str) -> Result<(), &'static str> {
    // The name is shown in other users' terminals, so it must not contain escape sequences.
    let is_valid = name.len() <= ACTOR_BYTES_MAX && !name.contains(char::is_control);
    is_valid
        .ok_or("an executor or operator name must be at most 128 bytes, without control characters")
}

pub(crate) fn check_outcome(outcome: &Outcome) -> Result<(), &'static str> {
    match outcome {
        Outcome::Failed(Failure::Error(reason)) if reason.len() > REASON_BYTES_MAX => {
            Err("a failure reason must be at most 512 bytes")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reason_is_truncated_at_char_boundary() {
        let long = Outcome::failed("é".repeat(400)).truncated(REASON_BYTES_MAX);
        let Outcome::Failed(Failure::Error(reason)) = long else {
            unreachable!("the outcome is a failure")
        };
        assert!(reason.len() <= REASON_BYTES_MAX && reason.ends_with("é [..]"));
        let truncated = Outcome::failed("no such file: a.txt").truncated(12);
        assert_eq!(truncated, Outcome::failed("no such [..]"), "all that fits");
    }

    #[test]
    fn backoff_doubles_up_to_maximum() {
        let policy = Policy::at_least_once();
        let backoffs: Vec<u64> = [1, 2, 3, 9, 10, 11, u32::MAX]
            .map(|attempt| policy.backoff_ms(attempt))
            .into();
        let (longest, ninth) = (300_000, 256_000);
        assert_eq!(
            backoffs,
            [1_000, 2_000, 4_000, ninth, longest, longest, longest]
        );
    }

    #[test]
    fn claim_id_round_trips_and_rejects_other_text() {
        let id = ClaimId([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]);
        assert_eq!(id.to_string().parse(), Ok(id));
        for text in [
            "",
            "00",
            "+0000000000000000000000000000000",
            &"g".repeat(32),
        ] {
            assert_eq!(text.parse::<ClaimId>(), Err(ClaimIdError), "{text}");
        }
    }

    #[test]
    fn name_limits_are_enforced() {
        assert!(check_name("backup@2024-01-15 / Zürich").is_ok());
        assert!(check_name(&"x".repeat(NAME_BYTES_MAX)).is_ok());
        for name in ["", "a\nb", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
