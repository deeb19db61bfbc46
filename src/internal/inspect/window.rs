//! The items with the smallest keys of an unordered stream, as many as fit in a fixed amount of
//! memory. Reading the stream once per window sorts it without a temporary file.

use std::collections::BTreeMap;

/// The memory that an item takes besides its bytes: its share of the tree, and its allocation.
const ITEM_OVERHEAD_BYTES: usize = 96;

/// Invariant: every inserted item whose key the window covers is in it.
pub(super) struct Window<K> {
    start: K,
    /// The smallest key that was evicted. It and all later keys belong to another window.
    end: Option<K>,
    items: BTreeMap<K, Box<[u8]>>,
    bytes: usize,
    bytes_max: usize,
}

impl<K: Ord> Window<K> {
    pub(super) fn new(start: K, bytes_max: usize) -> Self {
        Self {
            start,
            end: None,
            items: BTreeMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    pub(super) fn covers(&self, key: &K) -> bool {
        self.start <= *key && self.end.as_ref().is_none_or(|end| key < end)
    }

    pub(super) fn get(&self, key: &K) -> Option<&[u8]> {
        self.items.get(key).map(AsRef::as_ref)
    }

    /// Adds an item, unless its key is outside the window or already in it.
    pub(super) fn insert(&mut self, key: K, item: &[u8]) {
        if !self.covers(&key) || self.items.contains_key(&key) {
            return;
        }
        self.bytes += item.len() + ITEM_OVERHEAD_BYTES;
        self.items.insert(key, item.into());

        // One item always stays, so that the window covers its start.
        while self.bytes > self.bytes_max
            && self.items.len() > 1
            && let Some((last, evicted)) = self.items.pop_last()
        {
            self.bytes -= evicted.len() + ITEM_OVERHEAD_BYTES;
            self.end = Some(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_windows_find_every_item_within_their_bound() {
        for (items_max, expected_windows) in [(0, 100), (7, 15), (100, 1)] {
            let bytes_max = items_max * (1 + ITEM_OVERHEAD_BYTES);
            let mut window: Option<Window<u8>> = None;
            let mut windows = 0;

            for wanted in 0..100 {
                let current = window.take().filter(|window| window.covers(&wanted));
                let current = current.unwrap_or_else(|| {
                    let mut next = Window::new(wanted, bytes_max);
                    let shuffled = (0..100_u32).map(|n| (n * 37 % 100) as u8);
                    shuffled.for_each(|key| next.insert(key, &[key]));
                    windows += 1;
                    next
                });

                assert_eq!(current.get(&wanted), Some(&[wanted][..]));
                assert!(current.items.len() <= items_max.max(1));
                window = Some(current);
            }
            assert_eq!(windows, expected_windows);
        }
    }
}
