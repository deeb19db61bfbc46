//! One lease that is held here.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::time::Instant;

use super::error::invalid;
use super::session::Session;
use super::{LeaseError, LeaseOptions, Leases};
use crate::engine::client::AcquireResponse;
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{
    Acquire, LeaseCommand, LeaseStanding, LeaseStep, check_holder, check_ttl,
};
use crate::engine::state_machine::task::ClaimId;
use crate::id::Version;

/// A lease that this process holds: see [`Leases::acquire`](super::Leases::acquire).
///
/// Dropping it releases it in the background. So does
/// [`Network::shutdown`](crate::Network::shutdown).
#[must_use = "a lease is released when it is dropped"]
pub struct Lease {
    pub(super) session: Arc<Session>,
    pub(super) name: String,
    pub(super) claim: ClaimId,
    /// Zero until it is acquired.
    pub(super) token: Version,
    /// The leader knows that the claim does not hold it.
    pub(super) is_released: bool,
}

impl Lease {
    /// Acquires a lease if it is free. Continues with the version of the namespace at which somebody
    /// else held it.
    pub(super) async fn attempt(
        leases: &Leases,
        name: &str,
    ) -> Result<ControlFlow<Self, Version>, LeaseError> {
        let LeaseOptions { who, ttl, .. } = &leases.shared.options;
        let ttl_ms = ttl.as_millis().try_into().unwrap_or(u64::MAX);
        check_ttl(ttl_ms).map_err(invalid)?;
        check_holder(who).map_err(invalid)?;
        let hold = leases.hold();
        loop {
            // A node that stopped before the response arrived could not release the lease.
            let Some(_shutdown_delay) = hold.network().delay_shutdown() else {
                return Err(LeaseError::NetworkDown);
            };
            // If this future is dropped, the lease is released, because the leader may still
            // commit it.
            let mut lease = Self {
                session: leases.session(),
                name: name.into(),
                claim: ClaimId(hold.network().random_id()),
                token: Version::ZERO,
                is_released: false,
            };
            let ask = Acquire {
                name: name.into(),
                claim: lease.claim,
                holder: who.clone(),
                ttl_ms,
                seen: hold.view().known_version(),
            };
            let command = LeaseCommand {
                session: lease.session.life.id,
                step: LeaseStep::Acquire(ask),
            };
            let sent = Instant::now();
            let (version, standing) = match hold.commit(Op::Lease(command)).await? {
                AcquireResponse::Processed(version, standing) => (version, standing),
                // The leader has given this session up.
                AcquireResponse::SessionExpired => {
                    lease.session.life.give_up();
                    continue;
                }
            };
            hold.observe_version(version, None);
            if let LeaseStanding::Acquired(token) = standing {
                if lease.session.has_acquired(sent) {
                    lease.token = token;
                    return Ok(ControlFlow::Break(lease));
                }
                // The answer came too late, and the session is over. Until it is released, this
                // program would find its own lease held.
                let _ = lease.release().await;
                continue;
            }
            if standing == LeaseStanding::Free {
                return Err(LeaseError::Full);
            }
            // A copy of the command that comes late finds that the lease has changed since.
            lease.is_released = true;
            if standing == LeaseStanding::Held {
                return Ok(ControlFlow::Continue(version));
            }
            // It has changed since this node looked: now it knows the version.
        }
    }

    /// Its name within the namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A fencing token: greater than that of every holder before. Send it along with each write to
    /// a resource, and let the resource refuse a smaller token than it has seen.
    pub fn token(&self) -> Version {
        self.token
    }

    /// Whether it may be relied on at this moment. It sends no message. Once `false`, always
    /// `false`.
    pub fn is_held(&self) -> bool {
        self.session.life.is_alive()
    }

    /// Resolves when the lease may not be relied on any more: the leader was not reached for four
    /// fifths of the ttl. Stop what the lease protects, then drop the lease. Somebody else may get
    /// it when you drop it, or when the rest of the ttl is over.
    ///
    /// It also resolves when the network is shut down. Then the lease is free at once: stop what it
    /// protects before you call [`shutdown`](crate::Network::shutdown).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    ///
    /// # Panics
    ///
    /// In a tokio runtime that was built without `enable_time`.
    pub async fn lost(&self) {
        let life = &self.session.life;
        // The node's runtime may be stalled, so this future has its own timer.
        if self.is_held() {
            tokio::select! {
                () = life.ended() => {}
                () = life.expired() => {}
            }
        }
    }

    /// Releases the lease. When this returns, others can acquire it.
    ///
    /// # Errors
    ///
    /// [`LeaseError::Offline`] if no leader answered in time: it is tried again in the background.
    /// [`LeaseError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// The lease is released in the background if the future is dropped.
    pub async fn release(mut self) -> Result<(), LeaseError> {
        let command = LeaseCommand {
            session: self.session.life.id,
            step: self.release_step(),
        };
        let hold = self.session.life.hold.clone();
        let reply = hold.propose(Op::Lease(command)).await?;
        hold.observe_version(reply.version, None);
        self.is_released = true;
        Ok(())
    }

    fn release_step(&self) -> LeaseStep {
        LeaseStep::Release {
            name: self.name.clone(),
            claim: self.claim,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let life = &self.session.life;
        // A session that ends frees all leases that it is known to hold.
        let is_free = self.is_released || (self.token > Version::ZERO && life.has_ended());
        if is_free || life.hold.is_down() {
            return;
        }
        let (life, step) = (life.clone(), self.release_step());
        let network = life.hold.network().clone();
        network.spawn_awaited(async move { life.insist(step).await });
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("name", &self.name)
            .field("token", &self.token)
            .field("is_held", &self.is_held())
            .finish_non_exhaustive()
    }
}
