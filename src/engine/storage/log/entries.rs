//! The in-memory index of the log's entries, and a cache of the newest payloads. Older payloads are
//! read from the segments.

use std::collections::VecDeque;
use std::sync::Arc;

use super::record::HEADER_BYTES;
use super::segment::Segment;
use crate::engine::storage::{LogEntry, LogPosition};

/// The most fsynced entries that stay cached: two full AppendEntries requests. A follower that lags
/// further is served from the operating system's cache.
const CACHED_ENTRIES_MAX: usize = 8_192;

/// The segment and offset of an entry's record.
#[derive(Clone, Debug)]
pub(super) struct RecordLocation {
    pub(super) segment: Arc<Segment>,
    pub(super) offset: u32,
}

#[derive(Debug)]
struct EntryHeader {
    term: u64,
    /// `None` until the entry is fsynced. Until then its payload stays cached.
    location: Option<RecordLocation>,
    payload_bytes: u32,
}

/// Where an entry can be read from.
#[derive(Clone, Debug)]
pub(super) enum EntrySource {
    InMemory(LogEntry),
    InSegment {
        at: LogPosition,
        location: RecordLocation,
        payload_bytes: usize,
    },
}

impl EntrySource {
    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            Self::InMemory(entry) => entry.payload.len(),
            Self::InSegment { payload_bytes, .. } => *payload_bytes,
        }
    }
}

/// The index of the unpurged entries.
///
/// Invariant: the entries are contiguous, and `cache` holds the payloads of a suffix of them.
#[derive(Debug, Default)]
pub(super) struct LogEntries {
    next_index: u64,
    headers: VecDeque<EntryHeader>,
    cache: VecDeque<Arc<[u8]>>,
    /// The size on disk of the cached entries.
    cache_bytes: u64,
    /// The size on disk of all entries.
    bytes: u64,
}

impl LogEntries {
    /// Creates an empty index whose first entry will be `next_index`.
    pub(super) fn new(next_index: u64) -> Self {
        Self {
            next_index,
            ..Self::default()
        }
    }

    pub(super) fn first_index(&self) -> u64 {
        self.next_index - self.headers.len() as u64
    }

    pub(super) fn last(&self) -> Option<LogPosition> {
        let header = self.headers.back()?;
        Some(LogPosition {
            term: header.term,
            index: self.next_index - 1,
        })
    }

