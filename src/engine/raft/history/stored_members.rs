//! Reads the membership from the log and the state, for checks that cannot wait for Raft to start.

use std::io;

use crate::engine::raft::log_store::for_each_unapplied_batch;
use crate::engine::raft::types::Members;
use crate::engine::storage::{Log, VoterState};
use crate::id::NodeId;

/// Reads the membership with which Raft will start: the last one in the log, committed or not, or
/// else the state's. The state's alone can be outdated, because the state is flushed lazily.
pub(crate) fn stored_members(log: &Log, state: &VoterState) -> Members {
    // Read errors are ignored here, because they also keep Raft from starting.
    read_latest(log, state, u64::MAX).unwrap_or_default()
}

/// Returns the index of the last committed membership entry, given the result of `stored_members`.
pub(crate) fn committed_members_index(
    log: &Log,
    state: &VoterState,
    latest: &Members,
) -> Option<u64> {
    let index = latest.at?.index;
    let committed = log.committed()?.index;
    if index <= committed {
        return Some(index);
    }

    // The latest membership is not known to be committed, so search only the committed entries.
    Some(read_latest(log, state, committed).ok()?.at?.index)
}

/// Returns the last membership in the log, or else the state's. Ignores the entries after
/// `index_max`.
fn read_latest(log: &Log, state: &VoterState, index_max: u64) -> io::Result<Members> {
    let applied = state.applied()?;
    let mut members = Members::decode(&applied.membership).unwrap_or_default();

    for_each_unapplied_batch(log, applied.at, |entries| {
        let entries = entries.iter().filter(|entry| entry.at.index <= index_max);
        if let Some(logged) = entries.rev().find_map(Members::from_entry) {
            members = logged;
        }
        Ok(())
    })?;
    Ok(members)
}

/// Returns the index of the last membership entry that was applied. Never waits for the disk.
pub(crate) fn applied_members_index(state: &VoterState) -> Option<u64> {
    let members = Members::decode(&state.applied().ok()?.membership).ok()?;
    Some(members.at?.index)
}

/// Returns whether `node` leads or campaigns as the only voter, and has no membership entry at
/// `index`. Raft may be running. In doubt the result is `false`, because `true` retires the voter.
pub(crate) fn leads_alone_without(log: &Log, state: &VoterState, node: NodeId, index: u64) -> bool {
    // Another leader could truncate the log during the scan. That would change the vote first, so
    // the vote is checked both before and after the scan.
    let has_own_vote = || log.vote().is_some_and(|vote| vote.node == node);
    if !has_own_vote() {
        return false;
    }

    let Ok(members) = read_latest(log, state, u64::MAX) else {
        return false;
    };

    // The scan misses an entry that is purged meanwhile. Such an entry has been applied, so the
    // scan was complete unless the state has a later membership than the one that it found.
    let is_complete = state.applied().is_ok_and(|applied| {
        Members::decode(&applied.membership).unwrap_or_default().at <= members.at
    });

    // If the latest membership precedes `index`, the entry is certainly missing. A later membership
    // does not prove that it is there, because a new address or key writes one too.
    let is_earlier = members.at.is_some_and(|at| at.index < index);
    let lacks_entry = is_earlier || has_committed_other_entry(log, index);

    is_complete && lacks_entry && members.is_sole_voter(node) && has_own_vote()
}

/// Returns whether the log has a committed entry at `index` that is not a membership.
fn has_committed_other_entry(log: &Log, index: u64) -> bool {
    let is_committed = log.committed().is_some_and(|at| at.index >= index);
    if !is_committed {
        return false;
    }

    let is_other = |entry| Members::from_entry(&entry).is_none();
    log.read(index, index + 1, 0)
        .is_ok_and(|entries| entries.into_iter().any(is_other))
}
