//! The places that this node's program has handles on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::own_writes::OwnWrites;
use super::view::{View, ViewContext};
use crate::engine::peer::Denied;
use crate::engine::protocol::{News, PlaceState};
use crate::engine::state_machine::{CellName, Place};
use crate::id::Version;
use crate::sync::lock;

/// How long a handle lives before this node follows its place, unless somebody waits for news of
/// it. Most claims are over by then, and cost the voters no more than a write.
const FOLLOW_AFTER: Duration = Duration::from_millis(100);

/// The version of a single lease's view once a voter has shown that it cannot report changes of that
/// lease. Releases before 0.1.2 accept the subscription, take the lease for an empty slot of version
/// zero, and never send an update.
pub(crate) const LEASE_UNWATCHABLE: Version = Version::new(u64::MAX);

pub(super) struct Views {
    known: Mutex<ViewTable>,
    /// Its `follower` is woken also before [`ViewTable::looks_at`].
    context: Arc<ViewContext>,
}

#[derive(Default)]
struct ViewTable {
    views: BTreeMap<Place, HeldView>,
    /// Places that are not followed yet, and since when there are handles on them.
    added: BTreeMap<Place, Instant>,
    /// Places that are still followed, without a handle.
    removed: BTreeSet<Place>,
    /// When the follower looks for changes by itself. `None`: it waits to be woken.
    looks_at: Option<Instant>,
    own_writes: OwnWrites,
}

impl ViewTable {
    /// When the follower shall follow a place that has had handles since then. `None`: not until it
    /// is wanted.
    fn follow_at(&self, place: &Place, since: Instant) -> Option<Instant> {
        let held = self.views.get(place);
        if held.is_some_and(|held| held.view.is_wanted()) {
            Some(since)
        } else if held.is_some_and(|held| held.view.is_followed_on_demand()) {
            None
        } else {
            Some(since + FOLLOW_AFTER)
        }
    }

    /// When there is a change for the follower.
    fn changes_at(&self) -> Option<Instant> {
        if !self.removed.is_empty() {
            return Some(Instant::now());
        }
        let added = self.added.iter();
        added
            .filter_map(|(place, at)| self.follow_at(place, *at))
            .min()
    }
}

struct HeldView {
    view: Arc<View>,
    interests: usize,
}

/// While it is held, this node follows the place.
pub(crate) struct Interest {
    views: Weak<Views>,
    view: Arc<View>,
}

impl Interest {
    pub(crate) fn view(&self) -> &Arc<View> {
        &self.view
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        if let Some(views) = self.views.upgrade() {
            views.leave(&self.view.place);
        }
    }
}

impl Views {
    pub(super) fn new(context: ViewContext) -> Arc<Self> {
        Arc::new(Self {
            known: Mutex::default(),
            context: Arc::new(context),
        })
    }

