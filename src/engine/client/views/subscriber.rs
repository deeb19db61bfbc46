//! Keeps this node's views up to date. A voter subscribes to its own server. An observer, or a
//! voter that cannot reach the leader, keeps one watch stream to one voter and fails over to the
//! next.
//!
//! Without a quorum, each voter sends the decided values that it has, so the node visits them in
//! turn. It asks only for the keys whose value it lacks, and never leaves in the middle of an
//! update, which on a slow link takes longer than a visit.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, FusedFuture, OptionFuture};
use tokio::time::{Instant, sleep, sleep_until};

use super::source::{Source, Visit};
use crate::engine::client::Client;
use crate::engine::node_state::{Event, Reach};
use crate::engine::peer::{Purpose, confirm_members, knows_other_cluster, wait_for_voter_link};
use crate::engine::protocol::WatchUpdate;
use crate::engine::raft::StreamKind;
use crate::engine::server::{Server, WatchSession};
use crate::id::NodeId;

/// The backoff before all voters are tried again.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);

/// How long to stay with a voter that has no leader. It is longer than a normal election.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Moving to another voter subscribes to all keys again, which is expensive. Once every voter has
/// been tried without success, the timeout therefore grows by this much for each key, up to
/// `FAILOVER_TIMEOUT_MAX`.
const FAILOVER_TIMEOUT_PER_KEY: Duration = Duration::from_millis(1);
const FAILOVER_TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// How long a slot stays unanswered at least before its voter is pinged. One that is merely slow
/// responds to that.
const PING_DELAY: Duration = Duration::from_millis(500);

/// The minimum interval between subscription changes. A handle that is opened and dropped within it
/// costs the voters nothing.
const SUBSCRIBE_INTERVAL: Duration = Duration::from_millis(5);

/// The backoff before resubscribing to keys that the limits rejected. The voter does not report
/// free capacity.
const RESUBSCRIBE_BACKOFF: Duration = Duration::from_millis(5_000);

/// The background task that holds this node's subscriptions.
pub(crate) struct Subscriber {
    pub(crate) client: Arc<Client>,
    /// The rounds over all voters that have ended since a source was last usable.
    pub(crate) failed_rounds: u32,
}

impl Subscriber {
    /// Subscribes to one source after another for the lifetime of the node.
    pub(crate) async fn run(mut self) {
        loop {
            if let Some(server) = &self.client.server {
                self.subscribe(Source::Local(WatchSession::new(server.clone(), None)))
                    .await;
                tracing::debug!(
                    "this voter has no leader or is lagging; subscribing to another voter"
                );
            } else {
                wait_for_voter_link(&self.client.links).await;
            }

            for voter in self.voters() {
                if let Ok(link) = self.client.links.voter_link(voter, Purpose::Watch).await
                    && let Ok(mut stream) = link.open().await
                    && stream.send(StreamKind::Watch.encode()).await.is_ok()
                {
                    tracing::debug!(%voter, "subscribed to another voter");
                    self.subscribe(Source::Remote(voter, stream)).await;
                }
            }

            self.failed_rounds = self.failed_rounds.saturating_add(1);
            let mut links = self.client.links.changes();
            // A new connection may lead to a voter that can reach a quorum.
            let _ = tokio::time::timeout(RECONNECT_BACKOFF, links.changed()).await;
        }
    }

