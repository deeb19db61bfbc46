//! The simulated machines: their processes, disks and clocks, and how nodes start and crash.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client::{Client, SharedState, lock_state, run_watcher};
use super::copies::{Backup, Rollback};
use super::expiring::ExpiringClient;
use super::leases;
use super::mixed::{Caller, Ledger, Mix};
use super::plan::{NAMES, Plan};
use super::polls::ScheduledCrash;
use super::reservations::ReservingClient;
use super::states::{check_transitions, run_health_checks};
use super::subscriber::run_change_stream;
use super::tasks::run_task_worker;
use crate::admin::Role;
use crate::clock::Clock;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::id::NodeId;
use crate::{EmptyDisk, Network, NetworkBuilder, NetworkError};

/// How long a cell may take to become writable after healing, regardless of the timeout of a single
/// write.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of task polls before a scheduled crash.
const CRASH_POLLS_MAX: u64 = 10_000;

/// January 1, 2026, in milliseconds since the Unix epoch. A correct clock starts here.
const EPOCH_MS: u64 = 1_767_225_600_000;

/// The maximum clock skew of a machine, in hours.
const CLOCK_HOURS_MAX: u64 = 48;

/// One run of a node's process, from start to crash.
pub(super) struct Incarnation {
    pub(super) number: u64,
    pub(super) network: Network,
    /// The workloads, which end with the process.
    pub(super) clients: JoinSet<()>,
    /// Workloads that consume streams and never finish on their own.
    stream_tasks: JoinSet<()>,
    /// Set if the process runs the mixed workload.
    pub(super) caller: Option<Arc<Caller>>,
    /// The scheduled crash, which may already have happened.
    crash: Option<Arc<ScheduledCrash>>,
}

impl Incarnation {
    pub(super) fn is_doomed(&self) -> bool {
        self.crash.is_some()
    }

    /// If the scheduled crash has happened, returns whether it cut the power.
    fn crashed(&self) -> Option<bool> {
        let crash = self.crash.as_ref()?;
        crash.has_happened().then_some(crash.cuts_power)
    }
}

pub(super) struct Voter {
    pub(super) disk: SimDisk,
    pub(super) incarnation: Option<Incarnation>,
    pub(super) backup: Option<Backup>,
    /// The voter's own disk while a substitute is in use.
    pub(super) detached: Option<DetachedDisk>,
    pub(super) clock: MachineClock,
}

/// The kind of disk that stands in for a voter's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Substitute {
    Empty,
    /// A copy from before the voter's latest acknowledgments.
    Copy(Rollback),
}

/// A voter's own disk while a substitute is in use.
pub(super) struct DetachedDisk {
    pub(super) disk: SimDisk,
    pub(super) substitute: Substitute,
}

/// A machine's clock skew, in milliseconds.
#[derive(Default, Clone)]
pub(super) struct MachineClock(Arc<AtomicI64>);

impl MachineClock {
    fn set_hours(&self, hours: u64) {
        self.set_ms(hours as i64 * 3_600_000);
    }

    pub(super) fn set_ms(&self, skew_ms: i64) {
        self.0.store(skew_ms, Ordering::Relaxed);
    }
}

/// The state of the clock faults in a run with an expiring map.
#[derive(Default)]
pub(super) struct ClockFaults {
    /// The clock that all observers share.
    pub(super) observers: MachineClock,
    /// The machine whose clock is wrong, if only one may be.
    pub(super) wrong: Option<usize>,
    /// When a voter's clock first went wrong.
    pub(super) first_at: Option<Instant>,
    pub(super) corrected_at: Option<Instant>,
}

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) net: SimNet,
    pub(super) rng: StdRng,
    pub(super) state: SharedState,
    pub(super) ledger: Arc<Ledger>,
    pub(super) voters: Vec<Voter>,
    pub(super) observers: Vec<Incarnation>,
    /// Whether the initial voters have converged at least once.
    pub(super) is_bootstrapped: bool,
    /// The ID of the first start, which every later start of a voter is given too.
    pub(super) bootstrap_id: Option<NodeId>,
    /// The run of `once init`, if the first start uses that instead.
    pub(super) init: JoinSet<()>,
    last_incarnation: u64,
    pub(super) started_at: Instant,
    /// Event counts, by label.
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// Invariant violations.
    pub(super) violations: Vec<String>,
    /// The shutdowns of crashed nodes, which free their memory.
    crashed: JoinSet<()>,
    /// Membership changes in progress. `changed_at` is when the last one finished.
    pub(super) changes: JoinSet<bool>,
    pub(super) changed_at: Instant,
    pub(super) clock_faults: ClockFaults,
    /// Whether a disk was rolled back where the manual says that detection is impossible.
    pub(super) is_excused: bool,
    /// When the last lost message stops affecting handshakes.
    pub(super) reliable_from: Instant,
}

