//! Server: what a voter answers, to its own program and to other nodes.
//!
//! ```text
//! ask -> [Server::ask] -> route.rs -> leader here? -> tasks.rs, jobs.rs, lease_leader.rs -> Raft
//!                                  -> elsewhere    -> one message to the leader
//! read -> read_loop.rs (up to which index?) -> state
//! follow -> session.rs <- watches.rs <- applied entries
//! ```
//!
//! Start reading at [`Server::ask`].

mod backpressure;
mod backup;
mod disk_reads;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod health;
mod incoming;
pub(crate) mod leader;
mod leader_contact;
#[cfg(feature = "cli")]
pub(crate) mod local_tasks;
mod permissions;
mod read_index;
mod reads;
mod request_queue;
mod request_stream;
mod route;
#[cfg(test)]
mod tests;
pub(crate) mod tickets;
mod watch;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub(crate) use backup::{BackupHead, BackupPages, BackupPiece};
pub(crate) use health::{HealthReport, HealthRequest, PROBE_TIMEOUT, health_report};
pub use leader::liveness::{RENEW_MS, SILENT_MS};
pub(crate) use leader_contact::LeaderContact;
pub(crate) use permissions::{check_ask, check_place};
pub(crate) use request_queue::RequestQueue;
pub(crate) use watch::session::FollowerSession;

use backup::Backups;
use disk_reads::DiskReads;
use leader::Leader;
use leader::cluster_clock::AgreedTime;
use read_index::ReadLoop;
use route::CheckedAsk;
use watch::registry::Watches;
use watch::subscribers::Followers;

use crate::clock::Clock;
use crate::engine::peer::{Links, Member, Peer};
use crate::engine::protocol::{AsOf, Ask, HOPS_MAX, PlaceState, Request, Response, StateQuery};
use crate::engine::raft::{AppliedChange, Blocking, Observer, Payload, Raft};
use crate::engine::state_machine::{Place, level};
use crate::engine::storage::{NotInMemory, RowsInMemory, StorageFailed, VoterState};
use crate::id::{GroupId, NodeId};
use crate::limits::{JobRules, Limits};
use crate::metrics::Counts;

/// How long one attempt at another node may take before the next node is asked.
pub(crate) const ATTEMPT: Duration = Duration::from_millis(1_000);

/// The deadline of the requests that a node makes on its own behalf and that need a quorum. It
/// allows for several slow round trips and fsyncs; a change of leader ends them earlier.
pub const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);

/// Where the log says what operators did, and by whose name.
pub const HISTORY: &str = "raft_once::history";

/// The log target of leader changes, which `once serve` shows by default.
pub const LEADER_CHANGES: &str = "raft_once::leader";

/// The longest that a request of another node may keep this one busy.
const WITHIN_MAX: Duration = Duration::from_secs(60);

/// A voter, as its own program and other nodes see it.
pub struct Server {
    me: NodeId,
    links: Arc<Links>,
    requests: Arc<RequestQueue>,
    pub(crate) state: VoterState,
    /// Where to wait for the disk.
    pub(crate) blocking: Blocking,
    disk_reads: DiskReads,
    /// The round-trip time to the nearest quorum, as last measured.
    pub(crate) round_trip: Mutex<Option<Duration>>,
    /// Missing until this voter knows its network.
    voter: OnceLock<RunningVoter>,
    watches: Watches,
    followers: Followers,
    /// The same for streams of requests.
    askers: Followers,
    backups: Backups,
    touch: Arc<tokio::sync::watch::Sender<LeaderContact>>,
    /// Signals that a task of any namespace may have changed.
    task_changes: tokio::sync::watch::Sender<()>,
    ticket_records: Arc<Semaphore>,
    limits: Limits,
    counts: Arc<Counts>,
    clock: Clock,
    job_rules: JobRules,
}

struct RunningVoter {
    leader: Leader,
    raft: Arc<Raft>,
    reads: ReadLoop,
}

