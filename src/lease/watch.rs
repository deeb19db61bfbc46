//! Who holds which lease, as a stream.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, try_unfold};

use super::{LeaseError, Leases, TRUSTED_FOR};
use crate::engine::client::NoAnswer;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::lease::{INTERNAL, LeaseRow};
use crate::id::Version;
use crate::subscription::{PlaceHandle, PlaceWatcher, stream_of};

/// Who holds a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The name of the lease.
    pub lease: String,
    /// The name of its holder, or its address: see [`Leases::identity`].
    pub who: String,
    /// The fencing token.
    pub token: Version,
}

/// A stream of who holds which lease: see [`Leases::watch`].
///
/// Each item is the whole list, by name. Several changes may become one, the last; none is lost.
/// While this node is offline the stream waits, and then goes on.
///
/// # Errors
///
/// It ends after [`LeaseError::NetworkDown`], when the network is shut down, and after
/// [`LeaseError::Denied`].
pub struct Watch(BoxStream<'static, Result<Vec<Holder>, LeaseError>>);

stream_of!(Watch: Result<Vec<Holder>, LeaseError>);

/// A stream of who holds one lease: see [`Leases::watch_holder`]. `None`: nobody holds it.
///
/// Several changes may become one, the last. An item can be out of date when you get it. So a holder
/// whom you ask for something must look first whether it still [holds](super::Lease::is_held) the
/// lease. While this node is offline the stream waits, and then goes on.
///
/// # Errors
///
/// As those of [`Watch`].
pub struct HolderWatch(BoxStream<'static, Result<Option<Holder>, LeaseError>>);

stream_of!(HolderWatch: Result<Option<Holder>, LeaseError>);

struct LeaseChanges {
    leases: Leases,
    /// Tell of no other lease.
    only: Option<String>,
    watcher: PlaceWatcher<Arc<PlaceHandle>>,
    /// What was told last, and as of which version.
    told: Option<(Version, Vec<Holder>)>,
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
    ) -> BoxStream<'static, Result<Vec<Holder>, LeaseError>> {
        let changes = Self {
            watcher: PlaceWatcher::new(leases.hold().clone(), TRUSTED_FOR),
            leases,
            only,
            told: None,
        };
        let stream = try_unfold(changes, |mut changes| async move {
            let next = changes.next().await?;
            Ok::<_, LeaseError>(Some((next, changes)))
        });
        stream.boxed()
    }

    async fn next(&mut self) -> Result<Vec<Holder>, NoAnswer> {
        if let Some((version, _)) = self.told {
            self.watcher.again(Ok::<_, NoAnswer>(version)).await?;
        }
        loop {
            let read = self.leases.read_seen(self.only.as_deref()).await;
            let last = self.told.as_ref().map(|(_, last)| last);
            let read = read.map(|(version, all)| match holders(all) {
                now if last == Some(&now) => ControlFlow::Continue(version),
                now => ControlFlow::Break((version, now)),
            });
            if let Some((version, now)) = self.watcher.found(read).await? {
                self.told = Some((version, now.clone()));
                return Ok(now);
            }
        }
    }
}

pub(super) async fn next_holder(
    leases: &Leases,
    name: &str,
    known: Option<Version>,
) -> Result<Option<Holder>, LeaseError> {
    let mut watcher = PlaceWatcher::new(&**leases.hold(), TRUSTED_FOR);
    loop {
        // The caller may have seen more at another node.
        let read = leases.read(AsOf::Now, Some(name)).await;
        let read = read.map(|(version, found)| match holders(found).pop() {
            now if now.as_ref().map(|holder| holder.token) == known => {
                ControlFlow::Continue(version)
            }
            now => ControlFlow::Break(now),
        });
        if let Some(holder) = watcher.found(read).await? {
            return Ok(holder);
        }
    }
}

/// Leaves out the leases that this library uses itself.
pub(super) fn holders(leases: Vec<(String, LeaseRow)>) -> Vec<Holder> {
    let named = leases
        .into_iter()
        .filter(|(name, _)| !name.starts_with(INTERNAL));
    let holders = named.filter_map(|(lease, about)| {
        Some(Holder {
            lease,
            who: about.held?.holder,
            token: about.changed,
        })
    });
    holders.collect()
}
