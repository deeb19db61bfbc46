//! The server side of a voter: handles requests and watches from its own process and from other
//! nodes.
//!
//! ```text
//! request -> Server::handle -> route -> local leader  -> tasks, jobs, leases -> Raft
//!                                    -> remote leader -> forward
//! read    -> read_index (ReadIndex) -> state
//! watch   -> watch::session <- watch::registry <- applied entries
//! ```
//!
//! Start reading at `Server::handle`.

mod backpressure;
mod backup;
mod disk_reads;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod health;
mod incoming;
pub(crate) mod leader;
mod leader_contact;
mod peer_streams;
mod permissions;
mod read_index;
mod reads;
mod request_batch;
mod request_queue;
mod request_stream;
mod room;
mod route;
mod stall;
#[cfg(test)]
mod tests;
pub(crate) mod tickets;
mod watch;
mod without_quorum;

use std::future::pending;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

pub(crate) use backup::{BackupHead, BackupPages, BackupPiece, start_backup};
pub(crate) use health::{
    DiskHealthReport, DiskHealthRequest, HealthRequest, PROBE_TIMEOUT, disk_health_report,
};
pub use leader::liveness::{HEARTBEAT_INTERVAL_MS, LIVENESS_TIMEOUT_MS};
pub(crate) use leader_contact::LeaderContact;
pub(crate) use permissions::{authorize_key, authorize_request};
pub(crate) use request_queue::RequestQueue;
pub(crate) use watch::session::WatchSession;

use disk_reads::DiskReads;
use leader::Leader;
use leader::cluster_clock::ClusterClock;
use leader::expiry::{self, SweepSignals};
use peer_streams::PeerStreams;
use read_index::ReadLoop;
use room::RoomGate;
use route::{Route, ValidatedRequest};
use watch::registry::Watches;

use crate::clock::Clock;
use crate::engine::peer::{Links, Member, Peer};
use crate::engine::protocol::{
    AsOf, HOPS_MAX, KeyState, Request, RequestBody, Response, StateQuery,
};
use crate::engine::raft::progress::known_commit_index;
use crate::engine::raft::{AppliedChange, ApplyListener, BlockingPool, Raft};
use crate::engine::state_machine::{Command, WatchKey, level};
use crate::engine::storage::{NotInMemory, RowsInMemory, StorageError, VoterState};
use crate::id::{GroupId, NodeId};
use crate::limits::{JobRules, Limits};
use crate::metrics::NodeMetrics;

/// How long a healthy voter may take for a step that needs no quorum. It is the delay before a
/// request is hedged, and bounds short waits such as a clock reading. A client's attempt stays open
/// for longer: see the client's `FIRST_ATTEMPT_TIMEOUT`.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The deadline of the requests that a node makes on its own behalf and that need a quorum. It
/// allows for several slow round trips and fsyncs; a change of leader ends them earlier.
pub const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);

/// The log target of the audit log, which records who performed each operator action.
pub const AUDIT_TARGET: &str = "raft_once::history";

/// The log target of leader changes, which `once serve` shows by default.
pub const LEADER_CHANGES_TARGET: &str = "raft_once::leader";

/// The cap on the timeout that another node may request.
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The request handler of one voter.
pub struct Server {
    local_id: NodeId,
    links: Arc<Links>,
    pub(crate) requests: Arc<RequestQueue>,

    pub(crate) state: VoterState,
    /// Runs work that may block on the disk.
    pub(crate) blocking: BlockingPool,
    pub(crate) disk_reads: DiskReads,

    /// The round-trip time to the nearest quorum, as last measured.
    pub(crate) round_trip: Mutex<Option<Duration>>,
    /// Empty until this voter has joined a cluster.
    voter: OnceLock<RunningVoter>,

    watches: Watches,
    watch_streams: PeerStreams,
    request_streams: PeerStreams,
    backup_permits: Semaphore,
    room: RoomGate,

    leader_contact: tokio::sync::watch::Sender<LeaderContact>,
    /// Signals that a task of any namespace may have changed.
    pub(crate) task_changes: tokio::sync::watch::Sender<()>,
    sweep: SweepSignals,
    /// Limits how many first uses of tickets are being recorded concurrently.
    ticket_record_permits: Arc<Semaphore>,

    limits: Limits,
    metrics: Arc<NodeMetrics>,
    clock: Clock,
    job_rules: JobRules,
    #[cfg(test)]
    pub(crate) rate: tests::service_rate::ServiceRate,
}

/// The parts of a server that exist only once its voter has joined a cluster.
struct RunningVoter {
    leader: Leader,
    raft: Arc<Raft>,
    reads: ReadLoop,
}

