//! Raft consensus, built on openraft: replicates commands to a quorum and applies them in log
//! order.
//!
//! ```text
//! server -> Raft::write -> proposals (batch) -> log_store (append, fsync) -> peers (replicate)
//!                                                   quorum -> state_store (apply) -> reply
//! ```
//!
//! Start reading at `Raft::start`. No other module depends on openraft. The timeouts are in
//! `config.rs`. docs/design.md explains the design under "Raft", and docs/testing.md lists the
//! tests that cover each guarantee.

mod background;
mod blocking;
mod config;
mod founding;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod history;
mod leadership;
mod log_filter;
mod log_store;
mod members;
mod membership_reconciler;
mod messages;
mod offline;
pub(crate) mod progress;
mod rejoin;
mod replication;
mod replication_gate;
mod runtime;
mod state_store;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod types;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::impls::ProgressResponder;
use openraft_rt::Instant as _;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::engine::peer::{FrameStream, Links};
use crate::engine::state_machine::Reply;
use crate::engine::storage::{DiskSpace, Log, Pressure, StateReader, StorageError, VoterState};
use crate::id::NodeId;
use crate::sync::lock;

pub(crate) use background::spooled::SpooledFrames;
pub(crate) use blocking::BlockingPool;
pub(crate) use config::{BANDWIDTH_MIN, ELECTION_DURATION, Timing};
pub(crate) use founding::{begin_first_election, write_first_entry};
pub(crate) use history::{
    applied_members_index, committed_members_index, is_member_since, leads_alone_without,
    stored_members,
};
pub(crate) use leadership::check_quorum::LINKED_QUORUM_TIMEOUT;
pub(crate) use members::ChangeError;
pub use members::MembersRefused;
pub(crate) use messages::{FRAME as RAFT_FRAME, StreamKind};
pub(crate) use offline::replay_entire_log;
#[cfg(any(test, feature = "testing"))]
pub(crate) use runtime::seed_elections;
pub(crate) use state_store::{AppliedChange, ApplyListener};
pub(crate) use status::RaftStatus;
pub(crate) use types::{Members, Payload};

use leadership::election::ElectionTimer;
use log_filter::LogFilter;
use log_store::LogStore;
use messages::{RaftRequest, RaftResponse};
use replication::proposals::{QUEUED_MAX, QueuedProposal};
use replication::serve;
use replication_gate::ReplicationGate;
use state_store::StateStore;

type OpenRaft = openraft::Raft<types::Types, StateStore>;

/// How long a leadership transfer waits for the new leader.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The Raft instance of one voter or learner.
pub(crate) struct Raft {
    local_id: NodeId,
    core: OpenRaft,
    state: VoterState,
    /// Other layers may read its statistics, but only Raft writes to it.
    pub(crate) log: Log,

    timing: Timing,
    election: Arc<ElectionTimer>,
    gate: ReplicationGate,
    links: Arc<Links>,

    /// The queue in front of openraft: see `proposals.rs`.
    proposals: mpsc::Sender<QueuedProposal>,
    /// The index of the last applied entry.
    applied: watch::Receiver<u64>,
    /// The commit index in the last message from a leader, which may be beyond this voter's log.
    leader_commit: AtomicU64,
    status: watch::Receiver<RaftStatus>,

    blocking: BlockingPool,
    /// The runtime on which Raft's tasks run.
    runtime: Handle,

    /// Serializes this leader's membership changes.
    membership_lock: tokio::sync::Mutex<()>,
    /// Why this leader has not replaced the empty voters that want to rejoin, by name.
    rejoin_obstacles: Mutex<BTreeMap<String, rejoin::Obstacle>>,

    incoming_pages: background::catch_up::IncomingPages,
    disk_monitor: background::disk_monitor::DiskMonitor,

    history: history::HistoryCheck,
    last_verification: Mutex<Option<background::scrubber::Verification>>,

    /// Canceled when the core has stopped.
    core_stopped: CancellationToken,
    /// Wraps every call into openraft.
    log_filter: LogFilter,
}

/// The dependencies of `Raft::start`.
pub(crate) struct RaftParts {
    pub(crate) local_id: NodeId,
    pub(crate) timing: Timing,
    pub(crate) log: Log,
    pub(crate) state: VoterState,
    pub(crate) links: Arc<Links>,
    /// Weak, because the listener may own the `Raft`.
    pub(crate) listener: Weak<dyn ApplyListener>,
    pub(crate) blocking: BlockingPool,
}

