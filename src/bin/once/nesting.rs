//! Detects a `once` that is nested in the command of another one.
//!
//! A nested `once` must not wait for a task or lock that an outer `once` holds, which would
//! deadlock. It also must not fall back from the outer cluster to local state.

use raft_once::internal::OUTER_CLUSTER;
use raft_once::internal::supervisor::INSIDE_ENV;

use crate::error::CliError;

/// Only this many of the innermost IDs are passed on.
const NESTING_MAX: usize = 32;

/// Returns the ID of a running task or a held lock. `description` must identify both the task or
/// lock and this particular acquisition of it.
pub(super) fn id(description: &str) -> String {
    blake3::hash(description.as_bytes()).to_hex()[..16].into()
}

/// Returns whether an outer `once` holds the task or lock with this ID.
pub(super) fn is_held_by_outer(id: &str) -> bool {
    outer_ids().split(' ').any(|outer| outer == id)
}

/// Returns the environment variable for a command that runs while `id` is held.
pub(super) fn env_var(id: &str) -> (&'static str, String) {
    let outer = outer_ids();
    let mut ids: Vec<&str> = outer.split_whitespace().chain([id]).collect();
    ids.drain(..ids.len().saturating_sub(NESTING_MAX));
    (INSIDE_ENV, ids.join(" "))
}

fn outer_ids() -> String {
    std::env::var(INSIDE_ENV).unwrap_or_default()
}

/// Fails if the outer `once` or job uses a cluster. Called when this process has no ticket.
pub(super) fn refuse_if_outer_uses_cluster() -> Result<(), CliError> {
    if std::env::var_os(OUTER_CLUSTER).is_none_or(|value| value.is_empty()) {
        return Ok(());
    }

    Err(CliError::usage(format!(
        "this nested `once` has no ticket for the outer cluster: add --pass-ticket to the outer \
         `once` or, in a job, set --ticket-file. To use only this machine, unset {OUTER_CLUSTER}"
    )))
}
