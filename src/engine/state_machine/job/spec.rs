//! What a job is to do, and when.

use super::Tick;
use crate::codec::{self, Decode, Encode, Grown};
use crate::engine::state_machine::task::Policy;

/// The longest schedule and name of a zone, in bytes.
const SCHEDULE_BYTES_MAX: usize = 128;

/// The longest name of a job, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// The most bytes of a job's spec, its action included.
pub(crate) const SPEC_BYTES_MAX: usize = 8 * 1024;

/// The most arguments of a command, and headers of a call.
pub(crate) const ARGUMENTS_MAX: usize = 64;

/// How long a call or a command may take, in milliseconds: 100 ms to 30 days.
pub(crate) const TIMEOUT_MS_MIN: u64 = 100;
pub(crate) const TIMEOUT_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;

/// In place of a timeout: a command may take as long as it likes.
pub(crate) const NO_TIMEOUT_MS: u64 = u64::MAX;

/// Precedes the name of a file on the workers, in place of the URL of a failure webhook.
pub(crate) const URL_FROM_FILE: &str = "file:";

/// What a job is. Its encoding begins with the length of the schedule, which is never 0.
pub(crate) type JobSpec = Grown<FirstSpec, JobOptions>;

/// What the first builds knew of a job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FirstSpec {
    /// As people write it. The worker reads it, the state machine does not.
    pub(crate) schedule: String,
    /// Of the IANA database.
    pub(crate) zone: String,
    /// The civil time there when it was made: its ticks are later.
    pub(crate) after: Tick,
    pub(crate) policy: Policy,
    pub(crate) is_recurring: bool,
    pub(crate) timeout_ms: u64,
    pub(crate) description: String,
    pub(crate) action: Action,
}

/// What later builds have added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobOptions {
    /// No other job of the namespace has this name. Empty: the job has none.
    pub(crate) name: String,
    pub(crate) overlap: Overlap,
    /// How late a tick may start, in milliseconds.
    pub(crate) start_within_ms: Option<u64>,
}

/// What happens to a tick that comes while the job runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Overlap {
    /// It starts beside the other one. A job that runs at least once does not do this: its tick
    /// waits.
    #[default]
    Allow,
    /// It waits for the end.
    Forbid,
    /// It is not run.
    Skip,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Action {
    Call(Call),
    /// A program and its arguments.
    Command(Vec<String>),
}

/// An HTTP call.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Call {
    pub(crate) method: String,
    pub(crate) url: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Action {
    /// That of its command, if it is one.
    pub(crate) fn program(&self) -> Option<&str> {
        match self {
            Self::Command(argv) => argv.first().map(String::as_str),
            Self::Call(_) => None,
        }
    }

    /// Returns whether the URL is in a file, which workers before feature level 3 cannot read.
    pub(crate) fn has_url_file(&self) -> bool {
        matches!(self, Self::Call(call) if call.url.starts_with(URL_FROM_FILE))
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        match self {
            Self::Command(argv) if argv.is_empty() || argv.len() > ARGUMENTS_MAX => {
                Err("a command is a program and up to 63 arguments")
            }
            Self::Call(call) if call.headers.len() > ARGUMENTS_MAX => {
                Err("a call has up to 64 headers")
            }
            Self::Call(_) | Self::Command(_) => Ok(()),
        }
    }
}

impl JobSpec {
    /// That of its command, if it has one.
    pub(crate) fn program(&self) -> Option<&str> {
        self.action.program()
    }

    pub(crate) fn name(&self) -> Option<&str> {
        Some(self.more.name.as_str()).filter(|name| !name.is_empty())
    }

    /// It runs once at a time, whatever its schedule says.
    pub(crate) fn runs_alone(&self) -> bool {
        self.policy != Policy::AtMostOnce || self.more.overlap != Overlap::Allow
    }

    /// The ticks of both are the same.
    pub(crate) fn has_schedule_of(&self, other: &Self) -> bool {
        let schedule = |spec: &Self| (spec.schedule.clone(), spec.zone.clone(), spec.is_recurring);
        schedule(self) == schedule(other)
    }

    pub(crate) fn bytes(&self) -> usize {
        codec::encode(0, self).len()
    }

    /// Why no honest node proposes it.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.schedule.is_empty() || self.schedule.len() > SCHEDULE_BYTES_MAX {
            return Err("a schedule has 1 to 128 bytes");
        }
        if self.zone.is_empty() || self.zone.len() > SCHEDULE_BYTES_MAX {
            return Err("the name of a time zone has 1 to 128 bytes");
        }
        if let Some(name) = self.name() {
            check_name(name)?;
        }
        if !self.after.is_sound() {
            return Err("a job is made at a civil time");
        }
        let timeout_ms = self.timeout_ms;
        let is_timeout = (TIMEOUT_MS_MIN..=TIMEOUT_MS_MAX).contains(&timeout_ms);
        if !is_timeout && (timeout_ms != NO_TIMEOUT_MS || self.program().is_none()) {
            return Err("a job's timeout is from 100 ms to 30 days, and only a command needs none");
        }
        self.action.check()?;
        if self.bytes() > SPEC_BYTES_MAX {
            return Err("a job has 8 KiB at most, its description, headers and body included");
        }
        match self.policy {
            Policy::AtMostOnce => Ok(()),
            Policy::AtLeastOnce { .. } => crate::engine::state_machine::task::TaskSpec {
                policy: self.policy,
                ttl_ms: None,
            }
            .check(),
        }
    }
}

/// A name is part of paths and command lines, and is never taken for the number of a job.
pub(crate) fn check_name(name: &str) -> Result<(), &'static str> {
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if name.len() <= NAME_BYTES_MAX && begins_well && !is_number && name.bytes().all(is_good) {
        Ok(())
    } else {
        Err(
            "a name has 1 to 63 letters, digits, dots, hyphens and underscores, begins with a letter or \
             digit, and is no number",
        )
    }
}
