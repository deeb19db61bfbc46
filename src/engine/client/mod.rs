//! Client: what a handle asks for, on any node: propose, read, watch.
//!
//! ```text
//! Once, OnceMap, Tasks, Jobs -> [Client] -> the server of this node, if it is a voter
//!                                        -> a voter, over a link, if it is an observer
//! follower.rs -> views.rs -> view.rs: what this node knows of each place with a handle
//! ```
//!
//! Start reading at [`Client::ask`].

mod own_writes;
mod pending_loads;
mod probe;
mod response;
mod subscriber;
mod type_conflicts;
mod view;
mod views;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

#[cfg(feature = "jobs")]
pub(crate) use response::JobStepResponse;
pub(crate) use response::{
    AcquireResponse, CellsResponse, CommitResponse, CountResponse, FromResponse, LeasePageResponse,
    MembersResponse, ReadIndexResponse, RenewResponse, SlotsResponse,
};
pub(crate) use type_conflicts::{TypeCheck, TypeChecks};
pub(crate) use view::View;
pub(crate) use views::{Interest, LEASE_UNWATCHABLE};

use pending_loads::DiskLooks;
use subscriber::Follower;
use view::ViewContext;
use views::Views;

use crate::engine::peer::{
    Denied, FrameStream, Links, Permission, responds, until_sure, until_voter_linked,
};
use crate::engine::protocol::{
    AsOf, Ask, HOPS_MAX, MembersAsk, PlaceState, Request, Response, StateQuery,
};
use crate::engine::raft::{Payload, StreamKind};
use crate::engine::server::{ATTEMPT, BackupPages, RequestQueue, Server, check_ask, check_place};
use crate::engine::state_machine::{CellName, Command, Op, Place, level};
use crate::executor::{boxed_in_runtime, in_runtime};
use crate::id::{GroupId, NodeId};
use crate::metrics::Counts;
use crate::sync::lock;

/// The pause before all voters are asked again, unless a link comes up. It doubles each time.
const AGAIN_AFTER: Duration = Duration::from_millis(20);
const AGAIN_AFTER_MAX: Duration = Duration::from_millis(160);

/// How long to wait for one voter before a ping shows whether it is there.
const PING_AFTER: Duration = Duration::from_millis(150);

/// How long the answer to this ping may take.
const PING_TIMEOUT: Duration = Duration::from_millis(250);

/// The timeout of a request's first attempt. It doubles after each attempt that runs into it, so
/// that a slow cluster completes the request eventually.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a refused request waits before it fails, unless its deadline comes first.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(1);

pub struct Client {
    links: Arc<Links>,
    requests: Arc<RequestQueue>,
    /// A voter's own.
    server: Option<Arc<Server>>,
    views: Arc<Views>,
    /// The leader that this node has heard of last.
    leader: Mutex<Option<NodeId>>,
    last_refusal: Mutex<Option<String>>,
    can_write: watch::Receiver<bool>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) type_checks: TypeChecks,
}

impl Client {
    /// The client of a node. The future keeps its views up to date, for as long as the node lives.
    pub(crate) fn new(
        links: Arc<Links>,
        server: Option<Arc<Server>>,
        counts: Arc<Counts>,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        let (told, is_connected) = watch::channel(false);
        let (known, can_write) = watch::channel(false);
        let requests = server.as_ref().map(|server| server.requests().clone());
        let client = Arc::new(Self {
            requests: requests.unwrap_or_else(|| RequestQueue::new(links.clone())),
            views: Views::new(ViewContext {
                server: server.clone(),
                down: links.down().clone(),
                follower: Notify::new(),
                disk: DiskLooks::default(),
            }),
            links,
            server,
            leader: Mutex::default(),
            last_refusal: Mutex::default(),
            can_write,
            counts,
            type_checks: TypeChecks::default(),
        });
        let follower = Follower {
            client: client.clone(),
            is_connected: told,
        };
        let probing = probe::keep(client.clone(), is_connected, known);
        (client, async {
            tokio::join!(follower.run(), probing);
        })
    }