impl Server {
    pub(crate) fn new(
        links: Arc<Links>,
        state: VoterState,
        blocking: BlockingPool,
        limits: Limits,
        metrics: Arc<NodeMetrics>,
        clock: Clock,
        job_rules: JobRules,
    ) -> Arc<Self> {
        let server = Self {
            local_id: links.local.id(),
            requests: RequestQueue::new(links.clone()),
            links,
            disk_reads: DiskReads::new(state.clone(), blocking.clone()),
            round_trip: Mutex::default(),
            state,
            blocking,
            voter: OnceLock::new(),
            watches: Watches::new(
                limits
                    .subscriptions_max
                    .max(limits.subscriptions_per_observer_max),
                metrics.clone(),
            ),
            watch_streams: PeerStreams::default(),
            request_streams: PeerStreams::default(),
            backup_permits: Semaphore::new(backup::BACKUPS_MAX),
            room: RoomGate::default(),
            leader_contact: Default::default(),
            task_changes: Default::default(),
            sweep: SweepSignals::default(),
            ticket_record_permits: Arc::new(Semaphore::new(tickets::CONCURRENT_RECORDINGS_MAX)),
            limits,
            metrics,
            clock,
            job_rules,
            #[cfg(test)]
            rate: Default::default(),
        };

        server.sync_feature_level();
        Arc::new(server)
    }

    /// Makes the connection layer require the feature level that this voter has applied.
    fn sync_feature_level(&self) {
        // A voter whose state cannot be read is about to stop.
        if let Ok(Ok(level)) = self.state.read().map(|rows| level::get(&rows)) {
            self.links.require_level(level);
        }
    }

    /// Attaches the Raft instance once this voter has joined a cluster, and starts the background
    /// tasks.
    pub(crate) fn join(self: &Arc<Self>, raft: Arc<Raft>) {
        let this = Arc::downgrade(self);
        let (reads, read_task) = ReadLoop::new(move || {
            let this = this.upgrade();
            async move { this?.request_read_index().await }
        });

        let leader = Leader {
            local_id: self.local_id,
            raft: raft.clone(),
            links: self.links.clone(),
            state: self.state.clone(),
            liveness: Default::default(),
            lease_turns: Default::default(),
            reservation_quota: Default::default(),
            clock: ClusterClock::new(self.clock.clone()),
            job_rules: self.job_rules.clone(),
            raising_to_floor: Default::default(),
        };

        let voter = RunningVoter {
            leader,
            raft: raft.clone(),
            reads,
        };
        assert!(
            self.voter.set(voter).is_ok(),
            "a voter joins a cluster only once"
        );

        let context = &self.links.context;
        let server = || Arc::downgrade(self);
        let (stall_tx, is_stalled) = tokio::sync::watch::channel(false);
        context.spawn(read_task);
        context.spawn(leader::cluster_clock::run_clock_sync(server()));
        context.spawn(leader::liveness_monitor::run_liveness_monitor(server()));
        context.spawn(stall::run_stall_monitor(server(), stall_tx));
        context.spawn(expiry::run_sweep(server()));
        context.spawn(room::run_room_monitor(server()));
        context.spawn(leader_contact::run_contact_monitor(
            raft,
            self.local_id,
            self.links.clone(),
            is_stalled,
            self.leader_contact.clone(),
            self.metrics.clone(),
        ));
    }

    /// Starts raising the cluster's feature level to the floor, unless it is there.
    pub(crate) fn start_raise_to_floor(self: &Arc<Self>) {
        let raising = leader::members::run_raise_to_floor(self.clone());
        self.links.context.spawn(raising);
    }

    pub(crate) fn raft(&self) -> Option<&Arc<Raft>> {
        self.voter.get().map(|voter| &voter.raft)
    }

    /// Returns the voters in this voter's latest membership.
    fn voters(&self) -> Vec<Member> {
        let Some(raft) = self.raft() else {
            return Vec::new();
        };
        let members = raft.members();
        members.target_voters().cloned().collect()
    }

    pub(crate) fn leader_contact(&self) -> tokio::sync::watch::Receiver<LeaderContact> {
        self.leader_contact.subscribe()
    }

    /// Handles a request from this node's own client, forwarding it if necessary.
    pub(crate) async fn handle(&self, body: RequestBody, deadline: Instant) -> Response {
        match body.validate() {
            Err(reason) => Response::refused(reason),
            Ok(command) => {
                self.dispatch(ValidatedRequest::local(body, command, deadline))
                    .await
            }
        }
    }

