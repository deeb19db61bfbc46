//! Snapshot and log compaction policy. openraft triggers a snapshot at a fixed entry count; this
//! adds staggered triggers below that count and for the memtable, and triggers for log size and
//! idleness.
//!
//! Invariant: the log is purged only up to a state that is durable.
//!
//! Every flush here is optional, because the log has the same data. A failed write would stop the
//! voter, so none begins unless [`can_flush`] expects it to succeed.

use std::ops::Range;
use std::sync::Weak;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use crate::engine::raft::Raft;
use crate::engine::raft::blocking::BlockingPool;
use crate::engine::raft::config::{IDLE_SNAPSHOT_DELAY, LOG_BYTES_KEPT, LOG_ENTRIES_KEPT};
use crate::engine::raft::state_store::persist;
use crate::engine::storage::{DiskSpace, HIGH_WATER_PERCENT, LogPosition, VoterState};
use crate::id::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the memtable is checked while entries are applied.
const FILL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long maintenance may delay the next check.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_millis(500);

/// The log that is kept for a catch-up is the state's size divided by this, up to the maximum. See
/// [`catch_up_log_bytes`].
const STATE_BYTES_PER_LOG_BYTE: u64 = 16;
const CATCH_UP_LOG_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// How much of that log one check may release after a catch-up. It is released in steps because
/// deleting segments delays writes to the log.
const RELEASE_STEP_BYTES: u64 = 16 * 1024 * 1024;

/// The log that a voter keeps while its disk is full. On a small disk, the usual amount can take so
/// much that no expiry would make room again.
const FULL_DISK_LOG_BYTES_KEPT: u64 = 4 * 1024 * 1024;

/// The log that a voter keeps is at most its room divided by this. An entry takes room up to three
/// times, because it raises the reserve too, so a small disk would otherwise fill with log alone.
const ROOM_PER_LOG_BYTE: u64 = 4;

/// The width of the range from which a voter draws its thresholds. See [`has_many_changes`].
const JITTER_PERCENT_MAX: u64 = 25;

/// Returns how much log a leader may keep for a follower that receives a snapshot, beyond
/// [`LOG_BYTES_KEPT`].
///
/// That follower needs the entries after the snapshot next, and without them it gets one snapshot
/// after another. Even an incremental snapshot takes longer in a larger state, so the allowance
/// grows with the state, up to half of the free disk space.
pub(crate) fn catch_up_log_bytes(state: &VoterState) -> u64 {
    let wanted = (state.file_bytes() / STATE_BYTES_PER_LOG_BYTE).min(CATCH_UP_LOG_BYTES_MAX);
    wanted.min(state.free_bytes().map_or(u64::MAX, |free| free / 2))
}