    /// Follows a place until the interest is dropped. `name`: that of a cell.
    pub(crate) fn open(&self, place: Place, name: Option<CellName>) -> Interest {
        let scope = self.links.access().scope();
        let denied = scope.and_then(|scope| check_place(&place, scope).err());
        if let Some(denied) = denied {
            tracing::warn!(group = ?place.group, "this node cannot follow a group: {denied}");
        }
        self.views.open(place, name, denied)
    }

    pub(crate) fn for_each_view(&self, look: impl FnMut(&View)) {
        self.views.for_each(look);
    }

    /// Records what a write has returned about a cell or a whole map.
    pub(crate) fn remember_write(&self, place: Place, state: PlaceState) {
        self.views.remember_write(place, state);
    }

    /// Commits a command.
    pub async fn propose(
        &self,
        group: GroupId,
        op: Op,
        deadline: Instant,
    ) -> Result<Response, NoAnswer> {
        self.counts.proposals.one();
        let mut command = Command { group, op };
        if level::of(&command) > level::FIRST {
            // The leader may be a voter that does not know the new form.
            command = level::known_form(command, self.oldest_voter());
        }
        tracing::debug!(?group, %command, "proposed");
        let bytes = command.encode();
        // The short way of most writes: this voter leads, or reaches the leader, and need not look at
        // them.
        let is_plain = matches!(command.op, Op::Set { .. } | Op::Touch { .. });
        let short_way = async {
            let server = self.server.as_ref().filter(|_| is_plain)?;
            match server.write_here(Payload(bytes.clone())).await {
                Some(answer) => Some(answer),
                None => Box::pin(server.write_at_leader(&bytes, deadline)).await,
            }
        };
        let answer = in_runtime(pin!(async { timeout_at(deadline, short_way).await })).await;
        let answer = match answer {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => self.ask(Ask::Commit(bytes), deadline).await,
            Err(_) => Err(NoAnswer::Offline),
        };
        match &answer {
            Ok(answer) => {
                self.counts.proposals_committed.one();
                if let Response::Committed { reply, leader } = answer {
                    let version = reply.version;
                    tracing::debug!(?group, %version, %command, %leader, "committed");
                }
            }
            Err(_) => self.counts.proposals_unconfirmed.one(),
        }
        answer
    }

    /// The level of the oldest release among the voters that this node is linked to.
    pub(crate) fn oldest_voter(&self) -> u32 {
        let voters = self.links.linked_voters().into_iter();
        let levels = voters.filter_map(|voter| Some(self.links.peer(voter)?.level));
        levels.min().unwrap_or(level::LEVEL)
    }

    /// Whether this node has the secret, and not only a ticket.
    pub(crate) fn has_secret(&self) -> bool {
        self.links.access().secret().is_some()
    }

    /// Reads the state, as new as `as_of` says.
    pub async fn read(
        &self,
        as_of: AsOf,
        query: StateQuery,
        deadline: Instant,
    ) -> Result<Response, NoAnswer> {
        self.ask(Ask::Read { as_of, query }, deadline).await
    }

    /// Asks until a voter has answered or time is up.
    pub async fn ask(&self, ask: Ask, deadline: Instant) -> Result<Response, NoAnswer> {
        if let Some(scope) = self.links.access().scope() {
            // The voters say what else is wrong with it.
            let command = ask.check().unwrap_or(None);
            check_ask(&ask, command.as_ref(), scope).map_err(NoAnswer::Denied)?;
        }
        let answer = async { timeout_at(deadline, self.ask_in_turn(&ask, deadline)).await };
        boxed_in_runtime(answer)
            .await
            .unwrap_or(Err(NoAnswer::Offline))
    }