    /// Serves a stale read of this node's own client if that needs no wait.
    pub(crate) fn read_in_memory(&self, body: &RequestBody) -> Option<Response> {
        let RequestBody::Read {
            as_of: AsOf::AtLeast(version),
            query,
        } = body
        else {
            return None;
        };
        body.validate().ok()?;

        // Give up if this voter has not applied `version` yet, or if a row is only on disk.
        self.wait_until_applied(version.as_u64()).now_or_never()??;
        self.disk_reads.execute_in_memory(query)
    }

    /// Works like [`handle`](Self::handle) for a command that the caller has just encoded as
    /// `body`. The caller enforces `deadline`.
    pub(crate) async fn handle_command(
        &self,
        body: RequestBody,
        command: Command,
        deadline: Instant,
    ) -> Response {
        let Some(voter) = self.voter.get() else {
            return Response::Redirect { leader: None };
        };

        // A handle has validated its slot write, and doing so again would hash the value twice.
        if !command.op.is_slot_write()
            && let Err(reason) = body.validate()
        {
            return Response::refused(reason);
        }

        let request = ValidatedRequest::local(body, Some(command), deadline);
        Route::new(self, voter)
            .serve(request, pending::<()>())
            .await
    }

    /// Serves clock readings and reads on this voter, and routes all other requests to the leader.
    async fn dispatch(&self, validated: ValidatedRequest) -> Response {
        if let RequestBody::Clock = validated.body {
            return Response::Clock(self.clock.now_ms());
        }

        let Some(voter) = self.voter.get() else {
            return Response::Redirect { leader: None };
        };

        let RequestBody::Read { as_of, query } = validated.body else {
            let expiry = sleep_until(validated.deadline);
            return Route::new(self, voter).serve(validated, expiry).await;
        };

        // Only reads of other nodes use the simulated CPU, because a voter's own reads mostly run
        // on their caller's thread.
        #[cfg(test)]
        if validated.from.is_some() {
            self.rate.serve().await;
        }
        self.read(voter, as_of, query, validated.deadline)
            .boxed()
            .await
    }

    /// Catches up as far as `as_of` requires, and then executes the query. If either step fails or
    /// misses the deadline, the client is redirected to another voter, unless this one has the
    /// decided value that it asks for.
    async fn read(
        &self,
        voter: &RunningVoter,
        as_of: AsOf,
        query: StateQuery,
        deadline: Instant,
    ) -> Response {
        let catching_up = async {
            match as_of {
                AsOf::Now => self.read_barrier().await.map(drop),
                AsOf::AtLeast(version) => voter.raft.wait_until_applied(version.as_u64()).await,
            }
        };

        let read = async {
            let overdue_at = Instant::now() + without_quorum::BARRIER_DELAY_MAX;
            let overdue = without_quorum::read_decided_if_overdue(self, &query, overdue_at);
            let caught_up = tokio::select! {
                biased;
                caught_up = catching_up => caught_up,
                response = overdue => return Some(response),
            };
            match caught_up {
                // A voter whose disk fails is about to stop.
                Some(()) => self.disk_reads.execute(query).await,
                None => without_quorum::read_decided(self, &query, overdue_at).await,
            }
        };

        let response = timeout_at(deadline, read).await.ok().flatten();
        response.unwrap_or(Response::Redirect { leader: None })
    }

    /// Waits until everything committed before the call is applied here (a read barrier), and
    /// returns the read index.
    pub(crate) async fn read_barrier(&self) -> Option<u64> {
        let index = self.read_index().await?;
        self.wait_until_applied(index).await?;
        Some(index)
    }

    /// Returns an index that covers everything committed before the call, or `None` if no leader
    /// confirms one.
    async fn read_index(&self) -> Option<u64> {
        self.voter.get()?.reads.index().await
    }

    async fn wait_until_applied(&self, index: u64) -> Option<()> {
        self.voter.get()?.raft.wait_until_applied(index).await
    }

    /// Returns whether this voter has applied everything that was committed before the call, or
    /// does so within `grace` plus the latency of the ReadIndex request.
    pub async fn has_caught_up(&self, grace: Duration) -> bool {
        let started_at = Instant::now();

        let Ok(Some(index)) = timeout(QUORUM_TIMEOUT, self.read_index()).await else {
            return false;
        };

        let applied = timeout(grace + started_at.elapsed(), self.wait_until_applied(index)).await;
        applied == Ok(Some(()))
    }

    /// Returns whether this voter has applied `committed` and all that it knows to be committed, or
    /// does so within `grace`. This sends no request, so an overload does not delay it.
    pub(crate) async fn has_applied(&self, committed: u64, grace: Duration) -> bool {
        let Some(raft) = self.raft() else {
            return false;
        };

        let index = committed.max(known_commit_index(raft));
        timeout(grace, self.wait_until_applied(index)).await == Ok(Some(()))
    }

