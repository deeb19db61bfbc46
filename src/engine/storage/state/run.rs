//! An immutable, sorted run of changed rows, packed into one buffer.
//!
//! A row costs 26 bytes besides its key and value, and no allocation of its own. Runs are merged by
//! sequential copying, and each has a Bloom filter, because most lookups are of new keys.

use std::cmp::Ordering;

use crate::engine::state_machine::filter_key;

/// A row's latest change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChangedRow<'a> {
    pub(super) key: &'a [u8],
    /// `None` is a tombstone.
    pub(super) value: Option<&'a [u8]>,
    /// The log index of the last entry in the applied batch that changed the row.
    pub(super) version: u64,
}

/// With two bits set per key, about 2% of absent keys pass the filter.
const ROWS_PER_FILTER_WORD: usize = 4;

pub(super) struct Run {
    /// Each row's key, followed by its value.
    bytes: Vec<u8>,
    /// Sorted by key.
    rows: Vec<RowHeader>,
    filter: Vec<u64>,
    /// The part of [`bytes`](Self::bytes) that tombstones take.
    pub(super) tombstone_bytes: usize,
}

#[derive(Clone, Copy)]
struct RowHeader {
    version: u64,
    /// Where the key starts. The value ends where the next key starts.
    start: usize,
    hash: u32,
    /// The length of the key, with the [`TOMBSTONE`] bit set for a deletion. The length never
    /// reaches that bit, because no key is longer than a frame.
    key_bytes: u32,
}

const TOMBSTONE: u32 = 1 << 31;

impl Run {
    /// Packs rows that are sorted by key.
    pub(super) fn new<'a>(rows: impl ExactSizeIterator<Item = ChangedRow<'a>> + Clone) -> Self {
        let size = |row: ChangedRow<'_>| row.key.len() + row.value.map_or(0, <[u8]>::len);
        let mut run = Self::with_capacity(rows.len(), rows.clone().map(size).sum());

        for row in rows {
            let flag = if row.value.is_none() { TOMBSTONE } else { 0 };
            let header = RowHeader {
                version: row.version,
                start: 0,
                hash: hash(row.key),
                key_bytes: row.key.len() as u32 | flag,
            };
            run.push(header, row.key);
            run.bytes.extend_from_slice(row.value.unwrap_or_default());
        }
        run
    }

    /// Returns the rows of both runs. For a key that is in both, `newer` wins.
    pub(super) fn merge(older: &Self, newer: &Self) -> Self {
        let rows = older.rows.len() + newer.rows.len();
        let mut run = Self::with_capacity(rows, older.bytes.len() + newer.bytes.len());

        let mut old = 0;
        let mut new = 0;
        while old < older.rows.len() && new < newer.rows.len() {
            match older.key(&older.rows[old]).cmp(newer.key(&newer.rows[new])) {
                Ordering::Less => {
                    run.copy_row(older, old);
                    old += 1;
                }
                Ordering::Equal => {
                    run.copy_row(newer, new);
                    old += 1;
                    new += 1;
                }
                Ordering::Greater => {
                    run.copy_row(newer, new);
                    new += 1;
                }
            }
        }

        // At most one of the runs has rows left.
        for position in old..older.rows.len() {
            run.copy_row(older, position);
        }
        for position in new..newer.rows.len() {
            run.copy_row(newer, position);
        }
        run
    }

    fn with_capacity(rows: usize, bytes: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(bytes),
            rows: Vec::with_capacity(rows),
            filter: vec![0; rows / ROWS_PER_FILTER_WORD + 1],
            tombstone_bytes: 0,
        }
    }

    /// Appends a row that starts with `bytes`, and sets its `start`.
    fn push(&mut self, header: RowHeader, bytes: &[u8]) {
        let (word, mask) = self.filter_bits(header.hash);
        self.filter[word] |= mask;

        if header.key_bytes & TOMBSTONE != 0 {
            self.tombstone_bytes += bytes.len() + size_of::<RowHeader>();
        }

        let start = self.bytes.len();
        self.rows.push(RowHeader { start, ..header });
        self.bytes.extend_from_slice(bytes);
    }

    fn copy_row(&mut self, from: &Self, position: usize) {
        self.push(from.rows[position], from.key_and_value(position));
    }

    /// Returns the memory that the rows take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.rows) + size_of_val(&*self.filter)
    }

    /// Looks up `key`, whose [`hash`] the caller computes once for all runs.
    pub(super) fn get(&self, key: &[u8], hash: u32) -> Option<ChangedRow<'_>> {
        if !self.passes_filter(hash) {
            return None;
        }

        let position = self.rows.binary_search_by(|row| self.key(row).cmp(key));
        Some(self.row(position.ok()?))
    }

    /// Returns whether a key starts with `prefix`. All such keys must have this [`hash`].
    pub(super) fn has_prefix(&self, prefix: &[u8], hash: u32) -> bool {
        let first = || self.rows_from(prefix).next();
        self.passes_filter(hash) && first().is_some_and(|row| row.key.starts_with(prefix))
    }

    fn passes_filter(&self, hash: u32) -> bool {
        let (word, mask) = self.filter_bits(hash);
        self.filter[word] & mask == mask
    }

    /// Returns the rows from `start` on, in key order.
    pub(super) fn rows_from(&self, start: &[u8]) -> impl Iterator<Item = ChangedRow<'_>> + use<'_> {
        let first = self.rows.partition_point(|row| self.key(row) < start);
        (first..self.rows.len()).map(|position| self.row(position))
    }

    fn row(&self, position: usize) -> ChangedRow<'_> {
        let header = &self.rows[position];
        let key = self.key(header);
        let value = &self.key_and_value(position)[key.len()..];
        ChangedRow {
            key,
            value: (header.key_bytes & TOMBSTONE == 0).then_some(value),
            version: header.version,
        }
    }

    fn key(&self, header: &RowHeader) -> &[u8] {
        &self.bytes[header.start..][..(header.key_bytes & !TOMBSTONE) as usize]
    }

    fn key_and_value(&self, position: usize) -> &[u8] {
        let next = self.rows.get(position + 1);
        let end = next.map_or(self.bytes.len(), |next| next.start);
        &self.bytes[self.rows[position].start..end]
    }

    /// Selects a word by the high bits of `hash`, and two bits in it by the low ones.
    fn filter_bits(&self, hash: u32) -> (usize, u64) {
        let word = (u64::from(hash) * self.filter.len() as u64) >> 32;
        (word as usize, 1 << (hash % 64) | 1 << (hash / 64 % 64))
    }
}

/// Hashes a key for the filter. A checksum suffices, because a collision costs only a binary
/// search.
pub(super) fn hash(key: &[u8]) -> u32 {
    crc32fast::hash(filter_key(key).unwrap_or(key))
}
