//! The result of `once run`: its exit code, its `--report` file and its messages.

use std::fs;
use std::path::Path;

use raft_once::task::{Outcome, State, Status};
use serde_json::{Value, json};

use crate::commands::command_exit::CommandExit;
use crate::error::{CliError, IN_DOUBT, describe_outcome};
use crate::output::console;
use crate::resource::Resource;
use crate::store::HeldClaim;

/// The exit and the JSON report of a run.
pub(super) struct RunResult {
    pub(super) exit: CommandExit,
    pub(super) report: Value,
}

/// A task's namespace and name.
type TaskPath<'a> = (&'a str, &'a str);

impl RunResult {
    /// Creates the result of an attempt that this process ran. `status` is `None` if the outcome
    /// was not recorded on the task.
    pub(super) fn executed(
        (namespace, name): TaskPath,
        held: &HeldClaim,
        outcome: &Outcome,
        status: Option<&Status>,
    ) -> Self {
        let exit = CommandExit::of(outcome);
        let report = json!({
            "name": name,
            "namespace": namespace,
            "ran": true,
            "exitCode": exit.code,
            "outcome": describe_outcome(outcome),
            "claim": held.attempt.claim.to_string(),
            "attempt": held.attempt.number,
            "version": held.attempt.version.as_u64(),
            "task": status.map(|status| Resource::of(namespace, status)),
        });
        Self { exit, report }
    }

    /// Creates the result for a task that another process runs or has run.
    pub(super) fn skipped((namespace, name): TaskPath, status: &Status, code: u8) -> Self {
        let report = json!({
            "name": name,
            "namespace": namespace,
            "ran": false,
            "exitCode": code,
            "outcome": status.outcome.as_ref().map(describe_outcome),
            "task": Resource::of(namespace, status),
        });
        let exit = CommandExit { code, signal: None };
        Self { exit, report }
    }
}

/// Describes the state of a task that another process runs or has run.
pub(crate) fn describe_status(status: &Status) -> String {
    let host = status.executor.as_deref().unwrap_or("another host");
    let format_time = |time: Option<_>| time.map(console::format_time).unwrap_or_default();
    match (&status.state, &status.outcome) {
        (State::Pending, _) => "waiting for its next attempt".into(),
        (State::Running | State::Abandoned, _) | (_, None) => {
            let since = format_time(status.executed_at);
            format!(
                "already running on {host} since {since}{}",
                pid_suffix(status)
            )
        }
        (_, Some(outcome)) => format!(
            "{} on {host} at {}",
            describe_outcome(outcome),
            format_time(status.ended_at)
        ),
    }
}

/// Returns the command's PID in parentheses, or an empty string if it is unknown.
pub(crate) fn pid_suffix(status: &Status) -> String {
    match &status.process {
        Some(process) => format!(" (pid {})", process.pid),
        None => String::new(),
    }
}

/// Returns the error for an abandoned task, with the commands that resolve it.
pub(crate) fn abandoned_error(namespace: &str, status: &Status) -> CliError {
    let name = &status.name;
    let resolve = console::task_hint(namespace, "resolve", name);
    let reset = console::task_hint(namespace, "reset", name);
    let host = status.executor.as_deref().unwrap_or("its host");
    let message = format!(
        "{name}: `once` on {host} has stopped sending heartbeats, so the outcome of the command \
         is unknown. It may still be running there{}: check first. If it succeeded, use `{resolve} \
         --succeeded`. To run it again, use `{reset}`",
        pid_suffix(status)
    );
    CliError::new(IN_DOUBT, message)
}

/// Writes the `--report` file. A failure is only a warning and does not change the exit code.
pub(super) fn write_report(path: &Path, report: &Value) {
    if let Err(error) = fs::write(path, format!("{report}\n")) {
        console::note(format!(
            "cannot write the report {}: {error}",
            path.display()
        ));
    }
}
