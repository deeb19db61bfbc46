//! A session: all leases of one handle. One message renews them, and they are lost together.
//!
//! ```text
//! holder   sent ------------- relies on its leases ---------| margin
//! leader        heard ------- gives none of them away -----------------| then it may
//!               <-------------------------- ttl ----------------------->
//! ```
//!
//! The holder counts from before it sent the message, by its own monotonic clock. The margin is
//! there because two clocks never run at exactly the same rate, and because a program needs time
//! to stop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::engine::client::{NoAnswer, RenewResponse};
use crate::engine::protocol::{Ask, LeasesQuery};
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{LeaseCommand, LeaseStep, SessionId};
use crate::executor::{sleep, sleep_until};
use crate::subscription::PlaceHandle;
use crate::sync::lock;

/// A session stops relying on its leases before the leader gives them away. The time between is
/// the ttl divided by this number.
const MARGIN_PART: u32 = 5;

/// A session is renewed so often in its ttl.
const RENEWALS: u32 = 3;

/// Each lease holds its session. The session ends when the last lease is dropped.
pub(super) struct Session {
    pub(super) life: Arc<Life>,
    unused: CancellationToken,
    is_kept: AtomicBool,
}

pub(super) struct Life {
    pub(super) id: SessionId,
    pub(super) hold: Arc<PlaceHandle>,
    pub(super) ttl: Duration,
    /// Until then its leases may be relied on. `None` until it has had one.
    until: Mutex<Option<Instant>>,
    ended: CancellationToken,
}

impl Session {
    pub(super) fn new(hold: Arc<PlaceHandle>, ttl: Duration) -> Arc<Self> {
        let network = hold.network();
        let id = SessionId {
            node: network.node_id(),
            boot: network.boot(),
            random: network.random_id(),
        };
        Arc::new(Self {
            life: Arc::new(Life {
                id,
                hold,
                ttl,
                until: Mutex::default(),
                ended: CancellationToken::new(),
            }),
            unused: CancellationToken::new(),
            is_kept: AtomicBool::new(false),
        })
    }

    /// The leader has given a lease to this session, when it was asked at this moment. Returns
    /// whether the session goes on: see [`Life::extend`].
    pub(super) fn has_acquired(&self, asked: Instant) -> bool {
        let goes_on = self.life.extend(asked);
        if goes_on && !self.is_kept.swap(true, Ordering::Relaxed) {
            let keep = keep(self.life.clone(), self.unused.clone(), asked);
            self.life.hold.network().spawn_awaited(keep);
        }
        goes_on
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Cancel `unused` first. Otherwise `keep` would take this for a session that ended too
        // early, and would free its leases once more.
        self.unused.cancel();
        self.life.give_up();
    }
}

impl Life {
    fn until(&self) -> MutexGuard<'_, Option<Instant>> {
        lock(&self.until)
    }

    /// Its leases may be relied on at this moment.
    pub(super) fn is_alive(&self) -> bool {
        let is_in_time = self.until().is_some_and(|until| Instant::now() < until);
        is_in_time && !self.has_ended()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_cancelled() || self.hold.is_down()
    }

    /// The leader does not take it for alive any more.
    pub(super) fn give_up(&self) {
        self.ended.cancel();
    }

    /// Resolves when it has ended.
    pub(super) async fn ended(&self) {
        // An error says that the node is down.
        let _ = self.hold.unless_down(self.ended.cancelled()).await;
    }

    /// The leader has heard what was sent at this moment. Returns whether the session goes on: it
    /// does not if its time was over before.
    pub(super) fn extend(&self, sent: Instant) -> bool {
        let until = sent + self.ttl - self.ttl / MARGIN_PART;
        let mut known = self.until();
        let now = Instant::now();
        let was_alive = known.is_none_or(|known| now < known) && !self.has_ended();
        let until = known.map_or(until, |known| known.max(until));
        if !was_alive || until <= now {
            drop(known);
            self.give_up();
            return false;
        }
        *known = Some(until);
        true
    }

    /// The pause before something that failed is tried again.
    fn pause(&self) -> Duration {
        self.ttl / (10 * RENEWALS)
    }

    /// Renews the session until it is over.
    async fn renew(&self, asked: Instant) {
        let mut sent = asked;
        loop {
            sleep_until(sent + self.ttl / RENEWALS).await;
            match self.renew_once().await {
                Some(at) if self.extend(at) => sent = at,
                _ => return,
            }
        }
    }

    /// Returns when the renewal that the leader accepted was sent, or `None` if it refused.
    ///
    /// An unanswered renewal is repeated but stays open, since its response may only be slow. The
    /// caller stops when the session expires, which bounds their number.
    async fn renew_once(&self) -> Option<Instant> {
        let mut attempts = FuturesUnordered::new();
        let mut next = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some((sent, response)) = attempts.next() => match response {
                    Ok(true) => return Some(sent),
                    Ok(false) | Err(NoAnswer::Denied(_) | NoAnswer::NetworkDown) => return None,
                    Err(NoAnswer::Offline) => next = next.min(Instant::now() + self.pause()),
                },
                () = sleep_until(next) => {
                    let sent = Instant::now();
                    attempts.push(async move { (sent, self.ask().await) });
                    next = sent + self.ttl / (2 * RENEWALS);
                }
            }
        }
    }

    async fn ask(&self) -> Result<bool, NoAnswer> {
        let group = self.hold.group();
        let query = LeasesQuery::Renew(self.id);
        let RenewResponse(is_alive) = self.hold.ask(Ask::Leases { group, query }).await?;
        Ok(is_alive)
    }

    /// Resolves when its leases may not be relied on any more.
    pub(super) async fn expired(&self) {
        loop {
            let until = *self.until();
            match until.filter(|until| Instant::now() < *until) {
                Some(until) => sleep_until(until).await,
                None => return,
            }
        }
    }

    /// Does a step of this session. While no majority answers it is tried again, until the leader
    /// has ended the session anyway.
    pub(super) async fn insist(&self, step: LeaseStep) {
        let began = Instant::now();
        let command = LeaseCommand {
            session: self.id,
            step,
        };
        while let Err(NoAnswer::Offline) = self.hold.propose(Op::Lease(command.clone())).await {
            if self.has_ended() && began.elapsed() >= self.ttl {
                return;
            }
            sleep(self.pause()).await;
        }
    }
}

/// Keeps a session for as long as it is used. A session that ends before frees its leases as soon
/// as its program has stopped to use them.
async fn keep(life: Arc<Life>, unused: CancellationToken, asked: Instant) {
    // Also if the node is down, and this is dropped.
    let _ended = life.ended.clone().drop_guard();
    let network = life.hold.network().clone();
    let shuts_down = network.shuts_down();
    tokio::select! {
        biased;
        () = unused.cancelled() => return,
        () = life.ended() => {}
        () = life.expired() => {}
        () = life.renew(asked) => {}
        () = shuts_down.cancelled() => {}
    }
    life.give_up();
    tokio::select! {
        () = unused.cancelled() => {}
        () = shuts_down.cancelled() => {}
        // The leader has freed them by now.
        () = sleep(life.ttl) => return,
    }
    life.insist(LeaseStep::End).await;
}
