//! Acquiring a lease: one attempt, and the loop that waits for a held lease, for capacity or for a
//! quorum.
//!
//! The command is built only after admission, so a call that ends in the admission queue has
//! nothing to release, and the TTL and the version in the command are as recent as possible. After
//! admission, a task of the node owns the claim, so it is completed or released even if the caller
//! is canceled or no longer polled.
//!
//! # States and cancellation
//!
//! Each call proposes its own *claim*, and only the leader decides which claim holds a lease. One
//! node can therefore have several claims of one lease, each in its own state. The caller's future
//! does the waiting and owns the timeouts, because those must work while the node's thread is
//! stuck.
//!
//! A claim is *unconfirmed* from its request until the leader responds "acquired", "held" or
//! "changed". After a timeout or a lack of capacity, a delayed copy could still take the lease, so
//! the call keeps the claim and sends it again.
//!
//! To cancel is to drop the call's future, or the [`Lease`] once the call has returned it.
//!
//! | State | Meaning | In the code | If the caller is canceled |
//! |---|---|---|---|
//! | InLine | Waits behind this node's other callers. At the front, a reservation also waits for a local initializer and a quorum. | `Contention::in_line`, `lock_as_first` | It leaves the line, and has no claim to release. |
//! | AfterRelease | A call that tries once waits for this node's pending releases of the lease, within the write timeout. | `Acquisition::try_acquire` | It has no claim to release. |
//! | Queued | Waits for admission. The command is not built yet. | `Admission::run` | The request leaves the queue unsent. An unconfirmed claim of an earlier attempt is released. |
//! | Sending | A task of the node waits for the leader's response. | `Attempts::send`, `ClaimState::Unconfirmed` | The claim becomes Abandoned. |
//! | Abandoned | The request continues without a caller and without further retries. | `Requests::abandoned`, `Drop` of [`OpenRequest`] | The caller has already left. When the request ends, its claim is released unless the leader has rejected it. |
//! | HeldElsewhere | Another claim holds the lease, and the call watches it. | `Acquisition::acquire`, `ClaimState::Rejected` | The claim needs no release. For a lock, the leader keeps this node's turn once (`lease_turns`). |
//! | BackingOff | Waits for a quorum or for capacity, also in the line for capacity. | `Acquisition::acquire`, `wait_for_capacity`, `Attempts::unconfirmed` | An unconfirmed claim is released (`Drop` of [`Acquisition`]). A request that is still open, because the node's thread is stuck, becomes Abandoned. |
//! | Granted | The claim took the lease, but the caller has not received it yet. | `Outcome::Acquired` with `ClaimState::Acquired` or `AcquiredLate` | As in Held or Lost, but an `AcquiredLate` claim is always released. |
//! | Returning | The call releases a lease that was no longer valid when it received it. | `Acquisition::send_until_settled` | As in Lost, but an `AcquiredLate` claim is always released. |
//! | Held | The caller has a valid lease. A reservation locks and reads its slot before the program gets it. | `ClaimState::Acquired`, and `is_held()` | The lease is released (`Drop` of [`Lease`]). |
//! | Lost | The deadline has passed, or the session or a shutdown's grace period has ended. | `ClaimState::Acquired`, and not `is_held()` | The lease is released, unless its session has ended. The session's `End` then frees it, once the session's other claims are dropped too. |
//! | Committing | A task commits a reservation's value, and owns the lease. | `Grant::commit_and_release` | No effect. |
//! | Finished | The value is committed, and the pool will free the lease with `End`. | `LeasePool::finish`, `ClaimState::Finished` | No effect. |
//! | Releasing | The release is being sent. In the background, it is retried until it commits, or the session has ended and a TTL has passed. | `Lease::propose_release` until `ClaimState::Released`, or `propose_with_retry` in the background | A canceled `release()` drops the lease, as in Held or Lost. A background release continues. |
//!
//! - Every release after a cancellation runs in the background. Once the node has stopped, nothing
//!   is released and the lease expires.
//! - The *pending releases* that AfterRelease waits for are those of dropped claims, and Abandoned
//!   requests. It waits neither for an `End` nor for a Finished lease, even if the pool releases
//!   that singly.
//! - A shutdown waits for background releases and Abandoned requests, but only while the cluster
//!   makes progress: see `node::drain`.
//! - A FIFO waiter also holds its queue entry, which is a second lease. Canceling the waiter drops
//!   that too, in whichever state it is.
//! - A waiting call ends as if it were canceled when the voters refuse the node, and so does a
//!   reservation when its slot is decided.
//!
//! A caller that is no longer polled is not canceled. It keeps its unconfirmed claim, and a lease
//! that its request acquires stays Granted and is renewed. It is overtaken in its line, but its
//! entry in a FIFO queue, once it has one, is renewed and blocks the later waiters on every node.
//!
//! # Transitions
//!
//! Errors are omitted, and so is a cancellation unless it leads to a state of its own.
//!
//! ```text
//! start --> InLine: a call that waits
//! start --> AfterRelease: a call that tries once
//! InLine --> Queued: first in line
//! AfterRelease --> Queued: no release is pending
//! Queued --> Sending: admitted
//! Queued --> BackingOff: timeout
//! Sending --> Granted: acquired
//! Sending --> HeldElsewhere: held
//! Sending --> BackingOff: timeout, or no capacity
//! Sending --> Queued: changed, or session expired
//! HeldElsewhere --> Queued: the lease changes, or 15 s
//! BackingOff --> Queued: timer, or the outage ends
//! Sending --> Abandoned: canceled
//! Abandoned --> end: held, or changed
//! Abandoned --> Releasing: any other result
//! Granted --> Held: polled
//! Granted --> Returning: polled, but no longer valid
//! Returning --> Queued: response, or timeout
//! Held --> Lost: deadline, or the session or grace period ends
//! Held --> Releasing: released, or dropped
//! Held --> Committing: commit
//! Lost --> Committing: commit
//! Lost --> Releasing: released, or dropped before the session ends
//! Lost --> end: dropped after the session has ended
//! Committing --> Finished: committed
//! Committing --> Releasing: failed, or not batched
//! Finished --> Releasing: another lease delays End
//! Finished --> end: End
//! Releasing --> end: committed, or given up
//! ```
//!
//! - Only waiting locks, a share's membership, reservations and the callers that join a FIFO queue
//!   form lines. When the first caller leaves the line for a lease, the next skips AfterRelease, so
//!   it may find the lease held by this node's own claim.
//! - A call that tries once returns instead of entering HeldElsewhere or BackingOff. The head of a
//!   FIFO queue makes such a call for each attempt, so it releases an unconfirmed claim instead of
//!   sending it again.
//! - A shutdown refuses a call on its way into Queued or Sending, but does not wake one that waits,
//!   except a standby of `lead`, a joining share and a FIFO waiter. If a call stays in BackingOff
//!   and its session has acquired nothing, no `End` is sent, and a lease that its unconfirmed claim
//!   took expires after its TTL.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::contention::{Contention, LineFor, PendingRelease};
use super::held::ClaimState;
use super::{Lease, LeaseKind, Leases, RECHECK_INTERVAL};
use crate::backoff::Backoff;
use crate::engine::client::{AcquireResponse, Call, FromResponse, Permit};
use crate::engine::node_state::{MaybeOffline, RequestError, State};
use crate::engine::protocol::ClaimHint;
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{
    Acquire, INTERNAL_PREFIX, LeaseCommand, LeaseState, LeaseStep,
};
use crate::engine::state_machine::task::ClaimId;
use crate::error::OnceError;
use crate::executor::{sleep, timeout};
use crate::id::Version;
use crate::node::drain::{Activity, Origin};
use crate::subscription::{NameWatcher, fail_cooperatively};
use crate::sync::lock;

