//! The CLI's error type and exit codes. Scripts depend on the codes, so they must not change.

use std::fmt::Display;
use std::io;
use std::path::Path;

use nix::sys::signal::Signal;
use raft_once::admin::{AdminError, Denied};
use raft_once::internal::MaybeOffline;
use raft_once::internal::inspect::InspectError;
use raft_once::job::{JobsError, StopError};
use raft_once::task::{ClaimId, Failure, Outcome, State, Status, TaskError};
use raft_once::{Network, NetworkError, OnceError, TicketError};

/// The operation failed, or its result is negative, for example because the task is missing or in
/// another state.
pub(super) const FAILED: u8 = 1;
/// Only for `once check`: the task has failed.
pub(super) const TASK_FAILED: u8 = 2;
/// The command line or a manifest is invalid.
pub(super) const USAGE: u8 = 64;
/// There is no task to wait for.
pub(super) const NO_TASK: u8 = 66;
/// There is no quorum, or the local store is unusable. Nothing was claimed.
pub(super) const UNAVAILABLE: u8 = 69;
/// The command is still running elsewhere, the lock is held, or a wait has timed out.
pub(super) const RUNNING: u8 = 75;
/// The outcome is unknown: a claim or write may have committed, or the task is abandoned.
pub(super) const IN_DOUBT: u8 = 79;
/// The command exists, but cannot be executed.
pub(super) const NOT_EXECUTABLE: u8 = 126;
/// The command was not found.
pub(super) const NOT_FOUND: u8 = 127;
/// The exit code for a signal is this plus the signal number.
const SIGNAL_BASE: u8 = 128;

/// An exit code and an error message. An empty message is not printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CliError {
    pub(super) code: u8,
    pub(super) message: String,
    /// Whether a request got no response. The library's errors do not name the missing voters, so
    /// `with_reason` gets those from the node.
    got_no_response: bool,
}

/// The exit code of a subcommand that completed, or its error.
pub(crate) type ExitResult = Result<u8, CliError>;

impl CliError {
    pub(super) fn new(code: u8, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            got_no_response: false,
        }
    }

    /// Creates the error for a request that got no response.
    pub(super) fn no_response(message: impl Into<String>) -> Self {
        Self {
            got_no_response: true,
            ..Self::unavailable(message)
        }
    }

    /// Appends the cause, as far as the node knows it, to an `UNAVAILABLE` error.
    ///
    /// If the node has failed, its failure replaces the message. A permanent refusal also replaces
    /// the message of a request that got no response, which would wrongly blame the quorum.
    pub(super) fn with_reason(mut self, network: &Network) -> Self {
        // A quorum has refused new data, so the voters that are not dialed yet are beside the point.
        let is_disk_full = self.message.contains(&OnceError::DiskFull.to_string());
        if self.code != UNAVAILABLE || is_disk_full {
            return self;
        }
        if let Some(failure) = network.status().failure {
            return Self::unavailable(failure);
        }

        let reason = match network.permanent_fault() {
            Some(refusal) if self.got_no_response => {
                let message = format!("{refusal}. A change that was sent may still take effect");
                return Self::unavailable(message);
            }
            Some(refusal) => refusal,
            None if self.got_no_response => network.diagnose().reason(),
            None => network.diagnose().missing(),
        };
        if !reason.is_empty() && !self.message.contains(&reason) {
            self.message = format!("{}. {reason}", self.message);
        }
        self
    }

    pub(super) fn usage(message: impl Into<String>) -> Self {
        Self::new(USAGE, message)
    }

    pub(super) fn failed(message: impl Into<String>) -> Self {
        Self::new(FAILED, message)
    }

    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(UNAVAILABLE, message)
    }

    /// Creates the error for an input file whose content cannot be used.
    pub(super) fn invalid_file(path: &Path, reason: impl Display) -> Self {
        Self::usage(format!("{}: {reason}", path.display()))
    }

    /// Creates the error for a file that the subcommand exists to read or write.
    pub(super) fn file(action: &str, path: &Path, error: impl Display) -> Self {
        Self::failed(format!("cannot {action} {}: {error}", path.display()))
    }

    pub(super) fn unreadable(path: &Path, error: &io::Error) -> Self {
        Self::usage(format!("cannot read {}: {error}", path.display()))
    }

    /// Creates the error for a failed file operation, with a remedy for common causes. Nothing was
    /// claimed.
    pub(super) fn io(action: &str, path: &Path, error: &io::Error) -> Self {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => ". Give this user access, or run as the owner",
            io::ErrorKind::ReadOnlyFilesystem => ". Mount a writable volume there",
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                ". Free disk space (df -h) or inodes (df -i), or raise a quota that df may not show"
            }
            _ => "",
        };
        let message = format!("{action} {}: {error}{remedy}", path.display());
        Self::unavailable(message)
    }

    /// Creates the error for a signal that arrived at `stage` of the task or lock `name`.
    pub(super) fn interrupted(signal: Signal, name: &str, stage: &str) -> Self {
        let message = format!("{name}: interrupted by {signal} {stage}");
        Self::new(signal_exit_code(signal as i32), message)
    }

    /// Creates the error for a claim that may have committed although it was not confirmed.
    fn in_doubt(claim: ClaimId) -> Self {
        let message = format!(
            "claim {claim} may or may not have been recorded (no quorum responded in time); \
             nothing was started here. Check with `once get NAME`. `once reset NAME` lets the task \
             run again"
        );
        Self::new(IN_DOUBT, message)
    }
}

