//! Exit codes, and what is said with them.

use std::io;
use std::path::Path;

use nix::sys::signal::Signal;
use raft_once::job::JobsError;
use raft_once::lease::LeaseError;
use raft_once::task::{ClaimId, Failure, Outcome, State, Status, TaskError};
use raft_once::{
    Denied, MembersError, Network, NetworkError, ReadError, TicketError, TicketsError, UpgradeError,
};

/// Something that was asked for could not be done, for no fault of the task: it is not there, or
/// is in another state.
pub(super) const FAILED: u8 = 1;
/// Of `once check` alone: the task has failed.
pub(super) const HAS_FAILED: u8 = 2;
/// The command line, or a manifest, is wrong.
pub(super) const USAGE: u8 = 64;
/// There is no task to wait for.
pub(super) const NO_TASK: u8 = 66;
/// No majority, or no store; nothing was claimed.
pub(super) const UNAVAILABLE: u8 = 69;
/// Somebody else runs it, still.
pub(super) const RUNNING: u8 = 75;
/// A claim is in doubt, or abandoned.
pub(super) const IN_DOUBT: u8 = 79;
pub(super) const NOT_EXECUTABLE: u8 = 126;
pub(super) const NOT_FOUND: u8 = 127;
/// The exit code after a signal is this plus the number of the signal.
const SIGNALLED: u8 = 128;

/// Why it ends without success: what to say, and the exit code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(super) code: u8,
    pub(super) message: String,
}

/// The exit code of what went as it should, or the reason why not.
pub(crate) type ExitResult = Result<u8, Problem>;

impl Problem {
    pub(super) fn new(code: u8, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }

    /// Adds why the voters are not reached, if they are not and it does not say so itself. If the
    /// node has stopped by itself, this is the reason.
    pub(super) fn with_reason(mut self, network: &Network) -> Self {
        let status = network.status();
        if let (UNAVAILABLE, Some(failure)) = (self.code, &status.failure) {
            return Self::new(UNAVAILABLE, failure);
        }
        let reason = if self.message.contains("no majority") {
            status.reason()
        } else {
            status.missing()
        };
        let is_new = !reason.is_empty() && !reason.contains(&self.message);
        if self.code == UNAVAILABLE && is_new {
            self.message = format!("{}. {reason}", self.message);
        }
        self
    }

    pub(super) fn usage(message: impl Into<String>) -> Self {
        Self::new(USAGE, message)
    }

    pub(super) fn unreadable(path: &Path, error: &io::Error) -> Self {
        Self::usage(format!("cannot read {}: {error}", path.display()))
    }

    /// A file of the store could not be used; nothing was claimed.
    pub(super) fn io(what: &str, path: &Path, error: &io::Error) -> Self {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => ". Give this user access, or run as the owner",
            io::ErrorKind::ReadOnlyFilesystem => ". Mount a volume there that can be written",
            io::ErrorKind::StorageFull => ". Make room on this disk",
            _ => "",
        };
        let message = format!("{what} {}: {error}{remedy}", path.display());
        Self::new(UNAVAILABLE, message)
    }

    pub(super) fn in_doubt(claim: ClaimId, why: &str) -> Self {
        let message = format!(
            "nobody knows whether claim {claim} was recorded ({why}); nothing was started \
             here. Look with `once get NAME`. `once reset NAME` lets the task run again"
        );
        Self::new(IN_DOUBT, message)
    }
}

/// An error whose words say what is wrong. It needs only an exit code.
trait ExitCode: ToString {
    fn exit_code(&self) -> u8;
}

impl<E: ExitCode> From<E> for Problem {
    fn from(error: E) -> Self {
        Self::new(error.exit_code(), error.to_string())
    }
}

/// Other reasons why a task is not found.
pub(super) const NAME_HINT: &str = "it is in another namespace (`-n`). And a task of `--every` has its \
    period in its name: see `once list`";

impl From<TaskError> for Problem {
    fn from(error: TaskError) -> Self {
        let code = match &error {
            TaskError::Missing => return Self::new(FAILED, format!("{error}. Or {NAME_HINT}")),
            TaskError::Invalid(_) => USAGE,
            TaskError::Offline | TaskError::NetworkDown | TaskError::Full | TaskError::Busy => {
                UNAVAILABLE
            }
            TaskError::InDoubt(claim) => {
                return Self::in_doubt(*claim, "no majority answered in time");
            }
            TaskError::Exists(_)
            | TaskError::Superseded
            | TaskError::Ended(_)
            | TaskError::NotAbandoned(_)
            | TaskError::Denied(_)
            | TaskError::Panicked(_) => FAILED,
        };
        Self::new(code, error.to_string())
    }
}

