//! How a run went, for the exit code, the report and people.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;
use raft_once::task::{Failure, Outcome, State, Status};
use serde_json::{Value, json};

use crate::args::Common;
use crate::error::{IN_DOUBT, Problem, code_of, signal_of, words};
use crate::output::console;
use crate::resource::Resource;
use crate::store::Held;

/// How it went: an exit code, and what the report says of it.
pub(super) struct RunResult {
    pub(super) code: u8,
    pub(super) report: Value,
    /// The signal that has ended the command here.
    pub(super) signal: Option<Signal>,
}

/// A task by its namespace and its name.
type TaskPath<'a> = (&'a str, &'a str);

impl RunResult {
    /// Of an attempt that was made here. `status`: of the task, if that is still the same one.
    pub(super) fn here(
        (namespace, name): TaskPath,
        held: &Held,
        outcome: &Outcome,
        status: Option<&Status>,
    ) -> Self {
        let code = code_of(outcome);
        let report = json!({
            "name": name,
            "namespace": namespace,
            "ran": true,
            "exitCode": code,
            "outcome": words(outcome),
            "claim": held.attempt.claim.to_string(),
            "attempt": held.attempt.number,
            "version": held.attempt.version.as_u64(),
            "task": status.map(|status| Resource::of(namespace, status)),
        });
        let is_by_signal = matches!(outcome, Outcome::Failed(Failure::Signal(_)));
        Self {
            code,
            report,
            signal: signal_of(code).filter(|_| is_by_signal),
        }
    }

    /// Nothing was done here: the task is or was run by another process.
    pub(super) fn elsewhere((namespace, name): TaskPath, status: &Status, code: u8) -> Self {
        let report = json!({
            "name": name,
            "namespace": namespace,
            "ran": false,
            "exitCode": code,
            "outcome": status.outcome.as_ref().map(words),
            "task": Resource::of(namespace, status),
        });
        Self {
            code,
            report,
            signal: None,
        }
    }
}

/// What became of a task, or becomes of it now.
pub(crate) fn elsewhere(status: &Status) -> String {
    let host = status.executor.as_deref().unwrap_or("another host");
    let at = |at: Option<_>| at.map(console::time).unwrap_or_default();
    match (&status.state, &status.outcome) {
        (State::Pending, _) => "waits for its next attempt".into(),
        (State::Running | State::Abandoned, _) | (_, None) => {
            let since = at(status.executed_at);
            format!("already running on {host} since {since}{}", pid_of(status))
        }
        (_, Some(outcome)) => format!("{} on {host} at {}", words(outcome), at(status.ended_at)),
    }
}

/// The pid of its command, in brackets, if it is known.
pub(crate) fn pid_of(status: &Status) -> String {
    let process = status.process.as_ref();
    process.map_or(String::new(), |process| format!(" (pid {})", process.pid))
}

/// What an abandoned task comes to.
pub(crate) fn abandoned(common: &Common, status: &Status) -> Problem {
    let (name, once) = (&status.name, console::once_in(common.namespace()));
    let host = status.executor.as_deref().unwrap_or("its host");
    let message = format!(
        "{name}: `once` on {host} has stopped reporting, so nobody knows how the command ended. It \
         may still run there{}: look first. If it is done, use `{once} resolve {name} --succeeded`. \
         To run it again, use `{once} reset {name}`",
        pid_of(status)
    );
    Problem::new(IN_DOUBT, message)
}

/// A report that cannot be written changes no exit code.
pub(super) fn write_report(path: &Path, mut report: Value, code: u8) {
    report["exitCode"] = code.into();
    if let Err(error) = fs::write(path, format!("{report}\n")) {
        console::note(
            false,
            &format!("the report {} cannot be written: {error}", path.display()),
        );
    }
}
