//! Fetches decided values from single voters during an outage, as `outage` defines it.
//!
//! A watch reports a key only after a read barrier, which needs a quorum. A decided value never
//! changes, however, so the copy of any voter will do. A *lookup* is a stale read of one slot at one
//! voter, which the voters of every release serve.
//!
//! Each connected voter has its own queue of slots, so one that lags or hangs hides nothing that
//! another has. The queue starts with every open slot whose value this node lacks. After that, a
//! slot enters it only when it is opened, goes offline or a call needs it, so a long outage causes
//! no polling.
//!
//! Invariants:
//!
//! - A lookup only ever adds a record to a view. A response without one is discarded, because the
//!   voter may have missed the decision.
//! - No queue exists outside an outage, so a quorum that responds in time gets no lookups.
//! - No lookup is sent while a configured voter is known to belong to another cluster, because only
//!   a quorum shows which of the two is current.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};

use super::Client;
use super::lookup_queues::Queue;
use super::outage::OUTAGE_DELAY;
use crate::backoff::Backoff;
use crate::engine::peer::wait_for_split_brain_resolution;
use crate::engine::protocol::{AsOf, HOPS_MAX, Request, RequestBody, Response, StateQuery};
use crate::engine::state_machine::WatchKey;
use crate::id::{NodeId, Version};

/// How long a voter must be connected before it gets lookups. That outlasts a new node's first
/// subscription.
const LOOKUP_DELAY: Duration = OUTAGE_DELAY;

/// The maximum number of lookups in flight to one voter.
///
/// Lookups bypass admission and the link's permits, because requests that wait for the quorum can
/// hold all of those. They use streams that a link reserves, so they must be few.
const LOOKUPS_MAX: usize = 4;

/// How long a lookup may take, which is enough for the largest value on a slow link. A lost
/// connection ends it earlier.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The backoff after a lookup that the voter has not served, for example because it is starting.
const LOOKUP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(8));

/// Makes lookups at each connected voter during each outage, for the lifetime of the node.
pub(super) async fn run_lookups(client: Arc<Client>) {
    let client = &*client;
    let mut changes = client.links.changes();
    let mut voters = BTreeSet::new();
    let mut running = FuturesUnordered::new();

    loop {
        for voter in client.links.linked_voters() {
            if voters.insert(voter) {
                running.push(async move {
                    tokio::select! {
                        biased;
                        () = wait_until_disconnected(client, voter) => voter,
                        () = look_up_in_outages(client, voter) => voter,
                    }
                });
            }
        }

        tokio::select! {
            biased;
            Some(voter) = running.next() => {
                voters.remove(&voter);
            }
            // This cannot fail, because the client keeps the links alive.
            _ = changes.changed() => {}
        }
    }
}

async fn wait_until_disconnected(client: &Client, voter: NodeId) {
    let mut changes = client.links.changes();
    while client.links.linked_voters().contains(&voter) {
        // This cannot fail, because the client keeps the links alive.
        let _ = changes.changed().await;
    }
}

/// Makes lookups during each outage at `voter`, which has just connected.
async fn look_up_in_outages(client: &Client, voter: NodeId) {
    let outage = client.views.outage();
    sleep(LOOKUP_DELAY).await;

    loop {
        outage.wait_for_start().await;
        tokio::select! {
            biased;
            () = outage.wait_for_end() => {}
            () = look_up_at(client, voter) => {}
        }
    }
}

/// Looks up every open slot at `voter`, and then each slot that is opened or needed.
async fn look_up_at(client: &Client, voter: NodeId) {
    tracing::debug!(%voter, "no quorum; reading decided values from a single voter");

    // Open the queue before listing the views, or a view that is opened in between would be missed.
    let queue = client.views.lookups().open(voter);
    client.views.for_each(|view| {
        if view.needs_lookup() {
            queue.push(&view.key, view.urgency());
        }
    });

    join_all((0..LOOKUPS_MAX).map(|_| serve_queue(client, voter, &queue))).await;
}

/// Sends the lookups of `queue`, one at a time.
async fn serve_queue(client: &Client, voter: NodeId, queue: &Queue<'_>) {
    let mut backoff = LOOKUP_BACKOFF;
    loop {
        let key = queue.pop().await;
        wait_for_split_brain_resolution(&client.links, |_| ()).await;

        let Some(view) = client.views.get(&key).filter(|view| view.needs_lookup()) else {
            continue;
        };
        // The subscription will deliver this value, or else the view goes offline and is queued again.
        if view.is_online() && client.state.get().has_subscription() {
            continue;
        }

        match send_lookup(client, voter, key).await {
            Some(Response::Key(state)) => {
                if state.record.is_some() {
                    view.observe(&state);
                }
                backoff = LOOKUP_BACKOFF;
            }
            // A retry would be refused too.
            Some(Response::Refused { .. }) => {}
            _ => {
                sleep(client.links.context.next_jittered(&mut backoff)).await;
                queue.push(&view.key, view.urgency());
            }
        }
    }
}

/// Reads `key` from whatever state `voter` has. Returns `None` if no response arrives.
async fn send_lookup(client: &Client, voter: NodeId, key: WatchKey) -> Option<Response> {
    let body = RequestBody::Read {
        as_of: AsOf::AtLeast(Version::ZERO),
        query: StateQuery::Key(key),
    };
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let request = Request::new(body, HOPS_MAX, deadline);

    let response = timeout_at(deadline, client.links.call(voter, request.encode())).await;
    Response::decode(&response.ok()?.ok()?).ok()
}
