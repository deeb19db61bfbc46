//! Watches: who follows which place, and what they have not been told yet. A place is a cell, a
//! slot of a map, a lease, or a whole map or namespace.
//!
//! ```text
//! applied entries -> Watches -> Feed (one for each node that follows) -> News
//! ```
//!
//! Nothing queues without bound: a feed knows which places have changed, and the follower gets
//! their standing as it is when the follower can take it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::engine::raft::AppliedChange;
use crate::engine::state_machine::Place;
use crate::metrics::Counts;
use crate::sync::lock;

pub(crate) struct Watches {
    followed: Mutex<BTreeMap<Place, Vec<Arc<Feed>>>>,
    /// How many places all observers follow: see [`weight`]. It changes under the lock of
    /// `followed`.
    observed: AtomicUsize,
    observed_max: usize,
    counts: Arc<Counts>,
}

/// What one follower has not been told yet.
#[derive(Default)]
pub(crate) struct Feed {
    /// How many places an observer may follow. Others have no limit.
    places_max: Option<usize>,
    state: Mutex<FeedState>,
    changed: Notify,
}

#[derive(Default)]
struct FeedState {
    /// Followed places of which the follower knows all that was committed before it asked, or
    /// before this voter was last out of touch.
    current: BTreeSet<Place>,
    /// The other followed places.
    doubtful: BTreeSet<Place>,
    /// How many all of them count as: see [`weight`].
    weight: usize,
    /// Those that have changed since the follower was told.
    changed: BTreeSet<Place>,
    doubts: u64,
}

/// A name of up to this length, in bytes, counts as one place. A longer name counts as several.
const USUAL_NAME_BYTES: usize = 128;

/// How many places a place counts as. Long names would fill the memory of this voter.
fn weight(place: &Place) -> usize {
    place.slot.len().div_ceil(USUAL_NAME_BYTES).max(1)
}

impl Watches {
    pub(crate) fn new(observed_max: usize, counts: Arc<Counts>) -> Self {
        Self {
            followed: Mutex::default(),
            observed: AtomicUsize::new(0),
            observed_max,
            counts,
        }
    }

    /// Adds places as long as there is room, where a long name counts as several places. Returns
    /// how many found no room.
    pub(crate) fn add(&self, feed: &Arc<Feed>, places: Vec<Place>) -> usize {
        let (mut followed, mut refused) = (lock(&self.followed), 0);
        for place in places {
            let mut state = lock(&feed.state);
            let is_new = !state.current.remove(&place) && !state.doubtful.contains(&place);
            let weight = weight(&place);
            if is_new && let Some(places_max) = feed.places_max {
                let observed = self.observed.load(Relaxed) + weight;
                if state.weight + weight > places_max || observed > self.observed_max {
                    refused += 1;
                    continue;
                }
                self.observed.store(observed, Relaxed);
            }
            state.doubtful.insert(place.clone());
            if is_new {
                state.weight += weight;
                drop(state);
                followed.entry(place).or_default().push(feed.clone());
                self.counts.subscriptions.add(1);
            }
        }
        feed.changed.notify_one();
        refused
    }

    pub(crate) fn remove(&self, feed: &Arc<Feed>, places: Vec<Place>) {
        let mut followed = lock(&self.followed);
        for place in places {
            let mut state = lock(&feed.state);
            if !state.current.remove(&place) && !state.doubtful.remove(&place) {
                continue;
            }
            state.changed.remove(&place);
            state.weight -= weight(&place);
            drop(state);
            if feed.places_max.is_some() {
                self.observed.fetch_sub(weight(&place), Relaxed);
            }
            self.counts.subscriptions.sub(1);
            if let Some(feeds) = followed.get_mut(&place) {
                feeds.retain(|known| !Arc::ptr_eq(known, feed));
                if feeds.is_empty() {
                    followed.remove(&place);
                }
            }
        }
    }

    pub(super) fn remove_all(&self, feed: &Arc<Feed>) {
        let state = lock(&feed.state);
        let places = state.current.union(&state.doubtful).cloned().collect();
        drop(state);
        self.remove(feed, places);
    }

    /// Notes what was applied for all that follow it.
    pub(crate) fn applied(&self, changes: &[AppliedChange]) {
        let followed = lock(&self.followed);
        if followed.is_empty() {
            return;
        }
        let tell = |place: Place| {
            for feed in followed.get(&place).into_iter().flatten() {
                feed.mark_changed(place.clone());
            }
        };
        for AppliedChange {
            group,
            decided,
            leases,
        } in changes
        {
            tell(Place::of_group(*group));
            if let Some(slot) = decided.as_ref().filter(|slot| !slot.is_empty()) {
                tell(Place::new(*group, slot.clone()));
            }
            for name in leases {
                tell(Place::of_lease(*group, name));
            }
        }
    }

