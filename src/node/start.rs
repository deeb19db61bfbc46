//! The lifecycle of a node. Startup opens storage, then starts the links, server and client; Raft
//! starts once the voter has bootstrapped or joined its cluster. Shutdown runs in reverse.
//!
//! Invariant: background tasks hold the node only weakly, so dropping the last handle stops it.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::OnceCell;
use tokio::time::{Instant, Timeout, timeout, timeout_at};

use super::checked_maps::CheckedMaps;
use super::drain::{Drain, DrainLimits, FINISH_TIMEOUT};
use super::health::HealthMonitor;
use super::retries::Retries;
use super::thread::NodeThread;
use super::voter_store::{DataLocation, Store};
use super::{NetworkError, monitor, retirement, split_brain, voter_store};
use crate::clock::Clock;
use crate::engine::client::Client;
use crate::engine::context::Context;
use crate::engine::node_state::{DrainStep, Event, State, StateCell, StopCause};
use crate::engine::peer::bootstrap::{self, BootstrapOutcome};
use crate::engine::peer::{
    self, Access, ConfiguredBy, Diagnosis, EmptyDisk, Guard, Identity, Links, REACTION_TIMEOUT,
    Ticket, VoterConfig,
};
use crate::engine::raft::{self, Members, Raft, Timing};
use crate::engine::server::Server;
use crate::engine::state_machine::level::LEVEL;
use crate::engine::storage::{LogConfig, StateConfig};
use crate::engine::transport::Transport;
use crate::id::NodeId;
use crate::limits::{JobRules, Limits};
use crate::metrics::NodeMetrics;

/// How much longer than its grace period a shutdown may take. With the default grace period, the
/// sum is below the 30 s that a container usually gets.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(27);

const _: () = assert!(
    FINISH_TIMEOUT.as_millis() < SHUTDOWN_TIMEOUT.as_millis(),
    "the drain must leave time to stop Raft and close the disk"
);

/// How long a shutdown waits for the disk. A write that hangs in the kernel cannot be canceled.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// The stop reason of a voter that is no longer a member.
const REMOVED: &str = "the network has removed this voter; if you did not remove it, keep its data \
    directory and run `once status`";

/// The settings that the builder passes to the node as they are.
#[derive(Debug, Clone, Default)]
pub(super) struct Settings {
    pub(super) bootstrap_id: Option<NodeId>,
    pub(super) configured_by: ConfiguredBy,
    pub(super) shutdown_grace: Option<Duration>,
    pub(super) timing: Timing,
    pub(super) log_config: LogConfig,
    pub(super) state_config: StateConfig,
    pub(super) limits: Limits,
    pub(super) job_rules: JobRules,
    pub(super) clock: Clock,
}

/// The validated configuration of a node that is about to start.
pub(super) struct NodeConfig {
    pub(super) network: String,
    /// The voter's name and data location, or `None` for an observer.
    pub(super) voter: Option<(String, DataLocation)>,
    pub(super) empty_disk: EmptyDisk,
    pub(super) access: Access,
    pub(super) ticket: Ticket,
    pub(super) transport: Arc<dyn Transport>,

    pub(super) write_timeout: Duration,
    pub(super) settings: Settings,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) thread: NodeThread,
    pub(super) rng_seed: [u8; 32],
}

/// The components of a running node, shared by all its `Network` handles.
pub(crate) struct Node {
    pub(super) network: String,

    pub(super) context: Arc<Context>,
    pub(super) links: Arc<Links>,
    pub(super) state: Arc<StateCell>,
    pub(super) client: Arc<Client>,
    pub(super) server: Option<Arc<Server>>,
    pub(super) health: Arc<HealthMonitor>,
    pub(super) metrics: Arc<NodeMetrics>,

    pub(super) limits: Limits,
    pub(super) write_timeout: Duration,
    pub(super) clock: Clock,
    #[cfg(feature = "jobs")]
    pub(super) job_rules: JobRules,

    /// The random ID of this incarnation, which is part of every proposal ID.
    pub(super) boot_id: [u8; 16],

