//! The Raft log: a segmented write-ahead log that holds the entries and the hard state.
//!
//! ```text
//! Log -> shared -> queue -> group_commit -> writer -> segments
//!          |                     |
//!       contents              one write and one fsync per batch, then the callbacks
//! ```
//!
//! Entries are readable as soon as they are queued. The newest are cached in memory; older ones are
//! read from the segments. `recovery` describes how the files are validated at startup.
//!
//! Lazy records (the purged and committed positions, and the peers' sequence numbers) trigger no
//! fsync. They are written with the next record that a caller waits for, when the log becomes idle,
//! or when it is closed.
//!
//! Sequence numbers count a log's records. A voter refuses a peer whose number is lower than one
//! that the peer reported earlier, because its disk has lost writes: see `peer::rollback`.

mod config;
mod contents;
mod entries;
mod fsync_latency;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod group_commit;
mod hard_state;
mod queue;
mod record;
mod recovery;
mod replay;
mod segment;
mod shared;
#[cfg(test)]
mod tests;
mod window;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

pub(crate) use config::{DEFAULT_SEGMENT_BYTES, LogConfig, LogWriterMode};
pub(crate) use fsync_latency::{HANG_TIMEOUT, SLOW_FSYNC_THRESHOLD, STALL_TIMEOUT};
pub(crate) use record::ENTRY_BYTES_MAX;
pub(crate) use recovery::LogSummary;

use self::entries::EntrySource;
use self::fsync_latency::OVERDUE_TIMEOUT_MIN;
use self::group_commit::GroupCommit;
use self::queue::{Completion, WriteResult};
use self::record::LogRecord;
use self::recovery::Recovered;
use self::shared::SharedLog;
use super::disk::Disk;
use super::{LogEntry, LogPosition, OpenError, StorageError, Vote};
use crate::id::NodeId;
use crate::metrics::NodeMetrics;

/// The result of a disk test is reused for this long, so that requests cannot keep the disk busy.
const DISK_TEST_INTERVAL: Duration = Duration::from_secs(1);

/// How long [`Log::can_fsync`] waits for a disk test. It exceeds the time after which the test's
/// write is overdue on a fast disk.
const QUICK_TEST_TIMEOUT: Duration = OVERDUE_TIMEOUT_MIN.saturating_add(Duration::from_millis(100));

/// How often the log checks whether it has advanced.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The log is idle once this many checks in a row have found no progress. By then the peers have
/// reported their last records.
const IDLE_CHECKS: u32 = 2;

/// Returns a callback for a write to the log, and a future for the result that it receives.
pub(crate) fn write_waiter() -> (impl FnOnce(WriteResult), impl Future<Output = WriteResult>) {
    let (tx, rx) = oneshot::channel();
    // The receiver is gone only if the caller was canceled.
    let callback = |result| drop(tx.send(result));
    let received = async { rx.await.unwrap_or(Err(StorageError::Closed)) };
    (callback, received)
}

/// A cloneable handle to the log. If the last one is dropped without [`Log::close`], queued records
/// are still written.
#[derive(Clone)]
pub(crate) struct Log(Arc<Handle>);

struct Handle {
    shared: Arc<SharedLog>,
    closed_rx: watch::Receiver<()>,
    had_torn_tail: bool,
    /// When the last disk test began, and whether it succeeded. Locked while a disk test is queued,
    /// so that disk tests do not pile up behind a stalled disk.
    last_disk_test: Arc<tokio::sync::Mutex<Option<(Instant, bool)>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl Log {
    /// Opens the log on `disk`, recovering from a crash if necessary. Blocks while it reads all
    /// unpurged entries, which may take a second.
    ///
    /// # Panics
    ///
    /// Panics if `mode` is [`LogWriterMode::Task`] and there is no tokio runtime.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        mode: LogWriterMode,
    ) -> Result<Self, OpenError> {
        Self::open_if(disk, config, mode, &|_| Ok(()))
    }