/// The reason why a command was not confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("this voter is not the leader; nothing was written")]
    NotLeader,
    /// The command may have committed, or may commit later. Propose it again to learn the outcome.
    #[error("leadership was lost before the command was confirmed")]
    Indeterminate,
}

/// The reason why Raft failed to start or has stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Raft stopped on this voter: {0}")]
pub(crate) struct RaftStopped(pub(crate) String);

impl RaftStopped {
    fn new(cause: impl ToString) -> Self {
        Self(cause.to_string())
    }
}

impl Raft {
    /// Starts Raft from the state on disk, on the caller's runtime. Without a stored membership it
    /// stays passive until a leader provides one.
    pub(crate) async fn start(parts: RaftParts) -> Result<Arc<Self>, RaftStopped> {
        let RaftParts {
            local_id,
            timing,
            log,
            state,
            links,
            listener,
            blocking,
        } = parts;

        let config = timing
            .to_openraft_config()
            .validate()
            .map_err(RaftStopped::new)?;

        let term = log.vote().map_or(0, |vote| vote.term);
        let election = Arc::new(ElectionTimer::new(timing, term));
        let log_store = LogStore {
            log: log.clone(),
            election: election.clone(),
        };

        let stored = state.applied().map_err(RaftStopped::new)?;
        log_store
            .reconcile_with_state(stored.at)
            .map_err(RaftStopped::new)?;
        let (state_store, applied) = StateStore::new(state.clone(), listener, blocking.clone());

        let gate = ReplicationGate::default();
        let peers = replication::peers::RaftPeerFactory {
            links: links.clone(),
            timing,
            election: election.clone(),
            log_ends: replication::first_append::VoterLogEnds::default(),
            state: state.clone(),
            blocking: blocking.clone(),
            gate: gate.clone(),
        };

        let log_filter = LogFilter::new();
        let core = OpenRaft::new(
            local_id.as_u64(),
            Arc::new(config),
            peers,
            log_store,
            state_store,
        );
        let core = log_filter
            .run(core.boxed())
            .await
            .map_err(RaftStopped::new)?;

        let (status_tx, status) = watch::channel(RaftStatus::default());
        spawn(status::run_status_publisher(core.clone(), status_tx));
        let (proposals, queued_proposals) = mpsc::channel(QUEUED_MAX);

        let this = Arc::new(Self {
            local_id,
            core,
            state,
            log,
            timing,
            election,
            gate,
            links,
            proposals,
            applied,
            leader_commit: AtomicU64::new(0),
            status,
            blocking,
            runtime: Handle::current(),
            membership_lock: tokio::sync::Mutex::default(),
            rejoin_obstacles: Mutex::default(),
            incoming_pages: Default::default(),
            disk_monitor: Default::default(),
            history: history::HistoryCheck::new(stored.at),
            last_verification: Mutex::default(),
            core_stopped: CancellationToken::new(),
            log_filter,
        });

        this.spawn_background_tasks(queued_proposals);
        Ok(this)
    }

    /// Spawns the loops that run beside openraft. They hold weak references, so they do not keep
    /// this voter alive.
    fn spawn_background_tasks(self: &Arc<Self>, queued_proposals: mpsc::Receiver<QueuedProposal>) {
        let weak = || Arc::downgrade(self);
        spawn(self.log_filter.run(status::run_core_monitor(weak())));
        spawn(replication::proposals::run_proposer(
            weak(),
            queued_proposals,
        ));
        spawn(background::snapshots::run_snapshot_policy(weak()));
        spawn(background::snapshots::run_fill_trigger(weak()));
        spawn(background::scrubber::run_scrubber(weak()));
        spawn(background::disk_monitor::run_disk_monitor(weak()));
        spawn(membership_reconciler::run_membership_reconciler(weak()));
        spawn(rejoin::run_automatic_replacement(weak()));
        spawn(leadership::election::run_election_timer(
            weak(),
            self.election.clone(),
        ));
        spawn(leadership::check_quorum::run_check_quorum(
            weak(),
            self.gate.clone(),
            self.timing,
        ));
    }