    pub(super) drain: Arc<Drain>,
    shutdown_grace: Option<Duration>,
    pub(super) checked_maps: CheckedMaps,
    pub(super) retries: Retries,

    ticket: Ticket,
    pub(super) store: Option<Arc<Store>>,
    transport: Arc<dyn Transport>,
    thread: NodeThread,

    /// Makes concurrent calls of `shutdown` share one run of `stop`.
    stop_once: OnceCell<()>,
}

impl Node {
    /// Starts a node. Must be called on `config.thread`.
    pub(super) fn start(mut config: NodeConfig) -> Result<Arc<Self>, NetworkError> {
        let metrics = config.metrics.clone();
        config.settings.log_config.metrics = metrics.clone();

        let (store, voter) = open_store(&config)?;
        config.thread.forbid_fsync();
        metrics.is_voter.set(store.is_some().into());

        let links = peer::start(peer::Config {
            network: config.network.clone(),
            network_id: config.ticket.id,
            access: config.access,
            voter,
            voters: config.ticket.voters.clone(),
            transport: config.transport.clone(),
            level: LEVEL,
            witness_timeout: config.settings.timing.lease(),
            limits: config.settings.limits,
            metrics: metrics.clone(),
            clock: config.settings.clock.clone(),
            rng_seed: config.rng_seed,
        });

        let node_state = StateCell::new(links.clone());
        let server = store.as_ref().map(|store| {
            let server = Server::new(
                links.clone(),
                store.state.clone(),
                config.thread.blocking(),
                config.settings.limits,
                metrics.clone(),
                config.settings.clock.clone(),
                config.settings.job_rules.clone(),
            );
            links.set_handler(&server);
            server
        });

        let (client, subscriber_task) = Client::new(
            links.clone(),
            node_state.clone(),
            server.clone(),
            metrics.clone(),
        );
        links.context.spawn(subscriber_task);

        let drain = Drain::new(
            node_state.clone(),
            links.clone(),
            client.clone(),
            server.clone(),
        );
        let node = Arc::new(Self {
            boot_id: links.context.random(),
            network: config.network,
            context: links.context.clone(),
            links: links.clone(),
            client,
            health: HealthMonitor::new(links.clone(), server.clone()),
            server,
            metrics,
            limits: config.settings.limits,
            write_timeout: config.write_timeout,
            clock: config.settings.clock,
            #[cfg(feature = "jobs")]
            job_rules: config.settings.job_rules,
            drain,
            shutdown_grace: config.settings.shutdown_grace,
            checked_maps: CheckedMaps::default(),
            retries: Retries::new(links.context.clone(), node_state.clone()),
            state: node_state,
            ticket: config.ticket,
            store,
            transport: config.transport,
            thread: config.thread,
            stop_once: OnceCell::new(),
        });

        node.spawn_tasks(config.settings.timing);
        Ok(node)
    }

    fn spawn_tasks(self: &Arc<Self>, timing: Timing) {
        let links = &self.links;
        monitor::spawn(links.clone(), self.state.clone(), self.health.clone());

        match &self.store {
            Some(store) => self.spawn_voter(store, timing),
            None => {
                let observer =
                    run_observer(Arc::downgrade(self), links.clone(), self.state.clone());
                links.context.spawn(observer);
            }
        }
    }

    fn spawn_voter(self: &Arc<Self>, store: &Arc<Store>, timing: Timing) {
        let links = &self.links;
        let context = &links.context;
        context.spawn(voter_store::run_data_dir_check(store.clone()));
        context.spawn(store.log.run_warnings());
        context.spawn(self.health.clone().run_polls(self.metrics.clone()));
        context.spawn(store.log.run_idle_flush());

        if links.local.retirement().is_some() {
            // The disk was retired in an earlier run. Close the state before the program can read
            // from it.
            store.state.close();
        }

        context.spawn(run_voter(Arc::downgrade(self), timing));
    }