/// Maintains the state and triggers snapshots and compaction until the voter is dropped.
pub(crate) async fn run_snapshot_policy(raft: Weak<Raft>) {
    let (state, blocking) = match raft.upgrade() {
        Some(voter) => (voter.state.clone(), voter.blocking.clone()),
        None => return,
    };

    // Build the key filter first, because without it every new key costs a read from the disk. The
    // flush below runs on the same thread and would delay it.
    while !state.has_key_filter() {
        let has_more_work = maintain(&state, &blocking).await;
        if !has_more_work {
            break;
        }
    }

    // openraft treats the stored state as a snapshot and would purge the log before it. The last
    // process may have died before its commit was durable, so repeat that first. A failure means
    // that the storage has failed, which stops the voter.
    if !wait_until_flush_fits(&raft).await || persist(&state, &blocking).await.is_err() {
        return;
    }

    let mut is_maintaining = maintain(&state, &blocking).await;
    let mut applied = None;
    let mut last_applied_at = Instant::now();
    let mut last_triggered_at = Instant::now();
    let mut full_disk = FullDiskPurge::default();
    let mut catch_up_bytes: u64 = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(raft) = raft.upgrade() else { return };

        // A purge or a snapshot would stop a process that may have the only copy of the data.
        if raft.is_data_dir_missing() {
            continue;
        }

        if is_maintaining || state.needs_maintenance() {
            is_maintaining = maintain(&state, &blocking).await;
        }
        if raft.state.has_grown() && can_flush(&raft) {
            check_free_space(&raft).await;
        }

        let metrics = raft.core.data_metrics().borrow_watched().clone();
        if metrics.last_applied != applied {
            applied = metrics.last_applied;
            last_applied_at = Instant::now();
        }
        let is_idle = last_applied_at.elapsed() >= IDLE_SNAPSHOT_DELAY;

        // Keep more log while a follower receives a snapshot and for ten minutes afterward.
        catch_up_bytes = if state.has_recently_sent_snapshot() {
            catch_up_log_bytes(&state)
        } else {
            catch_up_bytes.saturating_sub(RELEASE_STEP_BYTES)
        };
        let usual_bytes = full_disk.log_bytes_kept(&raft);
        let kept_bytes = catch_up_bytes + usual_bytes;

        // Purge by size, but never beyond the last snapshot. The gate makes a follower that is
        // further behind take a snapshot, because openraft would otherwise keep its entries.
        let snapshot_index = metrics.snapshot.map_or(0, |id| id.index());
        if raft.log.bytes() > kept_bytes && metrics.snapshot.is_some() {
            let purge_index = raft
                .log
                .purge_index_retaining(kept_bytes)
                .min(snapshot_index);
            purge(&raft, purge_index).await;
            raft.gate.set_min_index(purge_index);
        }

        // Purge by the number of entries, unless they are kept for a catch-up.
        let oldest_kept = snapshot_index.saturating_sub(LOG_ENTRIES_KEPT);
        let purged = metrics.purged.map_or(0, |id| id.index());
        if oldest_kept > purged && catch_up_bytes == 0 {
            purge(&raft, oldest_kept).await;
        }

        // Count only the bytes after the last snapshot. A purge leaves the whole log at its size
        // limit, so counting all of it would take a snapshot every second. A snapshot takes space,
        // so a full disk gets none sooner than usual.
        let is_full = raft.disk_space().is_some_and(|space| space.room() == 0);
        let due_bytes = if is_full { LOG_BYTES_KEPT } else { usual_bytes };
        let is_due = raft.log.bytes_after(snapshot_index) > due_bytes;
        // Take the first snapshot early, so that the state on disk records the voters even if the
        // cluster never writes much.
        let is_first = metrics.snapshot.is_none();
        let has_unsaved_entries = metrics.last_applied > metrics.snapshot;
        // Expired entries free their pages only when they are flushed, and leases can keep a full
        // cluster from ever being idle.
        let may_free_pages = raft.disk_space().is_some_and(DiskSpace::needs_flush)
            && last_triggered_at.elapsed() >= IDLE_SNAPSHOT_DELAY;
        if has_unsaved_entries && (is_idle || is_due || is_first || may_free_pages) {
            last_triggered_at = Instant::now();
            trigger_snapshot(&raft).await;
        }
    }
}

/// Returns whether the voter has its directory, and space for the rows of the memtable.
pub(crate) fn can_flush(raft: &Raft) -> bool {
    let fits = |space: DiskSpace| space.fits_flush(raft.state.flush_bytes());
    !raft.is_data_dir_missing() && raft.disk_space().is_none_or(fits)
}

/// Waits until the entries that were replayed at the start can be flushed. Returns `false` if the
/// voter is dropped first.
async fn wait_until_flush_fits(raft: &Weak<Raft>) -> bool {
    while let Some(voter) = raft.upgrade() {
        voter.disk_monitor.refresh().await;
        if can_flush(&voter) {
            return true;
        }

        drop(voter);
        sleep(CHECK_INTERVAL).await;
    }
    false
}

/// Shortens the log while the disk has little room, and sees to it that the purged segments are deleted.
#[derive(Default)]
struct FullDiskPurge {
    /// Where the log ended at the first check.
    first_end: Option<Option<LogPosition>>,
    /// Set if the last check has found the disk full, to where the log was purged up to then.
    purged_before: Option<Option<LogPosition>>,
}