const CAPACITY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_millis(800));

/// Acquires the lease if it is free.
pub(super) async fn try_acquire(leases: &Leases, name: &str) -> Result<Option<Lease>, OnceError> {
    let acquisition = Acquisition::of_lock(leases, name, ClaimHint::None)?;
    Ok(acquisition.try_acquire().await?.break_value())
}

/// Works like [`Acquisition::try_acquire`] for a caller that retries when the lease is released.
/// The caller keeps `rejected_claim` between attempts: see [`Attempts::rejected_claim`].
pub(super) async fn try_acquire_as_waiter(
    leases: &Leases,
    name: &str,
    rejected_claim: &mut Option<ClaimId>,
) -> Result<ControlFlow<Lease, Version>, OnceError> {
    let acquisition = Acquisition::of_lock(leases, name, ClaimHint::Waits)?;

    *lock(&acquisition.0.rejected_claim) = rejected_claim.take();
    let outcome = acquisition.try_acquire().await;
    *rejected_claim = lock(&acquisition.0.rejected_claim).take();
    outcome
}

/// Waits until the lease is acquired. A node's callers contend one at a time, so that a release
/// wakes one of them.
pub(super) async fn acquire(leases: &Leases, name: &str) -> Result<Lease, OnceError> {
    let acquisition = Acquisition::of_lock(leases, name, ClaimHint::Waits)?;
    let contend = Call::waiting(acquisition.acquire(|| {}).boxed());

    // The callers in line must not learn of a refusal one timeout after another.
    let subscription = leases.subscription();
    let contention = Contention::of(subscription);
    let line = contention.in_line(LineFor::Lease(name), contend);
    subscription.unless_refused(line).await?
}

