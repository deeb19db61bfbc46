//! Lease sessions: one heartbeat renews many leases of a handle, and they expire together.
//!
//! ```text
//! holder   sent ------------- relies on its leases ---------| margin
//! leader        received ---- keeps them reserved ---------------------| may expire them
//!               <-------------------------- TTL ----------------------->
//! ```
//!
//! Invariant: the holder's deadline precedes the leader's. The holder measures it on its monotonic
//! clock from before it sent the heartbeat, and subtracts a safety margin that covers clock drift
//! and the time that the program needs to stop.
//!
//! # States
//!
//! A session is *unused* once no claim refers to it. A claim does so from its first request until
//! it is rejected, dropped or finished (see `acquire`); a release in the background does not. A
//! session accepts new claims until it ends or is *sealed*.
//!
//! | State | `is_held()` | Renewed | How its leases are freed |
//! |---|---|---|---|
//! | Opening | No lease yet | No | Each claim is released singly |
//! | Renewing | True until the deadline | Until it is unused | `End` frees the Finished leases; other claims are released singly |
//! | Stopping | False | Until it is unused, for the values in flight | As in Renewing |
//! | Ended | False, permanently | No | Acquired leases wait for `End`; unconfirmed claims and those acquired too late are released singly |
//! | Freeing | False | No | As in Ended, and `End` is being sent |
//!
//! ```text
//! start --> Opening: a claim finds no open session
//! Opening --> Renewing: acquired in time
//! Opening --> end: unused, expired, or acquired too late
//! Renewing --> Renewing: renewed, or acquired
//! Renewing --> end: unused
//! Renewing --> Ended: deadline, or rejected by the leader
//! Renewing --> Stopping: a shutdown's grace period ends
//! Opening --> Stopping: acquired after the grace period
//! Stopping --> end: unused
//! Stopping --> Ended: deadline, or rejected by the leader
//! Stopping --> Freeing: the shutdown frees leases
//! Stopping --> end: the shutdown finds a guard alive, and leaves the leases to expire
//! Ended --> Freeing: unused, or the shutdown frees leases
//! Ended --> end: one TTL, or the shutdown finds a guard alive
//! Freeing --> end: End is committed, or given up
//! ```
//!
//! - `is_held()` and `lost()` work while the node's thread is stuck, because they compare the
//!   deadline with the caller's own clock and timer.
//! - A lost lease can stay held after it is dropped, until its session's `End` commits or the
//!   leader expires the session. This node's next `try_acquire` waits for neither, and returns
//!   `None`.
//! - Once the node has stopped, every session has ended and nothing is sent, so the leader expires
//!   what remains.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{LeaseKind, LeaseOptions};
use crate::engine::client::RenewResponse;
use crate::engine::node_state::{RequestError, State};
use crate::engine::protocol::{LeasesQuery, RequestBody};
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{LeaseCommand, LeaseStep, SessionId};
use crate::engine::state_machine::task::ClaimId;
use crate::executor::{sleep, sleep_until};
use crate::metrics::{Counter, Gauge};
use crate::node::drain::Activity;
use crate::subscription::Subscription;
use crate::sync::lock;

/// The safety margin is the TTL divided by this.
const MARGIN_DIVISOR: u32 = 5;

const RENEWALS_PER_TTL: u32 = 3;

/// The most leases that the loss of one session names in the log.
const LOGGED_LOSSES_MAX: usize = 16;

/// The owning side of a session, which ends when the last reference is dropped. Each lease has one,
/// and so does the pool's task until it has sealed the session.
pub(super) struct Session {
    pub(super) state: Arc<SessionState>,
    /// Canceled when the last reference is dropped.
    pub(super) unused: CancellationToken,
    /// Canceled when new acquisitions must use another session.
    pub(super) sealed: CancellationToken,
    acquisitions: AtomicUsize,
    is_keepalive_spawned: AtomicBool,
}

/// The state that a session shares with its keepalive task.
pub(super) struct SessionState {
    pub(super) id: SessionId,
    pub(super) subscription: Arc<Subscription>,
    pub(super) ttl: Duration,

