//! Disks fill under faults, while reservations are held. The reservation workload runs throughout.
//!
//! Work that has begun must commit while the disks are still full. New data must be refused exactly
//! if the voters with room are no quorum, and a refused value must not be stored.

use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::world::{RECOVERY_TIMEOUT, World};
use crate::{Network, Once, OnceConfig, OnceError, OnceMap, Reservation, Reserve};

const ROUNDS: u64 = 6;

const PLENTY_BYTES: u64 = 1 << 40;

/// Outlasts the leader's assessment of the disks.
const ASSESSMENT_DELAY: Duration = Duration::from_secs(3);

/// Outlasts a reservation whose holder is partitioned.
const PARTITION: Duration = Duration::from_secs(25);

pub(super) async fn check(world: &mut World) -> Result<(), String> {
    world.is_bootstrapped = true;

    for round in 0..ROUNDS {
        fill(world, |_| false).await?;
        // Faults never hit this node's process, so its reservations last.
        let holder = world.start_bystander().await?;
        let reservations = reserve(&holder, round).await?;

        let full: Vec<bool> = (0..world.plan.voters)
            .map(|_| world.rng.random_bool(0.7))
            .collect();
        fill(world, |n| full[n]).await?;
        for _ in 0..world.rng.random_range(0..4) {
            world.sleep_random(100).await;
            world.reap_stopped_voters();
            world.inject_fault().await?;
        }
        if world.with_probability(0.3) {
            world.net.isolate(holder.local_addr());
            sleep(PARTITION).await;
        }

        // A restart may have given a voter another disk.
        fill(world, |n| full[n]).await?;
        let is_full = full.iter().filter(|is_full| **is_full).count() > world.plan.voters / 2;
        commit(world, reservations, is_full).await?;
        check_new_data(world, &holder, round, is_full).await?;
        holder.shutdown().await;
    }

    fill(world, |_| false).await
}

/// Heals the cluster, and leaves no free space on the disks that match `is_full`.
async fn fill(world: &mut World, is_full: impl Fn(usize) -> bool) -> Result<(), String> {
    world.healthy_node().await?;
    for (n, voter) in world.voters.iter().enumerate() {
        let free = if is_full(n) { 0 } else { PLENTY_BYTES };
        voter.disk.set_free_bytes(free);
    }

    sleep(ASSESSMENT_DELAY).await;
    Ok(())
}

/// Reserves one slot of each kind.
async fn reserve(network: &Network, round: u64) -> Result<Vec<Reservation<u64>>, String> {
    let name = format!("begun {round}");
    let own_type = OnceConfig::new().type_name("own::Type");
    let reserved = [
        Once::writer(network, &name).reserve().await,
        Once::writer_with_config(network, format!("typed {round}"), own_type)
            .reserve()
            .await,
        OnceMap::writer(network, &name).reserve(round).await,
        OnceMap::expiring(network, "begun", Duration::MAX)
            .reserve(round)
            .await,
    ];

    let granted = reserved.into_iter().map(|result| match result {
        Ok(Reserve::Granted(reservation)) => Ok(reservation),
        other => Err(format!("a new slot was not granted: {other:?}")),
    });
    granted.collect()
}

async fn commit(
    world: &mut World,
    reservations: Vec<Reservation<u64>>,
    is_full: bool,
) -> Result<(), String> {
    for reservation in reservations.iter().filter(|_| is_full) {
        world.count(if reservation.is_held() {
            "commits of held reservations on full disks"
        } else {
            "commits of lost reservations on full disks"
        });
    }

    let commits = join_all(reservations.into_iter().map(|it| it.commit(7)));
    match timeout(6 * RECOVERY_TIMEOUT, commits).await {
        Ok(results) if results.iter().all(Result::is_ok) => Ok(()),
        other => Err(format!("work that had begun did not commit: {other:?}")),
    }
}

async fn check_new_data(
    world: &mut World,
    network: &Network,
    round: u64,
    is_full: bool,
) -> Result<(), String> {
    let cell = Once::<u64>::writer(network, format!("new {round}"));
    let claimed = cell.claim(1).await.map(drop);
    let stored = cell.read_linearizable().await;

    match (claimed, stored) {
        (Err(OnceError::DiskFull), Ok(None)) if is_full => {
            world.count("claims refused by full disks");
        }
        (Ok(()), Ok(Some(1))) if !is_full => world.count("claims beside a minority of full disks"),
        other => return Err(format!("a claim got {other:?} while is_full was {is_full}")),
    }
    Ok(())
}
