//! The reference-counted table of views for which this node has handles, and the subscription
//! changes that the `Subscriber` has yet to send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::own_writes::OwnWrites;
use super::view::{View, ViewContext};
use crate::engine::peer::Denied;
use crate::engine::protocol::{KeyState, WatchUpdate};
use crate::engine::state_machine::{CellName, WatchKey};
use crate::sync::lock;

/// How long a handle must live before this node subscribes to its key, unless the key is awaited.
/// Most claims finish sooner and cost the voters only a write.
const SUBSCRIBE_DELAY: Duration = Duration::from_millis(100);

/// Replaces `SUBSCRIBE_DELAY` while calls wait for admission. Otherwise each waiting call would
/// cost the voters a subscription, however few calls they can serve.
const SUBSCRIBE_DELAY_UNDER_LOAD: Duration = Duration::from_secs(10);

pub(crate) struct Views {
    table: Mutex<ViewTable>,
    /// Its `wake_subscriber` can wake the subscriber before `ViewTable::wake_at`.
    context: Arc<ViewContext>,
}

#[derive(Default)]
struct ViewTable {
    views: BTreeMap<WatchKey, ViewEntry>,

    /// The keys that are subscribed after a delay, by when their first handle was opened.
    delayed: BTreeMap<Opening, WatchKey>,
    /// The number in the latest [`Opening`].
    openings: u64,
    /// Keys that are still subscribed but have no handle.
    removed: BTreeSet<WatchKey>,

    /// When the subscriber next checks for changes on its own. `None` if it waits to be woken.
    wake_at: Option<Instant>,

    own_writes: OwnWrites,
}

/// When a view got its first guard that wants updates, and a sequence number that breaks ties.
type Opening = (Instant, u64);

struct ViewEntry {
    view: Arc<View>,
    /// The number of guards of this view.
    ref_count: usize,
    /// How many of those guards want updates.
    subscribers: usize,
    opening: Opening,
    /// Whether the key has been handed to the `Subscriber`.
    is_subscribed: bool,
}

impl ViewTable {
    /// Marks a key as subscribed. Returns `false` if it already was, or has no subscriber.
    fn mark_subscribed(&mut self, key: &WatchKey) -> bool {
        let Some(entry) = self.views.get_mut(key) else {
            return false;
        };
        if entry.subscribers == 0 {
            return false;
        }

        self.delayed.remove(&entry.opening);
        let was_subscribed = std::mem::replace(&mut entry.is_subscribed, true);
        !was_subscribed
    }
}

/// What the owner of a [`ViewGuard`] needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interest {
    /// Updates from the voters, which cost them a subscription.
    Updates,
    /// Only what this node's callers share: the view's locks, and the results of their requests.
    Local,
}

/// Keeps a view alive, and its key subscribed if that is wanted, until it is dropped.
pub(crate) struct ViewGuard {
    interest: Interest,
    views: Weak<Views>,
    view: Arc<View>,
}

impl ViewGuard {
    pub(crate) fn view(&self) -> &Arc<View> {
        &self.view
    }
}

impl Drop for ViewGuard {
    fn drop(&mut self) {
        if let Some(views) = self.views.upgrade() {
            views.release(&self.view.key, self.interest);
        }
    }
}

impl Views {
    pub(crate) fn new(context: ViewContext) -> Arc<Self> {
        Arc::new(Self {
            table: Mutex::default(),
            context: Arc::new(context),
        })
    }

