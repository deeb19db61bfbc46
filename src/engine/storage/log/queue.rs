//! The FIFO queue of records that await group commit, interleaved with the callbacks that wait for
//! them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::record::{CoalescingKey, LogRecord};
use crate::engine::storage::StorageError;

/// A batch accepts no further record once it reaches this size.
const WRITE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Whether a write has become durable.
pub(crate) type WriteResult = Result<(), StorageError>;

type Callback = Box<dyn FnOnce(WriteResult) + Send>;

/// A callback that runs exactly once. If it is dropped, it runs with an error, because the caller
/// would otherwise hang.
pub(super) struct Completion(Option<Callback>);

impl Completion {
    pub(super) fn new(callback: impl FnOnce(WriteResult) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    /// Runs the callback and returns `false` if it panicked. The panic is caught so that the other
    /// callbacks still run.
    pub(super) fn complete(mut self, result: WriteResult) -> bool {
        self.call(result)
    }

    fn call(&mut self, result: WriteResult) -> bool {
        match self.0.take() {
            Some(callback) => catch_unwind(AssertUnwindSafe(|| callback(result))).is_ok(),
            None => true,
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        self.call(Err(StorageError::Closed));
    }
}

enum Item {
    Record(LogRecord),
    /// Completed once everything before it is fsynced.
    Waiter(Completion),
    /// Like `Waiter`, but forces an fsync even if no record precedes it.
    DiskTest(Completion),
}

#[derive(Default)]
pub(super) struct BatchQueue {
    items: VecDeque<Item>,
    /// The number of completions in `items`.
    waiters: usize,
}

impl BatchQueue {
    pub(super) fn push_record(&mut self, record: LogRecord) {
        if let Some(key) = record.coalescing_key() {
            self.remove_superseded(key);
        }
        self.items.push_back(Item::Record(record));
    }

    /// Coalesces lazy records, which would otherwise accumulate while the log is idle. Only the
    /// trailing run of lazy records is searched, so the order relative to other items is preserved.
    fn remove_superseded(&mut self, key: CoalescingKey) {
        for position in (0..self.items.len()).rev() {
            let older = match &self.items[position] {
                Item::Record(record) => record.coalescing_key(),
                Item::Waiter(_) | Item::DiskTest(_) => None,
            };
            match older {
                // The trailing run of lazy records ends here.
                None => return,
                Some(older) if older == key => {
                    self.items.remove(position);
                    return;
                }
                Some(_) => {}
            }
        }
    }

    pub(super) fn push_waiter(&mut self, completion: Completion) {
        self.items.push_back(Item::Waiter(completion));
        self.waiters += 1;
    }

    /// Queues a disk test ahead of the records that no caller waits for yet, because a truncation
    /// among them must not become durable early: see `take_batch`.
    pub(super) fn push_disk_test(&mut self, completion: Completion) {
        let position = self
            .items
            .iter()
            .rposition(|item| matches!(item, Item::Waiter(_)))
            .map_or(0, |last_waiter| last_waiter + 1);
        self.items.insert(position, Item::DiskTest(completion));
        self.waiters += 1;
    }

    /// Returns whether the records that no caller waits for include a peer's sequence number but no
    /// truncation, which must not become durable early: see `take_batch`.
    pub(super) fn can_flush_peers(&self) -> bool {
        let mut unawaited = self.items.iter().rev().map_while(|item| match item {
            Item::Record(record) => Some(record),
            Item::Waiter(_) | Item::DiskTest(_) => None,
        });

        let has_peer = unawaited
            .clone()
            .any(|record| matches!(record, LogRecord::Peer(..)));
        has_peer && !unawaited.any(|record| matches!(record, LogRecord::TruncateFrom(_)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns whether a callback is waiting, in which case a write is due.
    pub(super) fn has_waiters(&self) -> bool {
        self.waiters > 0
    }

    /// Removes the records of the next write. If callbacks are waiting, the batch ends at the last
    /// of them.
    ///
    /// This matters for the truncation that precedes a snapshot, which may remove acknowledged
    /// entries. It must not become durable with an earlier write, but only with the purge that
    /// follows the snapshot.
    pub(super) fn take_batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        while batch.bytes < WRITE_BYTES_MAX
            && let Some(item) = self.items.pop_front()
        {
            if matches!(item, Item::DiskTest(_)) {
                batch.has_disk_test = true;
            }
            match item {
                Item::Record(record) => {
                    batch.bytes += record.queued_bytes();
                    batch.records.push(record);
                }
                Item::Waiter(completion) | Item::DiskTest(completion) => {
                    self.waiters -= 1;
                    batch.completions.push(completion);
                    if self.waiters == 0 {
                        break;
                    }
                }
            }
        }
        batch
    }
}

/// Records that share one write and one fsync, and the callbacks to run afterward.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) records: Vec<LogRecord>,
    /// The sum of the records' `queued_bytes`.
    pub(super) bytes: usize,
    pub(super) has_disk_test: bool,
    completions: Vec<Completion>,
}

impl Batch {
    /// Runs all callbacks and returns `false` if any panicked.
    pub(super) fn complete(self, result: &WriteResult) -> bool {
        let mut all_returned = true;
        for completion in self.completions {
            if !completion.complete(result.clone()) {
                all_returned = false;
            }
        }
        all_returned
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::HEADER_BYTES;
    use super::*;
    use crate::engine::storage::{LogEntry, LogPosition};
    use crate::id::NodeId;

    fn committed(index: u64) -> LogRecord {
        LogRecord::Committed(LogPosition { term: 1, index })
    }

    fn peer(id: u64, synced: u64) -> LogRecord {
        LogRecord::Peer(NodeId::from_u64(id), synced)
    }

    #[test]
    fn queued_lazy_records_are_coalesced() {
        let mut queue = BatchQueue::default();
        queue.push_record(committed(1));
        queue.push_record(LogRecord::TruncateFrom(7));
        for round in 0..1_000 {
            queue.push_record(committed(round));
            queue.push_record(peer(1, round));
            queue.push_record(peer(2, round));
        }
        assert!(!queue.has_waiters());
        // The first record survives, because coalescing does not cross a truncation.
        let expected = [
            committed(1),
            LogRecord::TruncateFrom(7),
            committed(999),
            peer(1, 999),
            peer(2, 999),
        ];
        assert_eq!(queue.take_batch().records, expected);
        assert!(queue.is_empty());
    }

    #[test]
    fn batch_ends_at_last_waiter() {
        let mut queue = BatchQueue::default();
        queue.push_record(committed(1));
        queue.push_waiter(Completion::new(|_| ()));
        queue.push_record(LogRecord::TruncateFrom(7));
        assert_eq!(queue.take_batch().records, [committed(1)]);
        assert!(!queue.has_waiters());
        // This is what the writer takes when the log closes.
        assert_eq!(queue.take_batch().records, [LogRecord::TruncateFrom(7)]);
    }

    #[test]
    fn disk_test_follows_awaited_records_and_leaves_the_others_queued() {
        let mut queue = BatchQueue::default();
        queue.push_record(committed(1));
        queue.push_waiter(Completion::new(|_| ()));
        queue.push_record(LogRecord::TruncateFrom(7));
        for expected in [vec![committed(1)], vec![]] {
            queue.push_disk_test(Completion::new(|_| ()));
            let batch = queue.take_batch();
            assert_eq!((batch.records, batch.has_disk_test), (expected, true));
            assert!(!queue.has_waiters() && !queue.is_empty());
        }
    }

    #[test]
    fn peers_are_not_flushed_behind_a_truncation() {
        let mut queue = BatchQueue::default();
        queue.push_record(committed(1));
        assert!(!queue.can_flush_peers());
        queue.push_record(peer(1, 1));
        assert!(queue.can_flush_peers());
        queue.push_record(LogRecord::TruncateFrom(7));
        queue.push_record(peer(1, 2));
        assert!(!queue.can_flush_peers());
        queue.push_waiter(Completion::new(|_| ()));
        queue.push_record(peer(1, 3));
        assert!(queue.can_flush_peers());
    }

    #[test]
    fn dropped_completion_reports_closed() {
        let (tx, rx) = std::sync::mpsc::channel();
        drop(Completion::new(move |result| tx.send(result).unwrap()));
        assert_eq!(rx.recv(), Ok(Err(StorageError::Closed)));
    }

    #[test]
    fn full_batch_takes_no_further_record() {
        let mut queue = BatchQueue::default();
        for index in 0..5 {
            queue.push_record(LogRecord::Entry(LogEntry {
                at: LogPosition { term: 1, index },
                payload: vec![0; WRITE_BYTES_MAX / 4 - HEADER_BYTES].into(),
            }));
        }
        assert_eq!(queue.take_batch().records.len(), 4);
        assert_eq!(queue.take_batch().records.len(), 1);
    }

    #[test]
    fn panic_in_one_callback_is_reported() {
        let mut queue = BatchQueue::default();
        queue.push_waiter(Completion::new(|_| panic!("on purpose")));
        queue.push_waiter(Completion::new(|_| ()));
        assert!(!queue.take_batch().complete(&Ok(())));
    }

    #[test]
    fn disk_test_completes_after_an_earlier_flush() {
        let (tx, rx) = std::sync::mpsc::channel();
        let completion = |name: &'static str| {
            let tx = tx.clone();
            Completion::new(move |_| tx.send(name).unwrap())
        };
        let mut queue = BatchQueue::default();
        queue.push_waiter(completion("flush"));
        queue.push_disk_test(completion("disk test"));
        assert!(queue.take_batch().complete(&Ok(())));
        assert_eq!(rx.try_iter().collect::<Vec<_>>(), ["flush", "disk test"]);
    }
}