    /// Returns this node's ticket, updated with the current voters.
    pub(super) fn ticket(&self) -> Ticket {
        let network = self.links.local.network();
        let current = Ticket {
            id: network.or(self.ticket.id),
            voters: self.links.voters(),
            ..self.ticket.clone()
        };

        // A mistyped address can make two voters advertise the same one, which is not a valid list.
        match current.voter_list() {
            Ok(_) => current,
            Err(_) => self.ticket.clone(),
        }
    }

    #[cfg(feature = "testing")]
    pub(super) fn refuse_voter(&self, name: &str, refused: bool) -> bool {
        let voters = self.links.voters();
        let Some(voter) = voters.iter().find(|voter| voter.name == name) else {
            return false;
        };

        self.transport.set_blocked(voter.key, refused);
        true
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.transport.local_addr()
    }

    /// Looks up a voter's name in the membership, the connected peers and this node's own identity.
    pub(super) fn name_of(&self, id: NodeId) -> Option<String> {
        let raft = self.server.as_ref().and_then(|server| server.raft());
        let members = raft.map(|raft| raft.members());
        let member = members.and_then(|members| members.nodes.get(&id).cloned());

        let peer = || self.links.peer(id);
        // Programs open tasks and leases right after the start, before the membership is loaded.
        let local = || self.links.local.member().filter(|local| local.id == id);
        let member = member.or_else(|| peer()?.voter.clone()).or_else(local);
        member.map(|member| member.name)
    }

    pub(super) fn diagnose(&self) -> Diagnosis {
        self.health.diagnose(&self.state)
    }

    /// Waits until a voter is connected, or returns the reason why none ever will be.
    pub(super) async fn wait_until_accepted(&self) -> Option<String> {
        let is_final = |state: &State| state.refusal().is_some() || state.has_stopped();
        tokio::select! {
            biased;
            state = self.state.wait_until(is_final) => Some(state.permanent_fault()?.to_string()),
            () = peer::wait_for_voter_link(&self.links) => None,
        }
    }

    /// Keeps the node running even without a handle. A voter, whose successor needs its port and
    /// its data directory, is let go during an outage that has lasted for as long as a shutdown
    /// would wait.
    pub(super) async fn keep_running_unless_offline(self: Arc<Self>) -> ! {
        if !self.client.is_voter() {
            std::future::pending::<!>().await;
        }

        let state = self.state.clone();
        let weak = Arc::downgrade(&self);
        let mut strong = Some(self);

        loop {
            state.wait_until(|state| !state.has_quorum()).await;

            let quorum = || state.wait_until(State::has_quorum);
            if timeout(REACTION_TIMEOUT, quorum()).await.is_err() {
                drop(strong);
                quorum().await;
                strong = weak.upgrade();
            }
        }
    }

    /// Stops the node after a fatal condition. Does nothing once a shutdown is closing it.
    fn fail(&self, reason: String) {
        let cause = StopCause::Failed(reason.into());
        if !self.state.report(Event::Stop(cause)) {
            return;
        }

        // Close the connections, or peers would keep waiting for responses. Spawn rather than
        // await, because closing waits for the calling task.
        let links = self.links.clone();
        tokio::spawn(async move { links.close("this voter has stopped").await }.boxed());
    }

    /// Shuts the node down gracefully. The future is boxed so that it is compiled here, and not
    /// again in every service.
    pub(super) fn shut_down(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        self.drain_and_stop().boxed()
    }

    async fn drain_and_stop(self: &Arc<Self>) {
        let limits = DrainLimits::of_service(self.shutdown_grace);
        let deadline = Instant::now() + limits.grace + SHUTDOWN_TIMEOUT;
        self.drain.begin();

        let node = self.clone();
        let stop = async move {
            node.stop_once
                .get_or_init(|| node.stop(limits, deadline))
                .await;
        };
        self.thread.run_to_end(stop.boxed()).await;

        // A hung disk can keep the thread from exiting.
        let _ = wait_for_disk(deadline, self.thread.close()).await;
    }

