//! The client that every node's handles use to propose, read and watch. It limits the requests in
//! flight, finds the leader, retries with exponential backoff and hedges requests to unresponsive
//! voters. Retries are safe because commands are idempotent.
//!
//! ```text
//! Once, OnceMap, Tasks, Jobs -> Client -> requests -> the local server, or a remote voter
//!                                      -> views    <- the watch of one voter
//! ```
//!
//! Start reading at `Client::propose` for writes, and at `Client::request` for everything else.
//!
//! Both return a boxed future. The body of an `async fn` is compiled in the crate that awaits it,
//! so every service would otherwise compile the client, and through it the server, a second time.

mod requests;
mod views;
mod without_quorum;

use std::pin::pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

pub(crate) use requests::abandoned_claims::AbandonedClaims;
pub(crate) use requests::admission::{Call, Continuation, Permit};
#[cfg(feature = "jobs")]
pub(crate) use requests::response::JobStepResponse;
pub(crate) use requests::response::{
    AcquireResponse, CellsResponse, CommitResponse, CountResponse, FromResponse, LeasePageResponse,
    MembersResponse, OtherTypesResponse, ReadIndexResponse, RenewResponse, SlotsResponse,
};
pub(crate) use views::table::{Interest, ViewGuard};
pub(crate) use views::view::View;
pub(crate) use without_quorum::{read_key, watch_if_overdue, watch_in_outage};

use requests::admission::{Admission, Demand, Lane};
use requests::recent_cells::RecentCells;
use requests::sender::{FIRST_ATTEMPT_TIMEOUT, Sender};
use requests::{trial_read, write};
use views::subscriber::Subscriber;
use views::table::Views;
use views::view::ViewContext;

use crate::engine::node_state::{RequestError, StateCell};
use crate::engine::peer::{Denied, FrameStream, Links, Permission};
use crate::engine::protocol::{AsOf, KeyState, MembersRequest, RequestBody, Response, StateQuery};
use crate::engine::raft::StreamKind;
use crate::engine::server::{BackupPages, STEP_TIMEOUT, Server, authorize_key, start_backup};
use crate::engine::state_machine::{CellName, Command, Op, WatchKey};
use crate::engine::storage::StorageError;
use crate::executor::{boxed_in_runtime, in_runtime};
use crate::id::{GroupId, NodeId};
use crate::metrics::NodeMetrics;
use crate::sync::lock;

/// The client of one node, which all of its handles share.
pub struct Client {
    links: Arc<Links>,
    state: Arc<StateCell>,

    admission: Arc<Admission>,
    sender: Sender,

    /// The local server, if this node is a voter.
    server: Option<Arc<Server>>,
    views: Arc<Views>,

    pub(crate) metrics: Arc<NodeMetrics>,
    pub(crate) abandoned_claims: AbandonedClaims,
    pub(crate) recent_cells: RecentCells,
}

impl Client {
    /// Creates a node's client, and the task that keeps its views up to date for the lifetime of
    /// the node.
    pub(crate) fn new(
        links: Arc<Links>,
        state: Arc<StateCell>,
        server: Option<Arc<Server>>,
        metrics: Arc<NodeMetrics>,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        let admission = Admission::new(
            links.context.clone(),
            state.clone(),
            server.is_some(),
            metrics.clone(),
        );

        let client = Arc::new(Self {
            sender: Sender::new(
                links.clone(),
                state.clone(),
                server.clone(),
                admission.clone(),
            ),
            views: Views::new(ViewContext {
                server: server.clone(),
                shutdown: links.context.shutdown_token().clone(),
                admission: Some(admission.clone()),
                ..ViewContext::default()
            }),
            admission,
            links,
            state,
            server,
            metrics,
            abandoned_claims: AbandonedClaims::default(),
            recent_cells: Default::default(),
        });

        let subscriber = Subscriber {
            client: client.clone(),
            failed_rounds: 0,
        };
        let trial_reads = trial_read::run_trial_reads(client.clone());
        (client, async {
            tokio::join!(subscriber.run(), trial_reads);
        })
    }

    /// Opens the view of `key` until the returned guard is dropped. `name` is set for cells.
    pub(crate) fn open_view(
        &self,
        key: WatchKey,
        name: Option<CellName>,
        interest: Interest,
    ) -> ViewGuard {
        let scope = self.links.access().scope();
        let denied = scope.and_then(|scope| authorize_key(&key, scope).err());
        if interest == Interest::Updates
            && let Some(denied) = denied
        {
            tracing::warn!(group = ?key.group, "this node may not watch a group: {denied}");
        }

        self.views.open(key, name, denied, interest)
    }

    /// Returns the open views whose keys match, in key order.
    pub(crate) fn views(&self, is_match: impl Fn(&WatchKey) -> bool) -> Vec<Arc<View>> {
        self.views.matching(is_match)
    }

