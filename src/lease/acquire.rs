//! Acquiring a lease: one attempt, and the loop that waits for a held lease or for a quorum.
//!
//! The command is built after admission. A call that ends in the queue has then nothing to release,
//! and the TTL and the version in the command are as recent as possible.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use super::error::invalid;
use super::{Lease, LeaseError, LeaseOptions, Leases, RECHECK_INTERVAL};
use crate::backoff::Backoff;
use crate::engine::client::{AcquireResponse, FromResponse, Permit, Priority};
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{
    Acquire, LeaseCommand, LeaseState, LeaseStep, check_holder, check_ttl,
};
use crate::engine::state_machine::task::ClaimId;
use crate::executor::sleep;
use crate::id::Version;
use crate::subscription::NameWatcher;
use crate::sync::lock;

/// Acquires the lease if it is free. Otherwise returns `Continue` with a namespace version at which
/// it was held.
pub(super) async fn try_acquire(
    leases: &Leases,
    name: &str,
) -> Result<ControlFlow<Lease, Version>, LeaseError> {
    let acquisition = Acquisition::new(leases, name)?;
    acquisition.attempt(Priority::of_request()).await
}

/// Waits until the lease is acquired. Calls `on_wait` before it waits for a holder or a quorum.
pub(super) async fn acquire(
    leases: &Leases,
    name: &str,
    mut priority: Priority,
    on_wait: impl Fn(),
) -> Result<Lease, LeaseError> {
    let acquisition = Acquisition::new(leases, name)?;
    let subscription = leases.subscription();
    let mut watcher = NameWatcher::new(subscription);
    let mut backoff = Backoff::AFTER_TIMEOUT;
    loop {
        match acquisition.attempt(priority).await {
            Ok(ControlFlow::Break(lease)) => return Ok(lease),
            Ok(ControlFlow::Continue(held_at)) => {
                on_wait();
                (watcher.wait_for_change(name, held_at, RECHECK_INTERVAL)).await?;
            }
            Err(LeaseError::Offline) => {
                on_wait();
                subscription.network().back_off(&mut backoff).await;
            }
            Err(error) => return Err(error),
        }
        priority = match *lock(&acquisition.unconfirmed) {
            Some(_) => Priority::Begun,
            None => Priority::of_waiting_call(),
        };
    }
}

/// One call's attempts to acquire a lease.
struct Acquisition {
    leases: Leases,
    name: String,
    ttl_ms: u64,
    /// The claim of an attempt that has timed out. The next attempt sends it again, because
    /// releasing it would add load after a timeout. Dropping it releases it.
    unconfirmed: Mutex<Option<Lease>>,
}

/// A response, the claim that it concerns, and when the request was sent.
type AttemptResponse = (AcquireResponse, Lease, Instant);

impl Acquisition {
    fn new(leases: &Leases, name: &str) -> Result<Arc<Self>, LeaseError> {
        let LeaseOptions { identity, ttl, .. } = &leases.shared.options;
        let ttl_ms = ttl.as_millis().try_into().unwrap_or(u64::MAX);
        check_ttl(ttl_ms).map_err(invalid)?;
        check_holder(identity).map_err(invalid)?;
        Ok(Arc::new(Self {
            leases: leases.clone(),
            name: name.into(),
            ttl_ms,
            unconfirmed: Mutex::default(),
        }))
    }

    async fn attempt(
        self: &Arc<Self>,
        mut priority: Priority,
    ) -> Result<ControlFlow<Lease, Version>, LeaseError> {
        let subscription = self.leases.subscription();
        let mut release_delay = self.leases.shared.options.release_delay;
        loop {
            // A node that stopped before the response arrived could not release the lease.
            let Some(shutdown_delay) = subscription.network().delay_shutdown() else {
                return Err(LeaseError::NetworkDown);
            };
            let this = self.clone();
            let send = |permit| async move { (this.send(permit).await, shutdown_delay) };
            let (result, _shutdown_delay) = subscription.admit_command(priority, send).await?;
            let (response, mut lease, sent_at) = result?;
            priority = Priority::Begun;
            match response {
                // The leader has expired this session, so retry with a new one.
                AcquireResponse::SessionExpired => lease.session.state.end(),
                AcquireResponse::Processed(_, LeaseState::Acquired(token)) => {
                    if lease.session.record_acquisition(sent_at) {
                        lease.token = token;
                        return Ok(ControlFlow::Break(lease));
                    }
                    // The session expired before the response arrived. Release the lease first, or
                    // the retry would find it held by this very process.
                    let _ = lease.release().await;
                }
                AcquireResponse::Processed(version, LeaseState::Held) => {
                    return Ok(ControlFlow::Continue(version));
                }
                // Retry with the version that was just observed.
                AcquireResponse::Processed(_, LeaseState::Changed) => {}
                // The state machine leaves a lease free only if the namespace is full.
                AcquireResponse::Processed(_, LeaseState::Free) => {
                    // Leases whose release is only delayed may have filled it.
                    let delay = release_delay.take().ok_or(LeaseError::Full)?;
                    drop(lease);
                    subscription.unless_down(sleep(delay)).await?;
                }
            }
        }
    }

    /// Sends one command. This continues if the caller is canceled, and dropping the output then
    /// releases the lease.
    async fn send(&self, permit: Permit) -> Result<AttemptResponse, LeaseError> {
        let subscription = self.leases.subscription();
        let network = subscription.network();
        if network.draining().is_cancelled() {
            return Err(LeaseError::NetworkDown);
        }
        let unconfirmed = lock(&self.unconfirmed).take();
        let mut lease = unconfirmed.unwrap_or_else(|| Lease {
            session: self.leases.session(),
            name: self.name.clone(),
            claim: ClaimId(network.random_id()),
            token: Version::ZERO,
            is_released: false,
        });
        let command = LeaseCommand {
            session: lease.session.state.id,
            step: LeaseStep::Acquire(Acquire {
                name: self.name.clone(),
                claim: lease.claim,
                holder: self.leases.shared.options.identity.clone(),
                ttl_ms: self.ttl_ms,
                read_version: subscription.view().cached_version(),
            }),
        };
        let (group, sent_at) = (subscription.group(), Instant::now());
        let response = (network.client()).propose_admitted(group, Op::Lease(command), permit);
        let response = match response.await.and_then(AcquireResponse::from_response) {
            Ok(response) => response,
            Err(error) => {
                *lock(&self.unconfirmed) = Some(lease);
                return Err(error.into());
            }
        };
        if let AcquireResponse::Processed(version, state) = response {
            subscription.observe_version(version, None);
            // No release is needed, because a delayed copy of the command fails its version check.
            lease.is_released = matches!(state, LeaseState::Held | LeaseState::Changed);
        }
        Ok((response, lease, sent_at))
    }
}
