//! A job's specification (schedule, action and retry policy) and its validation.

use super::Tick;
use crate::codec::{self, Decode, Encode, Extended};
use crate::engine::state_machine::task::{Policy, TaskSpec};

/// The longest schedule or time zone name, in bytes.
const SCHEDULE_BYTES_MAX: usize = 128;

/// The longest name of a job, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// The largest encoded spec, including its action.
pub(crate) const SPEC_BYTES_MAX: usize = 8 * 1024;

/// The most arguments of a command, or headers of a call.
pub(crate) const ARGUMENTS_MAX: usize = 64;

/// How long a call or a command may take, in milliseconds: 100 ms to 30 days.
pub(crate) const TIMEOUT_MS_MIN: u64 = 100;
pub(crate) const TIMEOUT_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;

/// The timeout value that means unlimited. Only commands may use it.
pub(crate) const NO_TIMEOUT_MS: u64 = u64::MAX;

/// Precedes the name of a file on the workers, in place of the URL of a failure webhook.
#[cfg(feature = "jobs")]
pub(crate) const URL_FROM_FILE: &str = "file:";

/// A job's specification. Its encoding starts with the length of the schedule, which is never 0, as
/// `Extended` requires.
pub(crate) type JobSpec = Extended<BaseSpec, JobOptions>;

/// The fields of the original spec format.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct BaseSpec {
    /// The schedule as the user wrote it. Only workers parse it.
    pub(crate) schedule: String,
    /// An IANA time zone name.
    pub(crate) zone: String,
    /// The civil time in `zone` at which the spec was created. All ticks are later.
    pub(crate) after: Tick,
    pub(crate) policy: Policy,
    pub(crate) is_recurring: bool,
    pub(crate) timeout_ms: u64,
    pub(crate) description: String,
    pub(crate) action: Action,
}

/// The fields added after the original spec format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobOptions {
    /// Unique within the namespace. Empty if the job has no name.
    pub(crate) name: String,
    pub(crate) overlap: Overlap,
    /// How late a tick may start, in milliseconds.
    pub(crate) start_within_ms: Option<u64>,
}

/// What happens to a tick that comes due while the job is running.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Overlap {
    /// The tick runs concurrently. For an at-least-once job it waits instead.
    #[default]
    Allow,
    /// The tick waits until the running execution ends.
    Forbid,
    /// The tick is skipped.
    Skip,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Action {
    Call(HttpCall),
    /// A program and its arguments.
    Command(Vec<String>),
}

/// An HTTP call.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct HttpCall {
    pub(crate) method: String,
    pub(crate) url: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Action {
    /// Returns the program if this action is a command.
    pub(crate) fn program(&self) -> Option<&str> {
        match self {
            Self::Command(argv) => argv.first().map(String::as_str),
            Self::Call(_) => None,
        }
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        match self {
            Self::Command(argv) if argv.is_empty() || argv.len() > ARGUMENTS_MAX => {
                Err("a command must have a program and at most 63 arguments")
            }
            Self::Call(call) if call.headers.len() > ARGUMENTS_MAX => {
                Err("a call must have at most 64 headers")
            }
            Self::Call(_) | Self::Command(_) => Ok(()),
        }
    }
}

impl JobSpec {
    /// Returns the program if the job's action is a command.
    pub(crate) fn program(&self) -> Option<&str> {
        self.action.program()
    }

    pub(crate) fn name(&self) -> Option<&str> {
        Some(self.extension.name.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns whether at most one execution may be active at a time.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.policy != Policy::AtMostOnce || self.extension.overlap != Overlap::Allow
    }

    /// Returns whether both specs produce the same ticks.
    pub(crate) fn has_same_schedule(&self, other: &Self) -> bool {
        self.schedule == other.schedule
            && self.zone == other.zone
            && self.is_recurring == other.is_recurring
    }

    pub(crate) fn bytes(&self) -> usize {
        codec::encode(0, self).len()
    }

    /// Validates the spec before it is proposed.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.schedule.is_empty() || self.schedule.len() > SCHEDULE_BYTES_MAX {
            return Err("a schedule must be 1 to 128 bytes");
        }
        if self.zone.is_empty() || self.zone.len() > SCHEDULE_BYTES_MAX {
            return Err("a time zone name must be 1 to 128 bytes");
        }
        if let Some(name) = self.name() {
            check_name(name)?;
        }
        if !self.after.is_valid() {
            return Err("a job's start must be a valid civil time");
        }

        let is_in_range = (TIMEOUT_MS_MIN..=TIMEOUT_MS_MAX).contains(&self.timeout_ms);
        let is_unlimited_command = self.timeout_ms == NO_TIMEOUT_MS && self.program().is_some();
        if !is_in_range && !is_unlimited_command {
            return Err(
                "a job's timeout must be from 100 ms to 30 days; only a command may have none",
            );
        }

        self.action.check()?;
        if self.bytes() > SPEC_BYTES_MAX {
            return Err("a job must be at most 8 KiB, including its description, headers and body");
        }

        // A retry policy has the same limits as a task's.
        let task = TaskSpec {
            policy: self.policy,
            ttl_ms: None,
        };
        task.check()
    }
}

/// Validates a job name. It must be safe in paths and command lines, and distinguishable from a job
/// ID.
pub(crate) fn check_name(name: &str) -> Result<(), &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    let starts_alphanumeric = name.starts_with(|first: char| first.is_ascii_alphanumeric());

    let is_valid = name.len() <= NAME_BYTES_MAX
        && starts_alphanumeric
        && !is_number
        && name.bytes().all(is_allowed);
    is_valid.ok_or(
        "a name must be 1 to 63 letters, digits, dots, hyphens or underscores, must start \
         with a letter or digit, and must not be a number",
    )
}
