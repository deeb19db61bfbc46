//! Records on their way to the disk, in the order of the calls, and the callbacks that wait for
//! them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::record::{LogRecord, NoteTopic};
use crate::engine::storage::StorageFailed;

/// A write takes no further record once it is this big.
const WRITE_BYTES_MAX: usize = 4 * 1024 * 1024;

type Callback = Box<dyn FnOnce(Result<(), StorageFailed>) + Send>;

/// The answer that somebody waits for. It is given exactly once: with an error if this is dropped,
/// because a callback that never comes would hang the caller.
pub(super) struct Completion(Option<Callback>);

impl Completion {
    pub(super) fn new(callback: impl FnOnce(Result<(), StorageFailed>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    /// Returns `false` if the callback panicked. A panic must not stop the other answers.
    pub(super) fn answer(mut self, result: Result<(), StorageFailed>) -> bool {
        self.call(result)
    }

    fn call(&mut self, result: Result<(), StorageFailed>) -> bool {
        match self.0.take() {
            Some(callback) => catch_unwind(AssertUnwindSafe(|| callback(result))).is_ok(),
            None => true,
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        self.call(Err(StorageFailed::Closed));
    }
}

enum Item {
    Record(LogRecord),
    /// To be answered when everything before it is synced.
    Done(Completion),
    /// Like `Done`, but forces an fsync even if no record precedes it.
    Probe(Completion),
}

#[derive(Default)]
pub(super) struct BatchQueue {
    items: VecDeque<Item>,
    /// How many callbacks wait in it.
    waiting: usize,
}

impl BatchQueue {
    pub(super) fn push_record(&mut self, record: LogRecord) {
        if let Some(topic) = record.note_topic() {
            self.remove_older_note(topic);
        }
        self.items.push_back(Item::Record(record));
    }

    /// Notes may wait here for long while nobody writes, so they must not pile up.
    fn remove_older_note(&mut self, topic: NoteTopic) {
        for position in (0..self.items.len()).rev() {
            let older = match &self.items[position] {
                Item::Record(record) => record.note_topic(),
                Item::Done(_) | Item::Probe(_) => None,
            };
            if older == Some(topic) {
                self.items.remove(position);
            }
            if older.is_none() || older == Some(topic) {
                return;
            }
        }
    }

    pub(super) fn push_done(&mut self, done: Completion) {
        self.items.push_back(Item::Done(done));
        self.waiting += 1;
    }

    /// Queues a probe ahead of the records that no caller waits for yet, because a truncation among
    /// them must not become durable early: see [`take`](Self::take).
    pub(super) fn push_probe(&mut self, done: Completion) {
        let is_done = |item: &Item| matches!(item, Item::Done(_));
        let at = self.items.iter().rposition(is_done).map_or(0, |at| at + 1);
        self.items.insert(at, Item::Probe(done));
        self.waiting += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Some callback waits, so the disk should not.
    pub(super) fn is_urgent(&self) -> bool {
        self.waiting > 0
    }

    /// The records of the next write. If callbacks wait, the write ends at the last of them.
    ///
    /// So a truncation before a snapshot, which may remove acknowledged entries, does not become
    /// durable with an earlier write. It waits for the purge that follows the snapshot.
    pub(super) fn take(&mut self) -> Batch {
        let mut batch = Batch::default();
        while batch.bytes < WRITE_BYTES_MAX
            && let Some(item) = self.items.pop_front()
        {
            batch.has_probe |= matches!(item, Item::Probe(_));
            match item {
                Item::Record(record) => {
                    batch.bytes += record.queued_bytes();
                    batch.records.push(record);
                }
                Item::Done(done) | Item::Probe(done) => {
                    self.waiting -= 1;
                    batch.dones.push(done);
                    if self.waiting == 0 {
                        break;
                    }
                }
            }
        }
        batch
    }
}

/// Records that are written and synced together, and who is told then.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) records: Vec<LogRecord>,
    /// The sum of their `queued_bytes`.
    pub(super) bytes: usize,
    pub(super) has_probe: bool,
    dones: Vec<Completion>,
}

impl Batch {
    /// Returns whether all callbacks came back.
    pub(super) fn answer(self, result: &Result<(), StorageFailed>) -> bool {
        let mut all = true;
        for done in self.dones {
            all &= done.answer(result.clone());
        }
        all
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
    fn notes_that_wait_do_not_pile_up() {
        let mut queue = BatchQueue::default();
        queue.push_record(committed(1));
        queue.push_record(LogRecord::TruncateFrom(7));
        for round in 0..1_000 {
            queue.push_record(committed(round));
            queue.push_record(peer(1, round));
            queue.push_record(peer(2, round));
        }
        assert!(!queue.is_urgent());
        // The first one stays: order counts for what is no note.
        let expected = [
            committed(1),
            LogRecord::TruncateFrom(7),
            committed(999),
            peer(1, 999),
            peer(2, 999),
        ];
        assert_eq!(queue.take().records, expected);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_write_ends_with_what_somebody_waits_for() {
        let mut queue = BatchQueue::default();
        queue.push_record(committed(1));
        queue.push_done(Completion::new(|_| ()));
        queue.push_record(LogRecord::TruncateFrom(7));
        assert_eq!(queue.take().records, [committed(1)]);
        assert!(!queue.is_urgent());
        // The log is closed.
        assert_eq!(queue.take().records, [LogRecord::TruncateFrom(7)]);
    }

    #[test]
    fn probe_follows_awaited_records_and_leaves_the_others_queued() {
        let mut queue = BatchQueue::default();
        queue.push_record(committed(1));
        queue.push_done(Completion::new(|_| ()));
        queue.push_record(LogRecord::TruncateFrom(7));
        for expected in [vec![committed(1)], vec![]] {
            queue.push_probe(Completion::new(|_| ()));
            let batch = queue.take();
            assert_eq!((batch.records, batch.has_probe), (expected, true));
            assert!(!queue.is_urgent() && !queue.is_empty());
        }
    }

    #[test]
    fn a_callback_is_called_when_it_is_dropped() {
        let (answer, answered) = std::sync::mpsc::channel();
        drop(Completion::new(move |result| answer.send(result).unwrap()));
        assert_eq!(answered.recv(), Ok(Err(StorageFailed::Closed)));
    }

    #[test]
    fn a_write_that_is_full_takes_no_further_record() {
        let mut queue = BatchQueue::default();
        for index in 0..5 {
            queue.push_record(LogRecord::Entry(LogEntry {
                at: LogPosition { term: 1, index },
                payload: vec![0; WRITE_BYTES_MAX / 4 - HEADER_BYTES].into(),
            }));
        }
        assert_eq!(queue.take().records.len(), 4);
        assert_eq!(queue.take().records.len(), 1);
    }

    #[test]
    fn one_callback_that_panics_among_others_is_told() {
        let mut queue = BatchQueue::default();
        queue.push_done(Completion::new(|_| panic!("on purpose")));
        queue.push_done(Completion::new(|_| ()));
        assert!(!queue.take().answer(&Ok(())));
    }
}
