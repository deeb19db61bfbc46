//! The state shared by callers, readers and the writer. Invariant: the lock is never held during
//! I/O.

use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;

use super::config::LogConfig;
use super::contents::LogContents;
use super::entries::{EntrySource, LogEntries, RecordLocation};
use super::fsync_latency::FsyncLatency;
use super::queue::{Batch, BatchQueue, Completion};
use super::record::{ENTRY_BYTES_MAX, HEADER_BYTES, LogRecord};
use crate::engine::storage::health::Health;
use crate::engine::storage::{LogEntry, LogPosition, StorageError};
use crate::metrics::NodeMetrics;
use crate::sync::lock;

pub(super) struct SharedLog {
    state: Mutex<LogInner>,
    /// Wakes the writer when a caller waits or the log is closed.
    changed: Notify,
    pub(super) health: Health,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) fsync_latency: FsyncLatency,
    cache_bytes_max: u64,
}

struct LogInner {
    /// Includes the effect of queued records.
    contents: LogContents,
    queue: BatchQueue,
    synced_sequence: u64,
    /// Whether new records are rejected.
    is_closed: bool,
}

impl SharedLog {
    pub(super) fn new(contents: LogContents, synced_sequence: u64, config: &LogConfig) -> Self {
        Self {
            state: Mutex::new(LogInner {
                contents,
                queue: BatchQueue::default(),
                synced_sequence,
                is_closed: false,
            }),
            changed: Notify::new(),
            health: Health::default(),
            metrics: config.metrics.clone(),
            fsync_latency: FsyncLatency::default(),
            cache_bytes_max: config.cache_bytes_max,
        }
    }

    pub(super) fn contents<R>(&self, read: impl FnOnce(&LogContents) -> R) -> R {
        read(&self.lock().contents)
    }

    pub(super) fn synced_sequence(&self) -> u64 {
        self.lock().synced_sequence
    }

    /// Queues all of the records, or none. Without a `completion`, they are written only once a
    /// later caller waits.
    pub(super) fn push(&self, records: Vec<LogRecord>, completion: Option<Completion>) {
        let mut state = self.lock();
        if let Err(error) = self.check(&state, &records) {
            // Callbacks never run under the lock.
            drop(state);
            if let Some(completion) = completion {
                completion.complete(Err(error));
            }
            return;
        }

        for record in records {
            // Records that change nothing are not written.
            if state.contents.apply(&record) {
                self.metrics.store_queue_bytes.add(record.queued_bytes());
                state.queue.push_record(record);
            }
        }

        if let Some(completion) = completion {
            state.queue.push_waiter(completion);
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Writes the queued lazy records if a peer's sequence number is among them.
    pub(super) fn flush_peers(&self) {
        let mut state = self.lock();
        if state.queue.can_flush_peers() {
            state.queue.push_waiter(Completion::new(|_| ()));
            drop(state);
            self.changed.notify_one();
        }
    }

    pub(super) fn push_disk_test(&self, completion: Completion) {
        let mut state = self.lock();
        if let Err(error) = self.check(&state, &[]) {
            drop(state);
            completion.complete(Err(error));
            return;
        }

        state.queue.push_disk_test(completion);
        drop(state);
        self.changed.notify_one();
    }

    /// Checks that the log is open and healthy, and that the entries are contiguous and within the
    /// size limit.
    fn check(&self, state: &LogInner, records: &[LogRecord]) -> Result<(), StorageError> {
        self.health.check()?;
        if state.is_closed {
            return Err(StorageError::Closed);
        }

        let mut next = state.contents.state.next_index;
        for record in records {
            if let LogRecord::Entry(LogEntry { at, payload }) = record {
                if payload.len() > ENTRY_BYTES_MAX {
                    return Err(StorageError::TooLarge {
                        bytes: payload.len(),
                        bytes_max: ENTRY_BYTES_MAX,
                    });
                }
                if at.index != next {
                    return Err(StorageError::Gap {
                        index: at.index,
                        next,
                    });
                }
                next += 1;
            }
        }
        Ok(())
    }

    /// Locates the existing entries in `from..to`, in order: up to `bytes_max` bytes, but at least
    /// one.
    pub(super) fn locate(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<EntrySource>, StorageError> {
        self.health.check()?;
        let state = self.lock();
        if state.is_closed {
            return Err(StorageError::Closed);
        }

        let entries = &state.contents.entries;
        let mut bytes = 0;
        let sources = (from.max(entries.first_index())..to)
            .map_while(|index| entries.get(index))
            .take_while(|source| {
                let is_first = bytes == 0;
                bytes += HEADER_BYTES + source.payload_bytes();
                is_first || bytes <= bytes_max
            });
        Ok(sources.collect())
    }

    /// Waits for the next batch to write. Returns `None` once the log is closed and drained.
    pub(super) async fn wait_for_batch(&self) -> Option<Batch> {
        loop {
            {
                let mut state = self.lock();
                // Records that no caller waits for trigger a write only once the log is closed.
                let must_drain = state.is_closed && !state.queue.is_empty();
                if state.queue.has_waiters() || must_drain {
                    return Some(state.queue.take_batch());
                }
                if state.is_closed {
                    return None;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Marks the records up to `synced_sequence` as durable, and records where their entries were
    /// written.
    pub(super) fn set_synced(
        &self,
        synced_sequence: u64,
        locations: Vec<(LogPosition, RecordLocation)>,
    ) {
        let mut state = self.lock();
        state.synced_sequence = synced_sequence;

        let entries = &mut state.contents.entries;
        for (at, location) in locations {
            entries.set_location(at, location);
        }
        entries.evict_to(self.cache_bytes_max);
    }

    /// Rejects new records. Records that are already queued are still written.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Fails all pending callbacks and releases the segments. Called when the writer exits.
    pub(super) fn fail_pending(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        let mut pending = std::mem::take(&mut state.queue);
        state.contents.entries = LogEntries::default();
        drop(state);

        let result = Err(self.health.failure().unwrap_or(StorageError::Closed));
        while !pending.is_empty() {
            let batch = pending.take_batch();
            self.metrics.store_queue_bytes.sub(batch.bytes);
            batch.complete(&result);
        }
    }

    fn lock(&self) -> MutexGuard<'_, LogInner> {
        lock(&self.state)
    }
}
