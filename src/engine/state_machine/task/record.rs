//! What is kept of one task.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::codec::{Decode, Encode, Grown};
use crate::id::Version;

/// The name of a task within its namespace.
pub type TaskName = String;

/// The longest name of a task, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 200;

/// The longest name of an executor, or of an operator, in bytes.
pub const WHO_BYTES_MAX: usize = 128;

/// The longest reason of a failure that is kept, in bytes.
pub const REASON_BYTES_MAX: usize = 512;

/// Retries and pauses beyond these are taken for mistakes.
pub(crate) const RETRIES_MAX: u32 = 1_000;
pub(crate) const BACKOFF_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// The most that the labels and annotations of one task take, names included, in bytes.
pub(crate) const METADATA_BYTES_MAX: usize = 8 * 1024;

/// How often an action may start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub enum Policy {
    /// At most once. A failure is recorded and not retried. If the process dies, the task is
    /// abandoned until an operator resolves or resets it.
    #[default]
    AtMostOnce,
    /// Until it succeeds, or has no retries left. If the process stops reporting, another process
    /// starts the action, **even if the first one still runs**. Attempt numbers tell them apart.
    AtLeastOnce {
        /// The most retries after the first attempt.
        retries_max: u32,
        /// The pause before the first retry, in milliseconds; it doubles with each.
        backoff_first_ms: u64,
        /// The longest pause, in milliseconds.
        backoff_max_ms: u64,
    },
}

impl Policy {
    /// Three retries, after a second, two and four.
    pub const fn at_least_once() -> Self {
        Self::AtLeastOnce {
            retries_max: 3,
            backoff_first_ms: 1_000,
            backoff_max_ms: 300_000,
        }
    }

    /// The pause after an attempt that failed, before the next one.
    #[doc(hidden)]
    pub fn backoff_ms(&self, attempt: u32) -> u64 {
        match self {
            Self::AtMostOnce => 0,
            Self::AtLeastOnce {
                backoff_first_ms,
                backoff_max_ms,
                ..
            } => {
                let doublings = attempt.saturating_sub(1).min(63);
                let pause = backoff_first_ms.saturating_mul(1 << doublings);
                pause.min(*backoff_max_ms)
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
    /// Well, with exit code 0.
    pub const SUCCESS: Self = Self::Succeeded { code: 0 };

    /// It ended well.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Succeeded { .. })
    }

    pub(crate) fn failed(reason: impl Into<String>) -> Self {
        Self::Failed(Failure::Error(reason.into()))
    }

    /// Cuts a reason that is too long to be kept.
    #[doc(hidden)]
    pub fn shortened(self, bytes_max: usize) -> Self {
        const CUT: &str = " [..]";
        match self {
            Self::Failed(Failure::Error(reason)) if reason.len() > bytes_max => {
                let end = reason.floor_char_boundary(bytes_max - CUT.len());
                Self::failed(format!("{}{CUT}", &reason[..end]))
            }
            other => other,
        }
    }
}

/// Why an action failed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Failure {
    /// It ended with this exit code.
    Exit(i32),
    /// It was ended by this signal.
    Signal(i32),
    /// For this reason. What is longer than 512 bytes is cut.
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

/// The identity of one start of an action: a random number that the executor makes, and never that
/// of a host. A retry of a claim carries the same one; an outcome is recorded for it alone.
///
/// As text it is 32 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ClaimId(#[doc(hidden)] pub [u8; 16]);

impl fmt::Display for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A text is no claim id.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a claim id is the 32 hexadecimal digits that the claim was answered with")]
pub struct ClaimIdError;

debug_is_display!(ClaimIdError);

impl FromStr for ClaimId {
    type Err = ClaimIdError;

    fn from_str(text: &str) -> Result<Self, ClaimIdError> {
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_hex);
        Ok(Self(number.ok_or(ClaimIdError)?.to_be_bytes()))
    }
}

/// What a task is to be. Only its TTL can change within a generation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskSpec {
    pub policy: Policy,
    /// For how long its record is kept after its end.
    pub ttl_ms: Option<u64>,
}

impl TaskSpec {
    pub fn check(&self) -> Result<(), &'static str> {
        match self.policy {
            Policy::AtLeastOnce { retries_max, .. } if retries_max > RETRIES_MAX => {
                Err("a task is retried 1,000 times at most")
            }
            Policy::AtLeastOnce { backoff_max_ms, .. } if backoff_max_ms > BACKOFF_MS_MAX => {
                Err("the pause before a retry is a day at most")
            }
            _ => Ok(()),
        }
    }
}

/// Where a generation began.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TaskOrigin {
    /// What was asked, so that asking again changes nothing.
    pub id: ClaimId,
    pub by: String,
    pub at_ms: u64,
}

/// One start of the action.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AttemptRow {
    /// From 1; each is greater than the one before.
    pub number: u32,
    pub claim: ClaimId,
    pub(crate) executor: String,
    pub at_ms: u64,
    /// Where in the log it was claimed: a fencing token that grows over generations, too.
    pub version: Version,
    pub end: Option<AttemptEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AttemptEnd {
    pub at_ms: u64,
    pub how: AttemptResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum AttemptResult {
    /// As the executor said.
    Ended(Outcome),
    /// It was not heard of for too long.
    Expired,
    /// As an operator said.
    Resolved {
        id: ClaimId,
        outcome: Outcome,
        by: String,
    },
}

/// Where a task stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TaskPhase {
    /// Nobody has claimed it.
    Pending,
    Running,
    /// An attempt has failed, and another one may follow.
    Waiting,
    Succeeded,
    Failed,
}

