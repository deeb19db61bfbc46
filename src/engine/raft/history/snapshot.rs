//! Checks that a leader's snapshot continues this voter's history before it replaces the state.

use super::leader::check_positions;
use crate::engine::peer::Retirement;
use crate::engine::raft::Raft;
use crate::engine::storage::{LogPosition, SnapshotComparison, Vote};

/// Returns whether the current `leader`'s snapshot at `at` may be installed, given how its rows
/// compare with this voter's. Retires the voter if the two have diverged.
pub(crate) fn check_snapshot(
    raft: &Raft,
    leader: Vote,
    at: LogPosition,
    comparison: SnapshotComparison,
) -> bool {
    if comparison == SnapshotComparison::Differs {
        tracing::error!("the leader's snapshot has other records than this voter's state");
        raft.links.retire(Retirement::Diverged);
    }

    check_positions(raft, leader, [at].into_iter()) && comparison == SnapshotComparison::Agrees
}