    /// Returns the size of all entries on disk.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size on disk of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let count = self.next_index.saturating_sub(index + 1);
        self.headers
            .iter()
            .rev()
            .take(usize::try_from(count).unwrap_or(usize::MAX))
            .map(|header| record_bytes(header.payload_bytes))
            .sum()
    }

    /// Returns the lowest index up to which a purge leaves at most `bytes` of entries.
    pub(super) fn purge_index_retaining(&self, bytes: u64) -> u64 {
        let mut first_retained = self.next_index;
        let mut sum = 0;
        for header in self.headers.iter().rev() {
            sum += record_bytes(header.payload_bytes);
            if sum > bytes {
                break;
            }
            first_retained -= 1;
        }
        first_retained.saturating_sub(1)
    }

    /// Appends an entry, which must directly follow the last one.
    pub(super) fn push(&mut self, entry: &LogEntry) {
        debug_assert_eq!(entry.at.index, self.next_index);

        let payload_bytes = entry.payload.len() as u32;
        self.next_index += 1;
        self.headers.push_back(EntryHeader {
            term: entry.at.term,
            location: None,
            payload_bytes,
        });
        self.cache.push_back(entry.payload.clone());
        self.cache_bytes += record_bytes(payload_bytes);
        self.bytes += record_bytes(payload_bytes);
    }

    /// Removes the entries from `index` on.
    pub(super) fn truncate_from(&mut self, index: u64) {
        while index < self.next_index
            && let Some(header) = self.headers.pop_back()
        {
            self.next_index -= 1;
            self.bytes -= record_bytes(header.payload_bytes);
            if self.cache.pop_back().is_some() {
                self.cache_bytes -= record_bytes(header.payload_bytes);
            }
        }
        self.next_index = self.next_index.min(index);
    }

    /// Removes the entries up to and including `index`. If `index` is past the end, the log resumes
    /// after it.
    pub(super) fn purge(&mut self, index: u64) {
        while self.first_index() <= index
            && let Some(header) = self.headers.pop_front()
        {
            self.bytes -= record_bytes(header.payload_bytes);
            // The cache holds a suffix, so it had this entry only if it had all of them.
            if self.cache.len() > self.headers.len() {
                self.evict_oldest(header.payload_bytes);
            }
        }
        self.next_index = self.next_index.max(index + 1);

        // Release the memory of a catch-up, which can leave capacity for millions of headers.
        if self.headers.capacity() > 8 * self.headers.len() {
            self.headers.shrink_to_fit();
        }
    }

    /// Records where the entry `at` was written, unless it has since been truncated or purged.
    ///
    /// Comparing terms suffices, because in Raft a term and an index identify one entry.
    pub(super) fn set_location(&mut self, at: LogPosition, location: RecordLocation) {
        if let Some(position) = self.position_of(at.index)
            && self.headers[position].term == at.term
        {
            self.headers[position].location = Some(location);
        }
    }

    /// Evicts the oldest payloads until the cache fits `bytes_max` and [`CACHED_ENTRIES_MAX`].
    /// Stops at the first one that is not yet on disk.
    pub(super) fn evict_to(&mut self, bytes_max: u64) {
        while self.cache_bytes > bytes_max || self.cache.len() > CACHED_ENTRIES_MAX {
            let oldest = self.headers.len() - self.cache.len();
            let Some(header) = self.headers.get(oldest) else {
                return;
            };
            if header.location.is_none() {
                return;
            }
            self.evict_oldest(header.payload_bytes);
        }
    }

    fn evict_oldest(&mut self, payload_bytes: u32) {
        self.cache.pop_front();
        self.cache_bytes -= record_bytes(payload_bytes);
    }

    pub(super) fn get(&self, index: u64) -> Option<EntrySource> {
        let position = self.position_of(index)?;
        let header = &self.headers[position];
        let at = LogPosition {
            term: header.term,
            index,
        };

        let uncached = self.headers.len() - self.cache.len();
        if let Some(cache_position) = position.checked_sub(uncached) {
            let payload = self.cache[cache_position].clone();
            return Some(EntrySource::InMemory(LogEntry { at, payload }));
        }

        Some(EntrySource::InSegment {
            at,
            location: header.location.clone()?,
            payload_bytes: header.payload_bytes as usize,
        })
    }

    fn position_of(&self, index: u64) -> Option<usize> {
        let position = index.checked_sub(self.first_index())? as usize;
        (position < self.headers.len()).then_some(position)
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

    fn location() -> RecordLocation {
        let segment = Segment::create(&SimDisk::new(1), 1, 1, &HardState::default());
        RecordLocation {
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

    fn ten_entries() -> LogEntries {
        let mut entries = LogEntries::new(5);
        for index in 5..15 {
            entries.push(&entry(1, index));
        }
        entries
    }

    fn in_memory(entries: &LogEntries) -> Vec<u64> {
        let indexes = (0..100).filter_map(|index| match entries.get(index) {
            Some(EntrySource::InMemory(entry)) => Some(entry.at.index),
            _ => None,
        });
        indexes.collect()
    }

    #[test]
    fn entries_are_consecutive_through_truncation_and_purge() {
        let mut entries = ten_entries();
        assert_eq!((entries.first_index(), entries.bytes()), (5, 1_000));
        entries.truncate_from(12);
        entries.purge(7);
        assert_eq!((entries.first_index(), entries.bytes()), (8, 400));
        assert_eq!(entries.last(), Some(entry(1, 11).at));
        entries.push(&entry(2, 12));
        assert_eq!(in_memory(&entries), [8, 9, 10, 11, 12]);
        entries.purge(99);
        assert_eq!((entries.last(), entries.bytes()), (None, 0));
        entries.push(&entry(2, 100));
    }

    #[test]
    fn purge_index_retains_as_many_entries_as_fit() {
        let bytes_after_purge = |upto| {
            let mut entries = ten_entries();
            entries.purge(upto);
            entries.bytes()
        };
        for bytes in 0..=ten_entries().bytes() {
            let upto = ten_entries().purge_index_retaining(bytes);
            assert!(bytes_after_purge(upto) <= bytes, "{bytes}");
            assert!(
                upto < ten_entries().first_index() || bytes_after_purge(upto - 1) > bytes,
                "{bytes}"
            );
        }
    }

    #[test]
    fn only_written_payloads_are_evicted_oldest_first() {
        let mut entries = ten_entries();
        entries.evict_to(300);
        assert_eq!(in_memory(&entries).len(), 10);
        for index in 5..11 {
            entries.set_location(entry(1, index).at, location());
        }
        entries.evict_to(700);
        assert_eq!(in_memory(&entries), [8, 9, 10, 11, 12, 13, 14]);
        entries.evict_to(300);
        assert_eq!(in_memory(&entries), [11, 12, 13, 14]);
        assert!(matches!(
            entries.get(10),
            Some(EntrySource::InSegment { .. })
        ));
        entries.truncate_from(9);
        entries.push(&entry(2, 9));
        assert_eq!(in_memory(&entries), [9]);
        entries.purge(9);
        assert_eq!(entries.cache_bytes, 0);
    }

    #[test]
    fn small_payloads_are_evicted_by_count() {
        let (mut entries, location) = (LogEntries::new(0), location());
        for index in 0..CACHED_ENTRIES_MAX as u64 + 98 {
            entries.push(&entry(1, index));
            entries.set_location(entry(1, index).at, location.clone());
        }
        entries.evict_to(u64::MAX);
        assert_eq!(in_memory(&entries), [98, 99]);
    }

    #[test]
    fn disk_offset_of_truncated_entry_is_ignored() {
        let mut entries = ten_entries();
        entries.truncate_from(14);
        entries.push(&entry(2, 14));
        entries.set_location(entry(1, 14).at, location());
        assert!(entries.headers[9].location.is_none());
        entries.set_location(entry(2, 14).at, location());
        assert!(entries.headers[9].location.is_some());
    }

    #[test]
    fn bytes_after_an_index_are_those_that_its_purge_leaves() {
        for index in 0..20 {
            let mut purged = ten_entries();
            purged.purge(index);
            assert_eq!(ten_entries().bytes_after(index), purged.bytes(), "{index}");
        }
    }

    #[test]
    fn only_a_purge_of_nearly_all_entries_shrinks_the_index() {
        let mut entries = LogEntries::new(0);
        (0..1_000).for_each(|index| entries.push(&entry(1, index)));
        entries.purge(500);
        assert!(entries.headers.capacity() >= 1_000);
        entries.purge(990);
        assert!(entries.headers.capacity() < 100);
    }
}