/// Returns a machine's address. It is not on loopback, where empty voters would start by
/// themselves.
pub(super) fn addr(n: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], 100 + n as u16))
}

impl World {
    pub(super) fn new(plan: &Plan) -> Self {
        let net = SimNet::new(plan.seed);
        let machines = if plan.changes_members {
            NAMES.len()
        } else {
            plan.voters
        };
        let voters = (0..machines).map(|n| {
            let disk = SimDisk::new(plan.seed.wrapping_mul(31) + n as u64);
            Voter {
                disk,
                incarnation: None,
                backup: None,
                detached: None,
                clock: MachineClock::default(),
            }
        });
        let world = Self {
            net,
            rng: StdRng::seed_from_u64(plan.seed),
            state: SharedState::default(),
            ledger: Ledger::new(plan.is_calm),
            voters: voters.collect(),
            observers: Vec::new(),
            is_bootstrapped: false,
            bootstrap_id: None,
            init: JoinSet::new(),
            last_incarnation: 0,
            started_at: Instant::now(),
            counts: BTreeMap::new(),
            violations: Vec::new(),
            crashed: JoinSet::new(),
            changes: JoinSet::new(),
            changed_at: Instant::now(),
            clock_faults: ClockFaults::default(),
            is_excused: false,
            reliable_from: Instant::now(),
            plan: plan.clone(),
        };
        world.reset_speeds();
        world
    }

