//! What the typed handles have in common: a subscription to one cell, slot or namespace, which
//! keeps the node alive and sends requests under the write timeout.

mod name_watcher;
mod stream;
mod watcher;

use std::pin::{Pin, pin};
use std::sync::Arc;

use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use crate::engine::client::{
    self, CommitResponse, FromResponse, Interest, Permit, View, ViewGuard,
};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, KeyState, RequestBody, StateQuery};
use crate::engine::state_machine::{CellName, Op, Proposal, Record, Reply, WatchKey};
use crate::id::{GroupId, Version};
use crate::node::Network;

pub(crate) use name_watcher::NameWatcher;
pub(crate) use stream::{impl_stream, poll_cooperatively};
pub(crate) use watcher::KeyWatcher;

/// A handle's subscription to one watch key. It keeps the key's view and the node alive.
pub(crate) struct Subscription {
    // Field order matters: the guard must be dropped before the node can shut down.
    guard: ViewGuard,
    network: Network,
}

impl Subscription {
    pub(crate) fn new(network: &Network, key: WatchKey) -> Self {
        Self::named(network, key, None)
    }

    /// Subscribes to `key`. `name` is set for cells.
    pub(crate) fn named(network: &Network, key: WatchKey, name: Option<CellName>) -> Self {
        Self::open(network, key, name, Interest::Updates)
    }

    /// Shares the view of `key` with this node's other callers, without subscribing at a voter.
    pub(crate) fn local(network: &Network, key: WatchKey, name: Option<CellName>) -> Self {
        Self::open(network, key, name, Interest::Local)
    }

    fn open(network: &Network, key: WatchKey, name: Option<CellName>, interest: Interest) -> Self {
        Self {
            guard: network.client().open_view(key, name, interest),
            network: network.clone(),
        }
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    pub(crate) fn group(&self) -> GroupId {
        self.view().key.group
    }

    pub(crate) fn view(&self) -> &Arc<View> {
        self.guard.view()
    }

    /// Ensures that later reads on this node are no older than `version`. `record` is the key's
    /// decision, if it has one.
    pub(crate) fn observe_version(&self, version: Version, record: Option<Arc<Record>>) {
        self.view().observe(&KeyState { version, record });
    }

    /// Returns whether the node has stopped.
    pub(crate) fn is_down(&self) -> bool {
        self.network.state_cell().get().has_stopped()
    }

    /// Creates a proposal of `value` with a fresh ID.
    pub(crate) fn proposal(&self, value: Vec<u8>) -> Proposal {
        Proposal {
            id: self.network.proposal_id(&value),
            value: Arc::from(value),
            proposed_at_ms: self.network.clock().now_ms(),
        }
    }

    /// Commits an operation within the write timeout and returns its reply.
    pub(crate) async fn propose(&self, op: Op) -> Result<Reply, RequestError> {
        let CommitResponse { reply, .. } = self.commit(op).await?;
        Ok(reply)
    }

    /// Commits an operation within the write timeout and returns the response as `R`. Unlike
    /// `propose`, it suits operations that the leader may resolve without a commit.
    pub(crate) async fn commit<R: FromResponse>(&self, op: Op) -> Result<R, RequestError> {
        let client = self.network.client();
        let proposal = client.propose(self.group(), op, self.deadline());
        R::from_response(self.run_request(pin!(proposal)).await?)
    }

    /// Runs `send` once a command is admitted: see `Client::admit_command`.
    pub(crate) async fn admit_command<T, F>(
        &self,
        send: impl FnOnce(Permit) -> F + Send + 'static,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let client = self.network.client();
        let admitted = client.admit_command(self.deadline(), send);
        self.run_request(pin!(admitted)).await
    }

    /// Sends a request within the write timeout.
    pub(crate) async fn request<R: FromResponse>(
        &self,
        request: RequestBody,
    ) -> Result<R, RequestError> {
        self.request_until(request, self.deadline()).await
    }

    pub(crate) async fn request_until<R: FromResponse>(
        &self,
        request: RequestBody,
        deadline: Instant,
    ) -> Result<R, RequestError> {
        let response = self.network.client().request(request, deadline);
        R::from_response(self.run_request(pin!(response)).await?)
    }

    /// Reads the state with the consistency that `as_of` requires.
    pub(crate) async fn read<R: FromResponse>(
        &self,
        as_of: AsOf,
        query: StateQuery,
    ) -> Result<R, RequestError> {
        self.request(RequestBody::Read { as_of, query }).await
    }

    /// Reads one key of this group within the write timeout: see `client::read_key`.
    pub(crate) async fn read_key(
        &self,
        key: &WatchKey,
        as_of: AsOf,
    ) -> Result<KeyState, RequestError> {
        let name = self.view().name.as_ref();
        let read = client::read_key(self.network.client(), key, name, as_of, self.deadline());
        self.run_request(pin!(read)).await
    }

    /// Reads state that is at least as new as this node's view of the key (a monotonic read).
    pub(crate) async fn read_monotonic<R: FromResponse>(
        &self,
        query: StateQuery,
    ) -> Result<R, RequestError> {
        let as_of = AsOf::AtLeast(self.view().cached_version());
        self.read(as_of, query).await
    }

    /// Returns when the write timeout of a call that starts now ends.
    pub(crate) fn deadline(&self) -> Instant {
        self.network.deadline()
    }

    /// Runs `request` unless the node shuts down. It is borrowed because an `async fn` stores a
    /// future that it takes by value twice, and every caller up the stack copies all of that.
    pub(crate) async fn run_request<R>(
        &self,
        request: Pin<&mut impl Future<Output = Result<R, RequestError>>>,
    ) -> Result<R, RequestError> {
        if self.is_down() {
            return fail_cooperatively(RequestError::NetworkDown).await;
        }
        self.unless_down(request).await?
    }

    /// Works like [`unless_down`](Self::unless_down) for a wait that only the voters can end, and
    /// that therefore also fails if they reject this node.
    pub(crate) async fn unless_refused<O>(
        &self,
        wait: impl Future<Output = O>,
    ) -> Result<O, RequestError> {
        tokio::select! {
            biased;
            output = self.unless_down(wait) => output,
            refusal = self.network.state_cell().wait_for_refusal() => Err(refusal),
        }
    }

    /// Waits until the slot to which this subscribes is decided.
    pub(crate) async fn wait_for_record(&self) -> Result<&Arc<Record>, RequestError> {
        // A voter that is refused still has the values on its disk.
        self.unless_down(self.view().load()).await?;
        self.unless_refused(self.view().wait_for_record()).await
    }

    /// Runs `work`, but fails if the node shuts down first or its ticket does not permit watching
    /// the key.
    pub(crate) async fn unless_down<O>(
        &self,
        work: impl Future<Output = O>,
    ) -> Result<O, RequestError> {
        if let Some(denied) = self.view().denied {
            return fail_cooperatively(RequestError::Denied(denied)).await;
        }

        tokio::select! {
            biased;
            output = work => return Ok(output),
            () = self.network.stop_token().cancelled() => {}
        }
        fail_cooperatively(RequestError::NetworkDown).await
    }
}

/// Returns an error that needs no wait and that every later call gets too.
///
/// It spends the task's cooperative budget, as tokio's closed channels do. A loop that ignores the
/// error would otherwise never yield, and keep its runtime from shutting down.
pub(crate) async fn fail_cooperatively<T, E>(error: E) -> Result<T, E> {
    consume_budget().await;
    Err(error)
}