    /// A newer state has replaced the old one. Any place may have changed, so this voter looks at
    /// all followed places again.
    pub(crate) fn replaced(&self) {
        let mut feeds: Vec<_> = lock(&self.followed).values().flatten().cloned().collect();
        feeds.sort_unstable_by_key(Arc::as_ptr);
        feeds.dedup_by_key(|feed| Arc::as_ptr(feed));
        for feed in feeds {
            feed.doubt();
        }
    }
}

impl Feed {
    pub(crate) fn new(places_max: Option<usize>) -> Arc<Self> {
        Arc::new(Self {
            places_max,
            ..Self::default()
        })
    }

    pub(super) fn mark_changed(&self, place: Place) {
        lock(&self.state).changed.insert(place);
        self.changed.notify_one();
    }

    /// Nothing that is followed counts as current any more.
    pub(super) fn doubt(&self) {
        let mut state = lock(&self.state);
        let mut all = std::mem::take(&mut state.current);
        state.doubtful.append(&mut all);
        state.doubts += 1;
        drop(state);
        self.changed.notify_one();
    }

    /// Up to `max` places that are not current, and how often there was doubt so far.
    pub(super) fn doubtful(&self, max: usize) -> (Vec<Place>, u64) {
        let state = lock(&self.state);
        let places = state.doubtful.iter().take(max).cloned();
        (places.collect(), state.doubts)
    }

    /// These are current, unless there was doubt since.
    pub(crate) fn confirm(&self, places: &[Place], doubts: u64) {
        let mut state = lock(&self.state);
        if state.doubts != doubts {
            return;
        }
        for place in places {
            if let Some(place) = state.doubtful.take(place) {
                state.current.insert(place);
            }
        }
    }

    /// Takes up to `max` places that have changed.
    pub(crate) fn take(&self, max: usize) -> Vec<Place> {
        let changed = &mut lock(&self.state).changed;
        std::iter::from_fn(|| changed.pop_first())
            .take(max)
            .collect()
    }

    /// Resolves when there may be something new: a change, a place, a doubt.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::GroupId;

    #[test]
    fn all_observers_together_have_a_limit() {
        let watches = Watches::new(3, Arc::default());
        let places = |count: u8| -> Vec<_> {
            let slots = (0..count).map(|slot| vec![slot]);
            slots
                .map(|slot| Place::new(GroupId::from_bytes([0; 32]), slot))
                .collect()
        };
        let [first, second] = [Feed::new(Some(2)), Feed::new(Some(2))];
        assert_eq!(watches.add(&first, places(3)), 1);
        assert_eq!(watches.add(&second, places(2)), 1);
        // The program of this voter is no observer.
        assert_eq!(watches.add(&Feed::new(None), places(9)), 0);
        watches.remove_all(&first);
        assert_eq!(watches.add(&second, places(2)), 0);
    }

    fn slot(bytes: usize) -> Place {
        Place::new(GroupId::from_bytes([0; 32]), vec![7; bytes])
    }

    #[test]
    fn long_name_counts_as_several_places() {
        let (watches, feed) = (Watches::new(9, Arc::default()), Feed::new(Some(2)));
        assert_eq!(watches.add(&feed, vec![slot(USUAL_NAME_BYTES + 1)]), 0);
        assert_eq!(watches.add(&feed, vec![slot(1)]), 1);
    }

    #[test]
    fn change_reaches_the_follower_that_stays_and_not_the_one_that_left() {
        let watches = Watches::new(9, Arc::default());
        let [stays, left] = [Feed::new(None), Feed::new(None)];
        for feed in [&stays, &left] {
            watches.add(feed, vec![slot(1)]);
        }
        watches.remove_all(&left);
        let (group, decided) = (slot(1).group, Some(slot(1).slot));
        watches.applied(&[AppliedChange {
            group,
            decided,
            leases: Vec::new(),
        }]);
        assert_eq!((stays.take(9), left.take(9)), (vec![slot(1)], vec![]));
    }

    #[test]
    fn confirmation_that_began_before_a_doubt_counts_for_nothing() {
        let (watches, feed) = (Watches::new(9, Arc::default()), Feed::new(None));
        watches.add(&feed, vec![slot(1)]);
        let (places, doubts) = feed.doubtful(9);
        feed.doubt();
        feed.confirm(&places, doubts);
        assert_eq!(feed.doubtful(9).0, places);
    }
}