    pub(super) fn with_probability(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    pub(super) fn count(&mut self, label: &'static str) {
        *self.counts.entry(label).or_default() += 1;
    }

    /// Returns the number of steps so far: messages, disk changes, faults and client calls.
    pub(super) fn steps(&self) -> u64 {
        let net = self.net.counts();
        let disks = self.voters.iter().map(|voter| voter.disk.changes());
        let faults: u64 = self.counts.values().sum();
        let shared = lock_state(&self.state);
        let history = (shared.history.len() + shared.expiring.history.len()) as u64;
        net.delivered + net.dropped + disks.sum::<u64>() + faults + history
    }

    /// Spawns the workloads and the health checks of a newly started node.
    fn start_process(&mut self, network: Network, is_observer: bool) -> Incarnation {
        let mut incarnation = self.spawn_workloads(network.clone(), is_observer);
        incarnation.stream_tasks.spawn(run_health_checks(network));
        incarnation
    }

    fn spawn_workloads(&mut self, network: Network, is_observer: bool) -> Incarnation {
        self.last_incarnation += 1;
        if self.plan.expiry.is_some() {
            return self.spawn_expiring_clients(network, is_observer);
        }
        if self.plan.has_reservations {
            return self.spawn_reserving_clients(network);
        }
        if let Some(mix) = self.plan.mix.clone() {
            return self.spawn_mixed_caller(network, mix);
        }
        let number = self.last_incarnation;
        let state = &self.state;
        let mut clients = JoinSet::new();
        let mut stream_tasks = JoinSet::new();
        let watcher = StdRng::from_seed(self.rng.random());
        clients.spawn(run_watcher(state.clone(), number, network.clone(), watcher));
        if self.rng.random_bool(0.5) {
            let reopen_after = self.rng.random_range(1..30);
            stream_tasks.spawn(run_change_stream(
                state.clone(),
                number,
                network.clone(),
                reopen_after,
            ));
        }
        let rng = StdRng::from_seed(self.rng.random());
        let think_ms = self.plan.think_ms;
        clients.spawn(run_task_worker(
            state.clone(),
            network.clone(),
            rng,
            think_ms,
        ));
        if self.plan.has_leases {
            let rng = StdRng::from_seed(self.rng.random());
            clients.spawn(leases::run_lease_holder(
                state.clone(),
                number,
                network.clone(),
                rng,
            ));
            stream_tasks.spawn(leases::run_share_member(
                state.clone(),
                number,
                network.clone(),
            ));
        }
        #[cfg(feature = "jobs")]
        if self.plan.has_jobs {
            let rng = StdRng::from_seed(self.rng.random());
            clients.spawn(super::jobs::run_job_worker(
                state.clone(),
                network.clone(),
                rng,
            ));
        }
        for _ in 0..self.plan.clients_per_node {
            let rng = StdRng::from_seed(self.rng.random());
            let client = Client::new(state, network.clone(), rng, think_ms);
            clients.spawn(client.run());
        }
        Incarnation {
            number,
            network,
            clients,
            stream_tasks,
            caller: None,
            crash: None,
        }
    }

    fn spawn_expiring_clients(&mut self, network: Network, is_observer: bool) -> Incarnation {
        let mut clients = JoinSet::new();
        for _ in 0..self.plan.clients_per_node {
            let client = ExpiringClient {
                state: self.state.clone(),
                network: network.clone(),
                rng: StdRng::from_seed(self.rng.random()),
                started_at: self.started_at,
                think_ms: self.plan.think_ms,
                is_observer,
            };
            clients.spawn(client.run());
        }
        self.incarnation_of(network, clients)
    }

    fn spawn_reserving_clients(&mut self, network: Network) -> Incarnation {
        let mut clients = JoinSet::new();
        for _ in 0..self.plan.clients_per_node {
            let client = ReservingClient {
                state: self.state.clone(),
                incarnation: self.last_incarnation,
                network: network.clone(),
                rng: StdRng::from_seed(self.rng.random()),
                started_at: self.started_at,
            };
            clients.spawn(client.run());
        }
        self.incarnation_of(network, clients)
    }

    fn spawn_mixed_caller(&mut self, network: Network, mix: Mix) -> Incarnation {
        let caller = Caller::new(&network, &self.ledger);
        let mut incarnation = self.incarnation_of(network, JoinSet::new());
        let rng = StdRng::from_seed(self.rng.random());
        incarnation.clients.spawn(caller.clone().run(mix, rng));
        incarnation.stream_tasks.spawn(caller.clone().hold_anchor());
        incarnation.caller = Some(caller);
        incarnation
    }

    fn incarnation_of(&self, network: Network, clients: JoinSet<()>) -> Incarnation {
        Incarnation {
            number: self.last_incarnation,
            network,
            clients,
            stream_tasks: JoinSet::new(),
            caller: None,
            crash: None,
        }
    }

    /// Makes a machine's clock jump.
    pub(super) fn jump_clock(&mut self, n: usize) {
        let hours = self.rng.random_range(0..CLOCK_HOURS_MAX);
        self.voters[n].clock.set_hours(hours);
    }

    /// Returns a builder for a node with this name.
    pub(super) fn node_builder(&mut self, name: &str, clock: &MachineClock) -> NetworkBuilder {
        // The list is shuffled because its order must not matter. After bootstrap it only provides
        // contact addresses, so it may name every machine.
        let listed = if self.is_bootstrapped {
            self.voters.len()
        } else {
            self.plan.voters
        };
        let mut order: Vec<usize> = (0..listed).collect();
        order.shuffle(&mut self.rng);
        let voters = order.iter().map(|n| (NAMES[*n], addr(*n).to_string()));
        let started_at = self.started_at;
        let ahead_ms = clock.0.clone();
        let clock = move || {
            let ahead_ms = ahead_ms.load(Ordering::Relaxed);
            EPOCH_MS.saturating_add_signed(ahead_ms) + started_at.elapsed().as_millis() as u64
        };
        Network::builder("simulated")
            .voters(voters)
            .name(name)
            .secret("a secret of the simulator")
            .round_trip_ms(self.plan.round_trip_ms)
            .write_timeout_ms(self.plan.write_timeout_ms)
            .segment_bytes_max(self.plan.segment_bytes)
            .memtable_bytes_max(self.plan.memtable_bytes)
            .clock(Clock::new(clock))
            .simulated(&self.net)
    }

    /// Starts a voter. No injected fault justifies a failed start.
    pub(super) async fn power_up(&mut self, n: usize) -> Result<(), String> {
        if n >= self.plan.voters && !self.is_bootstrapped {
            return Ok(());
        }
        let clock = self.voters[n].clock.clone();
        let mut node = self.node_builder(NAMES[n], &clock);
        let setting = if self.is_bootstrapped {
            self.plan.empty_disk[n]
        } else {
            (!self.plan.loses_disks).then_some(EmptyDisk::Bootstrap)
        };
        if let Some(setting) = setting {
            node = node.empty_disk(setting);
        }
        if let Some(id) = self.bootstrap_id {
            node = node.bootstrap(id);
        }
        let mut started = node.clone().on_disk(&self.voters[n].disk).start().await;
        if let Err(NetworkError::Removed { .. }) = &started {
            self.wipe_disk(n);
            started = node.on_disk(&self.voters[n].disk).start().await;
        }
        let network =
            started.map_err(|error| format!("voter {} failed to start: {error}", NAMES[n]))?;
        let incarnation = self.start_process(network, false);
        self.voters[n].incarnation = Some(incarnation);
        Ok(())
    }

    pub(super) async fn start_observer(&mut self) -> Result<(), String> {
        let network = self.start_bystander().await?;
        let incarnation = self.start_process(network, true);
        self.observers.push(incarnation);
        Ok(())
    }

    /// Starts an observer that runs no workload and never crashes.
    pub(super) async fn start_bystander(&mut self) -> Result<Network, String> {
        let mut clock = self.clock_faults.observers.clone();
        if self.plan.expiry.is_none() {
            clock = MachineClock::default();
            clock.set_hours(self.rng.random_range(0..CLOCK_HOURS_MAX));
        }
        let started = self.node_builder("observer", &clock).start().await;
        let network = started.map_err(|error| format!("an observer failed to start: {error}"))?;
        self.set_latencies(None, network.local_addr());
        Ok(network)
    }

    /// Crashes a voter immediately. With `cuts_power`, each page that was not fsynced may be lost.
    ///
    /// From then on, nothing that the process does reaches the network or its disk.
    pub(super) fn crash(&mut self, n: usize, cuts_power: bool) {
        let Some(incarnation) = self.voters[n].incarnation.take() else {
            return;
        };
        let disk = &mut self.voters[n].disk;
        *disk = if cuts_power {
            disk.cut_power()
        } else {
            disk.kill()
        };
        self.tear_down(incarnation, addr(n));
    }

    /// Schedules a voter to crash between two task polls.
    pub(super) fn schedule_crash(&mut self, n: usize) {
        let polls = self.rng.random_range(0..CRASH_POLLS_MAX);
        let cuts_power = self.rng.random_bool(0.5);
        let net = self.net.clone();
        let disk = self.voters[n].disk.clone();
        if let Some(incarnation) = &mut self.voters[n].incarnation {
            incarnation.crash = Some(ScheduledCrash::schedule(polls, cuts_power, move || {
                net.kill(addr(n));
                disk.fail_after_changes(0);
            }));
        }
    }

    /// Schedules an observer to crash between two task polls.
    pub(super) fn schedule_observer_crash(&mut self, index: usize) {
        let polls = self.rng.random_range(0..CRASH_POLLS_MAX);
        let net = self.net.clone();
        let incarnation = &mut self.observers[index];
        let addr = incarnation.network.local_addr();
        incarnation.crash = Some(ScheduledCrash::schedule(polls, false, move || {
            net.kill(addr);
        }));
    }

    /// Cleans up the processes whose scheduled crash has happened.
    pub(super) fn reap_crashed(&mut self) {
        for n in 0..self.voters.len() {
            if let Some(cuts_power) = self.voters[n]
                .incarnation
                .as_ref()
                .and_then(Incarnation::crashed)
            {
                self.count("died between two polls");
                self.crash(n, cuts_power);
            }
        }
        while let Some(index) =
            (self.observers.iter()).position(|incarnation| incarnation.crashed().is_some())
        {
            self.count("observer died between two polls");
            self.crash_observer(index);
        }
    }

    /// Cancels all scheduled crashes.
    pub(super) fn cancel_crashes(&mut self) {
        let voters = self
            .voters
            .iter_mut()
            .filter_map(|v| v.incarnation.as_mut());
        for incarnation in voters.chain(&mut self.observers) {
            incarnation.crash = None;
        }
    }

    /// Crashes an observer immediately.
    pub(super) fn crash_observer(&mut self, index: usize) {
        let incarnation = self.observers.remove(index);
        let addr = incarnation.network.local_addr();
        self.tear_down(incarnation, addr);
    }

    fn tear_down(&mut self, incarnation: Incarnation, addr: SocketAddr) {
        self.net.kill(addr);
        let Incarnation {
            number,
            network,
            clients,
            stream_tasks,
            ..
        } = incarnation;
        drop((clients, stream_tasks));
        let mut shared = lock_state(&self.state);
        let tail = shared.watched.split_off(&(number, 0));
        let (_dead, later) = tail
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|((incarnation, _), _)| *incarnation == number);
        shared.watched.extend(later);
        shared.streams.remove(&number);
        shared.leases.forget(number);
        shared.reservations.forget(number);
        drop(shared);
        self.crashed.spawn(async move {
            network.shutdown().await;
            check_transitions(&network);
        });
    }