/// A task in its present generation: all that is stored of it, under one key. Its encoding begins
/// with the generation, which is never 0.
pub type TaskRow = Grown<FirstTask, Notes>;

/// What the first builds knew of a task.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct FirstTask {
    /// Where in the log the generation began: no two are the same, whatever was forgotten.
    pub generation: Version,
    /// Where its state changed last. See [`TaskRow::version`].
    pub changed: Version,
    pub spec: TaskSpec,
    pub made: TaskOrigin,
    /// The last one.
    pub attempt: Option<AttemptRow>,
}

/// Labels and annotations, in the manner of Kubernetes. They decide nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskMetadata {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

impl TaskMetadata {
    pub fn check(&self) -> Result<(), &'static str> {
        let all = self.labels.iter().chain(&self.annotations);
        let bytes: usize = all.map(|(name, value)| name.len() + value.len()).sum();
        if bytes <= METADATA_BYTES_MAX {
            Ok(())
        } else {
            Err("the labels and annotations of a task have 8,192 bytes at most")
        }
    }
}

/// The metadata of a task, and who wrote them where.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Notes {
    pub(crate) metadata: TaskMetadata,
    /// The command that wrote them: it changes nothing if it comes again.
    pub(crate) id: ClaimId,
    pub(crate) changed: Version,
}

impl TaskRow {
    /// Where it changed last.
    pub(crate) fn version(&self) -> Version {
        self.changed.max(self.more.changed)
    }

    pub(crate) fn phase(&self) -> TaskPhase {
        let Some(attempt) = &self.attempt else {
            return TaskPhase::Pending;
        };
        match attempt.end.as_ref().map(|end| &end.how) {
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

    /// How the last attempt has ended.
    pub(super) fn last_end(&self) -> Option<&AttemptResult> {
        let end = self.attempt.as_ref()?.end.as_ref()?;
        Some(&end.how)
    }

    /// It has an outcome that does not change any more.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase(), TaskPhase::Succeeded | TaskPhase::Failed)
    }

    /// From when on it may be forgotten, in milliseconds since the Unix epoch. Only a task that has
    /// ended ever is.
    pub(crate) fn over_at_ms(&self) -> Option<u64> {
        let ended = self.attempt.as_ref()?.end.as_ref()?;
        let ttl_ms = self.spec.ttl_ms.filter(|_| self.has_ended())?;
        Some(ended.at_ms.saturating_add(ttl_ms))
    }

    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        self.over_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// The claim under which it runs.
    pub fn running(&self) -> Option<ClaimId> {
        let attempt = self
            .attempt
            .as_ref()
            .filter(|attempt| attempt.end.is_none());
        attempt.map(|attempt| attempt.claim)
    }
}

/// What an operator did.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct HistoryRow {
    pub(crate) version: Version,
    pub(crate) at_ms: u64,
    pub(crate) by: String,
    pub(crate) task: TaskName,
    /// Of the task before.
    pub(crate) generation: Version,
    pub(crate) kind: HistoryAction,
    /// Of the command that did it.
    pub(crate) id: ClaimId,
    /// Of the command that had made the task before.
    pub(crate) made: ClaimId,
}

/// What kind of thing it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum HistoryAction {
    /// A new generation was begun.
    Reset,
    /// The task was deleted.
    Deleted,
    /// An abandoned task was given an outcome.
    Resolved,
    /// A job was created.
    Created,
    /// A job was paused.
    Paused,
    /// A job goes on with its schedule.
    Resumed,
    /// A job was asked to run at once.
    RunNow,
    /// A job was changed.
    Changed,
}

pub fn check_name(name: &str) -> Result<(), &'static str> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err("a task's name has 1 to 200 bytes and no control characters");
    }
    Ok(())
}

pub(crate) fn check_who(who: &str) -> Result<(), &'static str> {
    // It is shown to others, on terminals too.
    if who.len() <= WHO_BYTES_MAX && !who.chars().any(char::is_control) {
        Ok(())
    } else {
        Err("the name of an executor or operator has 128 bytes at most, and no control characters")
    }
}

pub(crate) fn check_outcome(outcome: &Outcome) -> Result<(), &'static str> {
    match outcome {
        Outcome::Failed(Failure::Error(reason)) if reason.len() > REASON_BYTES_MAX => {
            Err("the reason of a failure has 512 bytes at most")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let long = Outcome::failed("é".repeat(400)).shortened(REASON_BYTES_MAX);
        let Outcome::Failed(Failure::Error(reason)) = long else {
            unreachable!("it failed")
        };
        assert!(reason.len() <= REASON_BYTES_MAX && reason.ends_with("é [..]"));
        let cut = Outcome::failed("no such file: a.txt").shortened(12);
        assert_eq!(cut, Outcome::failed("no such [..]"), "all that fits");
    }

    #[test]
    fn pauses_double_up_to_the_longest() {
        let policy = Policy::at_least_once();
        let pauses: Vec<u64> = [1, 2, 3, 9, 10, 11, u32::MAX]
            .map(|attempt| policy.backoff_ms(attempt))
            .into();
        let (longest, ninth) = (300_000, 256_000);
        assert_eq!(
            pauses,
            [1_000, 2_000, 4_000, ninth, longest, longest, longest]
        );
    }

    #[test]
    fn a_claim_id_is_read_as_it_is_written_and_nothing_else_is() {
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
    fn names_have_bounds() {
        assert!(check_name("backup@2024-01-15 / Zürich").is_ok());
        assert!(check_name(&"x".repeat(NAME_BYTES_MAX)).is_ok());
        for name in ["", "a\nb", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