    kind: LeaseKind,
    /// The labels of the leases that the program holds, until they are reported as lost.
    held: Mutex<BTreeMap<ClaimId, Arc<str>>>,

    /// When the session's leases stop being valid. `None` until it has acquired one.
    deadline: Mutex<Option<Instant>>,
    /// How many acquisitions the leader has confirmed.
    confirmed: AtomicUsize,
    /// How many of its leases a shutdown must not free: see `Lease::protect`.
    pub(super) protected: AtomicUsize,

    /// The releases of the leases that the pool has finished with, which one `End` will replace.
    /// `None` once the pool has stopped waiting to send `End`, because another lease was in use for
    /// too long.
    pub(super) batched_releases: Mutex<Option<Vec<LeaseStep>>>,
    ended: CancellationToken,
}

impl Session {
    pub(super) fn new(subscription: Arc<Subscription>, options: &LeaseOptions) -> Arc<Self> {
        let network = subscription.network();
        let id = SessionId {
            node: network.node_id(),
            boot: network.boot_id(),
            random: network.random_id(),
        };

        Arc::new(Self {
            state: Arc::new(SessionState {
                id,
                subscription,
                ttl: options.ttl,
                kind: options.kind.clone(),
                held: Mutex::default(),
                deadline: Mutex::default(),
                confirmed: AtomicUsize::new(0),
                protected: AtomicUsize::new(0),
                batched_releases: Mutex::new(Some(Vec::new())),
                ended: CancellationToken::new(),
            }),
            unused: CancellationToken::new(),
            sealed: CancellationToken::new(),
            acquisitions: AtomicUsize::new(0),
            is_keepalive_spawned: AtomicBool::new(false),
        })
    }

    /// Returns whether new acquisitions may use this session.
    pub(super) fn is_open(&self) -> bool {
        !self.sealed.is_cancelled() && !self.state.has_ended()
    }

    /// Counts an attempt to acquire a lease, and seals the session after `max` of them.
    pub(super) fn count_acquisition(&self, max: usize) {
        let acquisitions = self.acquisitions.fetch_add(1, Ordering::Relaxed) + 1;
        if acquisitions >= max {
            self.sealed.cancel();
        }
    }

    /// Records an acquisition whose request was sent at `sent_at`, and starts the keepalive task on
    /// the first. Returns `false` if the session has already expired.
    pub(super) fn record_acquisition(
        &self,
        sent_at: Instant,
        claim: ClaimId,
        label: Option<Arc<str>>,
    ) -> bool {
        self.state.confirmed.fetch_add(1, Ordering::Relaxed);
        let is_alive = self.state.extend(sent_at);
        if !is_alive {
            return false;
        }

        if let Some(label) = label {
            let (held_metric, _) = self.state.metrics();
            held_metric.add(1);
            lock(&self.state.held).insert(claim, label);
        }

        let was_spawned = self.is_keepalive_spawned.swap(true, Ordering::Relaxed);
        if !was_spawned {
            let network = self.state.subscription.network();
            let guard = network.drain().track(Activity::Session);
            let keepalive = run_keepalive(self.state.clone(), self.unused.clone(), sent_at);
            network.spawn(keepalive.map(|()| drop(guard)));
        }

        true
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Cancel `unused` first. Otherwise `run_keepalive` would treat this as an early expiry and
        // free the leases a second time.
        self.unused.cancel();
        self.state.end();
    }
}

impl SessionState {
    /// Returns whether the program may rely on the session's leases right now. After the grace
    /// period of a shutdown it may not, but the renewals continue for the values in flight.
    pub(super) fn is_alive(&self) -> bool {
        self.is_before_deadline() && !self.has_ended() && !self.has_grace_ended()
    }

    fn has_grace_ended(&self) -> bool {
        let network = self.subscription.network();
        network.state_cell().get().has_grace_ended()
    }

    fn is_before_deadline(&self) -> bool {
        lock(&self.deadline).is_some_and(|deadline| Instant::now() < deadline)
    }

