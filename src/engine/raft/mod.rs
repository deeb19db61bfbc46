//! Raft: replicates commands to a majority of voters and applies them in order.
//!
//! ```text
//! server -> Raft::write -> log_store (append, sync) -> peers (to the followers)
//!                                majority -> state_store -> reply
//! ```
//!
//! Start reading at [`Raft::start`]. Only this folder names openraft. The timings are in
//! `config.rs`; what can go wrong, and which test shows it, is in docs/design.md.

mod append_stream;
mod blocking;
mod catch_up;
mod check_quorum;
mod config;
mod core_call;
mod election;
mod first_append;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod heartbeat;
mod log_filter;
mod log_store;
mod members;
mod membership_reconciler;
mod messages;
mod offline;
mod peers;
mod replication_gate;
mod runtime;
mod serve;
mod snapshots;
mod spooled;
mod state_store;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod types;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::ProgressResponder;
use openraft_rt::Instant as _;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::engine::peer::{FrameStream, Links, Member};
use crate::engine::state_machine::Reply;
use crate::engine::storage::{Log, SpoolError, StateReader, VoterState};
use crate::id::NodeId;

pub(crate) use blocking::Blocking;
pub(crate) use config::Timing;
pub(crate) use members::ChangeError;
pub use members::MembersRefused;
pub(crate) use messages::{FRAME as RAFT_FRAME, StreamKind};
pub(crate) use offline::apply_whole_log;
#[cfg(any(test, feature = "testing"))]
pub(crate) use runtime::seed_elections;
pub(crate) use spooled::SpooledFrames;
pub(crate) use state_store::{AppliedChange, Observer};
pub(crate) use status::{RaftStatus, stored_members};
pub(crate) use types::{Members, Payload};

use core_call::CoreCall;
use election::ElectionTimer;
use log_filter::LogFilter;
use log_store::LogStore;
use messages::{RaftRequest, RaftResponse};
use replication_gate::Sending;
use state_store::StateStore;

type OpenRaft = openraft::Raft<types::Types, StateStore>;

/// How long a leader that stops waits for another one.
const HAND_OVER_MAX: Duration = Duration::from_millis(1_000);

/// One voter, or a learner that is to become one.
pub(crate) struct Raft {
    me: NodeId,
    raft: OpenRaft,
    state: VoterState,
    /// Others may measure it, but only Raft writes to it.
    pub(crate) log: Log,
    election: Arc<ElectionTimer>,
    links: Arc<Links>,
    applied: watch::Receiver<u64>,
    status: watch::Receiver<RaftStatus>,
    blocking: Blocking,
    /// Where its tasks run.
    runtime: Handle,
    /// Held while this leader changes the voters.
    changing: tokio::sync::Mutex<()>,
    catching_up: Arc<catch_up::IncomingPages>,
    /// Cancelled when the core has ended.
    ended: CancellationToken,
    /// openraft is called under it.
    quiet: LogFilter,
}

pub(crate) struct Parts {
    pub(crate) me: NodeId,
    pub(crate) timing: Timing,
    pub(crate) log: Log,
    pub(crate) state: VoterState,
    pub(crate) links: Arc<Links>,
    /// It may own this voter.
    pub(crate) observer: Weak<dyn Observer>,
    pub(crate) blocking: Blocking,
}

/// Why a command has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("this voter does not lead; nothing was written")]
    NotLeader,
    /// It may be committed now or later: propose the same command again to learn that.
    #[error("the leadership was lost before the command was confirmed")]
    Unclear,
}

/// Why a voter did not start or cannot go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the consensus of this voter stopped: {0}")]
pub(crate) struct RaftStopped(pub(crate) String);

