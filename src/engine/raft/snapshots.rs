//! Snapshot and log compaction policy. openraft triggers a snapshot at a fixed entry count; this
//! adds staggered triggers below that count and for the memtable, and triggers for log size and
//! idleness.
//!
//! Invariant: the log is purged only up to a state that is durable.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::Raft;
use super::blocking::BlockingPool;
use super::config::{IDLE_SNAPSHOT_DELAY, LOG_BYTES_KEPT, LOG_ENTRIES_KEPT};
use super::replication_gate::ReplicationGate;
use super::state_store::persist;
use super::types::LogId;
use crate::engine::storage::VoterState;
use crate::id::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long maintenance may delay the next check.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_millis(500);

/// Maintains the state and triggers snapshots and compaction until the voter is dropped.
pub(super) async fn run_snapshot_policy(raft: Weak<Raft>, gate: ReplicationGate) {
    let parts = |voter: Arc<Raft>| (voter.state.clone(), voter.blocking.clone());
    let Some((state, blocking)) = raft.upgrade().map(parts) else {
        return;
    };
    // openraft treats the state that was replayed at startup as a snapshot and would purge the log
    // before it, so make that state durable first. A failure means that the storage has failed,
    // which stops the voter.
    if persist(&state, &blocking).await.is_err() {
        return;
    }
    let mut is_maintaining = maintain(&state, &blocking).await;
    let mut applied = None;
    let mut last_applied_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(raft) = raft.upgrade() else { return };
        if is_maintaining || state.needs_maintenance() {
            is_maintaining = maintain(&state, &blocking).await;
        }
        if raft.state.has_grown() {
            check_free_space(&raft).await;
        }
        let metrics = raft.core.data_metrics().borrow_watched().clone();
        if metrics.last_applied != applied {
            (applied, last_applied_at) = (metrics.last_applied, Instant::now());
        }
        let is_idle = last_applied_at.elapsed() >= IDLE_SNAPSHOT_DELAY;
        let is_large = raft.log.bytes() > LOG_BYTES_KEPT;
        let retention_index = raft.log.purge_index_retaining(LOG_BYTES_KEPT);
        // Errors mean that the core has stopped, which is reported elsewhere.
        if is_large && let Some(snapshot) = metrics.snapshot {
            let purge_index = retention_index.min(snapshot.index());
            let _ = raft
                .call(|core| async move { core.trigger().purge_log(purge_index).await })
                .await;
            gate.set_min_index(purge_index);
        }
        // A purge leaves the log at its size limit. Compare with the last snapshot, or one would be
        // taken every second.
        let is_due = is_large
            && metrics
                .snapshot
                .is_some_and(|last| last.index() < retention_index);
        // The first snapshot records the voters. Without it, the disk of a single-voter cluster
        // looks new.
        let is_first = metrics.snapshot.is_none();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index());
        let is_filling = has_many_changes(
            raft.local_id,
            index(metrics.snapshot)..index(metrics.last_applied),
            state.memtable_percent(),
        );
        // openraft ignores a trigger while it builds a snapshot.
        let is_needed = is_idle || is_due || is_first || is_filling;
        if metrics.last_applied > metrics.snapshot && is_needed {
            let _ = raft
                .call(|core| async move { core.trigger().snapshot().await })
                .await;
        }
    }
}

/// Returns whether the entries since the last snapshot, or their rows, are enough for the next one.
///
/// All voters apply the same entries, so with equal thresholds they would all flush together and no
/// quorum would be fast. Each therefore draws its own for each snapshot, as in ZooKeeper: 75 to
/// 100% of the entries, and 50 to 75% of the memtable, whose rest takes the writes during the
/// flush.
fn has_many_changes(voter: NodeId, unsaved: Range<u64>, memtable_percent: u64) -> bool {
    // Fibonacci hashing, which needs no state and is the same in every run of a simulation.
    let hash = (voter.as_u64() ^ unsaved.start).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let jitter = (hash >> 32) % 26;
    let entries = unsaved.end.saturating_sub(unsaved.start);
    entries >= LOG_ENTRIES_KEPT / 100 * (75 + jitter) || memtable_percent >= 50 + jitter
}

/// Runs steps of the state's background work, and returns whether some may remain. Each step is a
/// separate job, so that a flush waits for at most one.
async fn maintain(state: &VoterState, blocking: &BlockingPool) -> bool {
    let started_at = Instant::now();
    while started_at.elapsed() < MAINTENANCE_TIMEOUT {
        state.before_maintenance().await;
        let state = state.clone();
        let step = blocking.run_on_writer(move || state.maintain()).await;
        // An error means that the state is closed or has failed.
        if !matches!(step, Ok(Ok(true))) {
            return false;
        }
    }
    true
}

async fn check_free_space(raft: &Raft) {
    let state = raft.state.clone();
    state.before_sync().await;
    // An error means that the state is closed or has failed.
    let _ = raft.blocking.run(move || state.check_free_space()).await;
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn thresholds_differ_between_voters_and_leave_room_in_the_memtable() {
        let thresholds = (1..=200).map(|id| {
            let is_due =
                |entries, percent| has_many_changes(NodeId::from_u64(id), 7..7 + entries, percent);
            assert!(!is_due(LOG_ENTRIES_KEPT * 3 / 4 - 1, 0) && is_due(LOG_ENTRIES_KEPT, 0));
            (0..100).find(|percent| is_due(1, *percent)).unwrap()
        });
        assert_eq!(thresholds.collect::<BTreeSet<_>>(), (50..=75).collect());
    }
}
