//! How a node starts: storage, links, server, client, and Raft as soon as the voter knows its
//! network.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::health::HealthMonitor;
use super::thread::NodeThread;
use super::voter_store::{DataLocation, Store, VoterName};
use super::{NetworkError, split_brain, voter_store};
use crate::clock::Clock;
use crate::engine::client::{Client, View};
use crate::engine::peer::bootstrap::{self, Begin, Waiting};
use crate::engine::peer::{self, Access, Contact, Links, Ticket, VoterSetup, VoterStore};
use crate::engine::raft::{self, Blocking, Raft, Timing};
use crate::engine::server::Server;
use crate::engine::state_machine::level::LEVEL;
use crate::engine::storage::LogConfig;
use crate::engine::transport::Transport;
use crate::id::NodeId;
use crate::limits::{JobRules, Limits};
use crate::metrics::Counts;
use crate::sync::lock;

/// How long a shutdown waits for those who say goodbye.
const GOODBYES_WITHIN: Duration = Duration::from_secs(1);

/// How long a shutdown waits for a disk. Nobody can end a write that hangs in the kernel.
const DISK_WITHIN: Duration = Duration::from_secs(10);

/// Why a voter stops that is no member any more.
const REMOVED: &str = "the network has removed this voter; its data directory can be deleted";

/// A node that is about to start.
pub(super) struct StartPlan {
    pub(super) network: String,
    /// The name of the voter that this node is, and where it keeps its data.
    pub(super) voter: Option<(String, DataLocation)>,
    pub(super) voters: Vec<Contact>,
    pub(super) access: Access,
    pub(super) ticket: Ticket,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) write_timeout: Duration,
    pub(super) timing: Timing,
    pub(super) log_config: LogConfig,
    pub(super) limits: Limits,
    pub(super) job_rules: JobRules,
    pub(super) clock: Clock,
    pub(super) counts: Arc<Counts>,
    pub(super) thread: NodeThread,
    pub(super) random: [u8; 32],
}

pub(crate) struct Node {
    pub(super) network: String,
    pub(super) links: Arc<Links>,
    pub(super) client: Arc<Client>,
    pub(super) server: Option<Arc<Server>>,
    pub(super) health: Arc<HealthMonitor>,
    pub(super) counts: Arc<Counts>,
    pub(super) limits: Limits,
    pub(super) write_timeout: Duration,
    pub(super) clock: Clock,
    #[cfg(feature = "jobs")]
    pub(super) job_rules: JobRules,
    /// The id of this start, in every proposal.
    pub(super) boot: [u8; 16],
    pub(super) waiting: watch::Sender<Waiting>,
    /// Cancelled when a shutdown begins, and what is done before it goes on.
    pub(super) shuts_down: CancellationToken,
    pub(super) goodbyes: TaskTracker,
    ticket: Ticket,
    store: Option<Arc<Store>>,
    transport: Arc<dyn Transport>,
    thread: NodeThread,
    failure: Mutex<Option<String>>,
    has_stopped: tokio::sync::Mutex<bool>,
}

impl Node {
    /// Starts a node on the thread of the plan, which must be that of the caller.
    pub(super) fn start(mut plan: StartPlan) -> Result<Arc<Self>, NetworkError> {
        let counts = plan.counts.clone();
        plan.log_config.counts = counts.clone();
        let (store, voter) = open(&plan)?;
        let data_dir = match &plan.voter {
            Some((_, DataLocation::Folder(dir))) => Some(dir.clone()),
            _ => None,
        };
        let links = peer::start(peer::Config {
            network: plan.network.clone(),
            network_id: plan.ticket.id,
            access: plan.access,
            voter,
            voters: plan.voters,
            transport: plan.transport.clone(),
            level: LEVEL,
            limits: plan.limits,
            counts: counts.clone(),
            clock: plan.clock.clone(),
            random: plan.random,
        });
        let server = store.as_ref().map(|store| {
            let (state, clock) = (store.state.clone(), plan.clock.clone());
            Server::new(
                links.clone(),
                state,
                plan.thread.blocking(),
                plan.limits,
                counts.clone(),
                clock,
                plan.job_rules.clone(),
            )
        });
        if let Some(server) = &server {
            links.serve(server);
        }
        let (client, follow) = Client::new(links.clone(), server.clone(), counts.clone());
        links.spawn(follow);
        let node = Arc::new(Self {
            boot: links.random(),
            network: plan.network,
            links: links.clone(),
            client,
            health: HealthMonitor::new(links.clone(), server.clone()),
            server,
            counts,
            limits: plan.limits,
            write_timeout: plan.write_timeout,
            clock: plan.clock,
            #[cfg(feature = "jobs")]
            job_rules: plan.job_rules,
            waiting: watch::Sender::new(Waiting::Nothing),
            shuts_down: CancellationToken::new(),
            goodbyes: TaskTracker::new(),
            ticket: plan.ticket,
            store,
            transport: plan.transport,
            thread: plan.thread,
            failure: Mutex::default(),
            has_stopped: tokio::sync::Mutex::new(false),
        });
        if let Some(dir) = data_dir {
            links.spawn(voter_store::watch(dir));
        }
        if let Some(own) = &node.store {
            links.spawn(own.log.run_warnings());
            links.spawn(node.health.clone().run_polls(node.counts.clone()));
            links.spawn(vote(Arc::downgrade(&node), plan.timing));
        } else {
            links.spawn(observe(Arc::downgrade(&node), links.clone()));
        }
        Ok(node)
    }

