//! Ends `once run` and `once lock` with their command's exit code, or by its signal.

use nix::sys::signal::Signal;
use raft_once::task::{Failure, Outcome};

use crate::error::{CliError, ExitResult, outcome_exit_code, signal_from_exit_code};
use crate::output::console;
use crate::output::stderr;
use crate::process::child;

/// How this process ends after its command.
pub(super) struct CommandExit {
    pub(super) code: u8,
    /// The signal to reraise, if any.
    pub(super) signal: Option<Signal>,
}

impl CommandExit {
    /// Returns the exit after a command that this process has run.
    pub(super) fn of(outcome: &Outcome) -> Self {
        let code = outcome_exit_code(outcome);
        let signal = match outcome {
            Outcome::Failed(Failure::Signal(_)) => signal_from_exit_code(code),
            _ => None,
        };
        Self { code, signal }
    }
}

/// Returns the exit code, unless a termination signal has ended the command or the wait for it.
/// This process then ends by the same signal.
pub(super) fn conclude(result: Result<CommandExit, CliError>) -> ExitResult {
    let (code, signal) = match result {
        Ok(exit) => (exit.code, exit.signal),
        // `reraise` normally does not return, so print the error here instead of in `main`.
        Err(error) => {
            console::error(&error);
            (error.code, signal_from_exit_code(error.code))
        }
    };

    if let Some(signal) = signal {
        stderr::flush_before_exit();
        child::reraise(signal);
    }
    Ok(code)
}
