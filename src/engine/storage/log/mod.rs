//! The Raft log, in files of our own: entries, and what else a voter must remember.
//!
//! ```text
//! Log -> shared -> queue -> group_commit -> writer -> segments
//!          |                     |
//!       contents              one write and one sync for all that waits, then the callbacks
//! ```
//!
//! Entries can be read as soon as they are queued. The newest stay in memory; older ones are read
//! from the segments. `recovery` says what a start makes of the files.
//!
//! Small things (what is purged and committed, what peers have synced) have no sync of their own:
//! they are written with the next record that somebody waits for, or when the log is closed.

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

use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use config::{LogConfig, LogWriter};
pub(crate) use fsync_latency::{SLOW_SYNC, STALL_TIMEOUT};
pub(crate) use record::ENTRY_BYTES_MAX;

use self::entries::Found;
use self::group_commit::GroupCommit;
use self::queue::Completion;
use self::record::LogRecord;
use self::shared::SharedLog;
use super::disk::Disk;
use super::{LogEntry, LogPosition, OpenError, StorageFailed, Vote};
use crate::id::NodeId;
use crate::metrics::Counts;

/// The result of a probe is reused for this long, so that requests cannot keep the disk busy.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A handle on the log; clones share it. When the last one goes without [`Log::close`], what was
/// queued is still written.
#[derive(Clone)]
pub(crate) struct Log(Arc<Handle>);

struct Handle {
    shared: Arc<SharedLog>,
    closed: watch::Receiver<()>,
    /// When the last probe began, and whether it succeeded. Locked while a probe is queued, so that
    /// probes do not pile up behind a stalled disk.
    last_probe: Arc<tokio::sync::Mutex<Option<(Instant, bool)>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl Log {
    /// Opens the log on `disk`, and recovers it if need be. Reads all that is not purged, so this
    /// may take a second.
    ///
    /// # Panics
    ///
    /// If a task shall write and there is no tokio runtime.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        executor: LogWriter,
    ) -> Result<Self, OpenError> {
        let (contents, writer) = recovery::recover(disk, &config)?;
        let shared = Arc::new(SharedLog::new(contents, writer.sequence, &config));
        let (closing, closed) = watch::channel(());
        let group_commit = GroupCommit {
            writer,
            shared: shared.clone(),
            _closed: closing,
        };
        let run = group_commit.run();
        match executor {
            LogWriter::Task => drop(tokio::spawn(run)),
            LogWriter::Thread => {
                let thread = std::thread::Builder::new().name("once-log".into());
                thread
                    .spawn(|| futures::executor::block_on(run))
                    .map_err(OpenError::io("the log cannot start a thread"))?;
            }
        }
        Ok(Self(Arc::new(Handle {
            shared,
            closed,
            last_probe: Arc::default(),
        })))
    }

    /// The position of the last entry, or of the last purged one if there is no other.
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

    /// What peers said of the number of records that they have synced.
    pub(crate) fn peers(&self) -> BTreeMap<NodeId, u64> {
        self.0
            .shared
            .contents(|contents| contents.state.peers.clone())
    }