    /// Asks one voter after the other, again and again: the next one also if this one is silent. A
    /// command is the same each time, and is taken once.
    async fn ask_in_turn(&self, ask: &Ask, deadline: Instant) -> Result<Response, NoAnswer> {
        let (mut asked, mut waits_for) = (FuturesUnordered::new(), BTreeSet::new());
        let mut pause = AGAIN_AFTER;
        let mut attempt_timeout =
            FIRST_ATTEMPT_TIMEOUT + (u32::from(HOPS_MAX) + 2) * ask.transfer_time();
        let mut turns = self.voters_to_ask(ask).await?.into_iter();
        loop {
            let next = turns.find(|voter| waits_for.insert(*voter));
            asked.extend(next.map(|voter| async move {
                let deadline = deadline.min(Instant::now() + attempt_timeout);
                let answer = self.ask_voter(voter, ask, deadline).await;
                let expired = (Instant::now() >= deadline).then_some(attempt_timeout);
                (voter, answer, expired)
            }));
            let until_next = async {
                match next {
                    Some(voter) => self.until_silent(voter, ask).await,
                    // For this the leader dials voters. If those links ended the pause, two
                    // operators would make each other ask without rest.
                    None if matches!(ask, Ask::Members(MembersAsk::Set(_))) => sleep(pause).await,
                    None => {
                        let mut links = self.links.changes();
                        let _ = timeout(pause, links.changed()).await;
                    }
                }
            };
            let answer = tokio::select! {
                Some((voter, answer, expired)) = asked.next() => {
                    waits_for.remove(&voter);
                    attempt_timeout = attempt_timeout.max(2 * expired.unwrap_or_default());
                    answer
                }
                () = until_next => {
                    if next.is_none() {
                        pause = (2 * pause).min(AGAIN_AFTER_MAX);
                        turns = self.voters_to_ask(ask).await?.into_iter();
                    }
                    continue;
                }
            };
            match answer {
                Response::Elsewhere { leader } => *lock(&self.leader) = leader,
                Response::Unclear => {
                    pause = AGAIN_AFTER;
                    // An election has ended. The next voter in line may be the dead leader.
                    if self.forwards_to_leader(ask) {
                        turns = Vec::new().into_iter();
                    }
                }
                Response::Refused { reason } => {
                    self.back_off_after_refusal(ask, reason).await;
                    return Err(NoAnswer::Offline);
                }
                answer => {
                    if let Response::Committed { leader, .. } = &answer {
                        *lock(&self.leader) = Some(*leader);
                    }
                    if self.server.is_none() {
                        until_sure(&self.links).await;
                    }
                    return Ok(answer);
                }
            }
        }
    }

    /// Reports a refusal, then waits. The public errors can only express it as `Offline`, which
    /// callers retry without a backoff of their own because it normally takes the write timeout.
    async fn back_off_after_refusal(&self, ask: &Ask, reason: String) {
        // A leader of an older release refuses newer requests, and their senders have a fallback.
        if ask.level() > level::FIRST {
            tracing::debug!(reason, "a voter refused a request of a newer release");
            return;
        }
        let previous = lock(&self.last_refusal).replace(reason.clone());
        if previous.as_ref() != Some(&reason) {
            tracing::warn!(reason, "a voter refused a request; retrying will not help");
        }
        sleep(REFUSAL_BACKOFF).await;
    }

    /// Returns why a voter last refused a request of this node.
    pub(crate) fn last_refusal(&self) -> Option<String> {
        lock(&self.last_refusal).clone()
    }

    /// Returns whether this node is a voter that can take `ask` to the leader itself. That excludes
    /// reads: they use its own state, which may lag, for example while its disk hangs.
    fn forwards_to_leader(&self, ask: &Ask) -> bool {
        let has_leader = |server: &Arc<Server>| server.touch().borrow().leader.is_some();
        !matches!(ask, Ask::Read { .. }) && self.server.as_ref().is_some_and(has_leader)
    }

    /// This voter itself, then the leader, then the others.
    async fn voters_to_ask(&self, ask: &Ask) -> Result<Vec<NodeId>, NoAnswer> {
        let me = self.links.me();
        if self.forwards_to_leader(ask) {
            return Ok(vec![me]);
        }
        if self.server.is_none() {
            until_voter_linked(&self.links).await;
            // The voters may belong to several networks by mistake. Then nothing is changed, and no
            // answer counts.
            if matches!(ask, Ask::Commit(_) | Ask::Members(_)) {
                until_sure(&self.links).await;
            }
        }
        let mut voters = self.links.linked_voters();
        if ask.level() > level::FIRST && !voters.is_empty() {
            let level = |voter| self.links.peer(voter).map_or(0, |peer| peer.level);
            voters.retain(|voter| level(*voter) >= ask.level());
            if voters.is_empty() {
                tracing::debug!(?ask, "the voters run an older release");
                return Err(NoAnswer::Offline);
            }
        }
        let leader = *lock(&self.leader);
        voters.sort_by_key(|voter| Some(*voter) != leader);
        if self.server.is_some() {
            voters.insert(0, me);
        }
        Ok(voters)
    }