    /// Returns the connected voters in an order that differs per node, which spreads the load.
    fn voters(&self) -> Vec<NodeId> {
        let mut voters = self.client.links.linked_voters();
        let local_id = self.client.links.local.id().as_u64();
        // Multiplicative (Fibonacci) hashing of both IDs gives each node its own stable order.
        voters.sort_by_key(|voter| (voter.as_u64() ^ local_id).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        voters
    }

    /// Subscribes to one source until it ends or stays without a leader for too long.
    async fn subscribe(&mut self, source: Source) {
        let client = self.client.clone();
        let keys = client.views.reset_subscriptions();

        let mut visit = Visit::new(source);
        let key_count = keys.len();
        let subscribed = visit.update_subscriptions(&client.views, keys, Vec::new());
        if subscribed.await.is_some() {
            let sent_count = u32::try_from(key_count - visit.deferred_count()).unwrap_or(u32::MAX);
            self.receive_updates(&mut visit, sent_count).await;
        }

        if let Source::Remote(..) = visit.source {
            client.views.set_all_offline();
            client.state.report(Event::Subscription(None));
        }
    }

    /// Applies the source's updates to the views and sends it subscription changes. Returns when
    /// the source ends or another one should be used.
    async fn receive_updates(&mut self, visit: &mut Visit, key_count: u32) -> Option<()> {
        let client = self.client.clone();
        let views = &*client.views;
        let remote_voter = visit.source.remote_voter();

        let mut failover = pin!(Fuse::terminated());
        let mut is_leaving = false;
        let mut has_warned = false;
        let mut resubscribe_at = None;
        let mut next_change_at = Instant::now();

        // A voter returns to its own server as soon as that has caught up.
        let local_server = client.server.as_deref().filter(|_| remote_voter.is_some());
        let caught_up = local_server.map(Server::wait_until_caught_up);
        let mut local_recovered = pin!(OptionFuture::from(caught_up));
        let check_voter = || is_unresponsive(&client, remote_voter).fuse();
        let mut voter_check = pin!(check_voter());

        loop {
            tokio::select! {
                update = visit.source.next() => {
                    let update = update?;
                    visit.is_usable = self.apply_update(&update, remote_voter.is_none()).await?;
                    if visit.is_usable {
                        self.failed_rounds = 0;
                        failover.set(Fuse::terminated());
                        is_leaving = false;
                    } else if is_leaving {
                        return None;
                    } else if failover.is_terminated() {
                        let delay = self.failover_timeout(key_count);
                        failover.set(wait_for_failover(&client, remote_voter, delay).fuse());
                    }

                    // This sends the deferred keys if the source has become usable.
                    visit.update_subscriptions(views, Vec::new(), Vec::new()).await?;

                    if update.refused > 0 {
                        resubscribe_at.get_or_insert(Instant::now() + RESUBSCRIBE_BACKOFF);
                        warn_of_limit(&mut has_warned);
                    }
                }
                () = views.wait_for_changes(next_change_at) => {
                    let (added, removed) = views.take_changes();
                    if voter_check.is_terminated() && !added.is_empty() {
                        voter_check.set(check_voter());
                    }
                    visit.update_subscriptions(views, added, removed).await?;
                    next_change_at = Instant::now() + SUBSCRIBE_INTERVAL;
                }
                Some(()) = OptionFuture::from(resubscribe_at.map(sleep_until)) => {
                    visit.update_subscriptions(views, views.offline_keys(), Vec::new()).await?;
                    resubscribe_at = None;
                }
                true = &mut voter_check => {
                    if !visit.source.is_mid_update() {
                        return None;
                    }
                    voter_check.set(check_voter());
                }
                Some(()) = &mut local_recovered => return None,
                () = &mut failover => {
                    if !visit.source.is_mid_update() {
                        return None;
                    }
                    is_leaving = true;
                }
            }
        }
    }

    /// Applies an update to the node's state and views. Returns whether its source is usable, or
    /// `None` if that is still starting.
    async fn apply_update(&self, update: &WatchUpdate, is_local: bool) -> Option<bool> {
        let client = &self.client;

        // A voter learns the membership from its own log instead.
        if !client.is_voter() && !confirm_members(&client.links, &update.voters).await {
            return None;
        }

        if !update.reaches_quorum {
            client.views.set_all_offline();
        }
        let has_quorum = update.reaches_quorum && update.leader.is_some();
        let reach = if is_local {
            Reach::Direct
        } else {
            Reach::Subscription
        };
        (client.state).report(Event::Subscription(has_quorum.then_some(reach)));
        client.sender.set_leader(update.leader);

        // The voter may not know of the other cluster that this node has met.
        let needs_barrier = !is_local && knows_other_cluster(&client.links);
        client.views.apply_update(update, needs_barrier);

        // A local source is usable as long as it reaches the leader, even without a quorum.
        Some(has_quorum || (is_local && update.leader.is_some()))
    }

    /// Returns how long to stay with a source that is not usable.
    fn failover_timeout(&self, key_count: u32) -> Duration {
        // The first round may have been usable until its last voter, so only the second one shows
        // that all voters have failed.
        let keys = if self.failed_rounds > 1 { key_count } else { 0 };
        (FAILOVER_TIMEOUT + keys * FAILOVER_TIMEOUT_PER_KEY).min(FAILOVER_TIMEOUT_MAX)
    }
}

fn warn_of_limit(has_warned: &mut bool) {
    if !std::mem::replace(has_warned, true) {
        tracing::warn!(
            "subscription limit reached: drop some handles, or raise \
             `subscriptions_per_observer_max` and `subscriptions_max` on all voters"
        );
    }
}

/// Pings a remote `voter` while it leaves a slot unanswered. Returns `true` once it misses a ping,
/// and `false` once no slot is left.
///
/// A voter that keeps pausing can run just often enough to keep its link, and yet never send an
/// update.
async fn is_unresponsive(client: &Client, voter: Option<NodeId>) -> bool {
    let Some(voter) = voter else { return false };

    loop {
        // Finding a slot can visit every view, so it must not follow each new handle.
        sleep(PING_DELAY).await;
        let Some(view) = client.views.any_unanswered() else {
            return false;
        };

        sleep(PING_DELAY).await;
        wait_for_other_source(client, Some(voter)).await;
        if view.is_unanswered() && client.sender.is_unresponsive(voter).await {
            return true;
        }
    }
}

/// Waits until the `current` source has had `delay` to recover while there was another. A new link
/// often ends the outage, and a move would then take the views offline once more.
async fn wait_for_failover(client: &Client, current: Option<NodeId>, delay: Duration) {
    wait_for_other_source(client, current).await;
    sleep(delay).await;
}

/// Waits until this node has a source besides the `current` remote voter, or besides its own server
/// if that is `None`. Until then, leaving would only repeat the subscriptions.
async fn wait_for_other_source(client: &Client, current: Option<NodeId>) {
    let has_own_server = client.is_voter() && current.is_some();
    let is_other = |voter: NodeId| Some(voter) != current;

    let has_other = || has_own_server || client.links.linked_voters().into_iter().any(is_other);
    client.links.wait_until(has_other).await;
}
