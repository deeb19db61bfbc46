//! A blocked, growable Bloom filter over the keys in redb.
//!
//! Most writes create a new row, so a negative result saves a B-tree lookup. Invariant: a key
//! enters the filter before its row becomes visible. Relaxed atomics suffice, because the commit
//! that publishes the row happens before any read transaction that sees it.
//!
//! The filter exists only in memory: `key_filters` builds it at startup.

use std::hash::{DefaultHasher, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::engine::state_machine::filter_key;

/// Gives each stage a false-positive rate of about 0.15%. The rates of all stages add up, and a
/// false positive costs a read from redb.
const BITS_PER_KEY: usize = 16;
const PROBES: usize = 6;

/// All bits of a key lie in one block, which is the size of a CPU cache line.
const BLOCK_WORDS: usize = 8;

/// The filter grows in lazily allocated stages, each with twice the capacity of the previous one.
const FIRST_STAGE_KEYS: usize = 1 << 16;
const STAGES: usize = 12;

/// The total capacity, 268 million keys in 537 MB. Beyond it, every lookup goes to redb.
const KEYS_MAX: usize = FIRST_STAGE_KEYS * ((1 << STAGES) - 1);

#[derive(Default)]
pub(super) struct KeyFilter {
    stages: [OnceLock<Box<[AtomicU64]>>; STAGES],
    /// The approximate number of distinct keys in the stages.
    count: AtomicUsize,
    /// The number of calls of `insert`.
    rows: AtomicU64,
}

impl KeyFilter {
    /// Adds a key. Must be called before redb makes the row visible.
    pub(super) fn insert(&self, key: &[u8]) {
        self.rows.fetch_add(1, Ordering::Relaxed);

        let Some(hash) = hash(key) else {
            return;
        };
        if self.contains(hash) {
            return;
        }

        // Stage `n` holds `FIRST_STAGE_KEYS << n` keys. A key beyond the last stage is only
        // counted, which makes `is_absent` return `false` from then on.
        let previous_count = self.count.fetch_add(1, Ordering::Relaxed);
        let stage = (previous_count / FIRST_STAGE_KEYS + 1).ilog2() as usize;
        let Some(words) = self.stages.get(stage) else {
            return;
        };
        let words = words.get_or_init(|| {
            let count = (FIRST_STAGE_KEYS << stage) * BITS_PER_KEY / 64;
            (0..count).map(|_| AtomicU64::new(0)).collect()
        });

        for (word, bit) in bit_positions(hash, words.len()) {
            words[word].fetch_or(bit, Ordering::Relaxed);
        }
    }

    /// Returns how often a row was inserted, including rows that were since replaced or deleted.
    pub(super) fn inserted_rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }

    /// Returns whether redb definitely has no row with this key.
    pub(super) fn is_absent(&self, key: &[u8]) -> bool {
        let has_all_keys = self.count.load(Ordering::Relaxed) <= KEYS_MAX;
        has_all_keys && hash(key).is_some_and(|hash| !self.contains(hash))
    }

    fn contains(&self, hash: u64) -> bool {
        let mut stages = self.stages.iter().filter_map(OnceLock::get);
        stages.any(|words| {
            let mut bit_positions = bit_positions(hash, words.len());
            bit_positions.all(|(word, bit)| words[word].load(Ordering::Relaxed) & bit != 0)
        })
    }
}

/// Returns `None` for a row that the filter does not track.
fn hash(key: &[u8]) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    hasher.write(filter_key(key)?);
    Some(hasher.finish())
}

/// Returns the word index and the mask of each of a key's bits.
fn bit_positions(hash: u64, words: usize) -> impl Iterator<Item = (usize, u64)> {
    // Multiplying and shifting maps the upper half of the hash to a block without a division.
    let block = (((hash >> 32) * (words / BLOCK_WORDS) as u64) >> 32) as usize;

    // Remix the hash, because its upper half has already selected the block. Each probe then takes
    // 9 of the upper 54 bits, which select one of the block's 512 bits.
    let bits = hash.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (0..PROBES).map(move |n| {
        let bit = (bits >> (10 + 9 * n)) as usize % (64 * BLOCK_WORDS);
        (block * BLOCK_WORDS + bit / 64, 1 << (bit % 64))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_false_negatives_and_few_false_positives() {
        let filter = KeyFilter::default();
        let key = |n: u32| n.to_be_bytes();
        assert!(filter.is_absent(&key(0)));
        let count = 3 * FIRST_STAGE_KEYS as u32;
        (0..count).for_each(|n| filter.insert(&key(n)));
        assert!((0..count).all(|n| !filter.is_absent(&key(n))));
        let false_positives = (count..2 * count)
            .filter(|n| !filter.is_absent(&key(*n)))
            .count();
        assert!(
            false_positives < count as usize / 200,
            "{false_positives} of {count}"
        );
        filter.count.store(KEYS_MAX + 1, Ordering::Relaxed);
        assert!(!filter.is_absent(&key(count)));
    }

    #[test]
    fn expiring_entry_takes_one_key_and_none_of_its_rows_is_absent() {
        let filter = KeyFilter::default();
        let rows = [b"c7", b"lk", b"rk", b"x9"];
        rows.iter().for_each(|key| filter.insert(*key));
        assert_eq!(filter.count.load(Ordering::Relaxed), 1);
        assert!(rows.iter().all(|key| !filter.is_absent(*key)));
        assert!(filter.is_absent(b"lj") && filter.is_absent(b"rj"));
    }
}
