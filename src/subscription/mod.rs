//! What the typed handles have in common: a subscription to one cell, slot or namespace, which keeps
//! the node alive and sends requests under the write timeout.

mod stream;
mod watcher;

use std::future::Future;
use std::sync::Arc;

use tokio::time::Instant;

use crate::engine::client::{CommitResponse, FromResponse, Interest, NoAnswer, View};
use crate::engine::protocol::{AsOf, Ask, PlaceState, Response, StateQuery};
use crate::engine::state_machine::{CellName, Op, Place, Proposal, Record, Reply};
use crate::id::{GroupId, Version};
use crate::node::Network;

pub(crate) use stream::stream_of;
pub(crate) use watcher::PlaceWatcher;

pub struct PlaceHandle {
    // In this order: the interest ends before the node may.
    interest: Interest,
    network: Network,
}

impl PlaceHandle {
    pub fn new(network: &Network, place: Place) -> Self {
        Self::named(network, place, None)
    }

    /// `name`: what the cell is called.
    pub(crate) fn named(network: &Network, place: Place, name: Option<CellName>) -> Self {
        Self {
            interest: network.client().open(place, name),
            network: network.clone(),
        }
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    pub(crate) fn group(&self) -> GroupId {
        self.view().place.group
    }

    pub fn view(&self) -> &Arc<View> {
        self.interest.view()
    }

    /// Reads on this node are no older than this version from now on. `record`: the decision of
    /// the place, if there is one.
    pub(crate) fn observe_version(&self, version: Version, record: Option<Arc<Record>>) {
        self.view().observe(&PlaceState { version, record });
    }

    pub(crate) fn is_down(&self) -> bool {
        self.network.down().is_cancelled()
    }

    /// A new proposal of these bytes.
    pub(crate) fn proposal(&self, value: Vec<u8>) -> Proposal {
        Proposal {
            id: self.network.proposal_id(&value),
            value: Arc::from(value),
            proposed_at_ms: self.network.clock().now_ms(),
        }
    }

    /// Commits an operation, within the write timeout.
    pub(crate) async fn propose(&self, op: Op) -> Result<Reply, NoAnswer> {
        let CommitResponse { reply, .. } = self.commit(op).await?;
        Ok(reply)
    }

    /// The same, where the leader may have another answer than that it was committed.
    pub(crate) async fn commit<R: FromResponse>(&self, op: Op) -> Result<R, NoAnswer> {
        let client = self.network.client();
        let proposed = client.propose(self.group(), op, self.deadline());
        self.unless_stopped(proposed).await
    }

    /// Asks the leader something.
    pub(crate) async fn ask<R: FromResponse>(&self, ask: Ask) -> Result<R, NoAnswer> {
        let asked = self.network.client().ask(ask, self.deadline());
        self.unless_stopped(asked).await
    }

    /// Reads the state, as new as `as_of` says.
    pub(crate) async fn read<R: FromResponse>(
        &self,
        as_of: AsOf,
        query: StateQuery,
    ) -> Result<R, NoAnswer> {
        self.ask(Ask::Read { as_of, query }).await
    }

    /// Reads the state, no older than what this node has seen of the place.
    pub(crate) async fn read_seen<R: FromResponse>(
        &self,
        query: StateQuery,
    ) -> Result<R, NoAnswer> {
        let as_of = AsOf::AtLeast(self.view().known_version());
        self.read(as_of, query).await
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.network.write_timeout()
    }

    async fn unless_stopped<R: FromResponse>(
        &self,
        answer: impl Future<Output = Result<Response, NoAnswer>>,
    ) -> Result<R, NoAnswer> {
        if self.is_down() {
            return Err(NoAnswer::NetworkDown);
        }
        match self.unless_down(answer).await? {
            Err(NoAnswer::Offline) if self.is_down() => Err(NoAnswer::NetworkDown),
            response => R::from_response(response?),
        }
    }

    /// The result of `work`, unless the network goes down before there is one, or nothing is ever
    /// heard of the place.
    pub async fn unless_down<O>(&self, work: impl Future<Output = O>) -> Result<O, NoAnswer> {
        if let Some(denied) = self.view().denied {
            return Err(NoAnswer::Denied(denied));
        }
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.network.down().cancelled() => Err(NoAnswer::NetworkDown),
        }
    }
}
