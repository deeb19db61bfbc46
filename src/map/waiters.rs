//! The feeds of one map that have caught up and wait for a decision, indexed by their ranges.
//!
//! Invariant: no range that waits has a decision after its feeds' cursors and up to the shared
//! cursor.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::engine::state_machine::{Range, SlotKey};
use crate::id::Version;

/// The waiting feeds. Those of one range share a `T`, through which they are woken.
#[derive(Default)]
pub(super) struct Waiters<T> {
    /// Never decreases.
    pub(super) cursor: Version,
    /// The ranges, grouped by the bytes with which all their keys begin. A key is compared only
    /// with the groups of its own prefixes.
    by_prefix: BTreeMap<SlotKey, BTreeMap<Range, RangeWaiters<T>>>,
}

#[derive(Default)]
struct RangeWaiters<T> {
    count: usize,
    wakeup: Arc<T>,
}

impl<T: Default> Waiters<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    pub(super) fn has_more_ranges_than(&self, count: usize) -> bool {
        self.by_prefix.values().flatten().nth(count).is_some()
    }

    /// Adds a feed that has read `range` up to `cursor`, in a map that has reached version `seen`.
    /// Returns `None` if the feed is behind the others, and must therefore read on by itself.
    pub(super) fn add(&mut self, range: &Range, cursor: Version, seen: Version) -> Option<Arc<T>> {
        // A feed may resume at a version that the map has not reached, and must not move the shared
        // cursor there.
        if self.is_empty() {
            self.cursor = self.cursor.max(cursor.min(seen));
        }
        if cursor < self.cursor {
            return None;
        }

        let ranges = self.by_prefix.entry(prefix(range).to_vec()).or_default();
        let waiters = ranges.entry(range.clone()).or_default();
        waiters.count += 1;
        Some(waiters.wakeup.clone())
    }

    /// Removes a feed that [`add`](Self::add) gave `wakeup`, unless its range has been taken since.
    pub(super) fn remove(&mut self, range: &Range, wakeup: &Arc<T>) {
        let Some(ranges) = self.by_prefix.get_mut(prefix(range)) else {
            return;
        };
        let is_same = |waiters: &&mut RangeWaiters<T>| Arc::ptr_eq(&waiters.wakeup, wakeup);
        let Some(waiters) = ranges.get_mut(range).filter(is_same) else {
            return;
        };

        waiters.count -= 1;
        if waiters.count == 0 {
            ranges.remove(range);
        }
        if ranges.is_empty() {
            self.by_prefix.remove(prefix(range));
        }
    }

    /// Removes and returns the ranges that contain any of `slots`.
    pub(super) fn take_containing(&mut self, slots: &[SlotKey]) -> Vec<(Range, Arc<T>)> {
        let mut taken = Vec::new();
        for slot in slots {
            for length in 0..=slot.len() {
                let Some(ranges) = self.by_prefix.get_mut(&slot[..length]) else {
                    continue;
                };

                let containing = ranges.extract_if(.., |range, _| range.contains(slot));
                taken.extend(containing.map(|(range, waiters)| (range, waiters.wakeup)));
                if ranges.is_empty() {
                    self.by_prefix.remove(&slot[..length]);
                }
            }
        }
        taken
    }

    /// Removes and returns all ranges.
    pub(super) fn take_all(&mut self) -> Vec<(Range, Arc<T>)> {
        let ranges = std::mem::take(&mut self.by_prefix).into_values().flatten();
        ranges
            .map(|(range, waiters)| (range, waiters.wakeup))
            .collect()
    }
}

/// Returns the common prefix of a range's bounds, with which every key between them begins.
fn prefix(range: &Range) -> &[u8] {
    let pairs = range.from.iter().zip(range.to.iter().flatten());
    let length = pairs.take_while(|(from, to)| from == to).count();
    &range.from[..length]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(waiters: &mut Waiters<()>, range: &Range, cursor: u64) -> Option<Arc<()>> {
        waiters.add(range, Version::new(cursor), Version::new(10))
    }

    #[test]
    fn key_takes_exactly_the_ranges_that_contain_it() {
        let keys = ["", "a", "aa", "aab", "ab", "b", "ba"].map(SlotKey::from);
        let mut ranges = Vec::new();
        for from in &keys {
            for to in keys.iter().cloned().map(Some).chain([None]) {
                let from = from.clone();
                ranges.push(Range { from, to });
            }
        }
        ranges.sort();

        for key in keys {
            let mut waiters = Waiters::default();
            for range in &ranges {
                add(&mut waiters, range, 0).unwrap();
            }

            let taken = waiters.take_containing(std::slice::from_ref(&key));
            let mut taken: Vec<_> = taken.iter().map(|(range, _)| range).collect();
            taken.sort();
            let expected = ranges.iter().filter(|range| range.contains(&key));
            assert_eq!(taken, Vec::from_iter(expected));
        }
    }

    #[test]
    fn only_a_feed_that_has_reached_the_shared_cursor_waits() {
        let (mut waiters, all) = (Waiters::default(), Range::default());
        assert!(add(&mut waiters, &all, 99).is_some());
        assert!(add(&mut waiters, &all, 10).is_some());
        assert!(add(&mut waiters, &all, 9).is_none());
    }

    #[test]
    fn range_is_forgotten_with_its_last_feed_and_not_by_an_earlier_one() {
        let (mut waiters, all) = (Waiters::default(), Range::default());
        let woken = add(&mut waiters, &all, 0).unwrap();
        waiters.take_all();
        let [first, second] = [(); 2].map(|()| add(&mut waiters, &all, 0).unwrap());

        waiters.remove(&all, &woken);
        waiters.remove(&all, &first);
        assert!(!waiters.is_empty());
        waiters.remove(&all, &second);
        assert!(waiters.is_empty());
    }
}
