//! The client that every node's handles use to propose, read and watch. It limits the requests in
//! flight, finds the leader, retries with exponential backoff and hedges requests to unresponsive
//! voters. Retries are safe because commands are idempotent.
//!
//! ```text
//! Once, OnceMap, Tasks, Jobs -> Client -> admission -> the local server, on a voter
//!                                                   -> a remote voter, on an observer
//! Subscriber -> Views -> View: the cached state of each key that has a handle
//! ```
//!
//! Start reading at `Client::propose` for writes, and at `Client::request` for everything else.
//!
//! Both return a boxed future. The body of an `async fn` is compiled in the crate that awaits it,
//! so every service would otherwise compile the client, and through it the server, a second time.

mod abandoned_claims;
mod admission;
mod contention;
mod hedge;
mod known_level;
mod own_writes;
mod pending_loads;
mod recent_cells;
mod response;
mod source;
mod subscriber;
mod trial_read;
mod type_warnings;
mod view;
mod views;
mod without_quorum;
mod write;

use std::collections::BTreeSet;
use std::future::ready;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub(crate) use abandoned_claims::AbandonedClaims;
pub(crate) use admission::{Call, Permit};
pub(crate) use contention::{Contention, LineFor, PendingRelease};
pub(crate) use known_level::KnownLevel;
#[cfg(feature = "jobs")]
pub(crate) use response::JobStepResponse;
pub(crate) use response::{
    AcquireResponse, CellsResponse, CommitResponse, CountResponse, FromResponse, LeasePageResponse,
    MembersResponse, OtherTypesResponse, ReadIndexResponse, RenewResponse, SlotsResponse,
};
pub(crate) use type_warnings::TypeChecks;
pub(crate) use view::View;
pub(crate) use views::{Interest, ViewGuard};
pub(crate) use without_quorum::{read_key, watch_if_overdue};

use admission::{Admission, Demand, Lane};
use hedge::Hedging;
use subscriber::Subscriber;
use view::ViewContext;
use views::Views;
use write::FirstAttempt;

use crate::backoff::Backoff;
use crate::engine::node_state::{DISK_FULL, RequestError, State, StateCell};
use crate::engine::peer::{
    Denied, FrameStream, Links, Permission, knows_other_cluster, wait_for_voter_link,
};
use crate::engine::protocol::{
    AsOf, HOPS_MAX, KeyState, LEVEL_TOO_LOW, MembersRequest, Request, RequestBody, Response,
    StateQuery,
};
use crate::engine::raft::StreamKind;
use crate::engine::server::{
    BackupPages, RequestQueue, STEP_TIMEOUT, Server, authorize_key, authorize_request,
};
use crate::engine::state_machine::{CellName, Command, Op, WatchKey};
use crate::engine::storage::StorageError;
use crate::executor::{boxed_in_runtime, in_runtime};
use crate::id::{GroupId, NodeId};
use crate::metrics::NodeMetrics;
use crate::sync::lock;

/// The backoff between rounds over all voters. A new connection cuts it short.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(160));

/// The factor by which `ROUND_BACKOFF` grows while this node has no quorum and requests wait for
/// admission.
const OUTAGE_BACKOFF_FACTOR: u32 = 8;

/// The timeout of a request's first attempt. It doubles after each attempt that runs into it, so
/// that a slow cluster completes the request eventually.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a command is retried while the cluster's feature level is too low for it. A new cluster
/// raises its level shortly after its first election, and a leader of 0.1.8 refuses until then.
const LEVEL_RAISE_TIMEOUT: Duration = Duration::from_secs(3);

/// The client of one node, which all of its handles share.
pub struct Client {
    links: Arc<Links>,
    state: Arc<StateCell>,

    admission: Arc<Admission>,
    requests: Arc<RequestQueue>,
    hedging: Hedging,

    /// The local server, if this node is a voter.
    server: Option<Arc<Server>>,
    views: Arc<Views>,

    /// The last known leader.
    leader: Mutex<Option<NodeId>>,
    /// Why a voter last refused a request of this node.
    last_refusal: Mutex<Option<String>>,
    known_level: KnownLevel,

    pub(crate) metrics: Arc<NodeMetrics>,
    pub(crate) abandoned_claims: AbandonedClaims,
    pub(crate) type_checks: TypeChecks,
    pub(crate) recent_cells: recent_cells::RecentCells,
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
        let requests = server.as_ref().map(|server| server.requests().clone());
        let admission = Admission::new(
            links.context.clone(),
            state.clone(),
            server.is_some(),
            metrics.clone(),
        );

