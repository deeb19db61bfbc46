//! Decides when a request that is late at one voter is also sent to the next.
//!
//! A request must move on from a dead voter quickly, and QUIC is slow to detect one, so a late
//! request pings the voter. It must stay with a voter that is merely busy, because the copy would
//! only add load on the same leader. Late requests come in bursts, so they share their pings.
//!
//! A large command may be late only because its link is busy, and each copy would cross that link to
//! every follower. It therefore first gets the time that the slowest link needs, up to half of its
//! caller's, unless there is evidence against the voter: it misses a ping that another responds to,
//! or it responds but cannot reach a quorum.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::engine::peer::{Links, is_responsive};
use crate::engine::protocol::{HOPS_MAX, Request, RequestBody, Response};
use crate::engine::raft::BANDWIDTH_MIN;
use crate::engine::server::STEP_TIMEOUT;
use crate::id::NodeId;
use crate::sync::lock;

/// How long to wait for a response before pinging the voter to check that it is alive.
pub(super) const PING_DELAY: Duration = Duration::from_millis(150);

/// How long a voter may take to respond to a ping before the request is hedged.
const PING_TIMEOUT: Duration = Duration::from_millis(250);

/// A command above this size is large: it needs more than one packet.
const SMALL_BYTES_MAX: usize = 1_024;

fn is_large(body: &RequestBody) -> bool {
    matches!(body, RequestBody::Commit(command) if command.len() > SMALL_BYTES_MAX)
}

/// Returns how long a command's bytes take on the slowest link, which they cross for each hop and
/// again for the followers. A copy that is sent earlier may only double that load.
pub(super) fn slow_link_time(body: &RequestBody) -> Duration {
    let RequestBody::Commit(command) = body else {
        return Duration::ZERO;
    };

    let crossings = u64::from(HOPS_MAX) + 2;
    Duration::from_secs(crossings * command.len() as u64) / BANDWIDTH_MIN
}

pub(super) struct Hedging {
    links: Arc<Links>,
    /// The voter that last served a command, and when.
    last_commit: Mutex<Option<(NodeId, Instant)>>,
    /// The latest ping of each voter and kind.
    pings: Mutex<BTreeMap<(NodeId, PingKind), Ping>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PingKind {
    /// The voter itself responds.
    Voter,
    /// A ReadIndex, which takes the route of a command and needs a quorum, but is small.
    Quorum,
}

impl PingKind {
    /// Sends a ping of this kind, and returns whether the response arrives in time.
    async fn send(self, links: &Links, voter: NodeId) -> bool {
        match self {
            Self::Voter => timeout(PING_TIMEOUT, is_responsive(links, voter)).await == Ok(true),
            Self::Quorum => {
                let deadline = Instant::now() + STEP_TIMEOUT;
                let request = Request::new(RequestBody::ReadIndex, HOPS_MAX, deadline);
                let Ok(Ok(frame)) = timeout_at(deadline, links.call(voter, request.encode())).await
                else {
                    return false;
                };
                matches!(Response::decode(&frame), Ok(Response::ReadIndex(_)))
            }
        }
    }
}

struct Ping {
    sent_at: Instant,
    /// Whether the voter has responded in time, once that is known.
    result: watch::Receiver<Option<bool>>,
}

impl Hedging {
    pub(super) fn new(links: Arc<Links>) -> Self {
        Self {
            links,
            last_commit: Mutex::default(),
            pings: Mutex::default(),
        }
    }

    pub(super) fn record_commit(&self, voter: NodeId) {
        *lock(&self.last_commit) = Some((voter, Instant::now()));
    }

    /// Waits until a request that went to `voter` at `sent_at` should be hedged.
    pub(super) async fn wait(
        &self,
        voter: NodeId,
        body: &RequestBody,
        sent_at: Instant,
        deadline: Instant,
    ) {
        if voter == self.links.local.id() {
            return sleep(STEP_TIMEOUT).await;
        }

        let late = self.wait_until_late(voter, body, sent_at);
        if !is_large(body) {
            return late.await;
        }

        // A large command can have a stream of its own, which small ones overtake, and only the path
        // to this voter may be slow. Always leave time for a copy.
        let link_time = slow_link_time(body).min((deadline - sent_at) / 2);
        let _ = timeout_at(sent_at + STEP_TIMEOUT + link_time, late).await;
    }

    /// Waits until `voter` seems dead, or has made no progress for a while.
    async fn wait_until_late(&self, voter: NodeId, body: &RequestBody, sent_at: Instant) {
        let mut waiting_since = sent_at;
        loop {
            let ping_at = waiting_since + PING_DELAY + body.transfer_time();
            sleep_until(ping_at).await;

            let responds = |kind| self.has_responded_since(voter, kind, waiting_since);
            if responds(PingKind::Voter).await {
                let has_quorum = is_large(body) && responds(PingKind::Quorum).await;
                sleep_until(ping_at + STEP_TIMEOUT).await;

                if has_quorum {
                    waiting_since = Instant::now();
                    continue;
                }
            } else if is_large(body) && !self.has_another_responded(voter, waiting_since).await {
                // The link is full, so a missed ping proves nothing.
                return pending().await;
            }

            // Commands are served in order, so this one's turn will come as long as the voter
            // keeps completing others. In that case, start the wait over.
            match (body, *lock(&self.last_commit)) {
                (RequestBody::Commit(_), Some((served_by, served_at)))
                    if served_by == voter && served_at > waiting_since =>
                {
                    waiting_since = served_at;
                }
                _ => return,
            }
        }
    }

    /// Returns whether `voter` misses a ping that another voter responds to. If all of them miss
    /// it, this node's own link is full.
    pub(super) async fn is_unresponsive(&self, voter: NodeId) -> bool {
        let now = Instant::now();
        !self.has_responded_since(voter, PingKind::Voter, now).await
            && self.has_another_responded(voter, now).await
    }

    /// Returns whether any voter except `voter` responds to a ping that was sent after `since`.
    async fn has_another_responded(&self, voter: NodeId, since: Instant) -> bool {
        let mut others = self.links.linked_voters();
        others.retain(|other| *other != voter);

        let responds = |id| self.has_responded_since(id, PingKind::Voter, since);
        join_all(others.into_iter().map(responds))
            .await
            .contains(&true)
    }

    /// Returns whether the voter responds to a ping that was sent after `since`.
    async fn has_responded_since(&self, voter: NodeId, kind: PingKind, since: Instant) -> bool {
        let mut ping = self.ping(voter, kind, since);
        let result = ping.wait_for(Option::is_some).await;
        result.is_ok_and(|has_responded| *has_responded == Some(true))
    }

    /// Returns the result of a ping that was sent after `since`, and sends one if there is none.
    fn ping(&self, voter: NodeId, kind: PingKind, since: Instant) -> watch::Receiver<Option<bool>> {
        let mut pings = lock(&self.pings);
        if let Some(ping) = pings
            .get(&(voter, kind))
            .filter(|ping| ping.sent_at > since)
        {
            return ping.result.clone();
        }

        let (tx, rx) = watch::channel(None);
        let sent_at = Instant::now();
        let result = rx.clone();
        pings.retain(|_, ping| sent_at - ping.sent_at < STEP_TIMEOUT);
        pings.insert((voter, kind), Ping { sent_at, result });
        drop(pings);

        let links = self.links.clone();
        self.links.context.spawn(async move {
            tx.send_replace(Some(kind.send(&links, voter).boxed().await));
        });
        rx
    }
}
