//! Keeps this node's views up to date. A voter subscribes to its own server. An observer, or a
//! voter that cannot reach the leader, keeps one watch stream to one voter and fails over to the
//! next.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Client, type_warnings};
use crate::codec::AtMost;
use crate::engine::node_state::{Event, Reach};
use crate::engine::peer::{FrameStream, Purpose, confirm_members, wait_for_voter_link};
use crate::engine::protocol::{FRAME_KEYS_MAX, WatchRequest, WatchUpdate};
use crate::engine::raft::StreamKind;
use crate::engine::server::{Server, WatchSession};
use crate::engine::state_machine::WatchKey;
use crate::id::NodeId;
use crate::sync::lock;

/// The backoff before all voters are tried again.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);

/// How long to stay with a voter that has no leader. It is longer than a normal election.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Moving to another voter subscribes to all keys again, which is expensive. Once every voter has
/// been tried without success, the timeout therefore grows by this much for each key, up to
/// `FAILOVER_TIMEOUT_MAX`.
const FAILOVER_TIMEOUT_PER_KEY: Duration = Duration::from_millis(1);
const FAILOVER_TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// The minimum interval between subscription changes. A handle that is opened and dropped within it
/// costs the voters nothing.
const SUBSCRIBE_INTERVAL: Duration = Duration::from_millis(5);

/// The backoff before resubscribing to keys that the limits rejected. The voter does not report
/// free capacity.
const RESUBSCRIBE_BACKOFF: Duration = Duration::from_millis(5_000);

/// The background task that holds this node's subscriptions.
pub(super) struct Subscriber {
    pub(super) client: Arc<Client>,
    /// The rounds over all voters that have ended since a source was last usable.
    pub(super) failed_rounds: u32,
}

/// The source of watch updates.
enum Source {
    Local(WatchSession),
    Remote(FrameStream),
}

impl Source {
    /// Waits for the next update. Returns `None` if the source has ended.
    async fn next(&mut self) -> Option<WatchUpdate> {
        match self {
            Self::Local(session) => session.next().await,
            Self::Remote(stream) => {
                let frame = stream.recv().await.ok()??;
                WatchUpdate::decode(&frame).ok()
            }
        }
    }

    /// Changes the subscribed keys. Returns `None` if the source has ended.
    async fn update_subscriptions(
        &mut self,
        added: Vec<WatchKey>,
        removed: Vec<WatchKey>,
    ) -> Option<()> {
        match self {
            Self::Local(session) => {
                session.remove(removed);
                session.add(added);
            }
            Self::Remote(stream) => {
                // A key that was closed and reopened may be in both lists, so remove first.
                for chunk in removed.chunks(FRAME_KEYS_MAX) {
                    let request = WatchRequest::Remove(AtMost::new(chunk.to_vec()));
                    stream.send(request.encode()).await.ok()?;
                }
                for chunk in added.chunks(FRAME_KEYS_MAX) {
                    let request = WatchRequest::Add(AtMost::new(chunk.to_vec()));
                    stream.send(request.encode()).await.ok()?;
                }
            }
        }
        Some(())
    }
}

impl Subscriber {
    /// Subscribes to one source after another for the lifetime of the node.
    pub(super) async fn run(mut self) {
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
                    self.subscribe(Source::Remote(stream)).await;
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
    async fn subscribe(&mut self, mut source: Source) {
        let keys = self.client.views.reset_subscriptions();
        type_warnings::check_empty_cells(&self.client, &keys);
        let key_count = u32::try_from(keys.len()).unwrap_or(u32::MAX);

        if source
            .update_subscriptions(keys, Vec::new())
            .await
            .is_some()
        {
            self.receive_updates(&mut source, key_count).await;
        }

        if let Source::Remote(..) = source {
            self.client.views.set_all_offline();
            self.client.state.report(Event::Subscription(None));
        }
    }

    /// Applies the source's updates to the views and sends it subscription changes. Returns when
    /// the source ends or another one should be used.
    async fn receive_updates(&mut self, source: &mut Source, key_count: u32) -> Option<()> {
        let mut failover_at = None;
        let mut has_warned = false;
        let mut resubscribe_at = None;
        let mut next_change_at = Instant::now();

        let is_local = matches!(source, Source::Local(..));
        let reach = if is_local {
            Reach::Direct
        } else {
            Reach::Subscription
        };

        // A voter returns to its own server as soon as that has caught up.
        let local_server = if is_local {
            None
        } else {
            self.client.server.clone()
        };
        let local_recovered = wait_for_local_server(local_server);
        tokio::pin!(local_recovered);

        loop {
            let sleep_until_set = async |at: Option<Instant>| match at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            };
            tokio::select! {
                update = source.next() => {
                    let update = update?;

                    // A voter learns the membership from its own log instead.
                    let is_observer = self.client.server.is_none();
                    if is_observer && !confirm_members(&self.client.links, &update.voters).await {
                        return None;
                    }

                    if !update.reaches_quorum {
                        self.client.views.set_all_offline();
                    }
                    let has_quorum = update.reaches_quorum && update.leader.is_some();
                    self.client.state.report(Event::Subscription(has_quorum.then_some(reach)));

                    // A local source is usable as long as it reaches the leader, even without a
                    // quorum.
                    let is_usable = has_quorum || (is_local && update.leader.is_some());
                    if is_usable {
                        self.failed_rounds = 0;
                        failover_at = None;
                    } else if failover_at.is_none() {
                        failover_at = Some(Instant::now() + self.failover_timeout(key_count));
                    }

                    if update.refused > 0 {
                        let at = resubscribe_at.get_or_insert(Instant::now() + RESUBSCRIBE_BACKOFF);
                        // The rejected keys wait for capacity, which is no sign of an outage.
                        self.client.views.count_waits_from(*at);
                        if !has_warned {
                            has_warned = true;
                            tracing::warn!(
                                "subscription limit reached: drop some handles, or raise \
                                 `subscriptions_per_observer_max` and `subscriptions_max` on all \
                                 voters"
                            );
                        }
                    }

                    *lock(&self.client.leader) = update.leader;
                    self.client.views.apply_update(&update);
                }
                () = self.client.views.wait_for_changes(next_change_at) => {
                    let (added, removed) = self.client.views.take_changes();
                    type_warnings::check_empty_cells(&self.client, &added);
                    source.update_subscriptions(added, removed).await?;
                    next_change_at = Instant::now() + SUBSCRIBE_INTERVAL;
                }
                () = sleep_until_set(resubscribe_at) => {
                    let offline = self.client.views.offline_keys();
                    source.update_subscriptions(offline, Vec::new()).await?;
                    resubscribe_at = None;
                }
                () = &mut local_recovered => return None,
                () = sleep_until_set(failover_at) => return None,
            }
        }
    }

    /// Returns how long to stay with a source that is not usable.
    fn failover_timeout(&self, key_count: u32) -> Duration {
        // The first round may have been usable until its last voter, so only the second one shows
        // that all voters have failed.
        let keys = if self.failed_rounds > 1 { key_count } else { 0 };
        (FAILOVER_TIMEOUT + keys * FAILOVER_TIMEOUT_PER_KEY).min(FAILOVER_TIMEOUT_MAX)
    }
}

/// Waits until the local server has caught up again. Never returns without one.
async fn wait_for_local_server(server: Option<Arc<Server>>) {
    match server {
        Some(server) => server.wait_until_caught_up().await,
        None => std::future::pending().await,
    }
}
