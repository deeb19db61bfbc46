//! Acquiring a lease: one attempt, and the loop that waits for a held lease, for room or for a
//! quorum.
//!
//! The command is built after admission. A call that ends in the queue has then nothing to release,
//! and the TTL and the version in the command are as recent as possible. From then on the node's
//! own task owns the claim, so a caller that is canceled or no longer polled leaves nothing undone.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::error::invalid;
use super::{Lease, LeaseError, LeaseOptions, Leases, RECHECK_INTERVAL};
use crate::backoff::Backoff;
use crate::engine::client::{AcquireResponse, Call, FromResponse, PendingRelease, Permit};
use crate::engine::node_state::State;
use crate::engine::protocol::ClaimHint;
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{
    Acquire, INTERNAL_PREFIX, LeaseCommand, LeaseState, LeaseStep, check_holder, check_ttl,
};
use crate::engine::state_machine::task::ClaimId;
use crate::executor::{sleep, timeout};
use crate::id::Version;
use crate::node::drain::{Activity, Origin};
use crate::subscription::NameWatcher;
use crate::sync::lock;

/// While there is no room for a map's reservations, so many of its callers on one node keep trying.
const ROOM_CONTENDERS_MAX: usize = 64;
const ROOM_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(800));

/// Acquires the lease if it is free. Otherwise returns `Continue` with a namespace version at which
/// it was held.
pub(super) async fn try_acquire(
    leases: &Leases,
    name: &str,
) -> Result<ControlFlow<Lease, Version>, LeaseError> {
    let acquisition = Acquisition::of_lock(leases, name, ClaimHint::None)?;
    acquisition.try_acquire().await
}

/// Works like [`try_acquire`] for a caller that comes back when the lease is released. It keeps
/// `turned_away` from one attempt to the next: see [`Attempts::turned_away`].
pub(super) async fn try_acquire_as_waiter(
    leases: &Leases,
    name: &str,
    turned_away: &mut Option<ClaimId>,
) -> Result<ControlFlow<Lease, Version>, LeaseError> {
    let acquisition = Acquisition::of_lock(leases, name, ClaimHint::Waits)?;
    *lock(&acquisition.0.turned_away) = turned_away.take();
    let outcome = acquisition.try_acquire().await;
    *turned_away = lock(&acquisition.0.turned_away).take();
    outcome
}

/// Waits until the lease is acquired. A node's callers contend one at a time, so that a release
/// wakes one of them.
pub(super) async fn acquire(leases: &Leases, name: &str) -> Result<Lease, LeaseError> {
    let acquisition = Acquisition::of_lock(leases, name, ClaimHint::Waits)?;
    let contend = Call::waiting(acquisition.acquire(|| {}).boxed());
    let contention = &leases.subscription().view().contention;
    contention.in_line(name, 1, contend).await
}

/// Runs a call that joins an election, unless the node begins to stop first.
///
/// While the program holds a reservation, a stopping node admits every lock, because it may belong
/// to that reservation's work. A standby would then win the election, only to be stopped moments
/// later.
pub(super) async fn unless_stopping<T>(
    leases: &Leases,
    join: impl Future<Output = Result<T, LeaseError>>,
) -> Result<T, LeaseError> {
    let state = leases.subscription().network().state_cell();
    tokio::select! {
        biased;
        _ = state.wait_until(State::is_stopping) => Err(LeaseError::NetworkDown),
        result = join => result,
    }
}

/// One call's attempts to acquire a lease.
pub(super) struct Acquisition(Arc<Attempts>);

/// What the call shares with the task that sends its request.
struct Attempts {
    leases: Leases,
    name: String,
    /// What the log calls the lease if it is lost. `None` for the library's own leases.
    label: Option<Arc<str>>,
    hint: ClaimHint,
    origin: Origin,
    ttl_ms: u64,
    /// A claim of which a delayed copy could still take the lease. The next attempt sends it again,
    /// because releasing it would add load. Dropping it releases it.
    unconfirmed: Mutex<Option<Lease>>,
    /// The ID of a claim that the leader has turned away. The next attempt repeats it, by which the
    /// leader tells a waiter that is late from one that has left: see `lease_turns`. That is safe,
    /// because such a claim is never released, and a delayed copy fails its version check.
    turned_away: Mutex<Option<ClaimId>>,
    /// Set if the caller has left during a request. It is dropped last, after any release has
    /// begun.
    abandoned: Mutex<Option<PendingRelease>>,
}