    /// Returns the metrics of the held and of the lost leases.
    fn metrics(&self) -> (&Gauge, &Counter) {
        let metrics = &self.subscription.network().client().metrics;
        match self.kind {
            LeaseKind::Lock { .. } => (&metrics.leases_held, &metrics.leases_lost),
            LeaseKind::Reservation { .. } => {
                (&metrics.reservations_held, &metrics.reservations_lost)
            }
        }
    }

    /// Records that the program has dropped the lease of this claim.
    pub(super) fn forget(&self, claim: ClaimId) {
        // After a pause, the program may notice the loss before the keepalive task does.
        self.report_loss();

        if lock(&self.held).remove(&claim).is_some() {
            let (held_metric, _) = self.metrics();
            held_metric.sub(1);
        }
    }

    /// Logs and counts the held leases as lost if the session has expired. Each lease is reported
    /// only once, and a shutdown does not count as a loss.
    fn report_loss(&self) {
        if self.is_alive() || self.has_grace_ended() {
            return;
        }

        let lost = std::mem::take(&mut *lock(&self.held));
        let (held_metric, lost_metric) = self.metrics();
        held_metric.sub(lost.len());
        lost_metric.add(lost.len() as u64);

        let reason = if self.is_before_deadline() {
            "the Raft leader has refused to renew it"
        } else {
            "it was not renewed in time: this node was paused, overloaded or without a quorum"
        };
        let total = lost.len();
        for label in lost.values().take(LOGGED_LOSSES_MAX) {
            match &self.kind {
                LeaseKind::Lock { namespace } => {
                    let namespace = &**namespace;
                    tracing::warn!(namespace, lease = &**label, total, reason, "lost a lease");
                }
                LeaseKind::Reservation { .. } => {
                    tracing::warn!(store_id = &**label, total, reason, "lost a reservation");
                }
            }
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_cancelled() || self.subscription.is_down()
    }

    /// Ends the session locally, which invalidates its leases.
    pub(super) fn end(&self) {
        self.ended.cancel();
    }

    /// Waits until the session is ended or the node shuts down.
    pub(super) async fn wait_for_end(&self) {
        // An error means shutdown, which also ends the session.
        let _ = self.subscription.unless_down(self.ended.cancelled()).await;
    }

    /// Extends the deadline after the leader accepted a request sent at `sent_at`. Returns `false`,
    /// and ends the session, if it had already expired: an expired session is never revived.
    pub(super) fn extend(&self, sent_at: Instant) -> bool {
        let deadline = sent_at + self.ttl - self.ttl / MARGIN_DIVISOR;
        let mut current = lock(&self.deadline);
        let now = Instant::now();
        let was_alive = current.is_none_or(|current| now < current) && !self.has_ended();

        // Responses can arrive out of order, so never move the deadline back. A response can also
        // be so late that its own deadline has passed.
        let deadline = current.map_or(deadline, |current| current.max(deadline));
        if !was_alive || deadline <= now {
            drop(current);
            self.end();
            return false;
        }

        *current = Some(deadline);
        true
    }

    /// Sends heartbeats until one is rejected or comes too late.
    async fn run_renewals(&self, mut sent_at: Instant) {
        loop {
            sleep_until(sent_at + self.ttl / RENEWALS_PER_TTL).await;
            let Some(renewed_at) = self.renew_once().await else {
                return;
            };

            let is_alive = self.extend(renewed_at);
            if !is_alive {
                return;
            }
            sent_at = renewed_at;
        }
    }

    /// Renews the session once. Returns the time at which the accepted request was sent, or `None`
    /// if the leader rejected it.
    ///
    /// Requests are hedged: an overdue one is repeated but stays open, because its response may
    /// only be slow. The caller stops when the session expires, which bounds their number.
    async fn renew_once(&self) -> Option<Instant> {
        // A failed request is retried after a tenth of the renewal interval, and one without a
        // response is repeated after half of it.
        let retry_backoff = self.ttl / (10 * RENEWALS_PER_TTL);
        let hedge_delay = self.ttl / (2 * RENEWALS_PER_TTL);

        let mut attempts = FuturesUnordered::new();
        let mut next_attempt_at = Instant::now();

        loop {
            tokio::select! {
                biased;
                Some((sent_at, response)) = attempts.next() => match response {
                    Ok(true) => return Some(sent_at),
                    Ok(false) | Err(RequestError::Denied(_) | RequestError::NetworkDown) => {
                        return None;
                    }
                    Err(_) => {
                        next_attempt_at = next_attempt_at.min(Instant::now() + retry_backoff);
                    }
                },
                () = sleep_until(next_attempt_at) => {
                    let sent_at = Instant::now();
                    attempts.push(async move { (sent_at, self.send_renewal().await) });
                    next_attempt_at = sent_at + hedge_delay;
                }
            }
        }
    }

    /// Sends one renewal, and returns whether the leader still considers the session alive.
    async fn send_renewal(&self) -> Result<bool, RequestError> {
        let confirmed_before = self.confirmed.load(Ordering::Relaxed);
        let is_alive = renew(&self.subscription, self.id).await?;

        // The leader also rejects a session that holds no lease. It may have done so between a
        // release and an acquisition, so a rejection proves nothing if an acquisition was confirmed
        // during the request. Treat it as a lost response, which is retried.
        if !is_alive && self.confirmed.load(Ordering::Relaxed) != confirmed_before {
            return Err(RequestError::NO_RESPONSE);
        }
        Ok(is_alive)
    }

    /// Waits until the deadline passes without being extended.
    pub(super) async fn wait_for_expiry(&self) {
        loop {
            let deadline = *lock(&self.deadline);
            match deadline {
                Some(deadline) if Instant::now() < deadline => sleep_until(deadline).await,
                _ => return,
            }
        }
    }

    /// Commits a step of this session. Without a quorum it retries until the session has ended and
    /// a TTL has passed, by when the leader expires the session anyway.
    ///
    /// The caller must hold no handle of the node while it waits: see `Network::commit_release`.
    pub(super) fn propose_with_retry(&self, step: LeaseStep) -> impl Future<Output = ()> + use<> {
        let op = Op::Lease(LeaseCommand {
            session: self.id,
            step,
        });
        let ended = self.ended.clone();
        let expires_at = Instant::now() + self.ttl;
        let has_expired = move || ended.is_cancelled() && Instant::now() >= expires_at;

        let network = self.subscription.network();
        network.commit_release(self.subscription.view().key.clone(), op, has_expired)
    }
}

/// Sends one heartbeat of a session, and returns whether it still holds its leases.
pub(super) async fn renew(
    namespace: &Subscription,
    session: SessionId,
) -> Result<bool, RequestError> {
    let group = namespace.group();
    let query = LeasesQuery::Renew(session);
    let RenewResponse(is_alive) = namespace
        .request(RequestBody::Leases { group, query })
        .await?;
    Ok(is_alive)
}

/// Keeps a session alive while it has leases. If it expires first, ends it in the cluster as soon
/// as the program has dropped its leases, so that waiters need not wait for the TTL.
async fn run_keepalive(state: Arc<SessionState>, unused: CancellationToken, sent_at: Instant) {
    // End the session even if this task is dropped at shutdown.
    let _ended = state.ended.clone().drop_guard();
    let network = state.subscription.network().clone();
    let freeing = || network.state_cell().wait_until(State::is_freeing_leases);

    // Renew until the session is unused, has ended or has expired, or until a shutdown frees all
    // leases. The renewals outlast a shutdown's grace period, to protect the values in flight.
    tokio::select! {
        biased;
        () = unused.cancelled() => return,
        () = state.wait_for_end() => {}
        () = state.wait_for_expiry() => {}
        () = state.run_renewals(sent_at) => {}
        _ = freeing() => {}
    }

    state.end();
    state.report_loss();

    // The program may still be stopping the work that the leases protect, so free them only when
    // it has dropped them, or when a shutdown finds none of them in use.
    tokio::select! {
        biased;
        () = unused.cancelled() => {}
        _ = freeing() => {
            if state.protected.load(Ordering::Relaxed) > 0 {
                return;
            }
        }
        // The leader has expired the session by now.
        () = sleep(state.ttl) => return,
    }

    let ending = state.propose_with_retry(LeaseStep::End);
    drop((state, network));
    ending.await;
}
