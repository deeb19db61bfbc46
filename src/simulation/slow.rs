//! Links and disks that stay slow for a whole run, and the check that the cluster makes progress
//! *while* they are slow: busy, after a quiet period, and after its leader is killed.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::client::lock_state;
use super::plan::MACHINES;
use super::world::{World, addr};
use crate::admin::NetworkStatus;
use crate::lease::Leases;
use crate::task::{Claimed, Outcome, Tasks};
use crate::{Network, Once};

/// How long an operation that is retried may take, including an election or two.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the cluster is left idle. It exceeds the default TTL of a lease.
const IDLE_DELAY: Duration = Duration::from_secs(16);

impl World {
    /// Applies the plan's latencies to the links between `node` and all voters. `machine` is
    /// `None` for an observer.
    pub(super) fn set_latencies(&self, machine: Option<usize>, node: SocketAddr) {
        let latency = |from: usize, to: usize| {
            let slow = self.plan.slow.as_ref();
            Duration::from_millis(slow.map_or(0, |slow| slow.latency_ms[from][to]))
        };
        let machine = machine.unwrap_or(MACHINES);
        for n in 0..MACHINES {
            self.net.set_latency(node, addr(n), latency(machine, n));
            self.net.set_latency(addr(n), node, latency(n, machine));
        }
    }

    /// Gives all links and disks the speed that the plan has for them.
    pub(super) fn reset_speeds(&self) {
        self.net.set_delay(self.plan.delay.0, self.plan.delay.1);
        for (n, voter) in self.voters.iter().enumerate() {
            self.set_latencies(Some(n), addr(n));
            let slow_ms = self.plan.slow.as_ref().map_or(0, |slow| slow.sync_ms[n]);
            let (min, max) = self.plan.sync_ms;
            voter.disk.set_sync_ms(min.max(slow_ms), max.max(slow_ms));
        }
        for observer in &self.observers {
            self.set_latencies(None, observer.network.local_addr());
        }
    }
}

/// Checks progress after all faults have ended, while links and disks are still slow. Stops the
/// workloads, and leaves all voters up and all latencies back at their base values.
pub(super) async fn check(world: &mut World) -> Result<(), String> {
    let networks = world.networks();
    try_join_all(networks.iter().map(|node| write_eventually(node, "first"))).await?;
    let term = latest_status(&networks).term;
    try_join_all(networks.iter().map(|node| write_and_read(node, "busy"))).await?;
    lock_state(&world.state).stopped = true;

    let last = networks.last().expect("a voter is up");
    run_task(last).await?;
    let leases = Leases::new(last, "slow");
    let lease = retry("acquire a lease", async || leases.acquire("one").await.ok()).await?;
    sleep(IDLE_DELAY).await;
    if !lease.is_held() {
        return Err("a lease is lost although nothing has failed".into());
    }
    try_join_all(networks.iter().map(|node| write_and_read(node, "quiet"))).await?;
    let status = latest_status(&networks);
    if status.term != term {
        return Err("there was an election although nothing has failed".into());
    }
    drop((lease, leases, networks));

    let is_leader = |n: &usize| {
        let incarnation = world.voters[*n].incarnation.as_ref();
        incarnation.is_some_and(|incarnation| Some(incarnation.network.node_id()) == status.leader)
    };
    let leader = (0..world.voters.len()).find(is_leader);
    let killed = leader.filter(|_| world.plan.voters > 1);
    if let Some(leader) = killed {
        world.crash(leader, false);
        let networks = world.networks();
        try_join_all(networks.iter().map(|node| write_eventually(node, "last"))).await?;
        world.count("slow failover");
    }
    world.plan.slow = None;
    world.reset_speeds();
    match killed {
        Some(leader) => world.power_up(leader).await,
        None => Ok(()),
    }
}

/// Returns the status with the highest term, because a follower may write through the leader before
/// it has learned of the leader's term.
fn latest_status(networks: &[Network]) -> NetworkStatus {
    let statuses = networks.iter().map(Network::status);
    statuses
        .max_by_key(|status| status.term)
        .expect("a voter is up")
}

async fn retry<T>(action: &str, attempt: impl AsyncFn() -> Option<T>) -> Result<T, String> {
    let succeeded = timeout(PROGRESS_TIMEOUT, async {
        loop {
            match attempt().await {
                Some(result) => return result,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    });
    let to_error = |_| format!("cannot {action} while links or disks are slow");
    succeeded.await.map_err(to_error)
}

async fn write_eventually(node: &Network, name: &str) -> Result<(), String> {
    let cell = Once::<u64>::writer(node, name);
    retry(&format!("write {name}"), async || cell.write(1).await.ok()).await?;
    Ok(())
}

/// Writes one cell and reads another without retrying, which must succeed with a stable leader.
async fn write_and_read(node: &Network, phase: &str) -> Result<(), String> {
    let name = format!("{phase} {}", node.node_id());
    let to_error = |error: &dyn std::fmt::Display| format!("slow and {name}: {error}");
    let empty = Once::<u64>::reader(node, "empty");
    let cell = Once::<u64>::writer(node, name.as_str());
    cell.write(1).await.map_err(|error| to_error(&error))?;
    let read = empty.read_linearizable().await;
    read.map(drop).map_err(|error| to_error(&error))
}

async fn run_task(node: &Network) -> Result<(), String> {
    let tasks = Tasks::new(node, "slow");
    let task = tasks.task("one");
    let claim = tasks.new_claim_id();
    let claimed = retry("claim a task", async || task.claim_as(claim).await.ok()).await?;
    if !matches!(claimed, Claimed::Here(_)) {
        return Err(format!("the only claim of a task is {claimed:?}"));
    }
    let finish = async || task.finish(claim, Outcome::SUCCESS).await.ok();
    retry("finish a task", finish).await.map(drop)
}