    /// Calls into openraft. Returns `None` if the core has stopped or stops during the call.
    fn call<'a, T>(
        &self,
        call: impl Future<Output = T> + Send + 'a,
    ) -> impl Future<Output = Option<T>> {
        // openraft's futures are large. Unless their types are erased, the code that drops them is
        // compiled again for every caller.
        let call: BoxFuture<'a, T> = call.boxed();
        let call = self.log_filter.run(call);
        async {
            tokio::select! {
                biased;
                () = self.core_stopped.cancelled() => None,
                output = call => Some(output),
            }
        }
    }

    /// Changes the voter set to `voters`, given as names and addresses. Every new voter must
    /// respond and catch up first. A remaining voter may be unresponsive only if the other
    /// remaining voters form a quorum both before and after the change.
    ///
    /// The call is idempotent: repeat it to learn the outcome.
    pub(crate) async fn set_voters(
        &self,
        voters: &[(String, String)],
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        members::set_voters(self, voters, deadline).await
    }

    /// Replaces a voter that lost its disk with the node that was started under the same name with
    /// an empty disk.
    pub(crate) async fn replace_voter(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        members::replace_voter(self, name, deadline).await
    }

    /// Returns why this leader has not replaced the named voter yet, if an empty one wants to rejoin
    /// in its place.
    pub(crate) fn rejoin_obstacle(&self, name: &str) -> Option<rejoin::Obstacle> {
        lock(&self.rejoin_obstacles).get(name).cloned()
    }

    /// Commits a command if this voter is the leader. Without a quorum it waits indefinitely, so
    /// callers must apply a deadline.
    pub(crate) async fn write(&self, command: Payload) -> Result<Reply, WriteError> {
        let started_at = Instant::now();
        let (responder, completion) = ProgressResponder::complete_only();
        let proposal = QueuedProposal::Awaited(command, responder);

        let commit = async {
            self.proposals.send(proposal).await.ok()?;
            completion.await.ok()
        };
        let outcome = tokio::select! {
            biased;
            result = commit => result,
            () = self.core_stopped.cancelled() => None,
        };

        let outcome = outcome.map(|result| result.map_err(RaftError::APIError));
        let reply = write_result(outcome)?.data;
        self.log.metrics().commit_us.record(started_at.elapsed());
        Ok(reply)
    }

    /// Appends a command if this voter is the leader in `term`, without waiting for it to commit.
    pub(crate) async fn append_in_term(&self, term: u64, command: Payload) {
        let proposal = QueuedProposal::InTerm(command, term);
        // An error means that this voter has stopped.
        let _ = self.proposals.send(proposal).await;
    }

    /// Runs the ReadIndex protocol: returns the index that a voter must apply before it serves a
    /// linearizable read that begins now. Returns `None` if this voter is not the leader.
    pub(crate) async fn read_index(&self) -> Option<u64> {
        let confirm = self.core.get_read_linearizer(ReadPolicy::ReadIndex);
        let confirmed = self.call(confirm).await?.ok()?;
        Some(confirmed.read_log_id().index())
    }

    /// Waits until this voter has applied the log up to `index`. Returns `None` if it stops first.
    pub(crate) async fn wait_until_applied(&self, index: u64) -> Option<()> {
        let mut applied = self.applied.clone();
        applied.wait_for(|applied| *applied >= index).await.ok()?;
        Some(())
    }

    /// Opens a consistent view of the state for a backup. It flushes first if it can, so that the
    /// view does not keep a memtable in memory.
    pub(crate) async fn read_stored(&self) -> Option<StateReader> {
        if !background::snapshots::can_flush(self) {
            return self.state.read().ok();
        }

        self.on_writer(VoterState::read_stored).await.ok()
    }

    /// Runs `work` on the state's writer thread. Fails with `Closed` if that thread has stopped.
    async fn on_writer<T: Send + 'static>(
        &self,
        work: impl FnOnce(&VoterState) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let state = self.state.clone();
        let result = self.blocking.run_on_writer(move || work(&state)).await;
        result.unwrap_or(Err(StorageError::Closed))
    }

    pub(crate) fn last_verification(&self) -> Option<background::scrubber::Verification> {
        *lock(&self.last_verification)
    }

    /// Verifies the rows before a backup, and fails if reading all of them would stop this voter.
    /// Corruption elsewhere in the file is no reason to refuse a backup, because the running voter
    /// may have the last readable copy of the data.
    pub(crate) async fn verify_rows(&self) -> Result<(), StorageError> {
        background::scrubber::verify_rows(self).await
    }

    /// Spools the frames that `next` produces to this voter's disk, for a slow receiver.
    pub(crate) fn spool<E: ToString>(
        &self,
        next: impl FnMut() -> Result<Option<Vec<u8>>, E> + Send + 'static,
    ) -> SpooledFrames {
        SpooledFrames::start(&self.state, &self.blocking, next)
    }

    /// Returns how full this voter's memtable is.
    pub(crate) fn pressure(&self) -> Pressure {
        self.state.pressure()
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> &VoterState {
        &self.state
    }

    /// Returns whether the log is larger than `bytes` plus what may be kept for a follower's
    /// catch-up.
    pub(crate) fn log_exceeds(&self, bytes: u64) -> bool {
        // Every write calls this, and `catch_up_log_bytes` costs a system call, so it is evaluated
        // only if there is an excess.
        let excess = self.log_bytes().saturating_sub(bytes);
        excess > 0 && excess > background::snapshots::catch_up_log_bytes(&self.state)
    }

    /// Returns the size of the log that has not been compacted yet, in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Returns how many bytes are waiting to be written to the log.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.log.queued_bytes()
    }

    /// Returns whether the cluster has a single voter, which is its own quorum.
    fn is_sole_voter(&self) -> bool {
        let status = self.status.borrow();
        status.members.voters.iter().all(|voters| voters.len() == 1)
    }

    /// Returns a value that changes whenever a quorum acknowledges this leader.
    fn quorum_ack_mark(&self) -> Option<impl PartialEq + use<>> {
        self.core.data_metrics().borrow_watched().last_quorum_acked
    }

    /// Returns when a quorum last acknowledged this leader, or `None` if none has yet.
    pub(crate) fn last_quorum_ack(&self) -> Option<Instant> {
        if self.is_sole_voter() {
            return Some(Instant::now());
        }

        let acked_at = self
            .core
            .data_metrics()
            .borrow_watched()
            .last_quorum_acked?;
        Instant::now().checked_sub(acked_at.elapsed())
    }

    /// Handles an encoded Raft RPC from another voter and returns the encoded response.
    pub(crate) async fn handle_request(self: &Arc<Self>, frame: &[u8]) -> Vec<u8> {
        let response = match RaftRequest::decode(frame) {
            Ok(request) => self.call(serve::handle_request(self, request)).await,
            Err(_) => None,
        };

        let response = response.unwrap_or(RaftResponse::Unavailable);
        response.encode()
    }

    /// Serves a leader's AppendEntries stream until it ends.
    pub(crate) async fn serve_appends(self: &Arc<Self>, stream: FrameStream) {
        self.call(serve::serve_appends(self, stream)).await;
    }

    /// Returns the members that lag far behind this leader, with their lag in entries.
    pub(crate) fn lagging_members(&self) -> BTreeMap<NodeId, Option<u64>> {
        members::lagging_members(&self.core)
    }

    /// Returns the last measurement of this voter's disk, or `None` if its free space is unknown.
    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        self.disk_monitor.latest()
    }

    /// Works like [`disk_space`](Self::disk_space), but first waits briefly for a new measurement.
    pub(crate) async fn measure_disk(&self) -> Option<DiskSpace> {
        self.disk_monitor.measure().await
    }

    /// Returns whether this voter's data directory was deleted or moved.
    pub(crate) fn is_data_dir_missing(&self) -> bool {
        self.log.metrics().data_dir_missing.get() > 0
    }

    /// Subscribes to this voter's view of the leader, the term and the membership.
    pub(crate) fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.clone()
    }

    /// Returns the latest membership that this voter knows, which may not be committed yet.
    pub(crate) fn members(&self) -> Arc<Members> {
        self.status.borrow().members.clone()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.status.borrow().leader == Some(self.local_id)
    }

    /// Waits until the core has stopped, which is permanent, and returns the reason.
    pub(crate) async fn wait_until_stopped(&self) -> RaftStopped {
        let mut status = self.status.clone();
        let final_status = status.wait_for(|status| status.stopped.is_some()).await;
        let reason = final_status.ok().and_then(|last| last.stopped.clone());
        RaftStopped(reason.unwrap_or_else(|| "its tasks have ended".into()))
    }

    /// Transfers leadership to any suitable voter. Returns whether there was one.
    pub(crate) async fn transfer_leadership(&self) -> bool {
        self.transfer_leadership_among(|_| true).await
    }

    /// Transfers leadership to the eligible voter with the longest log, and waits briefly for it to
    /// take over. Returns whether there was such a voter.
    pub(crate) async fn transfer_leadership_among(
        &self,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> bool {
        let metrics = self.core.metrics().borrow_watched().clone();
        let members = self.members();
        let lags = self.lagging_members();

        let followers = metrics.replication.into_iter().flatten();
        let successor = followers
            .filter(|(id, _)| {
                let id = NodeId::from_u64(*id);
                // Skip lagging voters: openraft rejects writes until the successor has the whole
                // log.
                let is_ready = members.is_voter(id) && !lags.contains_key(&id);
                is_ready && is_eligible(id) && self.links.is_linked(id)
            })
            .max_by_key(|(_, matched)| *matched);
        let Some((successor, _)) = successor else {
            return false;
        };

        let trigger = self.core.trigger();
        if let Some(Ok(())) = self.call(trigger.transfer_leader(successor)).await {
            let mut status = self.status.clone();
            let leader_changed = status
                .wait_for(|status| status.leader.is_some_and(|leader| leader != self.local_id));

            // Do not wait for a successor that has disconnected, which happens if all voters are
            // stopping together.
            let has_left = || !self.links.is_linked(NodeId::from_u64(successor));
            let successor_left = self.links.wait_until(has_left);

            // If the transfer does not finish in time, a regular election follows.
            tokio::select! {
                biased;
                _ = leader_changed => {}
                () = successor_left => {}
                () = tokio::time::sleep(LEADER_TRANSFER_TIMEOUT) => {}
            }
        }

        true
    }

    /// Transfers leadership and stops Raft. The log and the state can be closed afterward.
    pub(crate) async fn stop(self: &Arc<Self>) {
        if self.is_leader() {
            self.transfer_leadership().await;
        }

        self.log_filter.mark_stopping();
        if let Err(error) = self.log_filter.run(self.core.try_shutdown().boxed()).await {
            tracing::error!(%error, "the Raft core of this voter panicked");
        }
    }
}

