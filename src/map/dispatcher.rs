//! Reads a map's new decisions once for all feeds of this node that have caught up.
//!
//! ```text
//! new version -> read the new keys -> ranges that contain one -> read each range -> its feeds
//! ```
//!
//! The other feeds are not woken, and no value outside a range is transferred. A feed that gets a
//! page stops waiting until it has yielded that page, so a slow one delays no other and holds only
//! that page.

use std::mem;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{Notify, SetOnce};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::waiters::Waiters;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, Response, StateQuery};
use crate::engine::state_machine::{Decided, Range, SlotKey};
use crate::id::Version;
use crate::subscription::Subscription;
use crate::sync::lock;

/// Up to this many ranges are each read after every change. That costs little more than reading the
/// keys first, and saves a round trip.
const DIRECT_RANGES_MAX: usize = 4;

/// Decisions in a range, in commit order.
#[derive(Clone)]
pub(super) struct Page {
    pub(super) slots: Vec<Decided>,
    /// The version up to which `slots` is complete.
    pub(super) upto: Version,
}

type Delivery = SetOnce<Result<Page, RequestError>>;

/// Each feed of the map holds one reference. The background task ends with the last.
pub(super) struct Dispatcher {
    shared: Arc<Shared>,
    _task: DropGuard,
}

/// The dispatcher that this node's feeds of one map are using.
#[derive(Default)]
struct CurrentDispatcher(Mutex<Weak<Dispatcher>>);

struct Shared {
    subscription: Arc<Subscription>,
    waiters: Mutex<Waiters<Delivery>>,
    /// Notified when a feed begins to wait although the map has changed since the shared cursor.
    has_work: Notify,
}

impl Dispatcher {
    /// Returns this node's dispatcher of a map, and starts it if there is none.
    pub(super) fn of(subscription: &Arc<Subscription>) -> Arc<Self> {
        let extension = subscription.view().extension::<CurrentDispatcher>();
        let mut current = lock(&extension.0);
        if let Some(dispatcher) = current.upgrade() {
            return dispatcher;
        }

        let stop = CancellationToken::new();
        let shared = Arc::new(Shared {
            subscription: subscription.clone(),
            waiters: Mutex::default(),
            has_work: Notify::new(),
        });
        let dispatcher = Arc::new(Self {
            shared: shared.clone(),
            _task: stop.clone().drop_guard(),
        });

        *current = Arc::downgrade(&dispatcher);
        subscription.network().spawn(async move {
            stop.run_until_cancelled(shared.run()).await;
        });
        dispatcher
    }

    /// Waits until `range` may have a decision after `cursor`, and returns the next page. That may
    /// be empty, or begin before `cursor`.
    pub(super) async fn next_page(
        &self,
        range: &Range,
        cursor: Version,
    ) -> Result<Page, RequestError> {
        let subscription = &self.shared.subscription;
        let Some(delivery) = self.shared.add_waiter(range, cursor) else {
            return read_page(subscription, range.clone(), cursor).await;
        };
        let delivery = mem::DropGuard::new(delivery, |delivery| {
            lock(&self.shared.waiters).remove(range, &delivery);
        });

        let delivered = subscription.unless_refused(delivery.wait()).await?;
        delivered.clone()
    }
}

impl Shared {
    fn add_waiter(&self, range: &Range, cursor: Version) -> Option<Arc<Delivery>> {
        // Read the version under the lock, so that the task sees this feed after any later change.
        let mut waiters = lock(&self.waiters);
        let seen = self.subscription.view().cached_version();
        let delivery = waiters.add(range, cursor, seen)?;
        if waiters.cursor < seen {
            self.has_work.notify_one();
        }
        Some(delivery)
    }

    /// Dispatches each change of the map while any feed waits. Never returns.
    async fn run(&self) {
        let mut versions = self.subscription.view().versions();
        loop {
            let seen = *versions.borrow_and_update();
            let Some(after) = self.cursor_if_behind(seen) else {
                tokio::select! {
                    biased;
                    _ = versions.changed() => {}
                    () = self.has_work.notified() => {}
                }
                continue;
            };

            let has_many_ranges = lock(&self.waiters).has_more_ranges_than(DIRECT_RANGES_MAX);
            let keys = if has_many_ranges {
                self.read_keys(after, seen).await
            } else {
                None
            };
            self.dispatch(keys, seen);
        }
    }

    /// Returns the shared cursor, if it is before `seen` and any feed waits.
    fn cursor_if_behind(&self, seen: Version) -> Option<Version> {
        let waiters = lock(&self.waiters);
        (!waiters.is_empty() && waiters.cursor < seen).then_some(waiters.cursor)
    }

    /// Reads a page of the keys that were decided after version `after`, and the version up to
    /// which it is complete. Returns `None` after any failure, which the feeds' own reads then
    /// report.
    async fn read_keys(&self, after: Version, seen: Version) -> Option<(Vec<SlotKey>, Version)> {
        let group = self.subscription.group();
        let query = StateQuery::ChangedKeys { group, after };
        match self.subscription.read(AsOf::AtLeast(seen), query).await {
            Ok(Response::ChangedKeys { slots, upto }) if upto > after => Some((slots, upto)),
            _ => None,
        }
    }

    /// Advances the shared cursor, and reads a page for each range that contains one of `keys`. If
    /// the keys are unknown, that may be any range.
    fn dispatch(&self, keys: Option<(Vec<SlotKey>, Version)>, seen: Version) {
        let upto = keys.as_ref().map_or(seen, |(_, upto)| *upto);
        // A feed that is behind the cursor must be able to reach it with its next read.
        self.subscription.observe_version(upto, None);

        let mut waiters = lock(&self.waiters);
        let after = waiters.cursor;
        waiters.cursor = after.max(upto);
        let ranges = match keys {
            Some((slots, _)) => waiters.take_containing(&slots),
            None => waiters.take_all(),
        };
        drop(waiters);

        for (range, delivery) in ranges {
            let subscription = self.subscription.clone();
            self.subscription.network().spawn(async move {
                // This cannot fail, because a range is taken only once.
                let _ = delivery.set(read_page(&subscription, range, after).await);
            });
        }
    }
}

/// Reads the first decisions in `range` after version `after`, from a voter that has applied all
/// that this node has seen.
pub(super) async fn read_page(
    subscription: &Subscription,
    range: Range,
    after: Version,
) -> Result<Page, RequestError> {
    let seen = subscription.view().cached_version();
    let query = StateQuery::Changes {
        group: subscription.group(),
        after,
        range,
    };

    let response = subscription.read(AsOf::AtLeast(seen), query).await?;
    let Response::Changes { slots, upto } = response else {
        return Err(RequestError::NO_RESPONSE);
    };

    // A voter that has nothing newer has still applied the log up to `seen`.
    let upto = if upto > after { upto } else { after.max(seen) };
    Ok(Page { slots, upto })
}
