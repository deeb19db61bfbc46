//! What a voter knows about its own progress, and what a stalled leader does. None of it involves
//! the Raft core, which may be what is stuck.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Raft;
use super::config::{BANDWIDTH_MIN, MESSAGE_BYTES_MAX};
use super::leadership::step_aside::step_aside;
use super::messages::Append;

pub(crate) fn applied_index(raft: &Raft) -> u64 {
    *raft.applied.borrow()
}

/// Returns the highest index that this voter knows to be committed, even if it lacks the entry.
pub(crate) fn known_commit_index(raft: &Raft) -> u64 {
    let own = raft.log.committed().map_or(0, |at| at.index);
    own.max(raft.leader_commit.load(Ordering::Relaxed))
}

pub(super) fn record_leader_commit(raft: &Raft, append: &Append) {
    if let Some(committed) = append.committed {
        raft.leader_commit.store(committed.index, Ordering::Relaxed);
    }
}

/// Returns whether the core is saving a vote of a later term than that of its status. Until the
/// fsync returns, the status names a leader that may have been replaced.
pub(crate) fn has_unsaved_term(raft: &Raft) -> bool {
    let term = raft.status.borrow().term;
    raft.log.vote().is_some_and(|vote| vote.term > term)
}

/// Returns how long the request with the entry at `index` may take to reach the followers.
///
/// A leader whose entries do not arrive gets this much more time before it counts as stalled,
/// because its link may only be slow: up to 4 s per follower, and as much again for every 64 kB of
/// a large value. With three voters and a value of 1 MB, that is over two minutes.
pub(crate) fn replication_time_max(raft: &Raft, index: u64) -> Duration {
    let unsent = raft.log.bytes_after(index.saturating_sub(1));
    let entry = unsent - raft.log.bytes_after(index).min(unsent);
    let request = unsent.min(entry + MESSAGE_BYTES_MAX as u64);

    let followers = raft.status.borrow().members.nodes.len().saturating_sub(1);
    Duration::from_secs(request * followers as u64) / BANDWIDTH_MIN
}

/// Makes this voter let the others campaign first for a while.
pub(crate) fn defer_campaigns(raft: &Raft) {
    raft.election.on_stalled();
}

/// Lets the other voters elect a new leader, unless `recovery` resolves first.
pub(crate) async fn step_aside_until(raft: &Raft, recovery: impl Future) {
    step_aside(&raft.gate, raft.timing, recovery).await;
}