    /// A ticket that names the voters as they are now.
    pub(super) fn ticket(&self) -> Ticket {
        let network = self.links.identity().borrow().network;
        let now = Ticket {
            id: network.or(self.ticket.id),
            voters: self.links.voters(),
            ..self.ticket.clone()
        };
        // Two voters may tell one address, as long as somebody has mistyped it.
        match now.voter_list() {
            Ok(_) => now,
            Err(_) => self.ticket.clone(),
        }
    }

    #[cfg(feature = "testing")]
    pub(super) fn refuse_voter(&self, name: &str, refused: bool) -> bool {
        let voters = self.links.voters();
        let voter = voters.iter().find(|voter| voter.name == name);
        voter
            .inspect(|voter| self.transport.refuse(voter.key, refused))
            .is_some()
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.transport.local_addr()
    }

    /// The name of a voter that is a member, or linked, or this one.
    pub(super) fn name_of(&self, id: NodeId) -> Option<String> {
        let raft = self.server.as_ref().and_then(|server| server.raft());
        let members = raft.map(|raft| raft.status().borrow().members.clone());
        let member = members.and_then(|members| members.nodes.get(&id).cloned());
        let peer = || self.links.peer(id);
        // Programs open their tasks and leases right after the start, before there are members.
        let own = || self.links.own_member().filter(|own| own.id == id);
        let member = member.or_else(|| peer()?.voter.clone()).or_else(own);
        member.map(|member| member.name)
    }

    /// Why the node stopped by itself, if it did.
    pub(super) fn failure(&self) -> Option<String> {
        lock(&self.failure).clone()
    }

    /// Resolves when writes can finish: `false` if the node is shut down before.
    pub(super) async fn until_writable(&self) -> bool {
        let mut can_write = self.client.can_write();
        let can_write = can_write.wait_for(|can_write| *can_write);
        let down = self.links.down();
        let can_write = down.run_until_cancelled(can_write).await;
        can_write.is_some_and(|can_write| can_write.is_ok())
    }

    /// Resolves when a voter is linked, or with the reason why no voter ever will be.
    pub(super) async fn refusal(&self) -> Option<String> {
        tokio::select! {
            biased;
            () = self.links.down().cancelled() => self.failure(),
            refusal = peer::until_linked_or_refused(&self.links) => refusal,
        }
    }

    /// Stops by itself. While a shutdown runs, there is nothing to tell.
    fn fail(&self, reason: String) {
        if self.has_stopped.try_lock().map_or(true, |stopped| *stopped) {
            return;
        }
        if self.links.identity().borrow().is_removed {
            tracing::info!(reason, "this node stops");
        } else {
            tracing::error!(reason, "this node stops");
        }
        *lock(&self.failure) = Some(reason);
        self.links.down().cancel();
        // Others would wait for answers of this voter as long as they are linked. Not awaited: the
        // task that calls this is one that the links wait for.
        let links = self.links.clone();
        tokio::spawn(async move { links.close("this voter has stopped").await });
    }

    pub(super) async fn shut_down(self: &Arc<Self>) {
        let this = self.clone();
        // `None`: an earlier call has ended the thread.
        let _ = self.thread.run(async move { this.stop().await }).await;
        // A disk that hangs holds it up.
        let _ = timeout(DISK_WITHIN, self.thread.close()).await;
    }

    /// Stops in order: the leases, the leadership, Raft, links, socket, disk.
    async fn stop(&self) {
        let mut has_stopped = self.has_stopped.lock().await;
        if *has_stopped {
            return;
        }
        self.shuts_down.cancel();
        self.goodbyes.close();
        if !self.goodbyes.is_empty() && !self.links.down().is_cancelled() {
            // Without a majority nobody hears them.
            let _ = timeout(GOODBYES_WITHIN, self.goodbyes.wait()).await;
        }
        if let Some(raft) = self.server.as_ref().and_then(|server| server.raft()) {
            let _ = timeout(DISK_WITHIN, raft.stop()).await;
        }
        // Handles tell what this node knows also after its end.
        self.client.for_each_view(View::look);
        self.links.close("the node shuts down").await;
        if let Some(store) = &self.store
            && timeout(DISK_WITHIN, store.close()).await.is_err()
        {
            tracing::error!(
                "the disk of this voter hangs: its data directory stays in use until the process ends"
            );
        }
        *has_stopped = true;
    }
}