    pub(super) fn incarnations(&self) -> impl Iterator<Item = &Incarnation> {
        let voters = self
            .voters
            .iter()
            .filter_map(|voter| voter.incarnation.as_ref());
        voters.chain(&self.observers)
    }

    /// Returns all running nodes.
    pub(super) fn networks(&self) -> Vec<Network> {
        self.incarnations()
            .map(|incarnation| incarnation.network.clone())
            .collect()
    }

    /// Formats every node's status for failure messages.
    pub(super) fn describe(&self) -> String {
        let lines = self.incarnations().map(|incarnation| {
            let status = incarnation.network.status();
            let linked = status.voters.iter().map(|v| (&v.name, v.linked, &v.error));
            format!(
                "\n    incarnation {}, node {}: {}; leader {:?}, term {}, connected {}, {:?}",
                incarnation.number,
                status.node_id,
                incarnation.network.state(),
                status.leader,
                status.term,
                status.is_connected,
                linked.collect::<Vec<_>>()
            )
        });
        lines.collect()
    }

    /// Waits until all workloads have finished after being stopped.
    pub(super) async fn wait_for_clients(&mut self) {
        let voters = self
            .voters
            .iter_mut()
            .filter_map(|v| v.incarnation.as_mut());
        for incarnation in voters.chain(&mut self.observers) {
            while incarnation.clients.join_next().await.is_some() {}
        }
    }

    /// Stops all nodes and frees their resources.
    pub(super) async fn shutdown(mut self) {
        for n in 0..self.voters.len() {
            self.crash(n, false);
        }
        while !self.observers.is_empty() {
            self.crash_observer(0);
        }
        let shutdowns = async { while self.crashed.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(Duration::from_secs(60), shutdowns).await;
    }

    /// Returns whether all initial voters are up, every node is connected to all voters, and every
    /// voter knows a leader.
    pub(super) fn has_converged(&self) -> bool {
        let mut initial_voters = self.voters[..self.plan.voters].iter();
        initial_voters.all(|voter| voter.incarnation.is_some())
            && self.incarnations().all(|incarnation| {
                let status = incarnation.network.status();
                status.is_connected
                    && (status.leader.is_some() || status.role == Role::Observer)
                    && status.voters.iter().all(|voter| voter.linked)
            })
    }
}

/// Polls `condition` in simulated time. Returns `false` if it does not hold within `timeout`.
pub(super) async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(timeout, wait).await.is_ok()
}