enum Outcome {
    Acquired(Lease),
    /// The lease was held at this version of the namespace.
    Held(Version),
    /// The lease is free, but there is no room for it.
    Full,
    /// The next attempt has a newer version or session.
    Retry,
}

impl Acquisition {
    fn of_lock(leases: &Leases, name: &str, hint: ClaimHint) -> Result<Self, LeaseError> {
        let label = (!name.starts_with(INTERNAL_PREFIX)).then(|| name.into());
        Self::new(leases, name, label, hint)
    }

    /// Must be called by the caller's own task, which may be inside an initializer or an action.
    pub(super) fn new(
        leases: &Leases,
        name: &str,
        label: Option<Arc<str>>,
        hint: ClaimHint,
    ) -> Result<Self, LeaseError> {
        let LeaseOptions { identity, ttl, .. } = &leases.shared.options;
        let ttl_ms = ttl.as_millis().try_into().unwrap_or(u64::MAX);
        check_ttl(ttl_ms).map_err(invalid)?;
        check_holder(identity).map_err(invalid)?;
        Ok(Self(Arc::new(Attempts {
            leases: leases.clone(),
            name: name.into(),
            label,
            hint,
            origin: Origin::current(),
            ttl_ms,
            unconfirmed: Mutex::default(),
            turned_away: Mutex::default(),
            abandoned: Mutex::default(),
        })))
    }

    pub(super) async fn try_acquire(&self) -> Result<ControlFlow<Lease, Version>, LeaseError> {
        let subscription = self.0.leases.subscription();
        // Otherwise a retry after a failure could find the lease held by its own first try.
        if let Some(released) = subscription
            .view()
            .contention
            .pending_releases(&self.0.name)
        {
            let released = timeout(subscription.network().write_timeout(), released.cancelled());
            (subscription.unless_down(released).await?).map_err(|_| LeaseError::Offline)?;
        }
        if let Some(outcome) = self.attempt().await? {
            return Ok(outcome);
        }
        // Leases whose release is only delayed may have taken the room.
        let delay = self.0.leases.shared.options.release_delay;
        (subscription.unless_down(sleep(delay.ok_or(LeaseError::Full)?))).await?;
        self.attempt().await?.ok_or(LeaseError::Full)
    }