    /// The bytes that all entries take on disk: what a purge would free.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.shared.contents(|contents| contents.entries.bytes())
    }

    /// The index up to which entries can go, so that those after it take `bytes` or less.
    pub(crate) fn index_before_last(&self, bytes: u64) -> u64 {
        let shared = &self.0.shared;
        shared.contents(|contents| contents.entries.index_before_last(bytes))
    }

    /// The number of the last record that is synced: votes, entries and truncations each count. It
    /// never goes back on one disk. A new log has 0.
    pub(crate) fn synced(&self) -> u64 {
        self.0.shared.synced()
    }

    /// The bytes that wait to be synced. They have no limit here: callers keep them in theirs.
    pub(crate) fn queued_bytes(&self) -> usize {
        let bytes = self.0.shared.counts.store_queue_bytes.get();
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// The entries with `from <= index < to`, also those that are not written yet, up to about
    /// `bytes_max` bytes but at least one. Purged entries are missing at the front: compare the
    /// first index if that matters.
    ///
    /// Reads from the disk if they are old; never waits for a sync. An entry that cannot be read,
    /// or is damaged, stops the log for good.
    pub(crate) fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageFailed> {
        let found = self.0.shared.find(from, to, bytes_max)?;
        let entries = found.into_iter().map(|found| match found {
            Found::InMemory(entry) => Ok(entry),
            Found::InSegment {
                at,
                place,
                payload_bytes,
            } => {
                let read = place.segment.read_entry(at, place.offset, payload_bytes);
                read.map_err(|error| {
                    let reason = format!("the log could not be read: {error}");
                    self.0.shared.health.poison(&reason)
                })
            }
        });
        entries.collect()
    }

    /// Queues entries and returns; never waits for the disk. They can be read at once.
    ///
    /// `done` runs exactly once: when they are synced, or with the failure. Callbacks run in the
    /// order of the calls, on the writer's thread. They hold up all others, so they must not block.
    ///
    /// The first entry has to follow [`Log::last`]; in a new log it has index 0. Otherwise, or if
    /// a payload has more than [`ENTRY_BYTES_MAX`] bytes, none of them is taken.
    pub(crate) fn append(
        &self,
        entries: Vec<LogEntry>,
        done: impl FnOnce(Result<(), StorageFailed>) + Send + 'static,
    ) {
        let records = entries.into_iter().map(LogRecord::Entry).collect();
        self.0.shared.push(records, Some(Completion::new(done)));
    }

    /// Queues a vote. For `done` see [`Log::append`].
    pub(crate) fn save_vote(
        &self,
        vote: Vote,
        done: impl FnOnce(Result<(), StorageFailed>) + Send + 'static,
    ) {
        let done = Completion::new(done);
        self.0.shared.push(vec![LogRecord::Vote(vote)], Some(done));
    }

    /// Removes the entries from `index` on. That is durable before any later entry is; to wait for
    /// it, use [`Log::flush`].
    pub(crate) fn truncate_from(&self, index: u64) {
        self.0
            .shared
            .push(vec![LogRecord::TruncateFrom(index)], None);
    }

    /// Removes the entries up to this one. The next entry follows `upto`, also if the log ended
    /// before that. Their segments go after the next write.
    pub(crate) fn purge(&self, upto: LogPosition) {
        self.0.shared.push(vec![LogRecord::Purge(upto)], None);
    }

    pub(crate) fn save_committed(&self, at: LogPosition) {
        self.0.shared.push(vec![LogRecord::Committed(at)], None);
    }

    /// Remembers how many records another voter says it has synced, if that is more than before.
    pub(crate) fn note_peer(&self, id: NodeId, synced: u64) {
        self.0.shared.push(vec![LogRecord::Peer(id, synced)], None);
    }

    /// Calls `done` when everything that was queued before is durable.
    pub(crate) fn flush(&self, done: impl FnOnce(Result<(), StorageFailed>) + Send + 'static) {
        self.0.shared.push(Vec::new(), Some(Completion::new(done)));
    }

    /// Returns whether the disk completes the writes that callers wait for, or an fsync of its own
    /// if there are none. Pends while the disk is stalled.
    ///
    /// Unlike [`Log::flush`], it makes no record durable early, so it is safe at any moment.
    pub(crate) async fn probe(&self) -> bool {
        let requested_at = Instant::now();
        loop {
            let mut last = self.0.last_probe.clone().lock_owned().await;
            if let Some((began, has_synced)) = *last
                && began + PROBE_INTERVAL > requested_at
            {
                return has_synced;
            }
            let began = Instant::now();
            let done = move |result: Result<(), _>| *last = Some((began, result.is_ok()));
            self.0.shared.push_probe(Completion::new(done));
        }
    }

    /// Returns the duration of the last fsync, or of the running one if that is longer.
    pub(crate) fn sync_time(&self) -> Option<Duration> {
        self.0.shared.sync_times.latest()
    }

    /// Returns whether the running write has taken [`STALL_TIMEOUT`] or longer.
    pub(crate) fn is_stalled(&self) -> bool {
        self.0.shared.sync_times.stalled_for().is_some()
    }

    /// Returns a task that logs slow and stalled fsyncs. It never ends, and does not keep the log
    /// open.
    pub(crate) fn run_warnings(&self) -> impl Future<Output = ()> + Send + 'static {
        let shared = self.0.shared.clone();
        async move { shared.sync_times.run_warnings(&shared.counts).await }
    }

    /// Returns the metrics of the voter that owns this log.
    pub(crate) fn counts(&self) -> &Counts {
        &self.0.shared.counts
    }

    /// Resolves when the log stops for good after a failure. To close it is none.
    pub(crate) async fn failed(&self) -> StorageFailed {
        self.0.shared.health.failed().await
    }

    /// Writes what is queued and releases all files. Later calls fail with
    /// [`StorageFailed::Closed`]. Every call returns only when all this is done.
    pub(crate) async fn close(&self) {
        self.0.shared.close();
        let mut closed = self.0.closed.clone();
        // Nothing is ever sent: the end of the sender tells.
        while closed.changed().await.is_ok() {}
    }
}
