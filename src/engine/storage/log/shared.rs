//! What callers, readers and the writer share. The lock is never held while the disk works.

use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;

use super::config::LogConfig;
use super::contents::LogContents;
use super::entries::{Found, LogEntries, RecordPosition};
use super::fsync_latency::SyncTimes;
use super::queue::{Batch, BatchQueue, Completion};
use super::record::{ENTRY_BYTES_MAX, HEADER_BYTES, LogRecord};
use crate::engine::storage::health::Health;
use crate::engine::storage::{LogEntry, LogPosition, StorageFailed};
use crate::metrics::Counts;
use crate::sync::lock;

pub(super) struct SharedLog {
    state: Mutex<LogInner>,
    /// Tells the writer that somebody waits, or that the log is closed.
    changed: Notify,
    pub(super) health: Arc<Health>,
    pub(super) counts: Arc<Counts>,
    pub(super) sync_times: SyncTimes,
    recent_bytes_max: u64,
}

struct LogInner {
    /// With all that is queued.
    contents: LogContents,
    queue: BatchQueue,
    synced: u64,
    /// Nothing is taken any more.
    is_closed: bool,
}

impl SharedLog {
    pub(super) fn new(contents: LogContents, synced: u64, config: &LogConfig) -> Self {
        Self {
            state: Mutex::new(LogInner {
                contents,
                queue: BatchQueue::default(),
                synced,
                is_closed: false,
            }),
            changed: Notify::new(),
            health: Health::new(),
            counts: config.counts.clone(),
            sync_times: SyncTimes::default(),
            recent_bytes_max: config.recent_bytes_max,
        }
    }

    pub(super) fn contents<R>(&self, read: impl FnOnce(&LogContents) -> R) -> R {
        read(&self.lock().contents)
    }

    pub(super) fn synced(&self) -> u64 {
        self.lock().synced
    }

    /// Takes all of the records or none. Without `done` they wait until somebody else waits.
    pub(super) fn push(&self, records: Vec<LogRecord>, done: Option<Completion>) {
        let mut state = self.lock();
        if let Err(failure) = self.check(&state, &records) {
            drop(state);
            if let Some(done) = done {
                done.answer(Err(failure));
            }
            return;
        }
        for record in records {
            // What changes nothing is not written.
            if state.contents.apply(&record) {
                self.counts.store_queue_bytes.add(record.queued_bytes());
                state.queue.push_record(record);
            }
        }
        if let Some(done) = done {
            state.queue.push_done(done);
            drop(state);
            self.changed.notify_one();
        }
    }

    pub(super) fn push_probe(&self, done: Completion) {
        let mut state = self.lock();
        if let Err(failure) = self.check(&state, &[]) {
            drop(state);
            done.answer(Err(failure));
            return;
        }
        state.queue.push_probe(done);
        drop(state);
        self.changed.notify_one();
    }

    fn check(&self, state: &LogInner, records: &[LogRecord]) -> Result<(), StorageFailed> {
        self.health.check()?;
        if state.is_closed {
            return Err(StorageFailed::Closed);
        }
        let mut next = state.contents.state.next_index;
        for record in records {
            if let LogRecord::Entry(LogEntry { at, payload }) = record {
                if payload.len() > ENTRY_BYTES_MAX {
                    return Err(StorageFailed::TooLarge {
                        bytes: payload.len(),
                        bytes_max: ENTRY_BYTES_MAX,
                    });
                }
                if at.index != next {
                    let index = at.index;
                    return Err(StorageFailed::Gap { index, next });
                }
                next += 1;
            }
        }
        Ok(())
    }

    /// Where the entries of `from..to` are: those that exist, in order, until there are
    /// `bytes_max` bytes; but at least one.
    pub(super) fn find(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<Found>, StorageFailed> {
        self.health.check()?;
        let state = self.lock();
        if state.is_closed {
            return Err(StorageFailed::Closed);
        }
        let entries = &state.contents.entries;
        let mut bytes = 0;
        let found = (from.max(entries.first())..to)
            .map_while(|index| entries.get(index))
            .take_while(|found| {
                let is_first = bytes == 0;
                bytes += HEADER_BYTES + found.payload_bytes();
                is_first || bytes <= bytes_max
            });
        Ok(found.collect())
    }

    /// What has to be written next; waits for it. `None`: the log is closed and all is written.
    pub(super) async fn next(&self) -> Option<Batch> {
        loop {
            {
                let mut state = self.lock();
                if state.queue.is_urgent() || state.is_closed && !state.queue.is_empty() {
                    return Some(state.queue.take());
                }
                if state.is_closed {
                    return None;
                }
            }
            self.changed.notified().await;
        }
    }

    /// The records up to number `synced` are durable, and their entries are at `places`.
    pub(super) fn set_synced(&self, synced: u64, places: Vec<(LogPosition, RecordPosition)>) {
        let mut state = self.lock();
        state.synced = synced;
        let entries = &mut state.contents.entries;
        for (at, place) in places {
            entries.set_place(at, place);
        }
        entries.shrink(self.recent_bytes_max);
    }

    /// Takes nothing any more. What is queued is still written.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Nobody writes any more: answers all that wait, and releases the segments.
    pub(super) fn end(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        let mut left = std::mem::take(&mut state.queue);
        state.contents.entries = LogEntries::default();
        drop(state);
        let result = self.health.check().and(Err(StorageFailed::Closed));
        while !left.is_empty() {
            let batch = left.take();
            self.counts.store_queue_bytes.sub(batch.bytes);
            batch.answer(&result);
        }
    }

    /// No panic leaves the state half changed.
    fn lock(&self) -> MutexGuard<'_, LogInner> {
        lock(&self.state)
    }
}