impl Raft {
    /// Starts this voter with what is on its disk, on the runtime of the caller. It takes part at once; without a membership it
    /// waits until [`initialize`](Self::initialize) or a leader gives it one.
    pub(crate) async fn start(parts: Parts) -> Result<Arc<Self>, RaftStopped> {
        let Parts {
            me,
            timing,
            log,
            state,
            links,
            observer,
            blocking,
        } = parts;
        let stopped = |error: &dyn std::fmt::Display| RaftStopped(error.to_string());
        let config = timing
            .openraft()
            .validate()
            .map_err(|error| stopped(&error))?;
        let term = log.vote().map_or(0, |vote| vote.term);
        let election = Arc::new(ElectionTimer::new(timing, term));
        let log_store = LogStore {
            log: log.clone(),
            election: election.clone(),
        };
        let stored = state.applied().map_err(|error| stopped(&error))?;
        let fits = log_store.drop_overtaken(stored.at);
        fits.map_err(|error| stopped(&error))?;
        let (state_store, applied) = StateStore::new(state.clone(), observer, blocking.clone());
        let sending = Sending::default();
        let peers = peers::Peers {
            links: links.clone(),
            timing,
            election: election.clone(),
            log: log.clone(),
            log_ends: first_append::VoterLogEnds::default(),
            state: state.clone(),
            blocking: blocking.clone(),
            sending: sending.clone(),
        };
        let quiet = LogFilter::new();
        let raft = OpenRaft::new(me.as_u64(), Arc::new(config), peers, log_store, state_store);
        let raft = quiet.run(raft).await.map_err(|error| stopped(&error))?;
        let (status, keep_status) = status::watch(raft.clone());
        tokio::spawn(keep_status);
        let this = Arc::new(Self {
            me,
            raft,
            state,
            log,
            election: election.clone(),
            links,
            applied,
            status,
            blocking,
            runtime: Handle::current(),
            changing: tokio::sync::Mutex::default(),
            catching_up: Arc::default(),
            ended: CancellationToken::new(),
            quiet,
        });
        let cancel_when_ended = status::cancel_when_ended(Arc::downgrade(&this));
        tokio::spawn(this.quiet.run(cancel_when_ended));
        tokio::spawn(snapshots::keep(Arc::downgrade(&this), sending.clone()));
        tokio::spawn(membership_reconciler::keep(Arc::downgrade(&this)));
        tokio::spawn(election::run(Arc::downgrade(&this), election));
        tokio::spawn(check_quorum::keep(Arc::downgrade(&this), sending, timing));
        Ok(this)
    }

    /// Calls openraft, unless the core has ended or ends meanwhile.
    async fn call<T, F>(&self, call: impl FnOnce(OpenRaft) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let call = self.quiet.run(call(self.raft.clone()));
        let call = CoreCall::new(self.raft.clone(), self.runtime.clone(), call);
        tokio::select! {
            biased;
            () = self.ended.cancelled() => None,
            done = call => Some(done),
        }
    }

