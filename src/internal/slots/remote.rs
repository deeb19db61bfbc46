//! Reservations for clients that run no node, and send each request to any voter.
//!
//! Such a client holds the same lease as a [`Reservation`](crate::Reservation), as a
//! [`RemoteHolder`], so the two exclude each other and no voter keeps state for it. As in
//! `once::reserve`, the holder reads the slot as of its fencing token, and the lease ends only
//! after the decision.
//!
//! An ID names one attempt. A late copy of its release or its write therefore cannot end another
//! reservation, and a late copy of its request to reserve blocks the key only until that
//! reservation expires.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::raw::{RawSlot, RawValue};
use crate::engine::protocol::{AsOf, ClaimHint, RESERVATION_NAMESPACE, reservation_name};
use crate::engine::state_machine::lease::{TTL_MS_MAX, TTL_MS_MIN};
use crate::error::OnceError;
use crate::id::Version;
use crate::lease::{Leases, RemoteHolder};

/// The holder's name. It is the same at every voter, because a change would replace the lease.
const IDENTITY: &str = "an HTTP client";

/// One client's access to the reservation of one slot.
pub struct RemoteReservation<'a> {
    slot: &'a RawSlot,
    leases: Leases,
    /// The name of the slot's lease.
    name: String,
    id: &'a str,
}

pub enum RemoteReserve {
    Decided(RawValue),
    /// This client holds the slot, with this fencing token.
    Granted(Version),
    /// Another caller holds the slot, with this fencing token.
    Held(Version),
}

impl<'a> RemoteReservation<'a> {
    /// How long a reservation may last without a renewal.
    pub const HOLDS: RangeInclusive<Duration> =
        Duration::from_millis(TTL_MS_MIN)..=Duration::from_millis(TTL_MS_MAX);

    pub fn new(slot: &'a RawSlot, id: &'a str) -> Self {
        let leases = Leases::new(&slot.network, RESERVATION_NAMESPACE).identity(IDENTITY);
        Self {
            slot,
            leases,
            name: reservation_name(&slot.key),
            id,
        }
    }

    /// Returns whether this client holds the slot according to this voter's copy, which may be
    /// stale.
    pub async fn seems_held(&self) -> bool {
        let session = self.holder().session_as_of(&self.name, Version::ZERO).await;
        matches!(session, Ok(Some(_)))
    }

    /// Reserves the slot for `hold` if it is empty and free, or renews this client's reservation.
    ///
    /// If this fails or is canceled, the client may hold the slot until `hold` has passed.
    pub async fn try_reserve(&self, hold: Duration) -> Result<RemoteReserve, OnceError> {
        let mut holder = RemoteHolder::new(&self.leases.ttl(hold), self.id);
        let nesting_depth = 0;
        holder.hint = ClaimHint::of_reservation(self.slot.key.group, nesting_depth);

        let lease = match holder.hold(&self.name).await {
            // A decided slot needs no lease, but this voter may not have its value yet.
            Err(OnceError::DiskFull) => {
                let value = self.slot.read().await?;
                return value.map(RemoteReserve::Decided).ok_or(OnceError::DiskFull);
            }
            held => held?,
        };
        let token = lease.holder.map_or(Version::ZERO, |current| current.token);
        if !lease.is_mine {
            // A lease outlasts its holder's commit, which this voter may not have applied yet.
            return Ok(match self.slot.read().await? {
                Some(value) => RemoteReserve::Decided(value),
                None => RemoteReserve::Held(token),
            });
        }

        // The previous holder may have committed a value, which then precedes the fencing token in
        // the log: see `read_under` in `once::reserve`.
        let Some(value) = self.slot.read_as_of(AsOf::AtLeast(token)).await? else {
            return Ok(RemoteReserve::Granted(token));
        };
        self.finish(token);
        Ok(RemoteReserve::Decided(value))
    }

    /// Waits until the slot is decided, or returns `None` once the holder with `token` may be gone.
    /// Cancel safe.
    pub async fn wait(&self, token: Version) -> Option<RawValue> {
        let holder = self.holder();
        tokio::select! {
            biased;
            value = self.slot.wait() => value.ok(),
            () = holder.wait_for_change(&self.name, token) => None,
        }
    }

    /// Gives up this client's reservation, if it has one.
    pub async fn release(&self) -> Result<(), OnceError> {
        // An ID serves one attempt, so every reservation that it holds is meant.
        self.holder().release_if(&self.name, |_| true).await?;
        Ok(())
    }

    /// Ends the reservation of a decided slot, if this client had one at `version`. No caller waits
    /// for that, so it is tried once in the background; if it fails, the reservation expires.
    pub fn finish(&self, version: Version) {
        let holder = self.holder();
        let name = self.name.clone();
        let ending = async move {
            if let Ok(Some(session)) = holder.session_as_of(&name, version).await {
                let _ = holder.end_session(session).await;
            }
        };

        // A stopping voter still serves its clients, whose requests could keep it from leaving.
        let network = &self.slot.network;
        if network.state_cell().get().has_grace_ended() {
            network.spawn(ending);
        } else {
            network.spawn_cleanup(ending);
        }
    }

    fn holder(&self) -> RemoteHolder {
        RemoteHolder::new(&self.leases, self.id)
    }
}
