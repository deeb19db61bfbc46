//! The nodes of a run: what is up, on which disk; and how nodes start and crash.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client::{Board, Client, on, watch};
use super::leases;
use super::plan::{NAMES, Plan};
use super::polls::Death;
use super::subscriber::follow;
use super::tasks::work;
use crate::clock::Clock;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::{Network, NetworkBuilder, NetworkError, Role};

/// How long a cell may take to be writable again then, whatever the timeout of a single write.
pub(super) const RECOVER: Duration = Duration::from_secs(10);

/// How many polls of all tasks a doomed process lives at most.
const DOOM_POLLS_MAX: u64 = 10_000;

/// 1 January 2026, in milliseconds since 1970. Wall clocks begin there or later.
const EPOCH_MS: u64 = 1_767_225_600_000;

/// How far the clock of a machine may be ahead, in hours.
const CLOCK_HOURS_MAX: u64 = 48;

/// One node from its start to its crash.
pub(super) struct Life {
    pub(super) number: u64,
    pub(super) network: Network,
    /// What its program does. It ends with the node.
    pub(super) clients: JoinSet<()>,
    /// Streams of changes, which never end by themselves.
    followers: JoinSet<()>,
    /// It is to die, or is dead.
    death: Option<Arc<Death>>,
}

impl Life {
    /// Whether it is dead: then, whether the power failed.
    fn died(&self) -> Option<bool> {
        let death = self.death.as_ref()?;
        death.has_happened().then_some(death.power)
    }
}

pub(super) struct Voter {
    pub(super) disk: SimDisk,
    pub(super) life: Option<Life>,
    /// An older copy of its disk.
    pub(super) backup: Option<SimDisk>,
    /// Its own disk, if another one is in its place.
    pub(super) away: Option<Away>,
    clock: MachineClock,
}

/// What is in the place of a voter's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Instead {
    Empty,
    /// A copy of it, from before it acknowledged more.
    Copy,
}

/// The disk that belongs to a voter, while another one is in its place.
pub(super) struct Away {
    pub(super) disk: SimDisk,
    pub(super) instead: Instead,
}

/// How far the clock of a machine is ahead, in milliseconds.
#[derive(Default, Clone)]
struct MachineClock(Arc<AtomicU64>);

impl MachineClock {
    fn set_hours(&self, hours: u64) {
        self.0.store(hours * 3_600_000, Ordering::Relaxed);
    }
}

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) net: SimNet,
    pub(super) chance: StdRng,
    pub(super) board: Board,
    pub(super) voters: Vec<Voter>,
    pub(super) observers: Vec<Life>,
    /// All voters have met once.
    pub(super) has_begun: bool,
    lives: u64,
    pub(super) began: Instant,
    /// What happened how often.
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// What was found to be wrong.
    pub(super) wrong: Vec<String>,
    /// Crashed nodes that free their memory.
    crashed: JoinSet<()>,
    /// What operators are at, and when the last one has ended.
    pub(super) changes: JoinSet<bool>,
    pub(super) changed_at: Instant,
}