    /// Waits until this voter has a leader and has passed a read barrier.
    pub(crate) async fn wait_until_caught_up(&self) {
        let mut contact = self.leader_contact();
        loop {
            // This cannot fail, because the server owns the sender.
            let _ = contact.wait_for(|contact| contact.leader.is_some()).await;
            if let Ok(Some(_)) = timeout(QUORUM_TIMEOUT, self.read_barrier()).await {
                return;
            }
            sleep(STEP_TIMEOUT).await;
        }
    }

    /// Reads a key from this voter's local state, which may block on the disk.
    pub(crate) fn key_state_blocking(&self, key: &WatchKey) -> Result<KeyState, StorageError> {
        reads::key_state(&self.state.read()?, key)
    }

    /// Reads a key from this voter's local state. Returns `None` if that would need the disk.
    pub(crate) fn key_state_in_memory(
        &self,
        key: &WatchKey,
    ) -> Result<Option<KeyState>, StorageError> {
        let rows = self.state.read()?;
        let state: Result<_, NotInMemory> = reads::key_state(&RowsInMemory(&rows), key);
        // The disk path reports a malformed row properly.
        Ok(state.ok())
    }

    /// Sends a ReadIndex request to the leader.
    async fn request_read_index(&self) -> Option<u64> {
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        match self.handle(RequestBody::ReadIndex, deadline).await {
            Response::ReadIndex(index) => Some(index.as_u64()),
            _ => None,
        }
    }

    /// Decodes and handles another node's request.
    async fn handle_frame(&self, from: &Peer, frame: &[u8]) -> Response {
        match self.validate_frame(from, frame, |_| true) {
            Ok(validated) => self.dispatch(validated).await,
            Err(reason) => Response::Refused { reason },
        }
    }

    /// Decodes, validates and authorizes another node's request, or returns why it is refused.
    fn validate_frame(
        &self,
        from: &Peer,
        frame: &[u8],
        is_allowed: fn(&RequestBody) -> bool,
    ) -> Result<ValidatedRequest, String> {
        let reason = match Request::decode(frame) {
            Ok(request) if is_allowed(&request.body) => return self.validate(from, request),
            Ok(_) => "this kind of request is not allowed on this channel".into(),
            Err(error) => error.to_string(),
        };
        self.metrics.refused_malformed.increment();
        Err(reason)
    }

    /// Validates a decoded request, caps its timeout and hops, and enforces the sender's ticket.
    fn validate(&self, from: &Peer, request: Request) -> Result<ValidatedRequest, String> {
        let request_timeout = Duration::from_millis(request.timeout_ms).min(REQUEST_TIMEOUT_MAX);
        let mut validated = ValidatedRequest {
            command: request.body.validate()?,
            body: request.body,
            hops_left: request.hops_left.min(HOPS_MAX),
            deadline: Instant::now() + request_timeout,
            from: Some(from.id),
            ticket: request.ticket,
        };

        // Only a peer with the secret may forward on behalf of a ticket. A ticket holder always
        // acts under its own.
        if let Some(scope) = &from.scope {
            validated.ticket = Some(scope.ticket_name().to_owned());
            if let Err(reason) = permissions::enforce_scope(&mut validated, scope, from.id) {
                self.metrics.refused_incompatible.increment();
                return Err(reason);
            }
        }

        if let Some(command) = &validated.command {
            self.metrics.proposals_of_others.increment();
            let peer = from.id;
            let hops_left = validated.hops_left;
            tracing::debug!(group = ?command.group, %command, %peer, hops_left, "asked to commit");
        }
        Ok(validated)
    }
}

impl ApplyListener for Server {
    fn on_applied(&self, changes: &[AppliedChange]) {
        let decisions = changes.iter().filter(|change| change.decided.is_some());
        self.metrics.decisions.add(decisions.count() as u64);
        self.metrics.commands_applied.add(changes.len() as u64);

        self.watches.on_applied(changes);
        self.sweep.on_applied(changes);

        let affects_tasks = changes.iter().any(|change| change.group.is_tasks());
        if affects_tasks {
            self.task_changes.send_replace(());
        }

        let affects = |group: GroupId| changes.iter().any(|change| change.group == group);
        if affects(tickets::group()) {
            self.links.close_revoked();
        }
        if affects(GroupId::NETWORK) {
            self.sync_feature_level();
        }
    }

    fn on_snapshot_installed(&self) {
        // A snapshot may have changed any key, task, ticket or the feature level.
        self.watches.invalidate_all();
        self.task_changes.send_replace(());
        self.links.close_revoked();
        self.sync_feature_level();
    }
}
