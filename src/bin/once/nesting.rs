//! A `once` inside the command of another one. It must not wait for what the outer one holds: both
//! would wait for ever. Nor may it leave the outer one's cluster unnoticed.

use raft_once::internal::job::OUTER_CLUSTER;

use crate::output::console;

/// What all `once` around a command hold: the ids, with spaces between.
const VARIABLE: &str = "ONCE_INSIDE";

/// More are not told: the innermost ones stay.
const HOLDS_MAX: usize = 32;

/// The id of a task that runs, or of a lock that is held. `about` names it, and when it began.
pub(super) fn id(about: &str) -> String {
    blake3::hash(about.as_bytes()).to_hex()[..16].into()
}

/// Whether this process runs inside the command that holds this.
pub(super) fn is_inside(id: &str) -> bool {
    outer().split(' ').any(|outer| outer == id)
}

/// What the command is told that runs while this is held.
pub(super) fn variable(id: &str) -> (&'static str, String) {
    let outer = outer();
    let mut all: Vec<&str> = outer.split_whitespace().chain([id]).collect();
    all.drain(..all.len().saturating_sub(HOLDS_MAX));
    (VARIABLE, all.join(" "))
}

fn outer() -> String {
    std::env::var(VARIABLE).unwrap_or_default()
}

/// Warns a `once` without a ticket if what started it uses a cluster.
pub(super) fn warn_if_cluster_is_left(json: bool) {
    if std::env::var_os(OUTER_CLUSTER).is_some_and(|value| !value.is_empty()) {
        let text = format!(
            "this nested `once` has no ticket, so it uses only this machine and not the outer \
             cluster: add --pass-ticket to the outer `once` or, in a job, set --ticket-file. If \
             this is intended, unset {OUTER_CLUSTER}"
        );
        console::note(json, &text);
    }
}