    /// Opens the log like [`open`](Self::open), but first passes its summary to `accept`. If that
    /// returns an error, nothing is written.
    pub(crate) fn open_if(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        mode: LogWriterMode,
        accept: &dyn Fn(LogSummary) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let Recovered {
            contents,
            writer,
            had_torn_tail,
        } = recovery::recover(disk, &config, accept)?;
        let shared = Arc::new(SharedLog::new(contents, writer.sequence, &config));

        let (closed_tx, closed_rx) = watch::channel(());
        let group_commit = GroupCommit {
            writer,
            shared: shared.clone(),
            _closed: closed_tx,
        };
        let run = group_commit.run();
        match mode {
            LogWriterMode::Task => {
                tokio::spawn(run);
            }
            LogWriterMode::Thread => {
                std::thread::Builder::new()
                    .name("once-log".into())
                    .spawn(|| futures::executor::block_on(run))
                    .map_err(OpenError::io("cannot start the log's writer thread"))?;
            }
        }

        Ok(Self(Arc::new(Handle {
            shared,
            closed_rx,
            had_torn_tail,
            last_disk_test: Arc::default(),
        })))
    }

    /// Returns whether the log on `disk` has neither a vote nor an entry, without changing a file.
    pub(crate) fn is_blank(disk: &Arc<dyn Disk>) -> Result<bool, OpenError> {
        let overlay = super::Overlay::over(disk.clone());
        let contents = recovery::recover(overlay, &LogConfig::default(), &|_| Ok(()))?.contents;

        Ok(contents.last().is_none() && contents.state.vote.is_none())
    }

    /// Returns whether opening the log dropped an incomplete write at its end.
    pub(crate) fn had_torn_tail(&self) -> bool {
        self.0.had_torn_tail
    }

