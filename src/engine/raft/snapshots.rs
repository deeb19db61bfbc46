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

use super::blocking::BlockingPool;
use super::config::{IDLE_SNAPSHOT_DELAY, LOG_BYTES_KEPT, LOG_ENTRIES_KEPT};
use super::replication_gate::ReplicationGate;
use super::state_store::persist;
use super::{OpenRaft, Raft};
use crate::engine::storage::{CROWDED_PERCENT, VoterState};
use crate::id::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the memtable is checked while entries are applied.
const FILL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long maintenance may delay the next check.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_millis(500);

/// See [`catch_up_log_bytes`].
const STATE_BYTES_PER_LOG_BYTE: u64 = 16;
const CATCH_UP_LOG_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// The most that one check releases after a catch-up, because deleting segments delays the log.
const RELEASE_STEP_BYTES: u64 = 16 * 1024 * 1024;

/// Returns how much log a leader may keep for a follower that receives a snapshot, beyond
/// [`LOG_BYTES_KEPT`].
///
/// That follower needs the entries after the snapshot next, and without them it gets one snapshot
/// after another. Even an incremental one takes longer in a larger state, so this grows too, as
/// far as the disk has room.
pub(super) fn catch_up_log_bytes(state: &VoterState) -> u64 {
    let wanted = (state.file_bytes() / STATE_BYTES_PER_LOG_BYTE).min(CATCH_UP_LOG_BYTES_MAX);
    wanted.min(state.free_bytes().map_or(u64::MAX, |free| free / 2))
}

/// Maintains the state and triggers snapshots and compaction until the voter is dropped.
pub(super) async fn run_snapshot_policy(raft: Weak<Raft>, gate: ReplicationGate) {
    let parts = |voter: Arc<Raft>| (voter.state.clone(), voter.blocking.clone());
    let Some((state, blocking)) = raft.upgrade().map(parts) else {
        return;
    };
    // Without the key filter, every new key costs a read from the disk. A flush would delay it.
    while !state.has_key_filter() && maintain(&state, &blocking).await {}
    // openraft treats the stored state as a snapshot and would purge the log before it. The last
    // process may have died before its commit was durable, so repeat that first. A failure means
    // that the storage has failed, which stops the voter.
    if persist(&state, &blocking).await.is_err() {
        return;
    }
    let mut is_maintaining = maintain(&state, &blocking).await;
    let mut applied = None;
    let mut last_applied_at = Instant::now();
    let mut catch_up_bytes: u64 = 0;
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
        // The log must not take the space that a transfer is waiting for.
        catch_up_bytes = if state.is_sending_snapshot() && raft.blocked_transfers.is_empty() {
            catch_up_log_bytes(&state)
        } else {
            catch_up_bytes.saturating_sub(RELEASE_STEP_BYTES)
        };
        let kept_bytes = LOG_BYTES_KEPT + catch_up_bytes;
        let saved = metrics.snapshot.map_or(0, |id| id.index());
        if raft.log.bytes() > kept_bytes && metrics.snapshot.is_some() {
            let purge_index = raft.log.purge_index_retaining(kept_bytes).min(saved);
            purge(&raft, purge_index).await;
            gate.set_min_index(purge_index);
        }
        let oldest_kept = saved.saturating_sub(LOG_ENTRIES_KEPT);
        let purged = metrics.purged.map_or(0, |id| id.index());
        if oldest_kept > purged && catch_up_bytes == 0 {
            purge(&raft, oldest_kept).await;
        }
        // A purge leaves the log at its size limit. Compare with the last snapshot, or one would be
        // taken every second.
        let is_due = raft.log.bytes_after(saved) > LOG_BYTES_KEPT;
        // The first snapshot records the voters. Without it, the disk of a single-voter cluster
        // looks new.
        let is_first = metrics.snapshot.is_none();
        if metrics.last_applied > metrics.snapshot && (is_idle || is_due || is_first) {
            trigger_snapshot(&raft).await;
        }
    }
}

/// Triggers a snapshot when applied entries have filled the memtable, until the voter is dropped.
/// It is a task of its own, so that it never waits for maintenance.
pub(super) async fn run_fill_trigger(raft: Weak<Raft>) {
    let Some(mut applied) = raft.upgrade().map(|voter| voter.applied.clone()) else {
        return;
    };
    while applied.changed().await.is_ok() {
        sleep(FILL_CHECK_INTERVAL).await;
        let last_applied = *applied.borrow_and_update();
        let Some(raft) = raft.upgrade() else { return };
        let snapshot = raft.core.data_metrics().borrow_watched().snapshot;
        let saved = snapshot.map_or(0, |id| id.index());
        let pressure = raft.state.pressure();
        let end = if pressure.is_resting() || !raft.state.has_key_filter() {
            saved
        } else {
            last_applied
        };
        if has_many_changes(raft.local_id, saved..end, pressure.percent()) {
            trigger_snapshot(&raft).await;
        }
    }
}

/// An error means that the core has stopped, which is reported elsewhere.
async fn purge(raft: &Raft, index: u64) {
    let trigger = |core: OpenRaft| async move { core.trigger().purge_log(index).await };
    raft.call(trigger).await;
}

/// openraft ignores the trigger while it builds a snapshot, or after it has stopped.
async fn trigger_snapshot(raft: &Raft) {
    let trigger = |core: OpenRaft| async move { core.trigger().snapshot().await };
    raft.call(trigger).await;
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
    entries >= LOG_ENTRIES_KEPT / 100 * (75 + jitter)
        || memtable_percent >= CROWDED_PERCENT - 25 + jitter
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