    /// Stops the components in order: the program's work and the leadership (see `drain`), Raft,
    /// connections, socket, disk.
    async fn stop(&self, limits: DrainLimits, deadline: Instant) {
        self.drain.run(&limits).boxed().await;

        self.state.report(Event::Drain(DrainStep::Closing));
        if let Some(raft) = self.server.as_ref().and_then(|server| server.raft()) {
            let _ = wait_for_disk(deadline, raft.stop()).await;
        }

        // Load every view before the disk closes, so that handles stay readable after shutdown.
        for view in self.client.views(|_| true) {
            view.load_blocking();
        }

        self.state.report(Event::Stop(StopCause::ShutDown));
        self.links.close("the node shuts down").await;

        if let Some(store) = &self.store
            && wait_for_disk(deadline, store.close()).await.is_err()
        {
            tracing::error!(
                "the disk of this voter hangs: its data directory stays in use until the process \
                 exits"
            );
        }
    }
}

/// Limits a step of the shutdown to `DISK_TIMEOUT`, and to the deadline of the whole shutdown.
fn wait_for_disk<F: Future>(deadline: Instant, step: F) -> Timeout<F> {
    timeout_at(deadline.min(Instant::now() + DISK_TIMEOUT), step)
}

/// Opens a voter's storage. Returns two `None`s for an observer.
fn open_store(
    config: &NodeConfig,
) -> Result<(Option<Arc<Store>>, Option<VoterConfig>), NetworkError> {
    let Some((name, location)) = &config.voter else {
        return Ok((None, None));
    };

    // The ID is used only if the disk is empty. Deriving it from the seed keeps simulations
    // deterministic.
    let mut id_bytes = [0; 8];
    id_bytes.copy_from_slice(&blake3::derive_key("raft-once disk id v1", &config.rng_seed)[..8]);
    let new_identity = Identity::new(&config.network, name, id_bytes);

    let (mut store, identity) = Store::open(
        location,
        config.empty_disk,
        new_identity,
        config.settings.log_config.clone(),
        config.settings.state_config,
    )?;
    store.blocking = config.thread.blocking();
    let store = Arc::new(store);

    let contact = config
        .ticket
        .voters
        .iter()
        .find(|voter| voter.name == *name);
    let voter = VoterConfig {
        identity,
        addr: contact.map_or_default(|contact| contact.addr.clone()),
        store: store.clone(),
        retirement: store.retirement(),
        guard: Guard {
            setting: config.empty_disk,
            bootstrap_id: config.settings.bootstrap_id,
            configured_by: config.settings.configured_by,
            temporary_storage: location.temporary_storage(),
        },
    };
    Ok((Some(store), Some(voter)))
}

/// Reports to an observer's state that its voters wait for a first start, and stops the observer
/// when its cluster turns out to be replaced or split.
async fn run_observer(node: Weak<Node>, links: Arc<Links>, state: Arc<StateCell>) {
    let report = |reason| _ = state.report(Event::Startup(reason));
    let reason = tokio::select! {
        biased;
        reason = peer::wait_for_network_mismatch(&links) => reason,
        never = bootstrap::observe(&links, report) => match never {},
    };

    if let Some(node) = node.upgrade() {
        node.fail(reason);
    }
}