    /// Resolves when another voter is to be asked, too. A killed voter is noticed late. But one
    /// that has much to do would get even more: all voters send a command to the same leader.
    async fn until_silent(&self, voter: NodeId, ask: &Ask) {
        if voter != self.links.me() {
            sleep(PING_AFTER + ask.transfer_time()).await;
            let answers = timeout(PING_TIMEOUT, responds(&self.links, voter)).await;
            if !matches!(answers, Ok(true)) {
                return;
            }
        }
        sleep(ATTEMPT).await;
    }

    async fn ask_voter(&self, voter: NodeId, ask: &Ask, deadline: Instant) -> Response {
        if let Some(server) = self.server.as_ref().filter(|_| voter == self.links.me()) {
            return server.ask(ask.clone(), deadline).await;
        }
        let request = Request::new(ask.clone(), HOPS_MAX, deadline);
        let answer = timeout_at(deadline, self.requests.ask(voter, &request)).await;
        answer.unwrap_or(Response::Unclear)
    }

    /// Returns whether this node is a voter that keeps up with the log.
    #[cfg(any(test, feature = "cli"))]
    pub async fn has_caught_up(&self, grace: Duration) -> bool {
        match &self.server {
            Some(server) => server.has_caught_up(grace).await,
            None => false,
        }
    }

    /// Returns this node's server, if it is a voter.
    #[cfg(feature = "cli")]
    pub fn own_server(&self) -> Option<&Arc<Server>> {
        self.server.as_ref()
    }

    /// The data of this node, if it is a voter.
    pub(crate) async fn own_backup(&self) -> Option<BackupPages> {
        self.server.as_ref()?.backup().await
    }

    /// A stream on which a voter sends a backup. `None` if no voter does now. The first one
    /// is any: it may accept the stream, and then have no backup to send.
    pub(crate) async fn open_backup(&self) -> Result<Option<FrameStream>, Denied> {
        if let Some(scope) = self.links.access().scope() {
            scope.allows_everywhere(Permission::Admin)?;
        }
        if timeout(ATTEMPT, until_sure(&self.links)).await.is_err() {
            return Ok(None);
        }
        let mut voters = self.links.linked_voters();
        voters.sort_by_cached_key(|_| self.links.random());
        for voter in voters {
            let open = async {
                let mut stream = self.links.open(voter).await.ok()?;
                let asked = stream.send(StreamKind::Backup.encode()).await;
                asked.ok().map(|()| stream)
            };
            if let Ok(Some(stream)) = timeout(ATTEMPT, open).await {
                return Ok(Some(stream));
            }
        }
        Ok(None)
    }

    /// Whether a write would finish now.
    pub(crate) fn can_write(&self) -> watch::Receiver<bool> {
        self.can_write.clone()
    }

    /// The leader that this observer has heard of last. A voter knows better itself.
    pub(crate) fn known_leader(&self) -> Option<NodeId> {
        lock(&self.leader).filter(|_| self.server.is_none())
    }
}

/// Why a question has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoAnswer {
    /// No voter confirmed it in time. A command may be committed later all the same.
    Offline,
    /// The ticket of this node does not allow it. Nothing was sent.
    Denied(Denied),
    /// This node was shut down. Only those who ask the client notice it.
    NetworkDown,
}

/// Makes a public error, which has variants of the same names, from a [`NoAnswer`].
macro_rules! from_no_answer {
    ($error:ty) => {
        impl From<$crate::engine::client::NoAnswer> for $error {
            fn from(why: $crate::engine::client::NoAnswer) -> Self {
                match why {
                    $crate::engine::client::NoAnswer::Offline => Self::Offline,
                    $crate::engine::client::NoAnswer::Denied(denied) => Self::Denied(denied),
                    $crate::engine::client::NoAnswer::NetworkDown => Self::NetworkDown,
                }
            }
        }
    };
}
pub(crate) use from_no_answer;
