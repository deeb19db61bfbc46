//! Load as a fault: one node calls much faster than the voters can serve, and nothing else fails.
//!
//! The checks are those of guarantee P12. The voters' backlog stays short, the calls succeed at
//! about the rate that the voters can serve, whatever the node had begun before survives, other
//! nodes are served, and latency is normal again right after the load.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::burst::{CallKind, Caller};
use super::world::World;
use crate::lease::{Lease, Leases};
use crate::task::{State, Tasks};
use crate::{Network, Once};

/// How long the voters need for the whole load. It exceeds the TTL of a lease and the liveness
/// timeout of a task.
const BURST_SERVICE_TIME: Duration = Duration::from_secs(20);

/// How long a flood lasts, and by what factor it exceeds the capacity.
const FLOOD_DURATION: Duration = Duration::from_secs(8);
const FLOOD_FACTOR: u32 = 10;

/// The share of the voters' capacity that must go into calls that succeed. The simulator's other
/// workloads and the probes need some too.
const GOODPUT_MIN: f64 = 0.7;

/// The most work that a voter may have outstanding.
const BACKLOG_MAX: Duration = Duration::from_millis(1_500);

const RECOVERY_DELAY: Duration = Duration::from_secs(2);

/// The most reservations that share a session with the earlier initializer: see `lease::pool`.
const DEFERRED_RELEASES_MAX: usize = 255;

/// The latency of a claim without load, with a margin for the other workloads.
const NORMAL_LATENCY_MAX: Duration = Duration::from_millis(300);

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct Overload {
    /// The requests per second that each voter can serve.
    service_rate: u32,
    kind: CallKind,
    source: Source,
    arrivals: Arrivals,
}

#[derive(Debug, Clone, Copy)]
enum Source {
    Observer,
    Follower,
    Leader,
}

#[derive(Debug, Clone, Copy)]
enum Arrivals {
    /// All calls start together, and their callers wait.
    Burst,
    /// Calls start at a fixed rate, and each is canceled after this time.
    Flood(Duration),
}

impl Overload {
    /// Selects the scenario. 27 consecutive seeds cover every kind of call from every kind of node.
    pub(super) fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x10AD);
        let kinds = CallKind::ALL.len() as u64;
        let kind = CallKind::ALL[(seed % kinds) as usize];
        let sources = [Source::Observer, Source::Follower, Source::Leader];
        let arrivals = [
            Arrivals::Burst,
            // These voters are so slow that a request may take most of a second.
            Arrivals::Flood(Duration::from_secs(kind.requests().max(2).into())),
            Arrivals::Burst,
            Arrivals::Flood(Duration::from_millis(rng.random_range(1..200))),
        ];
        Self {
            service_rate: rng.random_range(200..300),
            kind,
            source: sources[((seed + seed / kinds) % 3) as usize],
            arrivals: arrivals[(seed % 4) as usize],
        }
    }

    /// Returns how many calls the voters can serve in `time`.
    fn capacity(&self, time: Duration) -> u32 {
        (f64::from(self.service_rate / self.kind.requests()) * time.as_secs_f64()) as u32
    }

    fn calls(&self) -> u32 {
        match self.arrivals {
            Arrivals::Burst => self.capacity(BURST_SERVICE_TIME),
            Arrivals::Flood(_) => FLOOD_FACTOR * self.capacity(FLOOD_DURATION),
        }
    }
}

/// Applies the load to a converged cluster of three voters, and checks the result.
pub(super) async fn check(world: &mut World, load: Overload) -> Result<(), String> {
    world.start_observer().await?;
    // The feature level and the clocks settle meanwhile.
    sleep(Duration::from_secs(2)).await;
    let result = apply(world, load).await;
    world.count("overload");
    result.map_err(|error| format!("{load:?}: {error}"))
}

async fn apply(world: &World, load: Overload) -> Result<(), String> {
    let mut nodes = world.networks();
    let leader = nodes[0].status().leader;
    nodes.sort_by_key(|node| (node.server().is_none(), Some(node.node_id()) != leader));
    let (source, other) = match load.source {
        Source::Leader => (&nodes[0], &nodes[3]),
        Source::Follower => (&nodes[1], &nodes[0]),
        Source::Observer => (&nodes[3], &nodes[1]),
    };
    let earlier = EarlierWork::start(source).await?;
    let rates = || nodes.iter().filter_map(|node| Some(&node.server()?.rate));
    rates().for_each(|rate| rate.set(Some(load.service_rate)));

    let caller = Arc::new(Caller::new(source, load.calls()));
    // A claim competes on equal terms with the node's other calls that have a timeout.
    let probes_source = !load.kind.has_timeout();
    tokio::select! {
        biased;
        result = make_calls(&caller, load) => result?,
        error = probe(other) => return Err(format!("another node's claim failed: {error}")),
        error = probe(source), if probes_source => return Err(format!("a claim failed: {error}")),
    }
    if let Some(key) = caller.repeated_key() {
        return Err(format!("the work of key {key} started twice"));
    }
    wait_for_recovery(other, load).await;
    let claim = timeout(NORMAL_LATENCY_MAX, claim(source, "afterward")).await;
    claim.map_err(|_| "claims are still slow after the load")??;
    earlier.check(other).await?;
    let backlog = rates().map(|rate| rate.peak_backlog()).max();
    rates().for_each(|rate| rate.set(None));
    match backlog {
        Some(backlog) if backlog > BACKLOG_MAX => Err(format!("a backlog of {backlog:?}")),
        _ => Ok(()),
    }
}

