//! Streams of lease holders. They are level-triggered: each notification causes a fresh read, which
//! is yielded if it differs from the last.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, try_unfold};

use super::{Leases, WATCH_POLL_INTERVAL};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::lease::{INTERNAL_PREFIX, LeaseRow};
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
/// See [`Watch`].
pub struct HolderWatch(pub(super) BoxStream<'static, Result<Option<Holder>, OnceError>>);

impl_stream!(HolderWatch: Result<Option<Holder>, OnceError>);

struct LeaseChanges {
    leases: Leases,
    /// Restricts the stream to the lease with this name.
    only: Option<String>,
    watcher: KeyWatcher<Arc<Subscription>>,
    /// The last item that was yielded, and its version.
    last_item: Option<(Version, Vec<Holder>)>,
}

impl Watch {
    pub(super) fn new(leases: Leases) -> Self {
        Self(LeaseChanges::stream(leases, None))
    }
}

impl HolderWatch {
    pub(super) fn new(leases: Leases, name: String) -> Self {
        let changes = LeaseChanges::stream(leases, Some(name));
        let holders = changes.map(|holders| Ok(holders?.pop()));
        Self(holders.boxed())
    }
}

impl LeaseChanges {
    fn stream(
        leases: Leases,
        only: Option<String>,
    ) -> BoxStream<'static, Result<Vec<Holder>, OnceError>> {
        let changes = Self {
            watcher: KeyWatcher::new(leases.subscription().clone(), WATCH_POLL_INTERVAL),
            leases,
            only,
            last_item: None,
        };

        let stream = try_unfold(changes, |mut changes| async move {
            let next = changes.next().await?;
            Ok::<_, OnceError>(Some((next, changes)))
        });
        stream.boxed()
    }

    async fn next(&mut self) -> Result<Vec<Holder>, RequestError> {
        // The last item reflected this version, so wait for a later one before reading again.
        if let Some((version, _)) = self.last_item {
            self.watcher
                .wait_for_change(Ok::<_, RequestError>(version))
                .await?;
        }

        loop {
            let result = self.leases.read_monotonic(self.only.as_deref()).await;
            let last = self.last_item.as_ref().map(|(_, last)| last);
            let result = result.map(|(version, rows)| match holders(rows) {
                current if last == Some(&current) => ControlFlow::Continue(version),
                current => ControlFlow::Break((version, current)),
            });

            if let Some((version, current)) = self.watcher.break_or_wait(result).await? {
                self.last_item = Some((version, current.clone()));
                return Ok(current);
            }
        }
    }
}

pub(super) async fn next_holder(
    leases: &Leases,
    name: &str,
    last_token: Option<Version>,
) -> Result<Option<Holder>, OnceError> {
    let mut watcher = KeyWatcher::new(&**leases.subscription(), WATCH_POLL_INTERVAL);
    loop {
        // Read linearizably, because `last_token` may come from a node that is ahead of this one.
        let result = leases.read(AsOf::Now, Some(name)).await;
        let result = result.map(|(version, rows)| {
            let current = holders(rows).pop();
            let token = current.as_ref().map(|holder| holder.token);
            if token == last_token {
                ControlFlow::Continue(version)
            } else {
                ControlFlow::Break(current)
            }
        });

        if let Some(holder) = watcher.break_or_wait(result).await? {
            return Ok(holder);
        }
    }
}

/// Converts rows into holders, omitting the library's internal leases.
pub(super) fn holders(leases: Vec<(String, LeaseRow)>) -> Vec<Holder> {
    let named = leases
        .into_iter()
        .filter(|(name, _)| !name.starts_with(INTERNAL_PREFIX));
    let holders = named.filter_map(|(lease, row)| {
        Some(Holder {
            lease,
            who: row.held?.holder,
            token: row.changed,
        })
    });
    holders.collect()
}
