//! Reservations for clients that run no node, and send each request to any voter.
//!
//! Such a client holds the same lease as a [`Reservation`](super::Reservation), as a
//! [`RemoteHolder`], so the two exclude each other and no voter keeps state for it. As in `reserve`,
//! the holder reads the slot as of its fencing token, and the lease ends only after the decision.
//!
//! An ID names one attempt. A late copy of its release or its write can then end no other
//! reservation, and a late copy of its request to reserve only blocks the key until that expires.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::expiring::ExpiringSlots;
use super::reserve::{NAMESPACE, lease_name};
use crate::engine::client::RequestError;
use crate::engine::protocol::{AsOf, KeyState, StateQuery};
use crate::engine::state_machine::lease::{TTL_MS_MAX, TTL_MS_MIN};
use crate::engine::state_machine::{Record, WatchKey};
use crate::id::Version;
use crate::lease::{LeaseError, Leases, RemoteHolder};
use crate::node::Network;
use crate::subscription::Subscription;

/// The holder's name. It is the same at every voter, because a change would replace the lease.
const IDENTITY: &str = "an HTTP client";

/// One client's view of one slot.
pub struct RemoteReservation {
    /// The subscription to the cell, or to the whole map.
    group: Arc<Subscription>,
    key: WatchKey,
    leases: Leases,
    id: String,
}

pub enum RemoteReserve {
    Decided(Arc<Record>),
    /// This client holds the slot, with this fencing token.
    Granted(Version),
    /// Another caller holds the slot, with this fencing token.
    Held(Version),
}

impl RemoteReservation {
    /// How long a reservation may last without a renewal.
    pub const HOLDS: RangeInclusive<Duration> =
        Duration::from_millis(TTL_MS_MIN)..=Duration::from_millis(TTL_MS_MAX);

    pub fn new(network: &Network, key: WatchKey, id: &str) -> Self {
        Self {
            group: Arc::new(Subscription::new(network, WatchKey::for_group(key.group))),
            key,
            leases: Leases::new(network, NAMESPACE).identity(IDENTITY),
            id: id.into(),
        }
    }

    /// Reads this voter's copy of the slot, which needs no quorum unless an entry is overdue.
    pub async fn read_stale(&self) -> Result<Option<Arc<Record>>, RequestError> {
        self.read(AsOf::AtLeast(Version::ZERO)).await
    }

    /// Returns whether this client holds the slot according to this voter's copy, which may be stale.
    pub async fn seems_held(&self) -> bool {
        let (holder, name) = (self.holder(), lease_name(&self.key));
        let session = holder.session_as_of(&name, Version::ZERO).await;
        matches!(session, Ok(Some(_)))
    }

    /// Reserves the slot for `hold` if it is empty and free, or renews this client's reservation.
    ///
    /// If this fails or is canceled, the client may hold the slot until `hold` has passed.
    pub async fn try_reserve(&self, hold: Duration) -> Result<RemoteReserve, LeaseError> {
        let holder = RemoteHolder::new(&self.leases.ttl(hold), &self.id);
        let lease = holder.hold(&lease_name(&self.key)).await?;
        let token = lease.holder.map_or(Version::ZERO, |current| current.token);
        if !lease.is_mine {
            // A lease outlasts its holder's commit, which this voter may not have applied yet.
            let record = self.read(AsOf::Now).await?;
            return Ok(record.map_or(RemoteReserve::Held(token), RemoteReserve::Decided));
        }
        let Some(record) = self.read(AsOf::AtLeast(token)).await? else {
            return Ok(RemoteReserve::Granted(token));
        };
        self.finish(token);
        Ok(RemoteReserve::Decided(record))
    }

    /// Waits until the slot is decided, or returns `None` once the holder with `token` may be gone.
    /// Cancel safe.
    pub async fn wait(&self, token: Version) -> Option<Arc<Record>> {
        let slot = Subscription::new(self.group.network(), self.key.clone());
        let decision = async {
            match self.expiring() {
                Some(expiring) => expiring.wait(&slot).await.ok(),
                None => Some(slot.view().wait_for_record().await.clone()),
            }
        };
        let (holder, name) = (self.holder(), lease_name(&self.key));
        tokio::select! {
            biased;
            record = decision => record,
            () = holder.wait_for_change(&name, token) => None,
        }
    }

    /// Gives up this client's reservation, if it has one.
    pub async fn release(&self) -> Result<(), LeaseError> {
        let released = self.holder().release(&lease_name(&self.key)).await;
        released.map(drop)
    }

    /// Ends the reservation of a decided slot, if this client had one at `version`. No caller waits
    /// for that, so it is tried once in the background; if it fails, the reservation expires.
    pub fn finish(&self, version: Version) {
        let (holder, name) = (self.holder(), lease_name(&self.key));
        self.group.network().spawn_graceful(async move {
            if let Ok(Some(session)) = holder.session_as_of(&name, version).await {
                let _ = holder.end_session(session).await;
            }
        });
    }

    fn holder(&self) -> RemoteHolder {
        RemoteHolder::new(&self.leases, &self.id)
    }

    fn expiring(&self) -> Option<ExpiringSlots> {
        let open = || ExpiringSlots::new(self.group.clone(), Duration::ZERO);
        self.key.group.is_expiring_map().then(open)
    }

    async fn read(&self, as_of: AsOf) -> Result<Option<Arc<Record>>, RequestError> {
        if let Some(expiring) = self.expiring() {
            return expiring.read(self.key.slot.clone(), as_of).await;
        }
        let query = StateQuery::Key(self.key.clone());
        let state: KeyState = self.group.read(as_of, query).await?;
        Ok(state.record)
    }
}