fn open(plan: &StartPlan) -> Result<(Option<Arc<Store>>, Option<VoterSetup>), NetworkError> {
    let Some((name, place)) = &plan.voter else {
        return Ok((None, None));
    };
    let mut random = [0; 8];
    random.copy_from_slice(&blake3::derive_key("raft-once disk id v1", &plan.random)[..8]);
    let names = VoterName {
        network: &plan.network,
        name,
    };
    let (store, identity) = Store::open(place, names, random, plan.log_config.clone())?;
    let store = Arc::new(store);
    let own = plan.voters.iter().find(|voter| voter.name == *name);
    let voter = VoterSetup {
        identity,
        addr: own.map(|own| own.addr.clone()).unwrap_or_default(),
        store: store.clone() as Arc<dyn VoterStore>,
    };
    Ok((Some(store), Some(voter)))
}

/// Stops an observer that can do nothing more.
async fn observe(node: Weak<Node>, links: Arc<Links>) {
    let why = peer::until_astray(&links).await;
    if let Some(node) = node.upgrade() {
        node.fail(why);
    }
}

/// Takes part in the network as soon as this voter knows which one that is, until something fails.
async fn vote(node: Weak<Node>, timing: Timing) {
    let Some(this) = node.upgrade() else { return };
    let (Some(store), Some(server)) = (this.store.clone(), this.server.clone()) else {
        return;
    };
    let (links, waiting) = (this.links.clone(), this.waiting.clone());
    let blocking = this.thread.blocking();
    // Do not hold the node here. Otherwise a node without handles would run for ever.
    drop(this);
    let begun = bootstrap::run(&links, &waiting).await;
    let stopped = match begun {
        Ok(begin) => run_raft(begin, &links, &store, &server, &waiting, timing, blocking).await,
        Err(error) => error.to_string(),
    };
    if let Some(node) = node.upgrade() {
        node.fail(stopped);
    }
}

/// Returns why this voter cannot go on.
async fn run_raft(
    begin: Begin,
    links: &Arc<Links>,
    store: &Store,
    server: &Arc<Server>,
    waiting: &watch::Sender<Waiting>,
    timing: Timing,
    blocking: Blocking,
) -> String {
    let members = raft::stored_members(&store.log, &store.state);
    if let Some(reason) = split_brain::ask_others(links, &members, waiting).await {
        return reason;
    }
    let started = Raft::start(raft::Parts {
        me: links.me(),
        timing,
        log: store.log.clone(),
        state: store.state.clone(),
        links: links.clone(),
        observer: Arc::downgrade(server) as Weak<dyn raft::Observer>,
        blocking,
    });
    let raft = match started.await {
        Ok(raft) => raft,
        Err(error) => return error.to_string(),
    };
    server.join(raft.clone());
    if let Some(initialize) = begin.initialize {
        tokio::time::sleep(initialize.after).await;
        if !store.has_log() {
            if let Err(error) = raft.initialize(initialize.members).await {
                return error.to_string();
            }
            server.has_begun();
        }
    }
    let mut status = raft.status();
    let follow_members = async {
        loop {
            let now = status.borrow_and_update().members.clone();
            let voters: Vec<_> = now.next_voters().cloned().collect();
            let others = now.nodes.values();
            let others = others.filter(|member| !voters.contains(member)).cloned();
            links.set_members(&voters, &others.collect::<Vec<_>>());
            if status.changed().await.is_err() {
                return;
            }
        }
    };
    let mut identity = links.identity();
    tokio::select! {
        // The first cause comes first: a failed disk ends the consensus, too.
        biased;
        failed = store.log.failed() => failed.to_string(),
        failed = store.state.failed() => failed.to_string(),
        stopped = raft.stopped() => stopped.to_string(),
        reason = split_brain::found(links, &raft) => reason,
        _ = identity.wait_for(|identity| identity.is_removed) => REMOVED.into(),
        () = follow_members => "the consensus of this voter has ended".into(),
    }
}

/// The last handle is gone without a shutdown: all that runs ends.
impl Drop for Node {
    fn drop(&mut self) {
        self.links.down().cancel();
        let links = self.links.clone();
        // The others are told.
        let close = async move { links.close("the program has dropped the node").await };
        self.thread.end_after(close);
    }
}