        let client = Arc::new(Self {
            hedging: Hedging::new(links.clone()),
            requests: requests.unwrap_or_else(|| RequestQueue::new(links.clone())),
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
            leader: Mutex::default(),
            last_refusal: Mutex::default(),
            known_level: Default::default(),
            metrics,
            abandoned_claims: AbandonedClaims::default(),
            type_checks: TypeChecks::default(),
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

    pub(crate) fn for_each_view(&self, visit: impl FnMut(&View)) {
        self.views.for_each(visit);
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
        mut permit: Permit,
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

        let response = write::write(self, command, &permit).await;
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
        self.admit_and_send(body, deadline).boxed()
    }

    async fn admit_and_send(
        self: &Arc<Self>,
        body: RequestBody,
        deadline: Instant,
    ) -> Result<Response, RequestError> {
        // The command is decoded only to authorize it against a ticket. The voters report
        // validation errors.
        let has_ticket = self.links.access().scope().is_some();
        let command = if has_ticket {
            body.validate().ok().flatten()
        } else {
            None
        };
        self.authorize(&body, command.as_ref())?;

        if let Some(server) = &self.server
            && let Some(response) = server.read_in_memory(&body)
        {
            return Ok(response);
        }

        let client = self.clone();
        let Some(lane) = self.lane_of(&body) else {
            let send = async move { client.send_until(&body, None, deadline, || false).await };
            return boxed_in_runtime(self.admission.run_exempt(deadline, send)).await?;
        };

        let demand = Demand::of_query(&body);
        let send = move |mut permit: Permit| async move {
            let response = client.send(&body, None, &permit).await;
            permit.record(&response);
            response
        };

        let admitted = self.admission.run(lane, demand, deadline, send);
        let response = in_runtime(pin!(admitted)).await.flatten();

        // After a response, the call's next requests count as begun work. After a failure, they
        // wait as new work again, unless the call runs under `Call::begun` or in a user's closure.
        Call::set_begun(response.is_ok());
        response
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

    /// Checks a request against this node's ticket. `command` is the decoded command of a commit.
    fn authorize(&self, body: &RequestBody, command: Option<&Command>) -> Result<(), RequestError> {
        match self.links.access().scope() {
            Some(scope) => authorize_request(body, command, scope).map_err(RequestError::Denied),
            None => Ok(()),
        }
    }

    /// Sends an authorized and admitted request, whose `first` attempt may have begun.
    fn send<'a>(
        &'a self,
        body: &'a RequestBody,
        first: Option<FirstAttempt<'a>>,
        permit: &'a Permit,
    ) -> impl Future<Output = Result<Response, RequestError>> {
        self.send_until(body, first, permit.deadline, || permit.is_abandoned())
    }

    /// Sends a request with retries, and fails it at `deadline`.
    async fn send_until(
        &self,
        body: &RequestBody,
        first: Option<FirstAttempt<'_>>,
        deadline: Instant,
        is_abandoned: impl Fn() -> bool + Send,
    ) -> Result<Response, RequestError> {
        let confirmed = async {
            let response = self
                .request_with_retry(body, first, deadline, is_abandoned)
                .await?;
            if self.needs_barrier(body, &response) {
                let barrier = &RequestBody::ReadIndex;
                (self
                    .request_with_retry(barrier, None, deadline, || false)
                    .boxed())
                .await?;
            }
            Ok(response)
        };

        let response = timeout_at(deadline, confirmed.boxed()).await;
        response.unwrap_or_else(|_| Err(self.timeout_error()))
    }

    /// Returns whether `response` counts only once a read barrier has passed. Its voter may have
    /// served it without a quorum, and without knowing of the other cluster that this node has met.
    fn needs_barrier(&self, body: &RequestBody, response: &Response) -> bool {
        let RequestBody::Read { as_of, .. } = body else {
            return false;
        };
        *as_of == AsOf::Now && response.has_record() && knows_other_cluster(&self.links)
    }

    /// Waits for `backoff`, or until a change in the connections makes a retry worthwhile.
    async fn wait_for_next_round(&self, body: &RequestBody, backoff: Duration) {
        // A membership change makes the leader dial voters. If those connections cut the backoff
        // short, two concurrent changes would keep each other retrying in a busy loop.
        if matches!(body, RequestBody::Members(MembersRequest::Set(_))) {
            sleep(backoff).await;
        } else if !self.state.get().has_quorum() && self.admission.has_backlog() {
            // A whole window of requests is retrying through an outage, so each retries less
            // often until the quorum is back.
            let recovered = self.state.wait_until(State::has_quorum);
            let _ = timeout(OUTAGE_BACKOFF_FACTOR * backoff, recovered).await;
        } else {
            let _ = timeout(backoff, self.links.changes().changed()).await;
        }
    }

    /// Tries the voters in rounds. If one is unresponsive, the request is hedged to the next while
    /// the first stays in flight. Every attempt carries the same command, which takes effect at
    /// most once. No attempt starts once the caller has abandoned the request.
    async fn request_with_retry(
        &self,
        body: &RequestBody,
        first: Option<FirstAttempt<'_>>,
        deadline: Instant,
        is_abandoned: impl Fn() -> bool,
    ) -> Result<Response, RequestError> {
        let mut in_flight = FuturesUnordered::new();
        let mut pending_voters = BTreeSet::new();
        let mut backoff = ROUND_BACKOFF;
        let mut attempt_timeout = first_attempt_timeout(body);
        let mut level_too_low_since = None;

        // An attempt that `write` has already sent becomes the first of the first round.
        let (round, mut already_sent) = match first {
            Some(attempt) => (attempt.round, Some((attempt.sent_at, attempt.response))),
            None => (self.candidate_voters(body).await, None),
        };
        let mut round = round.into_iter();

        loop {
            if already_sent.is_none() && is_abandoned() {
                return Err(RequestError::NO_RESPONSE);
            }

            // Skip voters that still have an attempt in flight. `None` ends the round.
            let next = round.find(|voter| pending_voters.insert(*voter));
            let (sent_at, sent_response) = already_sent.take().unzip();
            let sent_at = sent_at.unwrap_or_else(Instant::now);
            if let Some(voter) = next {
                in_flight.push(async move {
                    let deadline = deadline.min(sent_at + attempt_timeout);
                    let response = match sent_response {
                        Some(pending) => response_by(deadline, pending).await,
                        None => {
                            response_by(deadline, self.send_to_voter(voter, body, None, deadline))
                                .await
                        }
                    };
                    let exceeded_timeout = (Instant::now() >= deadline).then_some(attempt_timeout);
                    (voter, response, exceeded_timeout)
                });
            }

            // Wait until any attempt ends or another is due. Within a round, that is when this
            // voter is late. After its last voter, it is when the backoff has passed.
            let next_attempt_due = async {
                match next {
                    Some(voter) => self.hedging.wait(voter, body, sent_at, deadline).await,
                    None => {
                        let delay = self.links.context.next_jittered(&mut backoff);
                        self.wait_for_next_round(body, delay).await;
                    }
                }
            };
            let (voter, response) = tokio::select! {
                Some((voter, response, exceeded_timeout)) = in_flight.next() => {
                    pending_voters.remove(&voter);
                    if let Some(exceeded) = exceeded_timeout {
                        attempt_timeout = attempt_timeout.max(2 * exceeded);
                    }
                    (voter, response)
                }
                () = next_attempt_due => {
                    if next.is_none() {
                        round = self.candidate_voters(body).await.into_iter();
                    }
                    continue;
                }
            };

            match response {
                Response::Redirect { leader } => *lock(&self.leader) = leader,
                Response::Indeterminate => {
                    backoff = ROUND_BACKOFF;
                    // The leader may have changed. End this round, whose next voter may be the dead
                    // leader.
                    if self.forwards_to_leader(body) {
                        round = Vec::new().into_iter();
                    }
                }
                Response::Refused { reason } if awaits_raise(&reason, &mut level_too_low_since) => {
                }
                Response::Refused { reason } if reason == DISK_FULL => {
                    return first_admitted(in_flight.map(|(_, other, _)| other)).await;
                }
                Response::Refused { reason } => {
                    self.report_refusal(reason.clone());
                    return Err(RequestError::Refused(reason.into()));
                }
                response => {
                    if let RequestBody::Commit(_) = body {
                        self.record_commit(voter, &response);
                    }
                    return Ok(response);
                }
            }
        }
    }

    /// Records that `voter` has served a command.
    fn record_commit(&self, voter: NodeId, response: &Response) {
        if let Response::Committed { leader, .. } = response {
            *lock(&self.leader) = Some(*leader);
        }
        self.hedging.record_commit(voter);
    }

    /// Records a refusal for the status, and logs it unless it repeats the last one.
    fn report_refusal(&self, reason: String) {
        let previous = lock(&self.last_refusal).replace(reason.clone());
        if previous.as_ref() != Some(&reason) {
            tracing::warn!(reason, "a voter refused a request; retrying will not help");
        }
    }

    /// Returns why a voter last refused a request of this node.
    pub(crate) fn last_refusal(&self) -> Option<String> {
        lock(&self.last_refusal).clone()
    }

    /// Returns whether this node is a voter that can take `body` to the leader itself. That
    /// excludes reads: they use its own state, which may lag, for example while its disk is
    /// stalled.
    fn forwards_to_leader(&self, body: &RequestBody) -> bool {
        let has_leader = |server: &Arc<Server>| server.leader_contact().borrow().leader.is_some();
        !matches!(body, RequestBody::Read { .. }) && self.server.as_ref().is_some_and(has_leader)
    }

    /// Returns the voters to try in one round: the local one, then the leader, then the others.
    async fn candidate_voters(&self, body: &RequestBody) -> Vec<NodeId> {
        let local_id = self.links.local.id();
        if self.forwards_to_leader(body) {
            return vec![local_id];
        }

        if self.server.is_none() {
            wait_for_voter_link(&self.links).await;
        }

        let mut voters = self.links.linked_voters();
        let leader = *lock(&self.leader);
        voters.sort_by_key(|voter| Some(*voter) != leader);
        if self.server.is_some() {
            voters.insert(0, local_id);
        }

        voters
    }

    /// Makes one attempt, whose `deadline` the caller enforces. `command` is the decoded `body`.
    async fn send_to_voter(
        &self,
        voter: NodeId,
        body: &RequestBody,
        command: Option<Command>,
        deadline: Instant,
    ) -> Response {
        let is_local = self.is_voter() && voter == self.links.local.id();
        match (&self.server, command) {
            (Some(server), Some(decoded)) if is_local => {
                server
                    .handle_command(body.clone(), decoded, deadline)
                    .boxed()
                    .await
            }
            (Some(server), None) if is_local => server.handle(body.clone(), deadline).boxed().await,
            (_, decoded) => {
                let request = Request::new(body.clone(), HOPS_MAX, deadline);
                let proposal = decoded.as_ref().and_then(|it| it.op.proposal());
                self.requests.send(voter, &request, proposal).await
            }
        }
    }

    /// Waits until the node's thread has run a task, or has ended.
    #[cfg(feature = "cli")]
    pub async fn ping_node_thread(&self) {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.links.context.spawn(async move { _ = tx.send(()) });
        let _ = rx.await;
    }

    /// Returns how many commands this node may currently have in flight.
    #[cfg(feature = "cli")]
    pub fn window(&self) -> usize {
        self.metrics.admission_window.get() as usize
    }

    /// Returns this node's server, if it is a voter.
    #[cfg(feature = "cli")]
    pub fn local_server(&self) -> Option<&Arc<Server>> {
        self.server.as_ref()
    }

    /// Starts a backup of the local state, if this node is a voter.
    pub(crate) async fn local_backup(&self) -> Option<Result<BackupPages, StorageError>> {
        self.server.as_ref()?.backup().await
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
        let mut changes = self.links.changes();
        let has_untried = || {
            let mut linked = self.links.linked_voters().into_iter();
            linked.any(|voter| !tried.contains(&voter))
        };
        let connecting = async { while !has_untried() && changes.changed().await.is_ok() {} };
        let _ = timeout(FIRST_ATTEMPT_TIMEOUT, connecting).await;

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
        *lock(&self.leader)
    }
}

fn first_attempt_timeout(body: &RequestBody) -> Duration {
    FIRST_ATTEMPT_TIMEOUT + hedge::slow_link_time(body)
}

/// Waits for the other attempts of a command that a full cluster has refused, because a hedged one
/// may have been admitted.
async fn first_admitted(responses: impl Stream<Item = Response>) -> Result<Response, RequestError> {
    let is_admitted =
        |it: &Response| matches!(it, Response::Committed { .. } | Response::Leases(_));
    let mut admitted = pin!(responses.filter(|it| ready(is_admitted(it))));
    admitted.next().await.ok_or(RequestError::DiskFull)
}

/// Returns whether a refusal is for a feature level that may be about to rise. `since` keeps the
/// time of the request's first such refusal.
fn awaits_raise(reason: &str, since: &mut Option<Instant>) -> bool {
    reason == LEVEL_TOO_LOW
        && since.get_or_insert_with(Instant::now).elapsed() < LEVEL_RAISE_TIMEOUT
}

/// Waits for an attempt's response. If `deadline` passes first, the outcome is unknown.
async fn response_by(deadline: Instant, response: impl Future<Output = Response>) -> Response {
    let response = timeout_at(deadline, response).await;
    response.unwrap_or(Response::Indeterminate)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::AtMost;
    use crate::node::tests::machines::SimCluster;

    #[tokio::test(start_paused = true)]
    async fn new_connection_ends_the_backoff_except_for_a_membership_change() {
        const BACKOFF: Duration = Duration::from_secs(60);
        let mut cluster = SimCluster::voters(1, "abc").await;
        let node = cluster.nodes[&'a'].clone();
        let wait = async |request| {
            let start = Instant::now();
            let body = RequestBody::Members(request);
            node.client().wait_for_next_round(&body, BACKOFF).await;
            start.elapsed()
        };
        let (list, change, _) = tokio::join!(
            wait(MembersRequest::List),
            wait(MembersRequest::Set(AtMost::new(Vec::new()))),
            cluster.start('d', "abd")
        );
        assert!(list < BACKOFF, "{list:?}");
        assert_eq!(change, BACKOFF);
    }
}