impl From<TicketError> for Problem {
    fn from(error: TicketError) -> Self {
        Self::usage(format!("the ticket cannot be used: {error}"))
    }
}

/// For when there is no state directory at all.
impl ExitCode for io::Error {
    fn exit_code(&self) -> u8 {
        UNAVAILABLE
    }
}

impl ExitCode for Denied {
    fn exit_code(&self) -> u8 {
        FAILED
    }
}

impl ExitCode for ReadError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Offline | Self::NetworkDown => UNAVAILABLE,
            Self::Denied(_) | Self::Decode(_) | Self::Key(_) => FAILED,
        }
    }
}

impl ExitCode for LeaseError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Invalid(_) => USAGE,
            Self::Denied(_) => FAILED,
            Self::Offline | Self::Full | Self::NetworkDown => UNAVAILABLE,
        }
    }
}

impl ExitCode for JobsError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Refused(_) => USAGE,
            Self::Missing | Self::AlreadyRequested | Self::NameTaken | Self::Denied(_) => FAILED,
            Self::Offline | Self::Full | Self::ClockJumped | Self::Busy | Self::NetworkDown => {
                UNAVAILABLE
            }
        }
    }
}

impl ExitCode for NetworkError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::VoterList(_)
            | Self::Secret(_)
            | Self::Ticket(_)
            | Self::Scope(_)
            | Self::NoSecret
            | Self::UnknownVoter { .. }
            | Self::NoStorage { .. }
            | Self::StorageOfObserver
            | Self::SecretMissing { .. }
            | Self::Relay { .. }
            | Self::Limit { .. } => USAGE,
            _ => UNAVAILABLE,
        }
    }
}

impl ExitCode for MembersError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::VoterList(_) => USAGE,
            Self::Refused(_) | Self::Denied(_) => FAILED,
            _ => UNAVAILABLE,
        }
    }
}

impl ExitCode for UpgradeError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Missing(_) | Self::Outdated(_) | Self::Denied(_) => FAILED,
            _ => UNAVAILABLE,
        }
    }
}

impl ExitCode for TicketsError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Name(_) => USAGE,
            Self::Denied(_) => FAILED,
            _ => UNAVAILABLE,
        }
    }
}

/// An outcome in words.
pub(super) fn words(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Succeeded { .. } => "succeeded".into(),
        Outcome::Failed(failure) => format!("failed: {failure}"),
    }
}

/// The exit code that an outcome stands for.
pub(super) fn code_of(outcome: &Outcome) -> u8 {
    match outcome {
        Outcome::Succeeded { .. } => 0,
        Outcome::Failed(Failure::Exit(code)) => u8::try_from(*code)
            .ok()
            .filter(|code| *code > 0)
            .unwrap_or(FAILED),
        Outcome::Failed(Failure::Signal(signal)) => of_signal(*signal),
        Outcome::Failed(Failure::Error(_)) => FAILED,
    }
}

pub(super) fn of_signal(signal: i32) -> u8 {
    SIGNALLED.saturating_add(u8::try_from(signal).unwrap_or(0))
}

/// The signal that an exit code stands for.
pub(super) fn signal_of(code: u8) -> Option<Signal> {
    let number = code.checked_sub(SIGNALLED).filter(|number| *number > 0)?;
    Signal::try_from(i32::from(number)).ok()
}

/// The exit code of a process that did not run the task, but found it in this state.
pub(super) fn code_elsewhere(status: &Status) -> u8 {
    match (status.state, &status.outcome) {
        (State::Succeeded, _) => 0,
        (State::Failed, Some(outcome)) => code_of(outcome),
        (State::Failed, None) => FAILED,
        (State::Abandoned, _) => IN_DOUBT,
        (State::Pending | State::Running, _) => RUNNING,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_have_the_codes_of_shells() {
        let code = |failure| code_of(&Outcome::Failed(failure));
        assert_eq!(code_of(&Outcome::SUCCESS), 0);
        assert_eq!(code(Failure::Exit(3)), 3);
        assert_eq!(code(Failure::Signal(9)), 137);
        assert_eq!(code(Failure::Error("so".into())), 1);
        // No process fails with 0. If such an outcome was recorded elsewhere, it is still a
        // failure.
        assert_eq!(code(Failure::Exit(0)), 1);
        assert_eq!(code(Failure::Exit(512)), 1);
    }
}