    /// Returns the position of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<LogPosition> {
        self.0.shared.contents(|contents| contents.last())
    }

    pub(crate) fn purged(&self) -> Option<LogPosition> {
        self.0.shared.contents(|contents| contents.state.purged)
    }

    pub(crate) fn committed(&self) -> Option<LogPosition> {
        self.0.shared.contents(|contents| contents.state.committed)
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.0.shared.contents(|contents| contents.state.vote)
    }

    /// Returns the highest fsynced sequence number that each peer has reported.
    pub(crate) fn peers(&self) -> BTreeMap<NodeId, u64> {
        self.0
            .shared
            .contents(|contents| contents.state.peers.clone())
    }

    /// Returns the size of all entries on disk, which is the most that a purge can free.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.shared.contents(|contents| contents.entries.bytes())
    }

    /// Returns the size of the entries after `index`. The cost is linear in their number.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let shared = &self.0.shared;
        shared.contents(|contents| contents.entries.bytes_after(index))
    }

    /// Returns the lowest index up to which a purge leaves at most `bytes` of entries.
    pub(crate) fn purge_index_retaining(&self, bytes: u64) -> u64 {
        let shared = &self.0.shared;
        shared.contents(|contents| contents.entries.purge_index_retaining(bytes))
    }

    /// Returns the sequence number of the last fsynced record, or 0 for a new log. Every record
    /// counts, including votes and truncations. It never decreases unless the disk is rolled back.
    pub(crate) fn synced_sequence(&self) -> u64 {
        self.0.shared.synced_sequence()
    }

    /// Returns the bytes that are waiting for an fsync. The log does not bound them: callers apply
    /// backpressure.
    pub(crate) fn queued_bytes(&self) -> usize {
        let bytes = self.0.shared.metrics.store_queue_bytes.get();
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Returns the entries with `from <= index < to`, including those that are only queued: up to
    /// about `bytes_max` bytes, but at least one. Purged entries are skipped, so check the first
    /// index if that matters.
    ///
    /// Blocks on the disk for uncached entries, but never waits for an fsync. An unreadable or
    /// corrupt entry poisons the log.
    pub(crate) fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let sources = self.0.shared.locate(from, to, bytes_max)?;
        let entries = sources.into_iter().map(|source| match source {
            EntrySource::InMemory(entry) => Ok(entry),
            EntrySource::InSegment {
                at,
                location,
                payload_bytes,
            } => {
                let result = location
                    .segment
                    .read_entry(at, location.offset, payload_bytes);
                result.map_err(|error| {
                    let reason = format!("the log could not be read: {error}");
                    self.0.shared.health.poison(&reason)
                })
            }
        });
        entries.collect()
    }

    /// Queues entries without waiting for the disk. They are readable immediately.
    ///
    /// `callback` runs exactly once, after the fsync or with the error. Callbacks run in call order
    /// on the writer's thread and must not block.
    ///
    /// The first entry must directly follow [`Log::last`], or have index 0 in a new log. If it does
    /// not, or if a payload exceeds [`ENTRY_BYTES_MAX`], all entries are rejected.
    pub(crate) fn append(
        &self,
        entries: Vec<LogEntry>,
        callback: impl FnOnce(WriteResult) + Send + 'static,
    ) {
        let records = entries.into_iter().map(LogRecord::Entry).collect();
        self.0.shared.push(records, Some(Completion::new(callback)));
    }

    /// Queues a vote. `callback` runs as for [`Log::append`].
    pub(crate) fn save_vote(
        &self,
        vote: Vote,
        callback: impl FnOnce(WriteResult) + Send + 'static,
    ) {
        let callback = Completion::new(callback);
        self.0
            .shared
            .push(vec![LogRecord::Vote(vote)], Some(callback));
    }

    /// Removes the entries from `index` on. The truncation is durable no later than any subsequent
    /// entry; use [`Log::flush`] to wait for it.
    pub(crate) fn truncate_from(&self, index: u64) {
        self.0
            .shared
            .push(vec![LogRecord::TruncateFrom(index)], None);
    }

    /// Removes the entries up to and including `upto`. If `upto` is past the end, the log resumes
    /// after it. Obsolete segments are deleted after the next write.
    pub(crate) fn purge(&self, upto: LogPosition) {
        self.0.shared.push(vec![LogRecord::Purge(upto)], None);
    }

    pub(crate) fn save_committed(&self, at: LogPosition) {
        self.0.shared.push(vec![LogRecord::Committed(at)], None);
    }

    /// Records the fsynced sequence number that another voter has reported, if it is the highest
    /// yet.
    pub(crate) fn record_peer_sequence(&self, id: NodeId, synced_sequence: u64) {
        self.0
            .shared
            .push(vec![LogRecord::Peer(id, synced_sequence)], None);
    }

    /// Calls `callback` once everything queued so far is durable.
    pub(crate) fn flush(&self, callback: impl FnOnce(WriteResult) + Send + 'static) {
        self.0
            .shared
            .push(Vec::new(), Some(Completion::new(callback)));
    }

    /// Tests the disk. Returns whether it completes the writes that callers are waiting for, or an
    /// extra fsync if there are none. Does not return while the disk is stalled.
    ///
    /// Unlike [`Log::flush`], it makes no record durable early, so it is safe even while a snapshot
    /// is being installed, when a queued truncation must wait: see `take_batch` in `queue`.
    pub(crate) async fn test_disk(&self) -> bool {
        let requested_at = Instant::now();
        loop {
            let mut last_disk_test = self.0.last_disk_test.clone().lock_owned().await;
            if let Some((started_at, has_synced)) = *last_disk_test
                && started_at + DISK_TEST_INTERVAL > requested_at
            {
                return has_synced;
            }

            let started_at = Instant::now();
            // The callback owns the lock, so the next iteration waits until it has stored the
            // result.
            let callback = move |result: Result<(), _>| {
                *last_disk_test = Some((started_at, result.is_ok()));
            };
            self.0.shared.push_disk_test(Completion::new(callback));
        }
    }

    /// Returns whether the disk completes writes at its usual speed, however slow that is. It waits
    /// for at most `QUICK_TEST_TIMEOUT`.
    ///
    /// A busy disk is judged by its writes, because a test would queue behind them. An idle disk is
    /// tested, because nothing else shows that it hangs.
    pub(crate) async fn can_fsync(&self) -> bool {
        let latency = &self.0.shared.fsync_latency;
        if latency.is_overdue() {
            return false;
        }
        if latency.has_just_synced() {
            return true;
        }

        let tested = timeout(QUICK_TEST_TIMEOUT, self.test_disk()).await;
        tested.unwrap_or_else(|_| !latency.is_overdue())
    }

    /// Returns when the running write began, which also identifies that write.
    pub(crate) fn write_started_at(&self) -> Option<Instant> {
        self.0.shared.fsync_latency.busy_since()
    }

    /// Returns the duration of the last fsync, or of the running one if that is longer.
    pub(crate) fn sync_time(&self) -> Option<Duration> {
        self.0.shared.fsync_latency.latest()
    }

    /// Returns whether the running write has taken [`STALL_TIMEOUT`] or longer.
    pub(crate) fn is_stalled(&self) -> bool {
        self.0.shared.fsync_latency.stalled_for().is_some()
    }

    /// Returns a task that logs slow and stalled fsyncs. It never ends, and does not keep the log
    /// open.
    pub(crate) fn run_warnings(&self) -> impl Future<Output = ()> + Send + 'static {
        let shared = self.0.shared.clone();
        async move { shared.fsync_latency.run_warnings(&shared.metrics).await }
    }

    /// Returns a task that makes the peers' sequence numbers durable whenever the log becomes idle.
    /// After a crash, this voter would otherwise admit a copy of a peer's disk that lacks the last
    /// write. The task never ends, and does not keep the log open.
    pub(crate) fn run_idle_flush(&self) -> impl Future<Output = ()> + Send + 'static {
        let shared = self.0.shared.clone();
        async move {
            // The peers' numbers do not count as progress, because each flush raises this voter's
            // own, and two voters would keep each other flushing.
            let progress = || {
                shared.contents(|contents| {
                    let state = &contents.state;
                    (state.vote, contents.last(), state.committed)
                })
            };

            // The count starts above `IDLE_CHECKS`, so that nothing is flushed until the log has
            // advanced for the first time. If this disk was restored from a copy, a flush would
            // raise its sequence number, which could hide the rollback from the peers.
            let mut seen = progress();
            let mut idle_checks = u32::MAX;
            loop {
                tokio::time::sleep(IDLE_CHECK_INTERVAL).await;

                let current = progress();
                if current == seen {
                    idle_checks = idle_checks.saturating_add(1);
                } else {
                    seen = current;
                    idle_checks = 0;
                }

                // Flush once per idle period.
                if idle_checks == IDLE_CHECKS {
                    shared.flush_peers();
                }
            }
        }
    }

    /// Returns the metrics of the voter that owns this log.
    pub(crate) fn metrics(&self) -> &NodeMetrics {
        &self.0.shared.metrics
    }

    /// Poisons the log after a failure elsewhere in its directory, unless it is closed.
    pub(crate) fn poison(&self, reason: &str) {
        // `has_changed` fails once the writer has dropped the sender.
        if self.0.closed_rx.has_changed().is_ok() {
            self.0.shared.health.poison(reason);
        }
    }

    /// Waits until the log is poisoned. Closing it does not count as a failure.
    pub(crate) async fn wait_for_failure(&self) -> StorageError {
        self.0.shared.health.wait_for_failure().await
    }

    /// Writes the queued records and releases all files. Later operations fail with
    /// [`StorageError::Closed`]. Every call waits for completion, including concurrent ones.
    pub(crate) async fn close(&self) {
        self.0.shared.close();
        let mut closed_rx = self.0.closed_rx.clone();
        // Nothing is ever sent; the loop ends when the writer drops the sender.
        while closed_rx.changed().await.is_ok() {}
    }
}