pub(super) fn addr(n: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 100 + n as u16))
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
                life: None,
                backup: None,
                away: None,
                clock: MachineClock::default(),
            }
        });
        let world = Self {
            net,
            chance: StdRng::seed_from_u64(plan.seed),
            board: Board::default(),
            voters: voters.collect(),
            observers: Vec::new(),
            has_begun: false,
            lives: 0,
            began: Instant::now(),
            counts: BTreeMap::new(),
            wrong: Vec::new(),
            crashed: JoinSet::new(),
            changes: JoinSet::new(),
            changed_at: Instant::now(),
            plan: plan.clone(),
        };
        world.reset_speeds();
        world
    }

    pub(super) fn chance_of(&mut self, chance: f64) -> bool {
        self.chance.random_bool(chance)
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Everything that the simulator has decided so far.
    pub(super) fn steps(&self) -> u64 {
        let net = self.net.counts();
        let disks = self.voters.iter().map(|voter| voter.disk.changes());
        let faults: u64 = self.counts.values().sum();
        let history = on(&self.board).history.len() as u64;
        net.delivered + net.dropped + disks.sum::<u64>() + faults + history
    }

    /// The program of a node that has started.
    fn live(&mut self, network: Network) -> Life {
        self.lives += 1;
        let (number, board) = (self.lives, &self.board);
        let (mut clients, mut followers) = (JoinSet::new(), JoinSet::new());
        let watcher = StdRng::from_seed(self.chance.random());
        clients.spawn(watch(board.clone(), number, network.clone(), watcher));
        if self.chance.random_bool(0.5) {
            let again_after = self.chance.random_range(1..30);
            followers.spawn(follow(board.clone(), number, network.clone(), again_after));
        }
        let chance = StdRng::from_seed(self.chance.random());
        let think_ms = self.plan.think_ms;
        clients.spawn(work(board.clone(), network.clone(), chance, think_ms));
        if self.plan.has_leases {
            let chance = StdRng::from_seed(self.chance.random());
            clients.spawn(leases::hold(board.clone(), number, network.clone(), chance));
            followers.spawn(leases::take_part(board.clone(), number, network.clone()));
        }
        #[cfg(feature = "jobs")]
        if self.plan.has_jobs {
            let chance = StdRng::from_seed(self.chance.random());
            clients.spawn(super::jobs::work(board.clone(), network.clone(), chance));
        }
        for _ in 0..self.plan.clients_per_node {
            let chance = StdRng::from_seed(self.chance.random());
            let client = Client::new(board, network.clone(), chance, think_ms);
            clients.spawn(client.run());
        }
        Life {
            number,
            network,
            clients,
            followers,
            death: None,
        }
    }

    /// The clock of a machine jumps.
    pub(super) fn set_clock(&mut self, n: usize) {
        let hours = self.chance.random_range(0..CLOCK_HOURS_MAX);
        self.voters[n].clock.set_hours(hours);
    }

    /// A node with this name, started anew.
    fn describe_node(&mut self, name: &str, clock: &MachineClock) -> NetworkBuilder {
        // The order of voters means nothing.
        // Once the network has begun, lists say where to look first.
        let listed = if self.has_begun {
            self.voters.len()
        } else {
            self.plan.voters
        };
        let mut order: Vec<usize> = (0..listed).collect();
        order.shuffle(&mut self.chance);
        let voters = order.iter().map(|n| (NAMES[*n], addr(*n).to_string()));
        let (began, ahead_ms) = (self.began, clock.0.clone());
        let clock = move || {
            let ahead_ms = ahead_ms.load(Ordering::Relaxed);
            EPOCH_MS + ahead_ms + began.elapsed().as_millis() as u64
        };
        Network::builder("simulated")
            .voters(voters)
            .name(name)
            .secret("a secret of the simulator")
            .round_trip_ms(self.plan.round_trip_ms)
            .write_timeout_ms(self.plan.write_timeout_ms)
            .segment_bytes_max(self.plan.segment_bytes)
            .clock(Clock::new(clock))
            .simulated(&self.net)
    }

    /// No fault of this simulator is a reason for a node not to start.
    pub(super) async fn power_up(&mut self, n: usize) -> Result<(), String> {
        if n >= self.plan.voters && !self.has_begun {
            return Ok(());
        }
        let clock = self.voters[n].clock.clone();
        let node = self.describe_node(NAMES[n], &clock);
        let mut started = node.clone().on_disk(&self.voters[n].disk).start().await;
        if let Err(NetworkError::Removed { .. }) = &started {
            self.empty_disk(n);
            started = node.on_disk(&self.voters[n].disk).start().await;
        }
        let network =
            started.map_err(|error| format!("voter {} does not start: {error}", NAMES[n]))?;
        let life = self.live(network);
        self.voters[n].life = Some(life);
        Ok(())
    }

    pub(super) async fn join(&mut self) -> Result<(), String> {
        let clock = MachineClock::default();
        clock.set_hours(self.chance.random_range(0..CLOCK_HOURS_MAX));
        let started = self.describe_node("observer", &clock).start().await;
        let network = started.map_err(|error| format!("an observer does not start: {error}"))?;
        self.set_latencies(None, network.local_addr());
        let life = self.live(network);
        self.observers.push(life);
        Ok(())
    }

    /// The process of a voter dies now. If the power fails, un-synced pages are lost or not.
    ///
    /// From this moment on nobody hears what it does, and nothing that it does reaches its disk.
    pub(super) fn crash(&mut self, n: usize, power: bool) {
        let Some(life) = self.voters[n].life.take() else {
            return;
        };
        let power = power && self.may_lose_power();
        let disk = &mut self.voters[n].disk;
        *disk = if power { disk.cut_power() } else { disk.kill() };
        self.bury(life, addr(n));
    }

    /// The process of a voter will die between two polls of any task.
    pub(super) fn doom(&mut self, n: usize) {
        let polls = self.chance.random_range(0..DOOM_POLLS_MAX);
        let power = self.chance.random_bool(0.5);
        let (net, disk) = (self.net.clone(), self.voters[n].disk.clone());
        if let Some(life) = &mut self.voters[n].life {
            life.death = Some(Death::plan(polls, power, move || {
                net.kill(addr(n));
                disk.fail_after_changes(0);
            }));
        }
    }

    /// The same for an observer.
    pub(super) fn doom_observer(&mut self, at: usize) {
        let polls = self.chance.random_range(0..DOOM_POLLS_MAX);
        let (net, life) = (self.net.clone(), &mut self.observers[at]);
        let addr = life.network.local_addr();
        life.death = Some(Death::plan(polls, false, move || net.kill(addr)));
    }

    /// Ends the processes that have died by themselves.
    pub(super) fn bury_dead(&mut self) {
        for n in 0..self.voters.len() {
            if let Some(power) = self.voters[n].life.as_ref().and_then(Life::died) {
                self.count("died between two polls");
                self.crash(n, power);
            }
        }
        while let Some(at) = (self.observers.iter()).position(|life| life.died().is_some()) {
            self.count("observer died between two polls");
            self.leave(at);
        }
    }

    /// Nobody else is to die.
    pub(super) fn spare(&mut self) {
        let voters = self.voters.iter_mut().filter_map(|v| v.life.as_mut());
        for life in voters.chain(&mut self.observers) {
            life.death = None;
        }
    }

    /// The process of an observer dies.
    pub(super) fn leave(&mut self, at: usize) {
        let life = self.observers.remove(at);
        let addr = life.network.local_addr();
        self.bury(life, addr);
    }

    fn bury(&mut self, life: Life, addr: SocketAddr) {
        self.net.kill(addr);
        let Life {
            number,
            network,
            clients,
            followers,
            ..
        } = life;
        drop((clients, followers));
        let mut shared = on(&self.board);
        let kept = shared.watched.split_off(&(number, 0));
        let (_dead, later) = kept
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|((life, _), _)| *life == number);
        shared.watched.extend(later);
        shared.followed.remove(&number);
        shared.held.forget(number);
        drop(shared);
        self.crashed.spawn(async move { network.shutdown().await });
    }

    pub(super) fn lives(&self) -> impl Iterator<Item = &Life> {
        let voters = self.voters.iter().filter_map(|voter| voter.life.as_ref());
        voters.chain(&self.observers)
    }

    /// All nodes that are up.
    pub(super) fn networks(&self) -> Vec<Network> {
        self.lives().map(|life| life.network.clone()).collect()
    }

    /// What each node says of itself, for messages.
    pub(super) fn describe(&self) -> String {
        let told = self.lives().map(|life| {
            let status = life.network.status();
            let linked = status.voters.iter().map(|v| (&v.name, v.linked, &v.error));
            format!(
                "\n    life {}, node {}: leader {:?}, term {}, connected {}, waits for {:?}, {:?}, {:?}",
                life.number,
                status.node_id,
                status.leader,
                status.term,
                status.is_connected,
                status.waiting_for,
                status.failure,
                linked.collect::<Vec<_>>()
            )
        });
        told.collect()
    }

    /// Returns when all programs have ended, after they were told to.
    pub(super) async fn clients_end(&mut self) {
        let voters = self.voters.iter_mut().filter_map(|v| v.life.as_mut());
        for life in voters.chain(&mut self.observers) {
            while life.clients.join_next().await.is_some() {}
        }
    }

    /// Frees what the run has held.
    pub(super) async fn end(mut self) {
        for n in 0..self.voters.len() {
            self.crash(n, false);
        }
        while !self.observers.is_empty() {
            self.leave(0);
        }
        let all = async { while self.crashed.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(Duration::from_secs(60), all).await;
    }

    /// All voters of the first start are up. Everybody is linked with all voters, and the voters
    /// hear a leader.
    pub(super) fn has_met(&self) -> bool {
        let mut first = self.voters[..self.plan.voters].iter();
        first.all(|voter| voter.life.is_some())
            && self.lives().all(|life| {
                let status = life.network.status();
                status.is_connected
                    && (status.leader.is_some() || status.role == Role::Observer)
                    && status.voters.iter().all(|voter| voter.linked)
            })
    }
}

/// Waits, in simulated time, until something is so.
pub(super) async fn until(within: Duration, is_so: impl Fn() -> bool) -> bool {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(within, wait).await.is_ok()
}