    /// Records what a write has returned about a cell or a whole map.
    pub(crate) fn remember_write(&self, key: WatchKey, state: KeyState) {
        self.views.remember_write(key, state);
    }

    /// Commits a command.
    pub fn propose<'a>(
        self: &'a Arc<Self>,
        group: GroupId,
        op: Op,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response, RequestError>> {
        let client = self.clone();
        Box::pin(async move {
            let demand = Demand::of_op(&op);
            let send =
                move |permit| async move { client.propose_admitted(group, op, permit).await };
            self.admit_demand(demand, deadline, send).await?
        })
    }

    /// Runs `send` once a command is admitted, for a caller that cannot build its command earlier.
    /// An error means that `send` was not called, unless the node's runtime has stopped.
    pub(crate) fn admit_command<T, F>(
        &self,
        deadline: Instant,
        send: impl FnOnce(Permit) -> F + Send + 'static,
    ) -> impl Future<Output = Result<T, RequestError>>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.admit_demand(Demand::of_call(), deadline, send)
    }

    async fn admit_demand<T, F>(
        &self,
        demand: Demand,
        deadline: Instant,
        send: impl FnOnce(Permit) -> F + Send + 'static,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let admitted = self.admission.run(Lane::Commit, demand, deadline, send);
        let output = in_runtime(pin!(admitted)).await?;

        // The command was sent, so the call's next requests count as begun work. That holds even
        // if the command has timed out, because it must then be repeated or undone.
        Call::set_begun(true);
        Ok(output)
    }

    /// Commits a command that has been admitted.
    pub(crate) async fn propose_admitted(
        &self,
        group: GroupId,
        op: Op,
        permit: Permit,
    ) -> Result<Response, RequestError> {
        self.metrics.proposals.increment();

        let command = Command { group, op };
        tracing::debug!(?group, %command, "proposed");

        // Sending consumes the command, so describe it now if the log will need that.
        let is_logged = tracing::enabled!(tracing::Level::DEBUG);
        let description = if is_logged {
            command.to_string()
        } else {
            String::new()
        };

        let response = write::write(&self.sender, command, &permit).await;
        permit.record(&response);

        match &response {
            Ok(response) => {
                self.metrics.proposals_committed.increment();
                if let Response::Committed { reply, leader } = response {
                    let version = reply.version;
                    tracing::debug!(?group, %version, command = %description, %leader, "committed");
                }
            }
            Err(RequestError::Offline(_)) if !permit.is_abandoned() => {
                self.metrics.proposals_unconfirmed.increment();
            }
            Err(_) => {}
        }

        response
    }

    /// Returns whether this node has the cluster secret rather than only a ticket.
    pub(crate) fn has_secret(&self) -> bool {
        self.links.access().secret().is_some()
    }

    /// Reads the state with the consistency that `as_of` requires.
    pub async fn read(
        self: &Arc<Self>,
        as_of: AsOf,
        query: StateQuery,
        deadline: Instant,
    ) -> Result<Response, RequestError> {
        self.request(RequestBody::Read { as_of, query }, deadline)
            .await
    }

    /// Sends a request, retrying until a voter serves it or the deadline passes.
    pub fn request<'a>(
        self: &'a Arc<Self>,
        body: RequestBody,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response, RequestError>> {
        Box::pin(async move {
            // The command is decoded only to authorize it against a ticket. The voters report
            // validation errors.
            let has_ticket = self.links.access().scope().is_some();
            let command = if has_ticket {
                body.validate().ok().flatten()
            } else {
                None
            };
            self.sender.authorize(&body, command.as_ref())?;

            if let Some(server) = &self.server
                && let Some(response) = server.read_in_memory(&body)
            {
                return Ok(response);
            }

            let client = self.clone();
            let Some(lane) = self.lane_of(&body) else {
                let send = async move {
                    client
                        .sender
                        .send_until(&body, None, deadline, || false)
                        .await
                };
                return boxed_in_runtime(self.admission.run_exempt(deadline, send)).await?;
            };

            let demand = Demand::of_query(&body);
            let send = move |permit: Permit| async move {
                let response = client.sender.send(&body, None, &permit).await;
                permit.record(&response);
                response
            };

            let admitted = self.admission.run(lane, demand, deadline, send);
            let response = in_runtime(pin!(admitted)).await.flatten();

            // After a response, the call's next requests count as begun work. After a failure, they
            // wait as new work again, unless the call runs under `Call::begun` or in a user's
            // closure.
            Call::set_begun(response.is_ok());
            response
        })
    }

    /// Returns the lane in which a request needs admission, or `None` if it is exempt.
    fn lane_of(&self, body: &RequestBody) -> Option<Lane> {
        let is_leader = |server: &Arc<Server>| server.raft().is_some_and(|raft| raft.is_leader());
        match body {
            RequestBody::Commit(_) => Some(Lane::Commit),
            RequestBody::Members(MembersRequest::Levels) => Some(Lane::Remote),
            // Trial reads and operators must get through, and make few requests.
            RequestBody::ReadIndex | RequestBody::Clock | RequestBody::Members(_) => None,
            // A stale read needs no quorum. On a voter it is local, and therefore exempt.
            RequestBody::Read { as_of, .. } if *as_of != AsOf::Now => {
                (!self.is_voter()).then_some(Lane::Stale)
            }
            // A read of this voter's own state costs no other node anything. It waits only as a
            // step of a call that goes on to commit.
            RequestBody::Read { .. } if self.is_voter() => Call::is_active().then_some(Lane::Local),
            _ if self.server.as_ref().is_some_and(is_leader) => Some(Lane::Local),
            _ => Some(Lane::Remote),
        }
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.server.is_some()
    }

    /// Describes this node's overload, if calls wait long for admission or are refused.
    pub(crate) fn overload(&self) -> Option<String> {
        self.admission.overload()
    }

    /// Returns the error of a request that runs out of time at this moment.
    pub(crate) fn timeout_error(&self) -> RequestError {
        self.admission.timeout_error()
    }

    /// Returns whether any request waits for admission.
    pub(crate) fn has_backlog(&self) -> bool {
        self.admission.has_backlog()
    }

    /// Returns whether this node has many writes in flight, and has recently found a cell empty.
    pub(crate) fn is_busy_with_new_cells(&self) -> bool {
        self.recent_cells.has_empty() && self.admission.has_many_commands_in_flight()
    }

    /// Returns when a command of this node last got a response.
    pub(crate) fn last_commit_at(&self) -> Option<Instant> {
        self.admission.last_commit_at()
    }

    #[cfg(test)]
    pub(crate) fn set_queued_max(&self, queued_max: usize) {
        self.admission.set_queued_max(queued_max);
    }

    /// Checks that this node's ticket, if it has one, permits writing to a cell or map.
    pub(crate) fn authorize_write(&self, group: GroupId) -> Result<(), Denied> {
        match self.links.access().scope() {
            Some(scope) => scope.allows(Permission::Run, group),
            None => Ok(()),
        }
    }

    /// Returns why a voter last refused a request of this node.
    pub(crate) fn last_refusal(&self) -> Option<String> {
        lock(&self.sender.last_refusal).clone()
    }

    /// Waits until the node's thread has run a task, or has ended.
    pub async fn ping_node_thread(&self) {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.links.context.spawn(async move { _ = tx.send(()) });
        let _ = rx.await;
    }

    /// Returns how many commands this node may currently have in flight.
    pub fn window(&self) -> usize {
        self.metrics.admission_window.get() as usize
    }

    /// Returns this node's server, if it is a voter.
    pub fn local_server(&self) -> Option<&Arc<Server>> {
        self.server.as_ref()
    }

    /// Starts a backup of the local state, if this node is a voter.
    pub(crate) async fn local_backup(&self) -> Option<Result<BackupPages, StorageError>> {
        start_backup(self.server.as_ref()?).await
    }

    /// Opens a backup stream to a random voter, preferring one that is not in `tried`. Returns
    /// `None` if no voter accepts a stream now. A voter may accept the stream and still have no
    /// backup to send.
    pub(crate) async fn open_backup(
        &self,
        tried: &[NodeId],
    ) -> Result<Option<(NodeId, FrameStream)>, Denied> {
        if let Some(scope) = self.links.access().scope() {
            scope.allows_everywhere(Permission::Admin)?;
        }

        // An observer dials its voters one after another, so the next may not be connected yet.
        let has_untried = || {
            let mut linked = self.links.linked_voters().into_iter();
            linked.any(|voter| !tried.contains(&voter))
        };
        let _ = timeout(FIRST_ATTEMPT_TIMEOUT, self.links.wait_until(has_untried)).await;

        let mut voters = self.links.linked_voters();
        voters.sort_by_cached_key(|voter| (tried.contains(voter), self.links.context.random()));

        for voter in voters {
            let open = async {
                let mut stream = self.links.open(voter).await.ok()?;
                stream.send(StreamKind::Backup.encode()).await.ok()?;
                Some(stream)
            };
            if let Ok(Some(stream)) = timeout(STEP_TIMEOUT, open).await {
                return Ok(Some((voter, stream)));
            }
        }

        Ok(None)
    }

    /// Returns the last leader that this observer knows of. Returns `None` on a voter, whose Raft
    /// status is more accurate.
    pub(crate) fn last_known_leader(&self) -> Option<NodeId> {
        if self.is_voter() {
            return None;
        }
        *lock(&self.sender.leader)
    }
}
