//! A small memory of the keys that redb has. Most writes make new rows, and redb would look into its
//! pages to say that it has none of them.

use std::hash::{DefaultHasher, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// It takes one new key in a hundred for a known one.
const BITS_A_KEY: usize = 10;
const PROBES: usize = 6;

/// All bits of a key are in one block, which is a line of the processor's cache.
const BLOCK_WORDS: usize = 8;

/// It has parts, which begin when they are needed. Each has room for twice as many keys as the one
/// before it.
const FIRST_PART_KEYS: usize = 1 << 16;
const PARTS: usize = 8;

/// With more keys, redb is always asked. They take 21 MB.
const KEYS_MAX: usize = FIRST_PART_KEYS * ((1 << PARTS) - 1);

#[derive(Default)]
pub(super) struct KnownKeys {
    parts: [OnceLock<Box<[AtomicU64]>>; PARTS],
    count: AtomicUsize,
    has_all: AtomicBool,
}

impl KnownKeys {
    /// Comes before redb shows the row to anybody.
    pub(super) fn add(&self, key: &[u8]) {
        let hash = hash(key);
        if self.contains(hash) {
            return;
        }
        let before = self.count.fetch_add(1, Ordering::Relaxed);
        let part = (before / FIRST_PART_KEYS + 1).ilog2() as usize;
        let Some(words) = self.parts.get(part) else {
            return;
        };
        let words = words.get_or_init(|| {
            let count = (FIRST_PART_KEYS << part) * BITS_A_KEY / 64;
            (0..count).map(|_| AtomicU64::new(0)).collect()
        });
        for (word, bit) in places(hash, words.len()) {
            words[word].fetch_or(bit, Ordering::Relaxed);
        }
    }

    /// All keys were added that redb had at the start.
    pub(super) fn set_complete(&self) {
        self.has_all.store(true, Ordering::Release);
    }

    /// Whether redb certainly has no such row.
    pub(super) fn lack(&self, key: &[u8]) -> bool {
        self.has_all.load(Ordering::Acquire)
            && self.count.load(Ordering::Relaxed) <= KEYS_MAX
            && !self.contains(hash(key))
    }

    fn contains(&self, hash: u64) -> bool {
        let mut parts = self.parts.iter().filter_map(OnceLock::get);
        parts.any(|words| {
            let mut places = places(hash, words.len());
            places.all(|(word, bit)| words[word].load(Ordering::Relaxed) & bit != 0)
        })
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// The bits of a key: the word of each, and the bit in it.
fn places(hash: u64, words: usize) -> impl Iterator<Item = (usize, u64)> {
    let block = (((hash >> 32) * (words / BLOCK_WORDS) as u64) >> 32) as usize;
    // The block has used the upper half.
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
    fn each_known_key_is_found_and_few_others() {
        let keys = KnownKeys::default();
        let key = |n: u32| n.to_be_bytes();
        assert!(!keys.lack(&key(0)), "nobody knows yet");
        keys.set_complete();
        assert!(keys.lack(&key(0)));
        let count = 3 * FIRST_PART_KEYS as u32;
        (0..count).for_each(|n| keys.add(&key(n)));
        assert!((0..count).all(|n| !keys.lack(&key(n))));
        let wrong = (count..2 * count).filter(|n| !keys.lack(&key(*n))).count();
        assert!(wrong < count as usize / 25, "{wrong} of {count}");
        keys.count.store(KEYS_MAX + 1, Ordering::Relaxed);
        assert!(!keys.lack(&key(count)));
    }
}