/// Makes the calls, and fails if too few succeed. Returns when the load ends.
async fn make_calls(caller: &Arc<Caller>, load: Overload) -> Result<(), String> {
    let started_at = Instant::now();
    let (duration, call_timeout) = match load.arrivals {
        Arrivals::Burst => (Duration::ZERO, BURST_SERVICE_TIME.div_f64(GOODPUT_MIN)),
        Arrivals::Flood(call_timeout) => (FLOOD_DURATION, call_timeout),
    };
    let mut calls = JoinSet::new();
    for key in 0..load.calls() {
        let due_at = started_at + duration * key / load.calls();
        if due_at > Instant::now() {
            sleep_until(due_at).await;
        }
        let caller = caller.clone();
        calls.spawn(async move {
            let result = timeout(call_timeout, caller.call(load.kind, key)).await;
            result.unwrap_or_else(|_| Err("too slow".into()))
        });
    }
    let results = calls.join_all().await;
    let successes = results.iter().filter(|result| result.is_ok()).count() as u32;
    let capacity = |time: Duration| load.capacity(time.mul_f64(GOODPUT_MIN));
    let successes_min = match load.arrivals {
        Arrivals::Burst if load.kind.has_timeout() => capacity(started_at.elapsed()),
        Arrivals::Burst => load.calls(),
        // Most calls take longer than this even without load.
        Arrivals::Flood(call_timeout) if call_timeout < Duration::from_secs(1) => 0,
        Arrivals::Flood(_) => capacity(FLOOD_DURATION),
    };
    if successes >= successes_min {
        return Ok(());
    }
    let error = results.into_iter().find_map(Result::err);
    let calls = load.calls();
    Err(format!(
        "{successes} of {calls} calls succeeded instead of {successes_min}; one error: {error:?}"
    ))
}

/// Waits until latency must be normal again.
///
/// The earlier initializer keeps its session from ending, so the other reservations of that session
/// are released singly, up to 2 s after the last call. Those requests belong to the load, and the
/// voters get the time to serve them.
async fn wait_for_recovery(node: &Network, load: Overload) {
    let recovered_at = Instant::now() + RECOVERY_DELAY;

    // Every session without a running initializer has ended by then.
    sleep(RECOVERY_DELAY / 2).await;
    let reservations = Leases::new(node, "raft-once.init");
    let held = match timeout_at(recovered_at, reservations.holders()).await {
        Ok(Ok(holders)) => holders.len(),
        _ => 0,
    };

    // One is the earlier initializer's own.
    let releases = held.saturating_sub(1).min(DEFERRED_RELEASES_MAX) as u32;
    tracing::info!(target: "simulation", releases, "releases outlast the calls");
    sleep_until(recovered_at + Duration::from_secs(1) * releases / load.service_rate).await;
}

/// Claims new cells at intervals, and returns the first error.
async fn probe(node: &Network) -> String {
    for number in 0.. {
        if let Err(error) = claim(node, &format!("probe {number}")).await {
            return error;
        }
        sleep(PROBE_INTERVAL).await;
    }
    pending().await
}

async fn claim(node: &Network, name: &str) -> Result<(), String> {
    let cell = Once::<u32>::writer(node, format!("{name} of {}", node.node_id()));
    let claim = cell.claim(1).await;
    claim.map(drop).map_err(|error| error.to_string())
}

/// A lease, an action and an initializer that the node began before the load.
struct EarlierWork {
    lease: Lease,
    /// The action and the initializer, which never end by themselves.
    running: JoinSet<String>,
}

impl EarlierWork {
    async fn start(node: &Network) -> Result<Self, String> {
        let leases = Leases::new(node, "earlier").ttl(Duration::from_secs(5));
        let lease = leases.acquire("lease").await.map_err(|e| e.to_string())?;
        let task = Tasks::new(node, "earlier").task("task").at_least_once();
        let cell = Once::<u32>::writer(node, "earlier");
        let mut running = JoinSet::new();
        running.spawn(async move {
            let action = |_| pending::<Result<(), !>>();
            format!("{:?}", task.run(action).await)
        });
        running.spawn(async move { format!("{:?}", cell.get_or_init_exclusive(pending).await) });
        sleep(Duration::from_secs(1)).await;
        Ok(Self { lease, running })
    }

    async fn check(mut self, other: &Network) -> Result<(), String> {
        if !self.lease.is_held() {
            return Err("an earlier lease was lost".into());
        }
        if let Some(result) = self.running.try_join_next() {
            return Err(format!("earlier work has ended: {result:?}"));
        }
        match Tasks::new(other, "earlier").task("task").status().await {
            Ok(Some(status)) if status.state == State::Running => Ok(()),
            status => Err(format!("an earlier task is no longer running: {status:?}")),
        }
    }
}