/// Runs a call that joins an election, unless the node begins to stop first.
///
/// While the program holds a reservation, a stopping node admits every lock, because it may belong
/// to that reservation's work. A standby would then win the election, only to be stopped moments
/// later.
pub(super) async fn unless_stopping<T>(
    leases: &Leases,
    join: impl Future<Output = Result<T, OnceError>>,
) -> Result<T, OnceError> {
    let state = leases.network().state_cell();
    tokio::select! {
        biased;
        _ = state.wait_until(State::is_stopping) => Err(OnceError::NetworkDown),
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

    /// A claim of which a delayed copy could still take the lease. The next attempt sends it again,
    /// because releasing it would add load. Dropping it releases it.
    unconfirmed: Mutex<Option<Lease>>,
    /// The ID of a claim that the leader has rejected because the lease was held or had changed.
    /// The next attempt repeats the ID, which lets the leader distinguish a waiter that is late
    /// from one that has left: see `lease_turns`. That is safe, because such a claim is never
    /// released, and a delayed copy fails its version check.
    rejected_claim: Mutex<Option<ClaimId>>,
    requests: Mutex<Requests>,
}

#[derive(Default)]
struct Requests {
    /// The number of [`OpenRequest`]s. It can exceed one while the node's thread is stuck, because
    /// the call then times out by itself and tries again.
    open: usize,
    /// Set if the caller has left while a request was open.
    abandoned: Option<Arc<PendingRelease>>,
}

/// A request that may still acquire the lease, or whose outcome may still hold it.
struct OpenRequest(Arc<Attempts>);

enum Outcome {
    Acquired(Lease),
    /// The lease was held at this version of the namespace.
    Held(Version),
    /// The lease is free, but the limit of held leases or of reservations is reached.
    Full,
    /// The attempt used an outdated version or an expired session. The next one has a newer one.
    Retry,
}

impl Acquisition {
    fn of_lock(leases: &Leases, name: &str, hint: ClaimHint) -> Result<Self, OnceError> {
        let is_internal = name.starts_with(INTERNAL_PREFIX);
        let label = if is_internal { None } else { Some(name.into()) };
        Self::new(leases, name, label, hint)
    }

    /// Validates the handle's TTL and identity, and prepares the attempts. This must run in the
    /// caller's own task, because it records whether that is inside an initializer or an action.
    pub(super) fn new(
        leases: &Leases,
        name: &str,
        label: Option<Arc<str>>,
        hint: ClaimHint,
    ) -> Result<Self, OnceError> {
        leases.shared.options.check()?;

        Ok(Self(Arc::new(Attempts {
            leases: leases.clone(),
            name: name.into(),
            label,
            hint,
            origin: Origin::current(),
            unconfirmed: Mutex::default(),
            rejected_claim: Mutex::default(),
            requests: Mutex::default(),
        })))
    }

    /// Acquires the lease if it is free. Otherwise returns `Continue` with a namespace version at
    /// which it was held.
    pub(super) async fn try_acquire(&self) -> Result<ControlFlow<Lease, Version>, OnceError> {
        let subscription = self.0.leases.subscription();

        // Wait until this node's abandoned claims of the lease are released. Otherwise a retry
        // after a failure could find the lease held by its own first attempt.
        let contention = Contention::of(subscription);
        if let Some(releases) = contention.pending_releases(&self.0.name) {
            let released = timeout(subscription.network().write_timeout(), releases.cancelled());
            if subscription.unless_down(released).await?.is_err() {
                return Err(subscription.network().client().timeout_error().into());
            }
        }

        if let Some(outcome) = self.attempt().await? {
            return Ok(outcome);
        }

        // There is no capacity. In a pool, finished leases whose release is only delayed may be
        // using it, so try once more after that delay.
        let LeaseKind::Reservation { release_delay } = self.0.leases.shared.options.kind else {
            return Err(OnceError::Full);
        };
        subscription.unless_down(sleep(release_delay)).await?;
        self.attempt().await?.ok_or(OnceError::Full)
    }

    /// Waits until the lease is acquired. Calls `on_wait` before it waits for anything.
    pub(super) async fn acquire(&self, on_wait: impl Fn()) -> Result<Lease, OnceError> {
        let subscription = self.0.leases.subscription();
        let mut watcher = NameWatcher::new(subscription);
        let mut backoff = Backoff::AFTER_TIMEOUT;

        loop {
            let outcome = match self.attempt().await {
                Ok(Some(outcome)) => Ok(outcome),
                Ok(None) => {
                    on_wait();
                    self.wait_for_capacity().boxed().await
                }
                Err(error) => Err(error),
            };

            match outcome {
                Ok(Break(lease)) => return Ok(lease),
                Ok(Continue(held_at)) => {
                    on_wait();
                    watcher
                        .wait_for_change(&self.0.name, held_at, RECHECK_INTERVAL)
                        .await?;
                }
                Err(error) if error.is_offline() => {
                    on_wait();
                    subscription.network().back_off(&mut backoff).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Repeats the attempt of a reservation until there is capacity. A lock fails instead, because
    /// its namespace is the program's own.
    async fn wait_for_capacity(&self) -> Result<ControlFlow<Lease, Version>, OnceError> {
        let ClaimHint::Reserves(reserver) = self.0.hint else {
            return Err(OnceError::Full);
        };

        // The callers that share an allowance form one line, and only the one that opens it warns.
        let subscription = self.0.leases.subscription();
        let contention = Contention::of(subscription);
        let line = LineFor::Capacity(reserver);
        if !contention.has_line(line) {
            let store_id = self.0.label.as_deref();
            tracing::warn!(
                store_id,
                "the cluster is at its limit of reservations; calls wait"
            );
        }

        let contend = async {
            let mut backoff = CAPACITY_BACKOFF;
            loop {
                Call::restart();
                if let Some(outcome) = self.attempt().await? {
                    return Ok(outcome);
                }
                subscription.network().back_off(&mut backoff).await;
            }
        };
        contention.in_line(line, contend).await
    }

    /// Makes one attempt, and returns `None` if there is no capacity for the lease.
    ///
    /// The future is boxed so that it is compiled here, and not again in every service.
    fn attempt(&self) -> BoxFuture<'_, Result<Option<ControlFlow<Lease, Version>>, OnceError>> {
        self.send_until_settled().boxed()
    }

    /// Sends the command until the lease is acquired, is held by another claim, or has no capacity.
    async fn send_until_settled(&self) -> Result<Option<ControlFlow<Lease, Version>>, OnceError> {
        let subscription = self.0.leases.subscription();
        let network = subscription.network();

        loop {
            // Make a shutdown wait for the response. A node that stopped earlier could not release
            // the lease.
            let Some(cleanup) = network.drain().accept(Activity::Cleanup, self.0.origin) else {
                return fail_cooperatively(OnceError::NetworkDown).await;
            };

            // The request stays open until its outcome is received or dropped. If the caller has
            // left, the pair is dropped in order, so the lease's release begins first.
            let request = OpenRequest::new(&self.0);
            let send = |permit| async move {
                let outcome = request.0.send(permit).await;
                drop(cleanup);
                (outcome, request)
            };
            let (outcome, _request) = subscription.admit_command(send).await?;

            match outcome? {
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
        let mut requests = lock(&self.0.requests);
        if requests.open == 0 {
            drop(requests);
            self.0.release_unconfirmed();
            return;
        }

        // The request may still acquire the lease. Record that as a pending release, so that this
        // node's next `try_acquire` waits for it.
        let contention = Contention::of(self.0.leases.subscription());
        requests.abandoned = Some(contention.begin_release(&self.0.name));
    }
}

impl OpenRequest {
    fn new(attempts: &Arc<Attempts>) -> Self {
        lock(&attempts.requests).open += 1;
        Self(attempts.clone())
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut requests = lock(&self.0.requests);
        requests.open -= 1;
        let is_last = requests.open == 0;
        let abandoned = requests.abandoned.take_if(|_| is_last);
        drop(requests);

        // Begin the release first, so that a waiting `try_acquire` goes on to wait for that.
        if let Some(pending) = abandoned {
            self.0.release_unconfirmed();
            drop(pending);
        }
    }
}

impl Attempts {
    /// Starts to release the unconfirmed claim, if there is one.
    fn release_unconfirmed(&self) {
        let unconfirmed = lock(&self.unconfirmed).take();
        drop(unconfirmed);
    }

    fn next_claim(&self) -> ClaimId {
        let rejected_claim = lock(&self.rejected_claim).take();
        rejected_claim.unwrap_or_else(|| self.hint.claim_id(self.leases.network().random_id()))
    }

    /// Sends one command. This continues if the caller is canceled, and dropping the output then
    /// releases the lease.
    async fn send(&self, permit: Permit) -> Result<Outcome, OnceError> {
        let subscription = self.leases.subscription();
        let network = subscription.network();

        // A shutdown may have begun while the command waited for admission.
        if !network.drain().accepts(self.origin) {
            return Err(OnceError::NetworkDown);
        }

        // The guard exists before the command is sent, so that dropping it releases the claim even
        // if no response arrives.
        let unconfirmed = lock(&self.unconfirmed).take();
        let mut lease = unconfirmed.unwrap_or_else(|| Lease {
            session: self.leases.session(),
            name: self.name.clone(),
            claim: self.next_claim(),
            state: ClaimState::Unconfirmed,
            protected: Once::new(),
            in_use: None,
        });
        let options = &self.leases.shared.options;
        let command = LeaseCommand {
            session: lease.session.state.id,
            step: LeaseStep::Acquire(Acquire {
                name: self.name.clone(),
                claim: lease.claim,
                holder: options.identity.clone(),
                ttl_ms: options.ttl_ms(),
                read_version: subscription.view().cached_version(),
            }),
        };

        // The TTL counts from before the request, so that the holder's deadline precedes the
        // leader's.
        let group = subscription.group();
        let sent_at = Instant::now();
        let response = network
            .client()
            .propose_admitted(group, Op::Lease(command), permit);
        let (version, state) = match response.await.and_then(AcquireResponse::from_response) {
            Ok(AcquireResponse::Processed(version, state)) => (version, state),
            Ok(AcquireResponse::SessionExpired) => {
                lease.session.state.end();
                return Ok(Outcome::Retry);
            }
            // The claim holds nothing, so it needs no release.
            Err(RequestError::DiskFull) => {
                lease.state = ClaimState::Rejected;
                return Err(OnceError::DiskFull);
            }
            Err(error) => {
                *lock(&self.unconfirmed) = Some(lease);
                return Err(error.into());
            }
        };
        subscription.observe_version(version, None);

        if matches!(state, LeaseState::Held | LeaseState::Changed) {
            lease.state = ClaimState::Rejected;
            *lock(&self.rejected_claim) = Some(lease.claim);
        }

        Ok(match state {
            LeaseState::Acquired(token) => {
                let label = self.label.clone();
                let is_alive = lease
                    .session
                    .record_acquisition(sent_at, lease.claim, label);
                lease.state = if is_alive {
                    ClaimState::Acquired(token)
                } else {
                    ClaimState::AcquiredLate
                };
                Outcome::Acquired(lease)
            }
            LeaseState::Held => Outcome::Held(version),
            LeaseState::Changed => Outcome::Retry,
            // The leader has processed the command and the lease is still free, so there was no
            // capacity for it.
            LeaseState::Free => {
                *lock(&self.unconfirmed) = Some(lease);
                Outcome::Full
            }
        })
    }
}
