//! An outage that leaves one voter, on top of the scenario's faults and workloads.
//!
//! Every node that reaches this voter must get the values that it has applied (P13), and none may
//! take a slot for empty.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::faults::Fault;
use super::scenario::Scenario;
use crate::node::tests::machines::raft;
use crate::simulation::world::{World, addr};
use crate::{Network, Once, OnceMap, Reserve};

/// How long a decided value may take on fast links, even if the call begins with the outage.
const VALUE_TIMEOUT: Duration = Duration::from_secs(3);

/// What each voter adds that a node tries in vain.
const VAIN_VOTER_DELAY: Duration = Duration::from_secs(2);

/// How long the calls on empty slots run. It outlasts the write timeout.
const EMPTY_SLOT_TIME: Duration = Duration::from_secs(6);

/// The slots below this number are decided, and as many above it stay empty. Each number stands for
/// one call: see `attempt`.
pub(super) const CALLS: u32 = 10;

/// Decides slots, leaves one of the healthy `voters` without a quorum, and makes every call there,
/// on the running observer and on a new one. The other voters are `faulty`.
pub(super) async fn check(
    world: &mut World,
    scenario: &Scenario,
    voters: &[Network],
    faulty: &[usize],
) -> Result<(), String> {
    let healthy: Vec<usize> = (0..voters.len()).filter(|n| !faulty.contains(n)).collect();
    let chosen: Vec<usize> = healthy.sample(&mut world.rng, 2).copied().collect();
    let (survivor, writer) = (chosen[0], chosen[1]);

    let progress_timeout = scenario.progress_timeout(voters.len());
    decide(&voters[writer], &voters[survivor], progress_timeout).await?;

    tracing::info!(target: "simulation", survivor, "an outage leaves one voter");
    world.count("outage with one voter");
    for n in (0..voters.len()).filter(|n| *n != survivor) {
        take_out(world, n, faulty.contains(&n));
    }

    // Half of the calls begin before any node has noticed the outage.
    if world.with_probability(0.5) {
        sleep(Duration::from_millis(world.rng.random_range(0..5_000))).await;
    }
    world.start_observer().await?;

    let limit = value_timeout(scenario, voters.len());
    let observers = world.observers.iter().map(|observer| &observer.network);
    let nodes = observers.chain([&voters[survivor]]);
    let checks = nodes.flat_map(|node| (0..2 * CALLS).map(move |slot| require(node, slot, limit)));
    try_join_all(checks).await?;
    Ok(())
}

/// Returns how long a decided value may take in this scenario.
pub(super) fn value_timeout(scenario: &Scenario, voters: usize) -> Duration {
    let search_timeout = VALUE_TIMEOUT + (voters as u32 - 1) * VAIN_VOTER_DELAY;
    if scenario.slow_link.is_some() {
        return search_timeout + scenario.progress_timeout(voters);
    }

    // An observer that subscribes to a paused voter learns of the outage that much later.
    let pauses = scenario.faults.iter().map(|fault| match fault {
        Fault::Pauses { paused, .. } => *paused,
        _ => Duration::ZERO,
    });
    search_timeout + pauses.sum::<Duration>()
}

/// Decides each slot with its own number, and waits until `survivor` has applied them all.
pub(super) async fn decide(
    writer: &Network,
    survivor: &Network,
    progress_timeout: Duration,
) -> Result<(), String> {
    let decisions = (0..CALLS).map(async |slot| {
        let (cell, map) = open(writer, slot);
        let version = loop {
            if let Ok(first) = cell.write(slot).await
                && let Ok(second) = map.write(slot, slot).await
            {
                break first.max(second);
            }
        };

        let raft = raft(survivor).expect("a voter that has served");
        raft.wait_until_applied(version.as_u64()).await;
    });

    let decided = timeout(VALUE_TIMEOUT + 2 * progress_timeout, join_all(decisions)).await;
    decided.map_err(|_| "the slots for the outage were not decided")?;
    Ok(())
}

/// Separates voter `n` from all other voters. Observers may still reach it, although it may lag.
pub(super) fn separate(world: &mut World, n: usize) {
    for other in (0..world.plan.voters).filter(|other| *other != n) {
        world.net.cut(addr(n), addr(other));
    }
}

/// Separates voter `n` from all other voters, and may crash it.
fn take_out(world: &mut World, n: usize, is_faulty: bool) {
    separate(world, n);

    // A faulty voter keeps running with its fault.
    if !is_faulty && world.with_probability(0.7) {
        world.crash(n, true);
    }
}

/// Checks that the call of a decided slot returns its value within `limit`, and that the call of an
/// empty one never succeeds.
pub(super) async fn require(node: &Network, slot: u32, limit: Duration) -> Result<(), String> {
    let (limit, expected) = if slot < CALLS {
        (limit, Some(Some(slot)))
    } else {
        (EMPTY_SLOT_TIME, None)
    };

    let started_at = Instant::now();
    let found = timeout(limit, call(node, slot)).await.ok();
    let (millis, limit_ms) = (started_at.elapsed().as_millis(), limit.as_millis());
    tracing::debug!(target: "one_voter", slot, millis, limit_ms, "a call has ended");
    if found == expected {
        return Ok(());
    }

    let id = node.node_id();
    Err(match found {
        None => format!("node {id} misses decided slot {slot} for {limit:?} without a quorum"),
        Some(found) => format!("node {id} finds {found:?} in slot {slot} without a quorum"),
    })
}

/// Makes the call that belongs to `slot`, and retries it while it fails. Returns the slot's value,
/// or `None` if the call reports an empty slot, reserves it or starts an initializer.
async fn call(node: &Network, slot: u32) -> Option<u32> {
    let started = Notify::new();
    loop {
        tokio::select! {
            biased;
            () = started.notified() => return None,
            found = attempt(node, slot, &started) => match found {
                Some(found) => return found,
                None => sleep(Duration::from_millis(20)).await,
            },
        }
    }
}

/// Makes the call once, and returns `None` if it fails. An initializer only notifies `started`.
async fn attempt(node: &Network, slot: u32, started: &Notify) -> Option<Option<u32>> {
    let (cell, map) = open(node, slot);
    let init = || {
        started.notify_one();
        std::future::pending::<u32>()
    };

    Some(match slot % CALLS {
        0 => Some(*cell.wait().await.ok()?),
        1 => cell.read_linearizable().await.ok()?,
        2 => Some(*cell.get_or_init(init).await.ok()?),
        3 => Some(*cell.get_or_init_exclusive(init).await.ok()?),
        4 => cell.try_reserve().await.ok()?.and_then(value_of),
        5 => Some(map.wait(&slot).await.ok()?),
        6 => map.get(&slot).await.ok()?,
        7 => Some(map.get_or_init(slot, init).await.ok()?),
        8 => value_of(map.reserve(slot).await.ok()?),
        _ => map.try_reserve(slot).await.ok()?.and_then(value_of),
    })
}

fn value_of(reserved: Reserve<u32>) -> Option<u32> {
    match reserved {
        Reserve::Decided(value) => Some(value),
        Reserve::Granted(_) => None,
    }
}

fn open(node: &Network, slot: u32) -> (Once<u32>, OnceMap<u32, u32>) {
    let cell = Once::writer(node, format!("outage {slot}"));
    (cell, OnceMap::writer(node, "outage"))
}