/// Other reasons why a task may not be found.
pub(super) const NAME_HINT: &str = "it is in another namespace (`-n`). The name of an `--every` \
    task includes its period: see `once list`";

impl From<TaskError> for CliError {
    fn from(error: TaskError) -> Self {
        use TaskError::*;

        let message = error.to_string();
        match error {
            Missing => Self::failed(format!("{message}. Or {NAME_HINT}")),
            Invalid(_) => Self::usage(message),
            Offline(_) => Self::no_response(message),
            Refused(reason) => Self::unavailable(reason),
            NetworkDown | Full | DiskFull | Busy => Self::unavailable(message),
            InDoubt(claim) => Self::in_doubt(claim),
            _ => Self::failed(message),
        }
    }
}

impl From<OnceError> for CliError {
    fn from(error: OnceError) -> Self {
        use OnceError::*;

        let message = error.to_string();
        match error {
            _ if error.is_offline() => Self::no_response(message),
            Refused(reason) => Self::unavailable(reason),
            Invalid(_) => Self::usage(message),
            Denied(_) | Decode(_) | Encoding(_) => Self::failed(message),
            _ => Self::unavailable(message),
        }
    }
}

impl From<TicketError> for CliError {
    fn from(error: TicketError) -> Self {
        Self::usage(format!("invalid ticket: {error}"))
    }
}

/// For I/O errors without a path, such as when there is no state directory.
impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<InspectError> for CliError {
    fn from(error: InspectError) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<Denied> for CliError {
    fn from(error: Denied) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<JobsError> for CliError {
    fn from(error: JobsError) -> Self {
        use JobsError::*;

        let message = error.to_string();
        match error {
            Invalid(_) => Self::usage(message),
            Missing | AlreadyRequested | NameTaken | Denied(_) => Self::failed(message),
            Offline(_) | Refused(_) => Self::no_response(message),
            _ => Self::unavailable(message),
        }
    }
}

impl From<StopError> for CliError {
    fn from(error: StopError) -> Self {
        match error {
            StopError::Jobs(error) => error.into(),
            StopError::Unreached { .. } => Self::new(IN_DOUBT, error.to_string()),
            _ => Self::new(RUNNING, error.to_string()),
        }
    }
}

impl From<NetworkError> for CliError {
    fn from(error: NetworkError) -> Self {
        use NetworkError::*;

        match error {
            VoterList(_)
            | Secret(_)
            | Ticket(_)
            | Scope(_)
            | NoSecret
            | UnknownVoter { .. }
            | NoStorage { .. }
            | StorageOfObserver
            | SecretMissing { .. }
            | Relay { .. }
            | Limit { .. } => Self::usage(error.to_string()),
            _ => Self::unavailable(error.to_string()),
        }
    }
}

impl From<AdminError> for CliError {
    fn from(error: AdminError) -> Self {
        use AdminError::*;

        let message = error.to_string();
        match error {
            VoterList(_) | Name(_) => Self::usage(message),
            Members(_) | Missing(_) | Outdated(_) | Denied(_) => Self::failed(message),
            Offline(_) | Refused(_) => Self::no_response(message),
            _ => Self::unavailable(message),
        }
    }
}

/// Describes an outcome for display.
pub(super) fn describe_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Succeeded { .. } => "succeeded".into(),
        Outcome::Failed(failure) => format!("failed: {failure}"),
    }
}

/// Returns the exit code for an outcome, following shell conventions.
pub(super) fn outcome_exit_code(outcome: &Outcome) -> u8 {
    match outcome {
        Outcome::Succeeded { .. } => 0,
        // A failure must not exit with 0, and an exit code has only eight bits.
        Outcome::Failed(Failure::Exit(code)) => match u8::try_from(*code) {
            Ok(0) | Err(_) => FAILED,
            Ok(code) => code,
        },
        Outcome::Failed(Failure::Signal(signal)) => signal_exit_code(*signal),
        Outcome::Failed(Failure::Error(_)) => FAILED,
    }
}

pub(super) fn signal_exit_code(signal: i32) -> u8 {
    SIGNAL_BASE.saturating_add(u8::try_from(signal).unwrap_or(0))
}

/// Returns the signal that an exit code represents, if any.
pub(super) fn signal_from_exit_code(code: u8) -> Option<Signal> {
    let number = code.checked_sub(SIGNAL_BASE)?;
    Signal::try_from(i32::from(number)).ok()
}

/// Returns the exit code of a process that did not run the task but found it in this state.
pub(super) fn status_exit_code(status: &Status) -> u8 {
    match (status.state, &status.outcome) {
        (State::Succeeded, _) => 0,
        (State::Failed, Some(outcome)) => outcome_exit_code(outcome),
        (State::Failed, None) => FAILED,
        (State::Abandoned, _) => IN_DOUBT,
        (State::Pending | State::Running, _) => RUNNING,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_follow_shell_conventions() {
        let code = |failure| outcome_exit_code(&Outcome::Failed(failure));
        assert_eq!(outcome_exit_code(&Outcome::SUCCESS), 0);
        assert_eq!(code(Failure::Exit(3)), 3);
        assert_eq!(code(Failure::Signal(9)), 137);
        assert_eq!(code(Failure::Error("so".into())), 1);
        // No process fails with 0, but if another client recorded such an outcome, it is still a
        // failure.
        assert_eq!(code(Failure::Exit(0)), 1);
        assert_eq!(code(Failure::Exit(512)), 1);
    }
}