impl FullDiskPurge {
    /// Returns how much log to keep. Call it at each check.
    fn log_bytes_kept(&mut self, raft: &Raft) -> u64 {
        // Segments are deleted after the next write, which a full cluster may never make.
        let purged = raft.log.purged();
        if self.purged_before.is_some_and(|before| before != purged) {
            raft.log.flush(drop);
        }

        // A flush raises the count by which peers recognize a restored disk, so wait until they
        // have admitted this one.
        let has_advanced = *self.first_end.get_or_insert(raft.log.last()) != raft.log.last();
        let room = match raft.disk_space() {
            Some(space) if has_advanced => space.room(),
            _ => u64::MAX,
        };
        self.purged_before = (room == 0).then_some(purged);

        (room / ROOM_PER_LOG_BYTE).clamp(FULL_DISK_LOG_BYTES_KEPT, LOG_BYTES_KEPT)
    }
}

/// Triggers a snapshot when applied entries have filled the memtable, until the voter is dropped.
/// It is a task of its own, so that it never waits for maintenance.
pub(crate) async fn run_fill_trigger(raft: Weak<Raft>) {
    let Some(mut applied) = raft.upgrade().map(|voter| voter.applied.clone()) else {
        return;
    };
    while applied.changed().await.is_ok() {
        sleep(FILL_CHECK_INTERVAL).await;
        let last_applied = *applied.borrow_and_update();
        let Some(raft) = raft.upgrade() else { return };

        let snapshot = raft.core.data_metrics().borrow_watched().snapshot;
        let snapshot_index = snapshot.map_or(0, |id| id.index());
        let pressure = raft.state.pressure();

        // During the cooldown after a costly flush, and until the key filter is built, this task
        // ignores the number of entries and considers only the fill of the memtable.
        let ignores_entries = pressure.is_in_cooldown() || !raft.state.has_key_filter();
        let end = if ignores_entries {
            snapshot_index
        } else {
            last_applied
        };
        if has_many_changes(raft.local_id, snapshot_index..end, pressure.percent()) {
            trigger_snapshot(&raft).await;
        }
    }
}

/// Purges the log up to `index`. An error means that the core has stopped, which is reported
/// elsewhere.
async fn purge(raft: &Raft, index: u64) {
    raft.call(raft.core.trigger().purge_log(index)).await;
}

/// Requests a snapshot if it can be written. openraft ignores the request while it builds one, or
/// after it has stopped.
async fn trigger_snapshot(raft: &Raft) {
    if !can_flush(raft) {
        return;
    }

    raft.call(raft.core.trigger().snapshot()).await;
}

/// Returns whether the entries since the last snapshot, or their rows, are enough for the next one.
///
/// All voters apply the same entries, so with equal thresholds they would all flush together and no
/// quorum would be fast. Each voter therefore draws its own thresholds for each snapshot, as in
/// ZooKeeper: 75 to 100% of `LOG_ENTRIES_KEPT`, and 50 to 75% of the memtable. The remainder of the
/// memtable takes the writes during the flush.
///
/// That raises the rate of claims in `peers --only tails` by 20% (see
/// `storage::state::pacing`).
fn has_many_changes(voter: NodeId, unsaved: Range<u64>, memtable_percent: u64) -> bool {
    // Fibonacci hashing, which needs no state and is the same in every run of a simulation.
    let hash = (voter.as_u64() ^ unsaved.start).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let jitter = (hash >> 32) % (JITTER_PERCENT_MAX + 1);
    let entries_threshold = LOG_ENTRIES_KEPT / 100 * (100 - JITTER_PERCENT_MAX + jitter);
    let percent_threshold = HIGH_WATER_PERCENT - JITTER_PERCENT_MAX + jitter;

    let entries = unsaved.end.saturating_sub(unsaved.start);
    entries >= entries_threshold || memtable_percent >= percent_threshold
}

/// Runs steps of the state's background work, and returns whether some may remain. Each step is a
/// separate job, so that a flush waits for at most one.
async fn maintain(state: &VoterState, blocking: &BlockingPool) -> bool {
    let started_at = Instant::now();
    while started_at.elapsed() < MAINTENANCE_TIMEOUT {
        state.before_maintenance().await;
        let state = state.clone();
        let step = blocking.run_on_writer(move || state.maintain()).await;
        // `Ok(false)` means that no work remains, and an error that the state is closed or has
        // failed.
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
