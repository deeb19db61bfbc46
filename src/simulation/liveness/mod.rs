//! The liveness mode, which checks guarantee P6 *while* the faults last.
//!
//! The other modes end every fault before they require progress, so they cannot see a cluster that
//! is stuck for as long as a fault lasts. Here a seed picks a quorum that stays healthy, and gives
//! each other voter a fault that does not end. All nodes may also share a slow link, on which the
//! quorum sends a burst.
//!
//! Each write by the quorum or an observer, and its notification on another node, must finish
//! within the time that P6 states. A slow link adds 15 s and twice the time that it needs for the
//! burst. A faulty voter that cannot write for that long must not have been `Serving` throughout.
//!
//! - `scenario`: what a seed selects, and how long a client may wait
//! - `faults`: the faults of the voters outside the quorum
//! - `clients`: the calls that must be served
//! - `outage`: in half of the runs, a final outage that leaves one voter
//! - `flapping`: in the other half, a final phase in which the rest of the quorum keeps failing
//!
//! The usual workloads run too, and the run ends with the usual healing and safety checks.

mod clients;
mod faults;
mod flapping;
mod outage;
mod scenario;

use std::time::Duration;

use futures::future::try_join_all;
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::world::World;
use crate::Network;
use crate::node::tests::machines::raft;
use scenario::{Onset, Scenario};

/// How long the bootstrap may take before the faults begin.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the clients start new calls. A voter that lacks descriptors fills its memtable in a
/// third of that.
const DURATION: Duration = Duration::from_secs(20);

/// Plays the seed's scenario on voters that have just started, and removes its faults afterward.
pub(super) async fn check(world: &mut World) -> Result<(), String> {
    let scenario = Scenario::from_seed(world.plan.seed, world.plan.voters);
    let result = play(world, &scenario).await;

    world.net.remove_bottleneck();
    for voter in &world.voters {
        voter.disk.set_stall(None);
    }
    result.map_err(|error| format!("{error}\n    {scenario:?}{}", world.describe()))
}

async fn play(world: &mut World, scenario: &Scenario) -> Result<(), String> {
    world.start_observer().await?;
    let nodes = world.networks();
    let (observer, voters) = nodes.split_last().expect("the observer has started");

    let faulty = timeout(BOOTSTRAP_TIMEOUT, wait_for_onset(world, scenario, voters)).await;
    let faulty = faulty.map_err(|_| "the cluster did not bootstrap")?;
    world.count(scenario.onset.label());

    // Dropping these tasks ends the faults that repeat.
    let mut repeating = JoinSet::new();
    for (&n, &fault) in faulty.iter().zip(&scenario.faults) {
        tracing::info!(target: "simulation", n, ?fault, "a permanent fault begins");
        faults::inject(world, n, fault, &mut repeating);
        world.count(fault.label());
    }
    if let Some(link) = scenario.slow_link {
        world.net.set_bottleneck(link.bytes_per_second, link.queue);
        world.count("burst on a slow link");
    }

    let is_healthy = |n: &usize| !faulty.contains(n);
    let quorum = (0..voters.len()).filter(is_healthy).map(|n| &voters[n]);
    let healthy: Vec<_> = quorum.chain([observer]).cloned().collect();

    let until = Instant::now() + DURATION;
    let limit = scenario.progress_timeout(voters.len());
    let served = (0..healthy.len()).map(|n| {
        let reader = &healthy[(n + 1) % healthy.len()];
        clients::require_service(&healthy[n], reader, until, limit)
    });
    let truthful = (faulty.iter()).map(|n| clients::require_true_state(&voters[*n], until, limit));
    let burst = async {
        if let Some(link) = scenario.slow_link {
            clients::send_burst(&healthy, link.burst_values).await;
        }
        Ok(())
    };

    let (waits, ..) = tokio::try_join!(try_join_all(served), try_join_all(truthful), burst)?;
    let longest = waits.into_iter().max().unwrap_or_default();
    tracing::info!(target: "liveness", seed = world.plan.seed, ?longest, ?limit, ?scenario);

    if world.with_probability(0.5) {
        outage::check(world, scenario, voters, &faulty).await
    } else {
        flapping::check(world, scenario, voters, &faulty).await
    }
}

/// Waits for the moment at which the faults begin, and returns the voters that get them.
async fn wait_for_onset(world: &mut World, scenario: &Scenario, voters: &[Network]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..voters.len()).collect();
    order.shuffle(&mut world.rng);

    let is_leader = |n: &usize| raft(&voters[*n]).is_some_and(|raft| raft.is_leader());
    match scenario.onset {
        Onset::Joined => {
            // Bootstrap needs every voter until one of the quorum has joined the new cluster.
            let quorum = &order[scenario.faults.len()..];
            poll(|| quorum.iter().any(|n| raft(&voters[*n]).is_some())).await;
        }
        Onset::FirstElection => {
            poll(|| order.iter().any(is_leader)).await;
            order.sort_by_key(|n| !is_leader(n));
        }
        Onset::Running => {
            poll(|| world.has_converged()).await;
            sleep(Duration::from_millis(world.rng.random_range(0..3_000))).await;

            // Most faults matter only on the leader.
            if world.with_probability(0.8) {
                order.sort_by_key(|n| !is_leader(n));
            }
        }
    }

    order.truncate(scenario.faults.len());
    order
}

/// Polls often enough to stop between two steps of a bootstrap.
async fn poll(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(1)).await;
    }
}