/// Bootstraps or joins the cluster, then runs Raft until a fatal condition stops the node.
async fn run_voter(node: Weak<Node>, timing: Timing) {
    let Some(strong) = node.upgrade() else { return };
    let (Some(store), Some(server)) = (strong.store.clone(), strong.server.clone()) else {
        return;
    };
    let links = strong.links.clone();
    let state = strong.state.clone();
    // Release the strong reference, or a node without handles would never be dropped.
    drop(strong);

    let run = async {
        match bootstrap::run(&links, |reason| _ = state.report(Event::Startup(reason))).await {
            Ok(outcome) => {
                run_raft(outcome, &links, &store, &server, &state, timing)
                    .boxed()
                    .await
            }
            Err(error) => error.to_string(),
        }
    };

    let run_until_retired = async {
        let cause = tokio::select! {
            biased;
            cause = links.local.wait_for_retirement() => cause,
            reason = run => return reason,
        };

        let reason = links.local.describe_retirement().unwrap_or_default();
        retirement::retire(cause, &reason, &store, &server).await;

        // A sole voter stops immediately, whereas any other stays to report why it is missing.
        if store.members_at_start.is_sole_voter(links.local.id()) {
            return format!("{reason}. {}", retirement::SOLE_VOTER_WARNING);
        }
        retirement::stay_for_peers(cause).await;
        reason
    };

    let reason = tokio::select! {
        // Report the root cause first, because a failed disk also stops Raft.
        biased;
        error = store.log.wait_for_failure() => error.to_string(),
        error = store.state.wait_for_failure() => error.to_string(),
        reason = run_until_retired => reason,
    };

    if let Some(node) = node.upgrade() {
        node.fail(reason);
    }
}

/// Runs Raft, and returns the reason why this voter must stop.
async fn run_raft(
    outcome: BootstrapOutcome,
    links: &Arc<Links>,
    store: &Store,
    server: &Arc<Server>,
    state: &StateCell,
    timing: Timing,
) -> String {
    let members = &store.members_at_start;
    split_brain::check_before_start(links, members, state).await;

    // Publish the stored members before Raft does. The first links are vetted while Raft starts,
    // and the configured voter list may be outdated.
    publish_members(links, members);

    let founding = outcome.initialize.filter(|_| store.log.last().is_none());
    if let Some(founding) = &founding {
        raft::write_first_entry(&store.log, founding.members.clone());
    }

    let started = Raft::start(raft::RaftParts {
        local_id: links.local.id(),
        timing,
        log: store.log.clone(),
        state: store.state.clone(),
        links: links.clone(),
        listener: Arc::downgrade(server) as Weak<dyn raft::ApplyListener>,
        blocking: store.blocking.clone(),
    });
    let raft = match started.boxed().await {
        Ok(raft) => raft,
        Err(error) => return error.to_string(),
    };
    server.join(raft.clone());
    server.start_raise_to_floor();

    if let Some(founding) = founding {
        raft::begin_first_election(&raft, founding.is_first).await;
    }

    let mut status = raft.status();
    let track_members = async {
        loop {
            let current = status.borrow_and_update().members.clone();
            publish_members(links, &current);
            if status.changed().await.is_err() {
                return;
            }
        }
    };

    let mut identity = links.local.identity();
    tokio::select! {
        biased;
        error = raft.wait_until_stopped() => error.to_string(),
        reason = split_brain::wait_for_fatal_conflict(links, &raft) => reason,
        _ = identity.wait_for(|identity| identity.is_removed) => REMOVED.into(),
        () = track_members => "the Raft core of this voter has stopped".into(),
    }
}

/// Passes a membership to the peer layer and the metrics, unless this voter has not learned one
/// yet.
fn publish_members(links: &Links, members: &Members) {
    if members.voters.is_empty() {
        return;
    }

    let is_learner = !members.is_voter(links.local.id());
    links.config.metrics.is_learner.set(is_learner.into());

    let voters: Vec<_> = members.target_voters().cloned().collect();
    let non_voters = members
        .nodes
        .values()
        .filter(|member| !voters.contains(member));
    links.set_members(&voters, &non_voters.cloned().collect::<Vec<_>>());
}

/// Stops all background work if the last handle is dropped without a shutdown.
impl Drop for Node {
    fn drop(&mut self) {
        self.state.report(Event::Stop(StopCause::Dropped));

        let links = self.links.clone();
        let log = self.store.as_ref().map(|store| store.log.clone());
        let close = async move {
            // Close the connections explicitly, so that peers need not wait for a timeout.
            links.close("the program has dropped the node").await;

            // Close the log too, or its thread would keep the data directory in use after the
            // node's thread has exited.
            if let Some(log) = log {
                log.close().await;
            }
        };
        self.thread.stop_after(close);
    }
}
