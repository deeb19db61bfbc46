//! Where the entries of the log are: the newest in memory, all others in the segments.

use std::collections::VecDeque;
use std::sync::Arc;

use super::record::HEADER_BYTES;
use super::segment::Segment;
use crate::engine::storage::{LogEntry, LogPosition};

/// Where the record of an entry is.
#[derive(Clone, Debug)]
pub(super) struct RecordPosition {
    pub(super) segment: Arc<Segment>,
    pub(super) offset: u32,
}

#[derive(Debug)]
struct EntrySlot {
    term: u64,
    /// `None`: not written yet. Then its payload is in memory.
    place: Option<RecordPosition>,
    payload_bytes: u32,
}

/// Where to find one entry.
#[derive(Clone, Debug)]
pub(super) enum Found {
    InMemory(LogEntry),
    InSegment {
        at: LogPosition,
        place: RecordPosition,
        payload_bytes: usize,
    },
}

impl Found {
    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            Self::InMemory(entry) => entry.payload.len(),
            Self::InSegment { payload_bytes, .. } => *payload_bytes,
        }
    }
}

/// Invariant: the entries are consecutive, and `recent` has the payloads of the last ones.
#[derive(Debug, Default)]
pub(super) struct LogEntries {
    /// The index of the next entry.
    next: u64,
    slots: VecDeque<EntrySlot>,
    recent: VecDeque<Arc<[u8]>>,
    recent_bytes: u64,
    bytes: u64,
}

impl LogEntries {
    /// None yet; the first one will have this index.
    pub(super) fn new(next: u64) -> Self {
        Self {
            next,
            ..Self::default()
        }
    }

    pub(super) fn first(&self) -> u64 {
        self.next - self.slots.len() as u64
    }

    pub(super) fn last(&self) -> Option<LogPosition> {
        let slot = self.slots.back()?;
        Some(LogPosition {
            term: slot.term,
            index: self.next - 1,
        })
    }

    /// What all of them take on disk.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The index up to which entries can go, so that those after it take `bytes` or less.
    pub(super) fn index_before_last(&self, bytes: u64) -> u64 {
        let (mut index, mut sum) = (self.next, 0);
        for slot in self.slots.iter().rev() {
            sum += record_bytes(slot.payload_bytes);
            if sum > bytes {
                break;
            }
            index -= 1;
        }
        index.saturating_sub(1)
    }

    /// The entry has to follow the last one.
    pub(super) fn push(&mut self, entry: &LogEntry) {
        debug_assert_eq!(entry.at.index, self.next);
        let payload_bytes = entry.payload.len() as u32;
        self.next += 1;
        self.slots.push_back(EntrySlot {
            term: entry.at.term,
            place: None,
            payload_bytes,
        });
        self.recent.push_back(entry.payload.clone());
        self.recent_bytes += record_bytes(payload_bytes);
        self.bytes += record_bytes(payload_bytes);
    }

    /// Removes the entries from `index` on.
    pub(super) fn truncate_from(&mut self, index: u64) {
        while index < self.next
            && let Some(slot) = self.slots.pop_back()
        {
            self.next -= 1;
            self.bytes -= record_bytes(slot.payload_bytes);
            if self.recent.pop_back().is_some() {
                self.recent_bytes -= record_bytes(slot.payload_bytes);
            }
        }
        self.next = self.next.min(index);
    }

    /// Removes the entries up to `index`. The next one comes after it, even if it was not here.
    pub(super) fn purge(&mut self, index: u64) {
        while self.first() <= index
            && let Some(slot) = self.slots.pop_front()
        {
            self.bytes -= record_bytes(slot.payload_bytes);
            if self.recent.len() > self.slots.len() {
                self.forget_oldest(slot.payload_bytes);
            }
        }
        self.next = self.next.max(index + 1);
    }

    /// The entry at this position can be read there from now on. It may be gone again.
    ///
    /// A position names one entry for ever: Raft never has two entries with one term and index.
    pub(super) fn set_place(&mut self, at: LogPosition, place: RecordPosition) {
        if let Some(position) = self.position_of(at.index)
            && self.slots[position].term == at.term
        {
            self.slots[position].place = Some(place);
        }
    }

    /// Forgets the oldest payloads that can be read from a segment, down to `bytes_max`.
    pub(super) fn shrink(&mut self, bytes_max: u64) {
        while self.recent_bytes > bytes_max {
            let oldest = self.slots.len() - self.recent.len();
            let Some(slot) = self.slots.get(oldest).filter(|slot| slot.place.is_some()) else {
                return;
            };
            self.forget_oldest(slot.payload_bytes);
        }
    }

