//! The watch registry: maps each key to its subscribers and tracks their pending changes. A key is
//! a cell, a map slot, a lease, a task, or a whole map or namespace.
//!
//! ```text
//! applied entries -> Watches -> Feed (one per subscriber) -> WatchUpdate
//! ```
//!
//! Changes are coalesced, so memory is bounded by the number of subscriptions: a feed records only
//! which keys changed, and their state is read when the subscriber is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::engine::raft::AppliedChange;
use crate::engine::state_machine::WatchKey;
use crate::metrics::NodeMetrics;
use crate::sync::lock;

/// The subscriptions of all subscribers of one voter.
pub(crate) struct Watches {
    subscribers: Mutex<BTreeMap<WatchKey, Vec<Arc<Feed>>>>,
    /// The total `weight` of all observers' keys. Modified only under the `subscribers` lock.
    observer_weight: AtomicUsize,
    observer_weight_max: usize,
    metrics: Arc<NodeMetrics>,
}

/// The watched keys and pending changes of one subscriber.
#[derive(Default)]
pub(crate) struct Feed {
    /// The limit on an observer's total key weight. Voters have no limit.
    keys_max: Option<usize>,
    state: Mutex<FeedState>,
    changed: Notify,
}

#[derive(Default)]
struct FeedState {
    /// Keys that have passed a read barrier since they were added or last invalidated.
    current: BTreeSet<WatchKey>,
    /// Keys that still need a read barrier.
    unconfirmed: BTreeSet<WatchKey>,
    /// The unconfirmed permanent slots that have not been read since they were added.
    unread: BTreeSet<WatchKey>,
    /// The total `weight` of all keys.
    weight: usize,
    /// Keys that changed since they were last sent.
    changed: BTreeSet<WatchKey>,
    /// Incremented by each invalidation.
    epoch: u64,
}

/// A slot of up to this length counts as one key. A longer one counts proportionally more.
const WEIGHT_UNIT_BYTES: usize = 128;

/// Returns how much a key counts toward the subscription limits. Long keys count more, so that the
/// limits also bound memory.
fn weight(key: &WatchKey) -> usize {
    key.slot.len().div_ceil(WEIGHT_UNIT_BYTES).max(1)
}

impl Watches {
    pub(crate) fn new(observer_weight_max: usize, metrics: Arc<NodeMetrics>) -> Self {
        Self {
            subscribers: Mutex::default(),
            observer_weight: AtomicUsize::new(0),
            observer_weight_max,
            metrics,
        }
    }

    /// Subscribes `feed` to as many of `keys` as the limits allow, and returns how many were
    /// rejected. Adding a key again makes it unconfirmed.
    pub(crate) fn add(&self, feed: &Arc<Feed>, keys: Vec<WatchKey>) -> usize {
        let mut subscribers = lock(&self.subscribers);
        let mut refused = 0;

        for key in keys {
            let mut state = lock(&feed.state);

            // A key that was current is taken out here, and becomes unconfirmed below.
            let was_current = state.current.remove(&key);
            let is_new = !was_current && !state.unconfirmed.contains(&key);
            let weight = weight(&key);

            if is_new && let Some(keys_max) = feed.keys_max {
                let observer_weight = self.observer_weight.load(Relaxed) + weight;
                if state.weight + weight > keys_max || observer_weight > self.observer_weight_max {
                    refused += 1;
                    continue;
                }
                self.observer_weight.store(observer_weight, Relaxed);
            }

            state.unconfirmed.insert(key.clone());
            if key.is_permanent_slot() {
                state.unread.insert(key.clone());
            }
            if is_new {
                state.weight += weight;
                drop(state);
                subscribers.entry(key).or_default().push(feed.clone());
                self.metrics.subscriptions.add(1);
            }
        }

        feed.changed.notify_one();
        refused
    }

    /// Unsubscribes `feed` from `keys`, ignoring those that it does not watch.
    pub(crate) fn remove(&self, feed: &Arc<Feed>, keys: Vec<WatchKey>) {
        let mut subscribers = lock(&self.subscribers);
        for key in keys {
            let mut state = lock(&feed.state);
            let was_watched = state.current.remove(&key) || state.unconfirmed.remove(&key);
            if !was_watched {
                continue;
            }

            state.changed.remove(&key);
            state.unread.remove(&key);
            state.weight -= weight(&key);
            drop(state);

            if feed.keys_max.is_some() {
                self.observer_weight.fetch_sub(weight(&key), Relaxed);
            }
            self.metrics.subscriptions.sub(1);

            if let Some(feeds) = subscribers.get_mut(&key) {
                feeds.retain(|other| !Arc::ptr_eq(other, feed));
                if feeds.is_empty() {
                    subscribers.remove(&key);
                }
            }
        }
    }

    pub(super) fn remove_all(&self, feed: &Arc<Feed>) {
        let state = lock(&feed.state);
        let keys = state.current.union(&state.unconfirmed).cloned().collect();
        drop(state);
        self.remove(feed, keys);
    }

    /// Marks the keys that `changes` affect in every feed that watches them.
    pub(crate) fn on_applied(&self, changes: &[AppliedChange]) {
        let subscribers = lock(&self.subscribers);
        if subscribers.is_empty() {
            return;
        }

        let notify = |key: WatchKey| {
            for feed in subscribers.get(&key).into_iter().flatten() {
                feed.mark_changed(key.clone());
            }
        };

        for AppliedChange {
            group,
            decided,
            names,
        } in changes
        {
            notify(WatchKey::for_group(*group));

            // The empty slot is the key of the group itself, which was notified above.
            if let Some(slot) = decided.as_ref().filter(|slot| !slot.is_empty()) {
                notify(WatchKey::new(*group, slot.clone()));
            }
            for name in names {
                notify(WatchKey::for_name(*group, name));
            }
        }
    }

