//! Streams of lease holders. They are level-triggered: each notification causes a read, which is
//! yielded if it differs from the last.
//!
//! A watch of the namespace reads only the leases that have changed. A watch of one lease
//! subscribes to its name, so that the other leases do not wake it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use futures::future::ready;
use futures::stream::{BoxStream, StreamExt, once, try_unfold};

use super::changes::{LeaseCursor, LeaseUpdate};
use super::{Leases, WATCH_POLL_INTERVAL};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::lease::{INTERNAL_PREFIX, LeaseRow, check_lease_name};
use crate::error::OnceError;
use crate::id::Version;
use crate::subscription::{KeyWatcher, Subscription, impl_stream};

/// The holder of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The name of the lease.
    pub lease: String,
    /// The holder's name or address: see [`Leases::identity`].
    pub who: String,
    /// The fencing token.
    pub token: Version,
}

/// A stream of the holders of all leases. Returned by [`Leases::watch`].
///
/// Each item is the complete list, ordered by lease name. Several changes may be coalesced, but the
/// latest state is always delivered. While this node is offline, the stream waits.
///
/// # Errors
///
/// The stream ends after [`OnceError::Refused`], [`OnceError::Denied`] or
/// [`OnceError::NetworkDown`].
pub struct Watch(BoxStream<'static, Result<Vec<Holder>, OnceError>>);

impl_stream!(Watch: Result<Vec<Holder>, OnceError>);

/// A stream of the holder of one lease, or `None` while it is free. Returned by
/// [`Leases::watch_holder`].
///
/// Several changes may be coalesced, and an item may be stale by the time you receive it. A holder
/// that serves requests must therefore check that it still [holds](super::Lease::is_held) the
/// lease. While this node is offline, the stream waits.
///
/// # Errors
///
/// Ends like [`Watch`], and after [`OnceError::Invalid`] if no lease can have the name.
pub struct HolderWatch(BoxStream<'static, Result<Option<Holder>, OnceError>>);

impl_stream!(HolderWatch: Result<Option<Holder>, OnceError>);

/// The state of a [`Watch`].
struct NamespaceChanges {
    leases: Leases,
    watcher: KeyWatcher<Arc<Subscription>>,
    cursor: LeaseCursor,
    holders: BTreeMap<String, Holder>,
    /// The version of the last item that was yielded.
    yielded_at: Option<Version>,
}

impl Watch {
    pub(super) fn new(leases: Leases) -> Self {
        let changes = NamespaceChanges {
            watcher: KeyWatcher::new(leases.subscription().clone(), WATCH_POLL_INTERVAL),
            leases,
            cursor: LeaseCursor::default(),
            holders: BTreeMap::new(),
            yielded_at: None,
        };

        let stream = try_unfold(changes, |mut changes| async move {
            let next = changes.next().await?;
            Ok(Some((next, changes)))
        });
        Self(stream.boxed())
    }
}

impl NamespaceChanges {
    async fn next(&mut self) -> Result<Vec<Holder>, RequestError> {
        // The last item reflected this version, so wait for a later one before reading again.
        if let Some(version) = self.yielded_at {
            self.watcher
                .wait_for_change(Ok::<_, RequestError>(version))
                .await?;
        }

        loop {
            let result = self.cursor.read(&self.leases).await.map(|update| {
                let version = update.version;
                if self.apply(update) || self.yielded_at.is_none() {
                    ControlFlow::Break(version)
                } else {
                    ControlFlow::Continue(version)
                }
            });

            if let Some(version) = self.watcher.break_or_wait(result).await? {
                self.yielded_at = Some(version);
                return Ok(self.holders.values().cloned().collect());
            }
        }
    }

    /// Updates the holders, and returns whether any has changed.
    fn apply(&mut self, update: LeaseUpdate) -> bool {
        let replaced = update.is_listing.then(|| std::mem::take(&mut self.holders));

        let mut has_changed = false;
        for (name, row) in update.rows {
            let current = holder(name.clone(), row);
            has_changed |= self.holders.get(&name) != current.as_ref();
            match current {
                Some(current) => self.holders.insert(name, current),
                None => self.holders.remove(&name),
            };
        }

        replaced.map_or(has_changed, |replaced| replaced != self.holders)
    }
}

/// Waits for the changes of one lease.
pub(super) struct HolderChanges {
    leases: Leases,
    name: String,
    /// The subscription to the name.
    subscription: Arc<Subscription>,
    watcher: KeyWatcher<Arc<Subscription>>,
    /// The namespace version of the last holder that was returned.
    returned_at: Option<Version>,
}

impl HolderWatch {
    pub(super) fn new(leases: Leases, name: String) -> Self {
        let changes = match HolderChanges::new(leases, name) {
            Ok(changes) => changes,
            Err(error) => return Self(once(ready(Err(error))).boxed()),
        };

        // `last` is `None` before the first item, which is yielded whatever it is.
        let stream = try_unfold((changes, None), |(mut changes, last)| async move {
            let is_new = move |token| last != Some(token);
            let next = changes.next(AsOf::AtLeast, is_new).await?;
            let token = next.as_ref().map(|holder| holder.token);
            Ok(Some((next, (changes, Some(token)))))
        });
        Self(stream.boxed())
    }
}

impl HolderChanges {
    pub(super) fn new(leases: Leases, name: String) -> Result<Self, OnceError> {
        check_lease_name(&name).map_err(OnceError::invalid)?;

        let key = WatchKey::for_name(leases.group_id(), &name);
        let subscription = Arc::new(Subscription::new(leases.network(), key));
        Ok(Self {
            watcher: KeyWatcher::new(subscription.clone(), WATCH_POLL_INTERVAL),
            leases,
            name,
            subscription,
            returned_at: None,
        })
    }

    /// Waits until `is_new` accepts the lease's fencing token, which is `None` while it is free.
    /// `as_of` gives the consistency of a read from the latest version that this node has seen.
    pub(super) async fn next(
        &mut self,
        as_of: fn(Version) -> AsOf,
        is_new: impl Fn(Option<Version>) -> bool,
    ) -> Result<Option<Holder>, RequestError> {
        // The last holder reflected this version, so wait for a later one before reading again.
        if let Some(version) = self.returned_at {
            self.watcher
                .wait_for_change(Ok::<_, RequestError>(version))
                .await?;
        }

        loop {
            // This read and the caller's next ones must include the change.
            let namespace = self.leases.subscription();
            namespace.observe_version(self.subscription.view().cached_version(), None);
            let as_of = as_of(namespace.view().cached_version());

            let result = self.leases.read(as_of, Some(&self.name)).await;
            let result = result.map(|(version, rows)| {
                let current = holders(rows).pop();
                if is_new(current.as_ref().map(|holder| holder.token)) {
                    ControlFlow::Break((version, current))
                } else {
                    ControlFlow::Continue(version)
                }
            });

            if let Some((version, current)) = self.watcher.break_or_wait(result).await? {
                self.returned_at = Some(version);
                return Ok(current);
            }
        }
    }
}

/// Converts rows into holders, omitting the library's internal leases.
pub(super) fn holders(leases: Vec<(String, LeaseRow)>) -> Vec<Holder> {
    let holders = leases
        .into_iter()
        .filter_map(|(name, row)| holder(name, row));
    holders.collect()
}

/// Returns the holder of a lease, unless it is free or internal.
fn holder(lease: String, row: LeaseRow) -> Option<Holder> {
    let held = row.held.filter(|_| !lease.starts_with(INTERNAL_PREFIX))?;
    Some(Holder {
        lease,
        who: held.holder,
        token: row.changed,
    })
}