/// Spawns a task as a boxed future, because tokio compiles its task code once for each future type.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task.boxed());
}

/// Maps openraft's result for a proposed entry to a `WriteError`.
fn write_result<T>(
    outcome: Option<Result<T, RaftError<types::Types, ClientWriteError<types::Types>>>>,
) -> Result<T, WriteError> {
    match outcome {
        Some(Ok(outcome)) => Ok(outcome),
        // This is the only error that guarantees that nothing was appended.
        Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
            Err(WriteError::NotLeader)
        }
        Some(Err(_)) | None => Err(WriteError::Indeterminate),
    }
}

/// Maps openraft's result for a membership change to a `ChangeError`.
fn change_result<T>(
    outcome: Option<Result<T, RaftError<types::Types, ClientWriteError<types::Types>>>>,
) -> Result<T, ChangeError> {
    match outcome {
        // A new leader must commit an entry of its own term first. The caller retries, as it does
        // during an election.
        Some(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::UncommittedLeaderLog(_),
        )))) => Err(WriteError::NotLeader.into()),
        // The change was computed from an outdated membership, so the caller starts over.
        Some(Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_)))) => {
            Err(WriteError::NotLeader.into())
        }
        // Nothing was appended, because another change is in progress.
        Some(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(_)))) => {
            Err(MembersRefused::Busy.into())
        }
        outcome => Ok(write_result(outcome)?),
    }
}

/// Shuts the core down even if `Raft::stop` was never called.
impl Drop for Raft {
    fn drop(&mut self) {
        if self.core_stopped.is_cancelled() {
            return;
        }

        self.log_filter.mark_stopping();
        let core = self.core.clone();
        let shutdown = async move {
            let _ = core.shutdown().await;
        };
        self.runtime.spawn(self.log_filter.run(shutdown).boxed());
    }
}