    /// The first membership of a network. Only one voter calls it, once, after all have agreed.
    pub(crate) async fn initialize(&self, members: Vec<Member>) -> Result<(), RaftStopped> {
        let members = members
            .into_iter()
            .map(|member| (member.id.as_u64(), member));
        let members: std::collections::BTreeMap<_, _> = members.collect();
        let initialize = |raft: OpenRaft| async move { raft.initialize(members).await };
        match self.call(initialize).await {
            // Done before: this voter was restarted in between.
            Some(
                Ok(()) | Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))),
            ) => Ok(()),
            Some(Err(error)) => Err(RaftStopped(error.to_string())),
            None => Err(self.stopped().await),
        }
    }

    /// Makes these the voters, by name and address. Every new one must answer and catch up first. A
    /// voter that stays may be silent only if the others that stay are a majority before and after.
    ///
    /// The same list can be given again, to learn what became of it.
    pub(crate) async fn set_voters(
        &self,
        voters: &[(String, String)],
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        members::set_voters(self, voters, deadline).await
    }

    /// The disk of this voter is lost: the one that was started under the same name with an empty
    /// disk takes its place.
    pub(crate) async fn replace_voter(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        members::replace(self, name, deadline).await
    }

    /// Commits a command, if this voter leads. Without a majority it waits for ever: callers have
    /// deadlines.
    pub(crate) async fn write(&self, command: Payload) -> Result<Reply, WriteError> {
        let began = Instant::now();
        let (responder, answer) = ProgressResponder::complete_only();
        let send = |raft: OpenRaft| async move {
            let sent = raft.client_write_ff(command, Some(responder)).await;
            sent.map_err(RaftError::Fatal)
        };
        let sent = self.call(send).await;
        write_result(sent)?;
        // Only the sending is a call of the core: nobody minds a caller who goes now.
        let written = tokio::select! {
            biased;
            answered = answer => answered.ok(),
            () = self.ended.cancelled() => None,
        };
        let written = written.map(|result| result.map_err(RaftError::APIError));
        let reply = write_result(written)?.data;
        self.log.counts().commit_us.record(began.elapsed());
        Ok(reply)
    }

    /// Appends a command if this voter leads in this term, and does not wait until it is committed.
    pub(crate) async fn append_in_term(&self, term: u64, command: Payload) {
        let append = |raft: OpenRaft| async move { raft.write(command).with_leader(term).await };
        // An error says that the core has ended.
        let _ = self.call(append).await;
    }

    /// The index up to which a voter must have applied the log before a linearizable read that
    /// begins now. `None` if this voter does not lead.
    pub(crate) async fn read_index(&self) -> Option<u64> {
        let confirm = |raft: OpenRaft| async move {
            let confirmed = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
            confirmed.ok().map(|read| read.read_log_id().index())
        };
        // openraft leaves a read waiting for voters that have been removed meanwhile, until its
        // timeout, and all later reads of this voter queue behind it.
        let mut status = self.status.clone();
        loop {
            let members_at = status.borrow().members.at;
            tokio::select! {
                biased;
                index = self.call(confirm) => return index?,
                true = async {
                    status.wait_for(|now| now.members.at != members_at).await.is_ok()
                } => {}
            }
        }
    }

    /// Resolves when the log is applied here up to `index`. `None` if this voter stops before.
    pub(crate) async fn wait_until_applied(&self, index: u64) -> Option<()> {
        let mut applied = self.applied.clone();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.ok().map(drop)
    }

    /// The state as other voters and backups get it.
    pub(crate) async fn read_stored(&self) -> Option<StateReader> {
        let state = self.state.clone();
        let reader = self.blocking.write(move || state.read_stored()).await;
        reader.ok()?.ok()
    }

    /// Frames that are made as fast as the disk of this voter can take them, for a slow receiver.
    pub(crate) fn spool<E: ToString>(
        &self,
        next: impl FnMut() -> Result<Option<Vec<u8>>, E> + Send + 'static,
    ) -> Result<SpooledFrames, SpoolError> {
        SpooledFrames::begin(&self.state, &self.blocking, next)
    }

    /// The bytes of the log that no snapshot covers yet.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// The bytes that wait for the disk.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.log.queued_bytes()
    }

    /// The number of log records that are on this voter's disk.
    pub(crate) fn synced(&self) -> u64 {
        self.log.synced()
    }

    /// When a majority last answered this leader. `None`: not yet.
    pub(crate) fn answered_at(&self) -> Option<Instant> {
        let members = self.status.borrow().members.clone();
        if members.voters.iter().all(|voters| voters.len() == 1) {
            return Some(Instant::now());
        }
        let told = self
            .raft
            .data_metrics()
            .borrow_watched()
            .last_quorum_acked?;
        Instant::now().checked_sub(told.elapsed())
    }

    /// Answers a request of another voter.
    pub(crate) async fn answer(self: &Arc<Self>, frame: &[u8]) -> Vec<u8> {
        let this = self.clone();
        let response = match RaftRequest::decode(frame) {
            Ok(request) => {
                let answer = |_| async move { serve::answer(&this, request).await };
                self.call(answer).await
            }
            Err(_) => None,
        };
        let response = response.unwrap_or(RaftResponse::Unavailable);
        response.encode()
    }

    /// Takes in the entries that a leader sends on a stream, until the stream ends.
    pub(crate) async fn take_appends(self: &Arc<Self>, stream: FrameStream) {
        let this = self.clone();
        let take = |_| async move { serve::take_appends(&this, stream).await };
        self.call(take).await;
    }

    /// The members that lack much of this leader's log, and how many entries each.
    pub(crate) fn lags(&self) -> BTreeMap<NodeId, Option<u64>> {
        members::lags(&self.raft)
    }

    /// The leader, the term and the members, as this voter knows them.
    pub(crate) fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.clone()
    }

    pub(crate) fn leads(&self) -> bool {
        self.status.borrow().leader == Some(self.me)
    }

    /// Resolves with the reason when the core of this voter has ended: it then takes part in
    /// nothing any more.
    pub(crate) async fn stopped(&self) -> RaftStopped {
        let mut status = self.status.clone();
        let ended = status.wait_for(|status| status.stopped.is_some()).await;
        let reason = ended.ok().and_then(|last| last.stopped.clone());
        RaftStopped(reason.unwrap_or_else(|| "its tasks have ended".into()))
    }

    /// Gives the leadership to another voter. Returns whether there is one.
    pub(crate) async fn give_way(&self) -> bool {
        self.hand_over(|_| true).await
    }

    /// Gives the leadership to the one of these voters whose log is the longest, and waits until it
    /// leads. Returns whether there is one.
    async fn hand_over(&self, may_lead: impl Fn(NodeId) -> bool) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let (members, lags) = (self.status.borrow().members.clone(), self.lags());
        let followers = metrics.replication.into_iter().flatten();
        let next = followers
            .filter(|(id, _)| {
                let id = NodeId::from_u64(*id);
                // openraft takes no writes until the next leader has the whole log.
                let is_ready = members.is_voter(id) && !lags.contains_key(&id);
                is_ready && may_lead(id) && self.links.is_linked(id)
            })
            .max_by_key(|(_, matched)| *matched);
        let Some((next, _)) = next else { return false };
        let transfer = |raft: OpenRaft| async move { raft.trigger().transfer_leader(next).await };
        if let Some(Ok(())) = self.call(transfer).await {
            let mut status = self.status.clone();
            let others =
                status.wait_for(|status| status.leader.is_some_and(|leader| leader != self.me));
            // A leadership that is not handed over in time is taken after the election timeout.
            let _ = tokio::time::timeout(HAND_OVER_MAX, others).await;
        }
        true
    }

    /// Hands the leadership over and stops. The log and the state can be closed then.
    pub(crate) async fn stop(self: &Arc<Self>) {
        if self.leads() {
            self.give_way().await;
        }
        self.quiet.core_ends();
        let raft = self.raft.clone();
        // A task of its own, since the caller may give up: see `CoreCall`.
        let shutdown = async move { raft.shutdown().await.map_err(|error| error.to_string()) };
        let shutdown = self.quiet.run(shutdown);
        if let Ok(Err(error)) = self.runtime.spawn(shutdown).await {
            tracing::error!(error, "the consensus of this voter ended with a panic");
        }
    }
}

/// What became of an entry that openraft was to append.
fn write_result<T>(
    written: Option<Result<T, RaftError<types::Types, ClientWriteError<types::Types>>>>,
) -> Result<T, WriteError> {
    match written {
        Some(Ok(written)) => Ok(written),
        // Of the answers to a command, this one alone says that nothing was appended.
        Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
            Err(WriteError::NotLeader)
        }
        Some(Err(_)) | None => Err(WriteError::Unclear),
    }
}

/// The same for a change of the members.
fn change_result<T>(
    written: Option<Result<T, RaftError<types::Types, ClientWriteError<types::Types>>>>,
) -> Result<T, ChangeError> {
    match written {
        // Nothing was appended, since another change has not ended.
        Some(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(_)))) => {
            Err(MembersRefused::Busy.into())
        }
        written => Ok(write_result(written)?),
    }
}

/// Without [`Raft::stop`], too, the core ends with its last handle.
impl Drop for Raft {
    fn drop(&mut self) {
        if self.ended.is_cancelled() {
            return;
        }
        self.quiet.core_ends();
        let raft = self.raft.clone();
        let shutdown = async move {
            let _ = raft.shutdown().await;
        };
        self.runtime.spawn(self.quiet.run(shutdown));
    }
}