    /// Waits until the lease is acquired. Calls `on_wait` before it waits for anything.
    pub(super) async fn acquire(&self, on_wait: impl Fn()) -> Result<Lease, LeaseError> {
        let subscription = self.0.leases.subscription();
        let mut watcher = NameWatcher::new(subscription);
        let mut backoff = Backoff::AFTER_TIMEOUT;
        loop {
            let outcome = match self.attempt().await.transpose() {
                Some(outcome) => outcome,
                None => {
                    on_wait();
                    self.wait_for_room().boxed().await
                }
            };
            match outcome {
                Ok(Break(lease)) => return Ok(lease),
                Ok(Continue(held_at)) => {
                    on_wait();
                    (watcher.wait_for_change(&self.0.name, held_at, RECHECK_INTERVAL)).await?;
                }
                Err(LeaseError::Offline) => {
                    on_wait();
                    subscription.network().back_off(&mut backoff).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Repeats the attempt of a reservation until there is room. A lock fails instead, because its
    /// namespace is the program's own.
    async fn wait_for_room(&self) -> Result<ControlFlow<Lease, Version>, LeaseError> {
        let ClaimHint::Reserves(reserver) = self.0.hint else {
            return Err(LeaseError::Full);
        };
        let subscription = self.0.leases.subscription();
        let (contention, line) = (&subscription.view().contention, format!("{reserver:?}"));
        if !contention.has_line(&line) {
            let store_id = self.0.label.as_deref();
            tracing::warn!(
                store_id,
                "the cluster is at its limit of reservations; calls wait"
            );
        }
        let contend = async {
            let mut backoff = ROOM_BACKOFF;
            loop {
                Call::restart();
                if let Some(outcome) = self.attempt().await? {
                    return Ok(outcome);
                }
                subscription.network().back_off(&mut backoff).await;
            }
        };
        contention
            .in_line(&line, ROOM_CONTENDERS_MAX, contend)
            .await
    }

    /// Returns `None` if there is no room for the lease.
    ///
    /// The future is boxed so that it is compiled here, and not again in every service.
    fn attempt(&self) -> BoxFuture<'_, Result<Option<ControlFlow<Lease, Version>>, LeaseError>> {
        self.send_until_settled().boxed()
    }

    async fn send_until_settled(&self) -> Result<Option<ControlFlow<Lease, Version>>, LeaseError> {
        let subscription = self.0.leases.subscription();
        loop {
            // A node that stopped before the response arrived could not release the lease.
            let cleanup = (subscription.network().drain()).accept(Activity::Cleanup, self.0.origin);
            let (cleanup, attempts) = (cleanup.ok_or(LeaseError::NetworkDown)?, self.0.clone());
            let send = |permit| async move {
                let outcome = attempts.send(permit).await;
                drop(cleanup);
                (outcome, attempts)
            };
            match subscription.admit_command(send).await?.0? {
                Outcome::Acquired(lease) if lease.is_held() => return Ok(Some(Break(lease))),
                // The session has ended meanwhile. Release the lease first, or the retry would find
                // it held by this very process.
                Outcome::Acquired(lease) => _ = lease.release().boxed().await,
                Outcome::Held(version) => return Ok(Some(Continue(version))),
                Outcome::Full => return Ok(None),
                Outcome::Retry => {}
            }
        }
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        if Arc::strong_count(&self.0) > 1 {
            let contention = &self.0.leases.subscription().view().contention;
            *lock(&self.0.abandoned) = Some(contention.begin_release(&self.0.name));
        }
    }
}

impl Attempts {
    fn next_claim(&self) -> ClaimId {
        let network = self.leases.subscription().network();
        let turned_away = lock(&self.turned_away).take();
        turned_away.unwrap_or_else(|| self.hint.claim_id(network.random_id()))
    }

    /// Sends one command. This continues if the caller is canceled, and dropping the output then
    /// releases the lease.
    async fn send(&self, permit: Permit) -> Result<Outcome, LeaseError> {
        let subscription = self.leases.subscription();
        let network = subscription.network();
        if !network.drain().accepts(self.origin) {
            return Err(LeaseError::NetworkDown);
        }
        let unconfirmed = lock(&self.unconfirmed).take();
        let mut lease = unconfirmed.unwrap_or_else(|| Lease {
            session: self.leases.session(),
            name: self.name.clone(),
            claim: self.next_claim(),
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
        let (version, state) = match response.await.and_then(AcquireResponse::from_response) {
            Ok(AcquireResponse::Processed(version, state)) => (version, state),
            Ok(AcquireResponse::SessionExpired) => {
                lease.session.state.end();
                return Ok(Outcome::Retry);
            }
            Err(error) => {
                *lock(&self.unconfirmed) = Some(lease);
                return Err(error.into());
            }
        };
        subscription.observe_version(version, None);

        if matches!(state, LeaseState::Held | LeaseState::Changed) {
            // No release is needed, because a delayed copy of the command fails its version check.
            lease.is_released = true;
            *lock(&self.turned_away) = Some(lease.claim);
        }
        Ok(match state {
            LeaseState::Acquired(token) => {
                if (lease.session).record_acquisition(sent_at, lease.claim, self.label.clone()) {
                    lease.token = token;
                }
                Outcome::Acquired(lease)
            }
            LeaseState::Held => Outcome::Held(version),
            LeaseState::Changed => Outcome::Retry,
            LeaseState::Free => {
                *lock(&self.unconfirmed) = Some(lease);
                Outcome::Full
            }
        })
    }
}