impl Server {
    pub(crate) fn new(
        links: Arc<Links>,
        state: VoterState,
        blocking: Blocking,
        limits: Limits,
        counts: Arc<Counts>,
        clock: Clock,
        job_rules: JobRules,
    ) -> Arc<Self> {
        let server = Self {
            me: links.me(),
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
                counts.clone(),
            ),
            followers: Followers::default(),
            askers: Followers::default(),
            backups: Backups::default(),
            touch: Arc::default(),
            task_changes: tokio::sync::watch::Sender::new(()),
            ticket_records: Arc::new(Semaphore::new(tickets::RECORDS_MAX)),
            limits,
            counts,
            clock,
            job_rules,
        };
        server.follow_level();
        Arc::new(server)
    }

    /// Lets the links know the level of the network, as far as this voter has applied the log.
    fn follow_level(&self) {
        // A voter whose state cannot be read is about to stop.
        if let Ok(Ok(level)) = self.state.read().map(|rows| level::get(&rows)) {
            self.links.require_level(level);
        }
    }

    /// This voter knows its network, and takes part in it from now on.
    pub(crate) fn join(self: &Arc<Self>, raft: Arc<Raft>) {
        let this = Arc::downgrade(self);
        let (reads, answer_reads) = ReadLoop::new(move || {
            let this = this.upgrade();
            async move { this?.ask_for_index().await }
        });
        let leader = Leader {
            me: self.me,
            raft: raft.clone(),
            links: self.links.clone(),
            state: self.state.clone(),
            heard: Default::default(),
            time: AgreedTime::new(self.clock.clone()),
            job_rules: self.job_rules.clone(),
        };
        let voter = RunningVoter {
            leader,
            raft: raft.clone(),
            reads,
        };
        assert!(
            self.voter.set(voter).is_ok(),
            "a voter joins one network, once"
        );
        self.links.spawn(answer_reads);
        self.links
            .spawn(leader::cluster_clock::keep(Arc::downgrade(self)));
        self.links.spawn(leader::leases::keep(Arc::downgrade(self)));
        self.links.spawn(backpressure::keep(Arc::downgrade(self)));
        let (links, touch) = (self.links.clone(), self.touch.clone());
        let keep_touch = leader_contact::keep(raft, self.me, links, touch, self.counts.clone());
        self.links.spawn(keep_touch);
    }

    /// This voter has begun a new network.
    pub(crate) fn has_begun(self: &Arc<Self>) {
        self.links.spawn(leader::members::begin_level(self.clone()));
    }

    pub(crate) fn raft(&self) -> Option<&Arc<Raft>> {
        self.voter.get().map(|voter| &voter.raft)
    }

    /// The voters, as this voter knows them.
    fn voters(&self) -> Vec<Member> {
        let members = self
            .raft()
            .map(|raft| raft.status().borrow().members.clone());
        members.map_or(Vec::new(), |members| {
            members.next_voters().cloned().collect()
        })
    }

    pub(crate) fn requests(&self) -> &Arc<RequestQueue> {
        &self.requests
    }

    pub(crate) fn touch(&self) -> tokio::sync::watch::Receiver<LeaderContact> {
        self.touch.subscribe()
    }

    /// Commits a write to a slot if this voter leads. `None`: nobody knows whether it will be
    /// committed. Without a majority it waits for ever.
    pub(crate) async fn write_here(&self, command: Payload) -> Option<Response> {
        let voter = self.voter.get()?;
        let leads = self.touch.borrow().leader == Some(self.me);
        if !leads || backpressure::is_full(&voter.raft, &self.limits) {
            return None;
        }
        let reply = voter.raft.write(command).await.ok()?;
        Some(voter.leader.committed(reply))
    }

    /// The same if another voter leads, and this one reaches it.
    pub(crate) async fn write_at_leader(
        &self,
        command: &Arc<[u8]>,
        deadline: Instant,
    ) -> Option<Response> {
        let mut contact = self.touch();
        let leader = contact.borrow_and_update().leader;
        let to = leader.filter(|leader| *leader != self.me)?;
        if backpressure::is_full(self.raft()?, &self.limits) {
            return None;
        }
        let ask = Ask::Commit(command.clone());
        let patience = 2 * ATTEMPT + (u32::from(HOPS_MAX) + 1) * ask.transfer_time();
        let deadline = deadline.min(Instant::now() + patience);
        let request = Request::new(ask, HOPS_MAX - 1, deadline);
        let answer = tokio::select! {
            biased;
            answer = timeout_at(deadline, self.requests.ask(to, &request)) => answer.ok()?,
            // QUIC notices a killed leader late; an election is over sooner.
            _ = contact.wait_for(|contact| contact.leader != leader) => return None,
        };
        matches!(answer, Response::Committed { .. }).then_some(answer)
    }

    /// Answers a question of this node, or asks the voter that can.
    pub(crate) async fn ask(&self, ask: Ask, deadline: Instant) -> Response {
        match ask.check() {
            Err(reason) => Response::refused(reason),
            Ok(command) => {
                let asked = CheckedAsk {
                    ask,
                    command,
                    hops_left: HOPS_MAX,
                    deadline,
                    from: None,
                    ticket: None,
                };
                self.answer_checked(asked).await
            }
        }
    }

    async fn answer_checked(&self, asked: CheckedAsk) -> Response {
        if let Ask::Clock = asked.ask {
            return Response::Clock(self.clock.now_ms());
        }
        let Some(voter) = self.voter.get() else {
            return Response::Elsewhere { leader: None };
        };
        if let Ask::Read { as_of, query } = asked.ask {
            return self.read(voter, as_of, query, asked.deadline).await;
        }
        if asked.command.is_some() && backpressure::is_full(&voter.raft, &self.limits) {
            self.counts.refused_disk_queue.one();
            // There may be room later: the asker tries again until its deadline.
            return Response::Elsewhere { leader: None };
        }
        route::to_leader(self, voter, asked).await
    }

    async fn read(
        &self,
        voter: &RunningVoter,
        as_of: AsOf,
        query: StateQuery,
        deadline: Instant,
    ) -> Response {
        let elsewhere = Response::Elsewhere { leader: None };
        let reached = async {
            match as_of {
                AsOf::Now => self.up_to_date().await,
                AsOf::AtLeast(version) => voter.raft.wait_until_applied(version.as_u64()).await,
            }
        };
        if !matches!(timeout_at(deadline, reached).await, Ok(Some(()))) {
            return elsewhere;
        }
        // A voter whose disk fails is about to stop.
        let answer = timeout_at(deadline, self.disk_reads.answer(query)).await;
        answer.ok().flatten().unwrap_or(elsewhere)
    }

    /// All data of this voter. `None`: it has none, or no majority answers.
    pub(crate) async fn backup(&self) -> Option<BackupPages> {
        backup::pages(self).await
    }

    /// Resolves when all that was committed before the call is applied here.
    async fn up_to_date(&self) -> Option<()> {
        self.applied(self.read_index().await?).await
    }

    /// The index of all that was committed before the call. `None` if no leader says it.
    async fn read_index(&self) -> Option<u64> {
        self.voter.get()?.reads.index().await
    }

    async fn applied(&self, index: u64) -> Option<()> {
        self.voter.get()?.raft.wait_until_applied(index).await
    }

    /// Returns whether this voter has applied everything that was committed before the call, or
    /// does so within `grace` plus the time that the leader took to say how much that is.
    #[cfg(any(test, feature = "cli"))]
    pub async fn has_caught_up(&self, grace: Duration) -> bool {
        let began = Instant::now();
        let Ok(Some(index)) = timeout(QUORUM_TIMEOUT, self.read_index()).await else {
            return false;
        };
        let applied = timeout(grace + began.elapsed(), self.applied(index)).await;
        applied == Ok(Some(()))
    }

    /// Resolves when this voter has a leader, and has applied all that was committed.
    pub(crate) async fn until_up_to_date(&self) {
        let mut touch = self.touch();
        loop {
            // The server's own task keeps it up to date for as long as the server lives.
            let _ = touch.wait_for(|touch| touch.leader.is_some()).await;
            if let Ok(Some(())) = timeout(QUORUM_TIMEOUT, self.up_to_date()).await {
                return;
            }
            sleep(ATTEMPT).await;
        }
    }

    /// How a place stands as far as this voter knows.
    pub(crate) fn standing(&self, place: &Place) -> Result<PlaceState, StorageFailed> {
        reads::standing(&self.state.read()?, place)
    }

    /// The same without a look at the disk; `None` if that is needed.
    pub(crate) fn standing_in_memory(
        &self,
        place: &Place,
    ) -> Result<Option<PlaceState>, StorageFailed> {
        match reads::standing(&RowsInMemory(&self.state.read()?), place) {
            Ok(standing) => Ok(Some(standing)),
            // The general way says what is wrong.
            Err(NotInMemory::AskDisk | NotInMemory::Malformed) => Ok(None),
        }
    }

    /// Asks the leader for the index of a linearizable read.
    async fn ask_for_index(&self) -> Option<u64> {
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        match self.ask(Ask::ReadIndex, deadline).await {
            Response::ReadIndex(index) => Some(index.as_u64()),
            _ => None,
        }
    }

    /// Answers the request of another node, if it `may` ask so.
    async fn answer_frame(&self, from: &Peer, frame: &[u8], may: fn(&Ask) -> bool) -> Response {
        let reason = match Request::decode(frame) {
            Ok(request) if may(&request.ask) => return self.answer_request(from, request).await,
            Ok(_) => "this is no request for here".into(),
            Err(error) => error.to_string(),
        };
        self.counts.refused_malformed.one();
        Response::Refused { reason }
    }

    async fn answer_request(&self, from: &Peer, request: Request) -> Response {
        let within = Duration::from_millis(request.within_ms).min(WITHIN_MAX);
        let mut asked = CheckedAsk {
            command: match request.ask.check() {
                Ok(command) => command,
                Err(reason) => return Response::refused(reason),
            },
            ask: request.ask,
            hops_left: request.hops_left.min(HOPS_MAX),
            deadline: Instant::now() + within,
            from: Some(from.id),
            ticket: request.ticket,
        };
        // A voter forwards for others, and an observer asks for itself.
        if let Some(scope) = &from.scope {
            asked.ticket = Some(scope.ticket_name().to_owned());
            if let Err(reason) = permissions::limit(&mut asked, scope, from.id) {
                self.counts.refused_incompatible.one();
                return Response::Refused { reason };
            }
        }
        if let Some(command) = &asked.command {
            self.counts.proposals_of_others.one();
            let (peer, hops_left) = (from.id, asked.hops_left);
            tracing::debug!(group = ?command.group, %command, %peer, hops_left, "asked to commit");
        }
        self.answer_checked(asked).await
    }
}

impl Observer for Server {
    fn applied(&self, changes: &[AppliedChange]) {
        let decisions = changes.iter().filter(|change| change.decided.is_some());
        self.counts.decisions.add(decisions.count() as u64);
        self.counts.commands_applied.add(changes.len() as u64);
        self.watches.applied(changes);
        if changes.iter().any(|change| change.group.is_tasks()) {
            self.task_changes.send_replace(());
        }
        if changes
            .iter()
            .any(|change| change.group == tickets::group())
        {
            self.links.end_revoked();
        }
        if changes
            .iter()
            .any(|change| change.group == GroupId::NETWORK)
        {
            self.follow_level();
        }
    }

    fn replaced(&self) {
        self.watches.replaced();
        self.task_changes.send_replace(());
        self.links.end_revoked();
        self.follow_level();
    }
}