    fn forget_oldest(&mut self, payload_bytes: u32) {
        self.recent.pop_front();
        self.recent_bytes -= record_bytes(payload_bytes);
    }

    pub(super) fn get(&self, index: u64) -> Option<Found> {
        let position = self.position_of(index)?;
        let slot = &self.slots[position];
        let at = LogPosition {
            term: slot.term,
            index,
        };
        let in_segments = self.slots.len() - self.recent.len();
        if let Some(recent) = position.checked_sub(in_segments) {
            let payload = self.recent[recent].clone();
            return Some(Found::InMemory(LogEntry { at, payload }));
        }
        Some(Found::InSegment {
            at,
            place: slot.place.clone()?,
            payload_bytes: slot.payload_bytes as usize,
        })
    }

    fn position_of(&self, index: u64) -> Option<usize> {
        let position = index.checked_sub(self.first())? as usize;
        (position < self.slots.len()).then_some(position)
    }
}

fn record_bytes(payload_bytes: u32) -> u64 {
    HEADER_BYTES as u64 + u64::from(payload_bytes)
}

#[cfg(test)]
mod tests {
    use super::super::hard_state::HardState;
    use super::*;
    use crate::engine::storage::SimDisk;

    fn place() -> RecordPosition {
        let segment = Segment::create(&SimDisk::new(1), 1, 1, &HardState::default());
        RecordPosition {
            segment: Arc::new(segment.unwrap()),
            offset: 0,
        }
    }

    fn entry(term: u64, index: u64) -> LogEntry {
        LogEntry {
            at: LogPosition { term, index },
            payload: vec![index as u8; 56].into(),
        }
    }

    fn ten() -> LogEntries {
        let mut entries = LogEntries::new(5);
        for index in 5..15 {
            entries.push(&entry(1, index));
        }
        entries
    }

    fn in_memory(entries: &LogEntries) -> Vec<u64> {
        let found = (0..100).filter_map(|index| match entries.get(index) {
            Some(Found::InMemory(entry)) => Some(entry.at.index),
            _ => None,
        });
        found.collect()
    }

    #[test]
    fn entries_are_consecutive_through_truncation_and_purge() {
        let mut entries = ten();
        assert_eq!((entries.first(), entries.bytes()), (5, 1_000));
        entries.truncate_from(12);
        entries.purge(7);
        assert_eq!((entries.first(), entries.bytes()), (8, 400));
        assert_eq!(entries.last(), Some(entry(1, 11).at));
        entries.push(&entry(2, 12));
        assert_eq!(in_memory(&entries), [8, 9, 10, 11, 12]);
        entries.purge(99);
        assert_eq!((entries.last(), entries.bytes()), (None, 0));
        entries.push(&entry(2, 100));
    }

    #[test]
    fn a_purge_leaves_as_many_entries_as_fit_into_the_bytes() {
        let left = |upto| {
            let mut entries = ten();
            entries.purge(upto);
            entries.bytes()
        };
        for bytes in 0..=ten().bytes() {
            let upto = ten().index_before_last(bytes);
            assert!(left(upto) <= bytes, "{bytes}");
            assert!(upto < ten().first() || left(upto - 1) > bytes, "{bytes}");
        }
    }

    #[test]
    fn only_written_payloads_leave_the_memory_oldest_first() {
        let mut entries = ten();
        entries.shrink(300);
        assert_eq!(in_memory(&entries).len(), 10);
        for index in 5..11 {
            entries.set_place(entry(1, index).at, place());
        }
        entries.shrink(700);
        assert_eq!(in_memory(&entries), [8, 9, 10, 11, 12, 13, 14]);
        entries.shrink(300);
        assert_eq!(in_memory(&entries), [11, 12, 13, 14]);
        assert!(matches!(entries.get(10), Some(Found::InSegment { .. })));
        entries.truncate_from(9);
        entries.push(&entry(2, 9));
        assert_eq!(in_memory(&entries), [9]);
        entries.purge(9);
        assert_eq!(entries.recent_bytes, 0);
    }

    #[test]
    fn a_place_belongs_to_one_term() {
        let mut entries = ten();
        entries.truncate_from(14);
        entries.push(&entry(2, 14));
        entries.set_place(entry(1, 14).at, place());
        assert!(entries.slots[9].place.is_none());
        entries.set_place(entry(2, 14).at, place());
        assert!(entries.slots[9].place.is_some());
    }
}