    /// Locks the table. No code that can panic runs under this lock, and every change leaves the
    /// table consistent.
    fn table(&self) -> MutexGuard<'_, ViewTable> {
        lock(&self.table)
    }

    /// Returns a guard for the view of `key`, creating the view if necessary. `denied` is set if
    /// this node's ticket does not permit watching it.
    pub(crate) fn open(
        self: &Arc<Self>,
        key: WatchKey,
        name: Option<CellName>,
        denied: Option<Denied>,
        interest: Interest,
    ) -> ViewGuard {
        let mut table = self.table();
        let ViewTable {
            views,
            delayed,
            openings,
            own_writes,
            ..
        } = &mut *table;

        let entry = views.entry(key.clone()).or_insert_with(|| {
            let view = View::new(key, name, denied, self.context.clone());
            if let Some(written) = own_writes.get(&view.key) {
                view.observe(written);
            }

            ViewEntry {
                view,
                ref_count: 0,
                subscribers: 0,
                opening: (Instant::now(), 0),
                is_subscribed: false,
            }
        });

        entry.ref_count += 1;
        let view = entry.view.clone();

        // The first guard that wants updates starts the delay before the subscription. The view
        // may be older than that, if `Interest::Local` guards have kept it alive.
        let wants_updates = interest == Interest::Updates;
        if wants_updates && entry.subscribers == 0 {
            *openings += 1;
            entry.opening = (Instant::now(), *openings);
            view.reset_subscription();
            if !view.is_subscribed_only_if_awaited() {
                delayed.insert(entry.opening, view.key.clone());
            }
        }
        if wants_updates {
            entry.subscribers += 1;
        }

        // If the `Subscriber` has a timer running, it wakes up soon enough on its own.
        let must_wake = wants_updates && table.wake_at.is_none();
        drop(table);
        if must_wake {
            self.context.wake_subscriber.notify_one();
        }

        ViewGuard {
            interest,
            views: Arc::downgrade(self),
            view,
        }
    }

    /// Makes the result of a write visible through every handle, including those opened later.
    pub(crate) fn remember_write(&self, key: WatchKey, state: KeyState) {
        let mut table = self.table();
        let view = table.views.get(&key).map(|entry| entry.view.clone());
        table.own_writes.insert(key, state.clone());
        drop(table);

        if let Some(view) = view {
            view.observe(&state);
        }
    }

    /// Accounts for a dropped guard. The subscription ends with the last guard that wants updates,
    /// and the view is removed with the last guard of any kind.
    fn release(&self, key: &WatchKey, interest: Interest) {
        let mut table = self.table();
        let Some(entry) = table.views.get_mut(key) else {
            return;
        };
        entry.ref_count -= 1;
        if interest == Interest::Updates {
            entry.subscribers -= 1;
        }

        if entry.subscribers > 0 {
            return;
        }

        let opening = entry.opening;
        let was_subscribed = std::mem::take(&mut entry.is_subscribed);
        if entry.view.is_awaited() {
            lock(&self.context.newly_awaited).remove(key);
        }
        if entry.ref_count == 0 {
            table.views.remove(key);
        }

        table.delayed.remove(&opening);
        if was_subscribed {
            table.removed.insert(key.clone());
            drop(table);
            self.context.wake_subscriber.notify_one();
        }
    }

    fn subscribe_delay(&self) -> Duration {
        match &self.context.admission {
            Some(admission) if admission.is_under_load() => SUBSCRIBE_DELAY_UNDER_LOAD,
            _ => SUBSCRIBE_DELAY,
        }
    }

    /// Waits until a subscription change is due, but at least until `at`.
    pub(crate) async fn wait_for_changes(&self, at: Instant) {
        if Instant::now() < at {
            sleep_until(at).await;
        }

        loop {
            let delay = self.subscribe_delay();
            let changes_at = {
                let mut table = self.table();
                if !table.removed.is_empty() || !lock(&self.context.newly_awaited).is_empty() {
                    return;
                }

                // Under load the delay is long. Check again after the short one, because the load
                // may have ended by then.
                let recheck_at = Instant::now() + SUBSCRIBE_DELAY;
                let oldest = table.delayed.keys().next();
                let due = oldest.map(|(opened_at, _)| *opened_at + delay);
                table.wake_at = due.map(|due| due.min(recheck_at));
                table.wake_at
            };

            match changes_at {
                Some(due) if due <= Instant::now() => return,
                // A key that becomes awaited ends the wait early.
                Some(due) => {
                    let _ = timeout_at(due, self.context.wake_subscriber.notified()).await;
                }
                None => self.context.wake_subscriber.notified().await,
            }
        }
    }

    /// Removes and returns the keys that are due to be subscribed, and those to unsubscribe. A
    /// reopened key may be in both lists, so unsubscribe first.
    pub(crate) fn take_changes(&self) -> (Vec<WatchKey>, Vec<WatchKey>) {
        let delay = self.subscribe_delay();
        let mut table = self.table();

        // Awaited keys are due immediately, and the others once their delay has passed.
        let mut due = Vec::from_iter(std::mem::take(&mut *lock(&self.context.newly_awaited)));
        let now = Instant::now();
        while let Some(oldest) = table.delayed.first_entry()
            && oldest.key().0 + delay <= now
        {
            due.push(oldest.remove());
        }

        due.retain(|key| table.mark_subscribed(key));
        let removed = std::mem::take(&mut table.removed);
        (due, removed.into_iter().collect())
    }

    /// Returns all keys to subscribe to at a new source, and clears the pending changes that this
    /// covers.
    pub(crate) fn reset_subscriptions(&self) -> Vec<WatchKey> {
        let mut table = self.table();
        table.delayed.clear();
        table.removed.clear();

        let mut keys = Vec::new();
        for (key, entry) in &mut table.views {
            let is_due = entry.view.is_awaited() || !entry.view.is_subscribed_only_if_awaited();
            if is_due && entry.subscribers > 0 {
                entry.is_subscribed = true;
            }
            if entry.is_subscribed {
                keys.push(key.clone());
            }
        }
        keys
    }

    pub(crate) fn get(&self, key: &WatchKey) -> Option<Arc<View>> {
        let table = self.table();
        table.views.get(key).map(|entry| entry.view.clone())
    }

    /// Returns the views whose keys match, in key order.
    pub(crate) fn matching(&self, is_match: impl Fn(&WatchKey) -> bool) -> Vec<Arc<View>> {
        let table = self.table();
        let entries = table.views.iter().filter(|(key, _)| is_match(key));
        entries.map(|(_, entry)| entry.view.clone()).collect()
    }

    /// Returns the subscribed keys that are not online: those that the voter rejected, and those
    /// that it has not confirmed yet.
    pub(crate) fn offline_keys(&self) -> Vec<WatchKey> {
        let table = self.table();
        let views = table.views.iter();
        let offline = views.filter(|(_, entry)| {
            entry.is_subscribed && !entry.view.is_online() && entry.view.denied.is_none()
        });
        offline.map(|(key, _)| key.clone()).collect()
    }

    /// Returns any subscribed slot on which the watch has not reported yet.
    pub(super) fn any_unanswered(&self) -> Option<Arc<View>> {
        let table = self.table();
        let mut entries = table.views.values();
        let found = entries.find(|entry| entry.is_subscribed && entry.view.is_unanswered());
        found.map(|entry| entry.view.clone())
    }

    pub(crate) fn set_all_offline(&self) {
        for view in self.matching(|_| true) {
            view.set_online(false);
        }
    }

    /// Merges an update from the watch into the views that still exist.
    ///
    /// With `needs_barrier`, a view that is offline ignores a state that is not current, because
    /// its voter may have sent it without a quorum.
    pub(crate) fn apply_update(&self, update: &WatchUpdate, needs_barrier: bool) {
        for key_update in update.keys.iter() {
            let Some(view) = self.get(&key_update.key) else {
                continue;
            };

            let is_confirmed = key_update.is_current || view.is_online();
            if needs_barrier && !is_confirmed {
                continue;
            }
            view.observe(&key_update.state);

            if key_update.is_current && update.reaches_quorum {
                view.set_online(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::GroupId;

    fn key(n: u8) -> WatchKey {
        WatchKey::for_group(GroupId::from_bytes([n; 32]))
    }

    #[tokio::test(start_paused = true)]
    async fn key_is_subscribed_once_awaited_or_old_enough() {
        let views = Views::new(ViewContext::default());
        let started_at = Instant::now();
        drop(views.open(key(1), None, None, Interest::Updates));
        let _old = views.open(key(2), None, None, Interest::Updates);
        let awaited = views.open(key(3), None, None, Interest::Updates);
        awaited.view().mark_awaited();

        views.wait_for_changes(started_at).await;
        assert_eq!(views.take_changes(), (vec![key(3)], vec![]));
        assert!(started_at.elapsed() < SUBSCRIBE_DELAY);

        views.wait_for_changes(started_at).await;
        assert_eq!(views.take_changes(), (vec![key(2)], vec![]));
        assert!(started_at.elapsed() >= SUBSCRIBE_DELAY);

        drop(awaited);
        views.wait_for_changes(started_at).await;
        assert_eq!(views.take_changes(), (vec![], vec![key(3)]));
    }

    #[tokio::test(start_paused = true)]
    async fn key_awaited_later_wakes_the_subscriber() {
        let views = Views::new(ViewContext::default());
        let started_at = Instant::now();
        let guard = views.open(key(1), None, None, Interest::Updates);
        let await_later = async {
            tokio::time::sleep(SUBSCRIBE_DELAY / 2).await;
            guard.view().mark_awaited();
        };
        tokio::join!(views.wait_for_changes(started_at), await_later);
        assert!(started_at.elapsed() < SUBSCRIBE_DELAY);
    }
}
