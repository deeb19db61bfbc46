//! Reads decided values from a voter of 0.1.8 that has no quorum, whose watch sends none.
//!
//! Such a voter does serve stale reads, and a decided value is final. Without these reads, an
//! observer that is upgraded before its voters would lose guarantee P13.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::engine::client::Client;
use crate::engine::peer::knows_other_cluster;
use crate::engine::protocol::{AsOf, HOPS_MAX, Request, RequestBody, Response, StateQuery};
use crate::engine::state_machine::{WatchKey, level};
use crate::id::{NodeId, Version};

/// The most reads in flight. They bypass admission and the link's permits, because the requests
/// that wait for the quorum can hold all of those.
const READS_MAX: usize = 4;

/// How long a read may take, which is enough for the largest value on a slow link.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The reads of one visit. They do nothing unless its voter is an older one.
pub(super) struct StaleReads<'a> {
    client: &'a Client,
    voter: Option<NodeId>,
    /// Whether the voter has reported that it has no quorum.
    is_active: bool,
    queued: BTreeSet<WatchKey>,
    running: FuturesUnordered<BoxFuture<'a, Option<()>>>,
}

impl<'a> StaleReads<'a> {
    pub(super) fn new(client: &'a Client, voter: Option<NodeId>) -> Self {
        let peer = voter.and_then(|id| client.links.peer(id));
        let older = peer.filter(|it| it.level < level::DECIDED_WITHOUT_QUORUM);
        Self {
            client,
            voter: older.map(|it| it.id),
            is_active: false,
            queued: BTreeSet::new(),
            running: FuturesUnordered::new(),
        }
    }

    /// Queues every subscribed slot when the voter loses its quorum, and none once it has one.
    pub(super) fn set_has_quorum(&mut self, has_quorum: bool) {
        if has_quorum {
            self.is_active = false;
            self.queued.clear();
        } else if self.voter.is_some() && !self.is_active {
            self.is_active = true;
            self.add(&self.client.views.offline_keys());
        }
    }

    pub(super) fn add(&mut self, keys: &[WatchKey]) {
        if self.is_active {
            let slots = keys.iter().filter(|key| key.is_permanent_slot());
            self.queued.extend(slots.cloned());
        }
    }

    /// Makes the queued reads, and never returns. Cancel safe.
    pub(super) async fn run(&mut self) {
        loop {
            while self.running.len() < READS_MAX
                && let Some(voter) = self.voter
                && let Some(key) = self.queued.pop_first()
            {
                self.running.push(Box::pin(read(self.client, voter, key)));
            }

            if self.running.next().await.is_none() {
                return pending().await;
            }
        }
    }
}

/// Adds the voter's record of `key` to its view. An empty slot proves nothing, and is discarded.
async fn read(client: &Client, voter: NodeId, key: WatchKey) -> Option<()> {
    let view = client.views.get(&key).filter(|it| it.is_unanswered())?;

    let (as_of, query) = (AsOf::AtLeast(Version::ZERO), StateQuery::Key(key));
    let deadline = Instant::now() + READ_TIMEOUT;
    let request = Request::new(RequestBody::Read { as_of, query }, HOPS_MAX, deadline);
    let frame = timeout_at(deadline, client.links.call(voter, request.encode())).await;

    if let Response::Key(state) = Response::decode(&frame.ok()?.ok()?).ok()?
        && state.record.is_some()
        && !knows_other_cluster(&client.links)
    {
        view.observe(&state);
    }
    Some(())
}
