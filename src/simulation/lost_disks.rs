//! Disks that are lost together or in turn, and old disks that return, while each voter has its own
//! setting for an empty disk. The usual workloads run throughout, and their history shows any second
//! value. Each episode also checks what the settings promise:
//!
//! - Unless every voter has `bootstrap`, voters that are all empty start no cluster, even if they
//!   still have the ID of the first start.
//! - A voter with `rejoin` replaces its lost disk without an operator, and no other voter does.
//! - A disk that returns within a minute is still a voter.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep, timeout};

use super::plan::NAMES;
use super::world::World;
use crate::admin::{MemberRole, MemberStatus};
use crate::engine::storage::SimDisk;
use crate::{EmptyDisk, Network};

const EPISODES: usize = 3;

/// How long the leader waits before it replaces a disk.
const SILENCE_DELAY: Duration = Duration::from_secs(60);

/// How long a healed cluster may take to have all its voters. A removed disk that returns is wiped,
/// and must then wait for its own replacement.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(100);

/// How long one request of the checks or of the operator may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn check(world: &mut World) -> Result<(), String> {
    world.is_bootstrapped = true;

    // A run of `once init` that had not seen this cluster yet would rightly start another.
    world.init.abort_all();

    let has_guard = world.plan.empty_disk[..world.plan.voters]
        .iter()
        .any(|setting| *setting != Some(EmptyDisk::Bootstrap));

    for _ in 0..EPISODES {
        world.add_cell();
        match world.rng.random_range(0..6) {
            0 | 1 if has_guard => lose_quorum(world, world.plan.voters).await?,
            2 => lose_quorum(world, world.plan.voters / 2 + 1).await?,
            3 => mount_late(world).await?,
            _ => lose_one(world).await?,
        }
    }
    Ok(())
}

/// Empties this many disks, which are at least a quorum, and returns them after a minute.
async fn lose_quorum(world: &mut World, count: usize) -> Result<(), String> {
    let mut order: Vec<usize> = (0..world.plan.voters).collect();
    order.shuffle(&mut world.rng);

    let pause_ms_max = if world.with_probability(0.5) {
        0
    } else {
        5_000
    };
    let mut lost = Vec::new();
    for n in order.into_iter().take(count) {
        lost.push((n, swap_disk(world, n, None).await?));
        world.sleep_random(pause_ms_max).await;
    }

    // A restart must not make an empty directory count as anything else.
    sleep(SILENCE_DELAY / 6).await;
    let (restarted, _) = lost[0];
    world.crash(restarted, false);
    world.power_up(restarted).await?;
    sleep(SILENCE_DELAY).await;

    for (n, disk) in lost {
        if world.has_joined(n) {
            return Err(format!("empty voter {n} joined a cluster without a quorum"));
        }
        swap_disk(world, n, Some(disk)).await?;
    }

    let are_all_lost = count == world.plan.voters;
    world.count(if are_all_lost {
        "all disks lost"
    } else {
        "quorum of disks lost"
    });
    wait_for_all_voters(world).await
}

/// Starts a voter without its disk, which returns before the leader may replace it.
async fn mount_late(world: &mut World) -> Result<(), String> {
    let n = world.rng.random_range(0..world.plan.voters);
    let id = network(world, n).map(Network::node_id);

    let disk = swap_disk(world, n, None).await?;
    world.sleep_random(55_000).await;
    swap_disk(world, n, Some(disk)).await?;
    wait_for_all_voters(world).await?;

    if network(world, n).map(Network::node_id) != id {
        return Err(format!("voter {n} was replaced within a minute"));
    }
    world.count("disk mounted late");
    Ok(())
}

/// Empties one disk, and injects faults at about the time of its replacement.
async fn lose_one(world: &mut World) -> Result<(), String> {
    let n = world.rng.random_range(0..world.plan.voters);
    let disk = swap_disk(world, n, None).await?;

    sleep(SILENCE_DELAY).await;
    world.sleep_random(4_000).await;
    for _ in 0..world.rng.random_range(0..30) {
        world.reap_stopped_voters();
        world.inject_fault().await?;
        world.sleep_random(200).await;
    }
    world.heal().await?;

    let rejoins = world.plan.empty_disk[n] == Some(EmptyDisk::Rejoin);
    if !rejoins && world.has_joined(n) {
        return Err(format!("empty voter {n} joined without its consent"));
    }

    // The new disk, which may be a learner or a voter by now, is lost in its turn.
    if world.with_probability(0.3) {
        world.count("old disk returned");
        swap_disk(world, n, Some(disk)).await?;
    } else if rejoins {
        world.count("disk replaced automatically");
    } else {
        world.count("disk replaced by the operator");
    }
    wait_for_all_voters(world).await
}

/// Restarts a voter with this disk or an empty one, and returns the disk that it had.
async fn swap_disk(world: &mut World, n: usize, disk: Option<SimDisk>) -> Result<SimDisk, String> {
    tracing::info!(target: "simulation", n, is_empty = disk.is_none(), "disk swapped");
    world.crash(n, false);

    let disk = disk.unwrap_or_else(|| SimDisk::new(world.rng.random()));
    let previous = std::mem::replace(&mut world.voters[n].disk, disk);
    world.power_up(n).await?;
    Ok(previous)
}

fn network(world: &World, n: usize) -> Option<&Network> {
    Some(&world.voters[n].incarnation.as_ref()?.network)
}

/// Waits until every machine runs a voter. The operator replaces only those without `rejoin`.
async fn wait_for_all_voters(world: &mut World) -> Result<(), String> {
    let started_at = Instant::now();

    while started_at.elapsed() < REPAIR_TIMEOUT {
        sleep(Duration::from_secs(1)).await;
        // This also wipes and restarts a voter that has learned of its removal.
        world.heal().await?;

        let mut networks = world.networks().into_iter();
        let Some(operator) = networks.find(Network::can_write) else {
            continue;
        };
        let Ok(Ok(members)) = timeout(REQUEST_TIMEOUT, operator.members()).await else {
            continue;
        };

        let missing = (0..world.plan.voters).filter(|n| !is_voting(world, *n, &members));
        let missing: Vec<usize> = missing.collect();

        // A joint configuration has a further voter, and will remove the one that is running.
        let voter_count = members.iter().filter(|member| votes(member)).count();
        if missing.is_empty() && voter_count == world.plan.voters {
            return Ok(());
        }

        for n in missing {
            if world.plan.empty_disk[n] != Some(EmptyDisk::Rejoin) && !world.has_joined(n) {
                let _ = timeout(REQUEST_TIMEOUT, operator.replace_voter(NAMES[n])).await;
            }
        }
    }

    Err(format!(
        "a lost disk was not replaced: {}",
        world.describe()
    ))
}

fn is_voting(world: &World, n: usize, members: &[MemberStatus]) -> bool {
    let id = network(world, n).map(Network::node_id);
    let is_up_as_voter = |it: &MemberStatus| votes(it) && it.error.is_none();
    members
        .iter()
        .any(|member| Some(member.node_id) == id && is_up_as_voter(member))
}

fn votes(member: &MemberStatus) -> bool {
    matches!(member.role, MemberRole::Leader | MemberRole::Voter)
}