    /// No code that can panic runs under this lock, and every change under it is whole.
    fn known(&self) -> MutexGuard<'_, ViewTable> {
        lock(&self.known)
    }

    /// `denied`: why nothing is ever heard of the place.
    pub(super) fn open(
        self: &Arc<Self>,
        place: Place,
        name: Option<CellName>,
        denied: Option<Denied>,
    ) -> Interest {
        let mut known = self.known();
        let ViewTable {
            views,
            added,
            own_writes,
            ..
        } = &mut *known;
        let held = views.entry(place.clone()).or_insert_with(|| {
            added.insert(place.clone(), Instant::now());
            let view = View::new(place, name, denied, self.context.clone());
            if let Some(written) = own_writes.get(&view.place) {
                view.observe(written);
            }
            HeldView { view, interests: 0 }
        });
        held.interests += 1;
        let view = held.view.clone();
        // Else the follower looks soon enough.
        let must_wake = known.looks_at.is_none();
        drop(known);
        if must_wake {
            self.context.follower.notify_one();
        }
        Interest {
            views: Arc::downgrade(self),
            view,
        }
    }

    /// Makes the result of a write visible through every handle, including those opened later.
    pub(super) fn remember_write(&self, place: Place, state: PlaceState) {
        let mut known = self.known();
        let view = known.views.get(&place).map(|held| held.view.clone());
        known.own_writes.insert(place, state.clone());
        drop(known);
        view.inspect(|view| view.observe(&state));
    }

    fn leave(&self, place: &Place) {
        let mut known = self.known();
        if let Some(held) = known.views.get_mut(place) {
            held.interests -= 1;
            if held.interests > 0 {
                return;
            }
            known.views.remove(place);
            if known.added.remove(place).is_none() {
                known.removed.insert(place.clone());
                drop(known);
                self.context.follower.notify_one();
            }
        }
    }

    /// Resolves when there are places to follow or to leave, but not before `at`.
    pub(super) async fn changed_after(&self, at: Instant) {
        if Instant::now() < at {
            sleep_until(at).await;
        }
        loop {
            let changes_at = {
                let mut known = self.known();
                known.looks_at = known.changes_at();
                known.looks_at
            };
            match changes_at {
                Some(due) if due <= Instant::now() => return,
                // Earlier if somebody waits for news of a place.
                Some(due) => drop(timeout_at(due, self.context.follower.notified()).await),
                None => self.context.follower.notified().await,
            }
        }
    }

    /// The places to follow, and those to leave.
    pub(super) fn take_changes(&self) -> (Vec<Place>, Vec<Place>) {
        let mut known = self.known();
        let (now, added) = (Instant::now(), std::mem::take(&mut known.added));
        let (due, young): (BTreeMap<_, _>, _) = added
            .into_iter()
            .partition(|(place, since)| known.follow_at(place, *since).is_some_and(|at| at <= now));
        known.added = young;
        let removed = std::mem::take(&mut known.removed);
        (due.into_keys().collect(), removed.into_iter().collect())
    }

    /// All places to follow, for a follower that begins anew.
    pub(super) fn all(&self) -> Vec<Place> {
        let mut known = self.known();
        let mut unwanted = std::mem::take(&mut known.added);
        unwanted.retain(|place, since| known.follow_at(place, *since).is_none());
        known.added = unwanted;
        known.removed.clear();
        let places = known.views.keys();
        places
            .filter(|place| !known.added.contains_key(place))
            .cloned()
            .collect()
    }

    pub(super) fn get(&self, place: &Place) -> Option<Arc<View>> {
        let known = self.known();
        known.views.get(place).map(|held| held.view.clone())
    }

    pub(super) fn for_each(&self, mut look: impl FnMut(&View)) {
        // Handles may be opened and dropped while `look` runs.
        let views: Vec<_> = self
            .known()
            .views
            .values()
            .map(|held| held.view.clone())
            .collect();
        views.iter().for_each(|view| look(view));
    }

    /// The places that found no room at the voter, and some of which it has not spoken yet.
    pub(super) fn offline(&self) -> Vec<Place> {
        let known = self.known();
        let views = known.views.iter();
        // Those that are still to be followed are followed later, or never.
        let offline = views.filter(|(place, held)| {
            let view = &held.view;
            !view.is_online() && view.denied.is_none() && !known.added.contains_key(place)
        });
        offline.map(|(place, _)| place.clone()).collect()
    }

    pub(super) fn all_offline(&self) {
        self.for_each(|view| view.set_online(false));
    }

    pub(super) fn take_in(&self, news: &News) {
        for news_of in news.places.iter() {
            let Some(view) = self.get(&news_of.place) else {
                continue;
            };
            view.observe(&news_of.standing);
            if news_of.standing.version == Version::ZERO && view.place.lease_name().is_some() {
                view.observe(&PlaceState {
                    version: LEASE_UNWATCHABLE,
                    record: None,
                });
            }
            if news_of.is_current && news.is_connected {
                view.set_online(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::GroupId;

    fn place(n: u8) -> Place {
        Place::of_group(GroupId::from_bytes([n; 32]))
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_is_followed_once_it_is_wanted_or_old_enough() {
        let views = Views::new(ViewContext::default());
        let begun = Instant::now();
        drop(views.open(place(1), None, None));
        let _old = views.open(place(2), None, None);
        let wanted = views.open(place(3), None, None);
        wanted.view().want();

        views.changed_after(begun).await;
        assert_eq!(views.take_changes(), (vec![place(3)], vec![]));
        assert!(begun.elapsed() < FOLLOW_AFTER);

        views.changed_after(begun).await;
        assert_eq!(views.take_changes(), (vec![place(2)], vec![]));
        assert!(begun.elapsed() >= FOLLOW_AFTER);

        drop(wanted);
        views.changed_after(begun).await;
        assert_eq!(views.take_changes(), (vec![], vec![place(3)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_that_is_wanted_later_wakes_the_follower() {
        let views = Views::new(ViewContext::default());
        let begun = Instant::now();
        let held = views.open(place(1), None, None);
        let want = async {
            tokio::time::sleep(FOLLOW_AFTER / 2).await;
            held.view().want();
        };
        tokio::join!(views.changed_after(begun), want);
        assert!(begun.elapsed() < FOLLOW_AFTER);
    }
}