    /// Invalidates all feeds after a snapshot has replaced the state, because any key may have
    /// changed.
    pub(crate) fn invalidate_all(&self) {
        let mut feeds: Vec<_> = lock(&self.subscribers)
            .values()
            .flatten()
            .cloned()
            .collect();

        // A feed appears once for each of its keys.
        feeds.sort_unstable_by_key(Arc::as_ptr);
        feeds.dedup_by_key(|feed| Arc::as_ptr(feed));

        for feed in feeds {
            feed.invalidate();
        }
    }
}

impl Feed {
    pub(crate) fn new(keys_max: Option<usize>) -> Arc<Self> {
        Arc::new(Self {
            keys_max,
            ..Self::default()
        })
    }

    pub(super) fn mark_changed(&self, key: WatchKey) {
        lock(&self.state).changed.insert(key);
        self.changed.notify_one();
    }

    /// Marks every key as unconfirmed and starts a new epoch.
    pub(super) fn invalidate(&self) {
        let mut state = lock(&self.state);
        let mut current = std::mem::take(&mut state.current);
        state.unconfirmed.append(&mut current);
        state.epoch += 1;
        drop(state);
        self.changed.notify_one();
    }

    /// Returns up to `max` unconfirmed keys and the current epoch.
    pub(super) fn unconfirmed(&self, max: usize) -> (Vec<WatchKey>, u64) {
        let state = lock(&self.state);
        let keys = state.unconfirmed.iter().take(max).cloned();
        (keys.collect(), state.epoch)
    }

    /// Marks `keys` as current, unless the feed has been invalidated since `epoch`.
    pub(crate) fn confirm(&self, keys: &[WatchKey], epoch: u64) {
        let mut state = lock(&self.state);
        if state.epoch != epoch {
            return;
        }

        for key in keys {
            state.unread.remove(key);
            if let Some(key) = state.unconfirmed.take(key) {
                state.current.insert(key);
            }
        }
    }

    /// Returns up to `max` permanent slots that have not been read since they were added.
    pub(super) fn unread(&self, max: usize) -> Vec<WatchKey> {
        lock(&self.state).unread.iter().take(max).cloned().collect()
    }

    pub(super) fn mark_read(&self, key: &WatchKey) {
        lock(&self.state).unread.remove(key);
    }

    pub(super) fn has_changes(&self) -> bool {
        !lock(&self.state).changed.is_empty()
    }

    /// Removes and returns up to `max` changed keys.
    pub(crate) fn take_changed(&self, max: usize) -> Vec<WatchKey> {
        let changed = &mut lock(&self.state).changed;
        std::iter::from_fn(|| changed.pop_first())
            .take(max)
            .collect()
    }

    /// Waits until a key may have changed, been added or been invalidated.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::GroupId;

    #[test]
    fn observers_share_a_global_limit() {
        let watches = Watches::new(3, Arc::default());
        let keys = |count: u8| -> Vec<_> {
            let slots = (0..count).map(|slot| vec![slot]);
            slots
                .map(|slot| WatchKey::new(GroupId::from_bytes([0; 32]), slot))
                .collect()
        };
        let [first, second] = [Feed::new(Some(2)), Feed::new(Some(2))];
        assert_eq!(watches.add(&first, keys(3)), 1);
        assert_eq!(watches.add(&second, keys(2)), 1);
        // The voter's own process is not an observer.
        assert_eq!(watches.add(&Feed::new(None), keys(9)), 0);
        watches.remove_all(&first);
        assert_eq!(watches.add(&second, keys(2)), 0);
    }

    fn slot(bytes: usize) -> WatchKey {
        WatchKey::new(GroupId::from_bytes([0; 32]), vec![7; bytes])
    }

    #[test]
    fn long_key_counts_as_several() {
        let (watches, feed) = (Watches::new(9, Arc::default()), Feed::new(Some(2)));
        assert_eq!(watches.add(&feed, vec![slot(WEIGHT_UNIT_BYTES + 1)]), 0);
        assert_eq!(watches.add(&feed, vec![slot(1)]), 1);
    }

    #[test]
    fn change_reaches_only_remaining_subscriber() {
        let watches = Watches::new(9, Arc::default());
        let [active, removed] = [Feed::new(None), Feed::new(None)];
        for feed in [&active, &removed] {
            watches.add(feed, vec![slot(1)]);
        }
        watches.remove_all(&removed);
        let (group, decided) = (slot(1).group, Some(slot(1).slot));
        watches.on_applied(&[AppliedChange {
            group,
            decided,
            names: Vec::new(),
        }]);
        assert_eq!(
            (active.take_changed(9), removed.take_changed(9)),
            (vec![slot(1)], vec![])
        );
    }

    #[test]
    fn confirmation_from_earlier_epoch_is_ignored() {
        let (watches, feed) = (Watches::new(9, Arc::default()), Feed::new(None));
        watches.add(&feed, vec![slot(1)]);
        let (keys, epoch) = feed.unconfirmed(9);
        feed.invalidate();
        feed.confirm(&keys, epoch);
        assert_eq!(feed.unconfirmed(9).0, keys);
    }

    #[test]
    fn removed_key_no_longer_counts_toward_the_limit_of_its_observer() {
        let (watches, feed) = (Watches::new(9, Arc::default()), Feed::new(Some(2)));
        watches.add(&feed, vec![slot(1), slot(2)]);
        watches.remove(&feed, vec![slot(1)]);
        assert_eq!(watches.add(&feed, vec![slot(3), slot(4)]), 1);
    }
}
