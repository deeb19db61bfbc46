//! Plays the mixed workload in the simulator, on voters that serve few requests a second.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, sleep};

use super::mixed::{Caller, Mix, play};
use super::world::World;

const EPISODES: usize = 2;

/// The requests per second that each voter serves, so that a burst takes several seconds.
const SERVICE_RATE: u32 = 150;

/// How long the faults of one episode last. The rest of the episode runs on a healed cluster.
const FAULTS_DURATION: Duration = Duration::from_secs(8);

/// How long leases may remain after the last call.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn play_episodes(world: &mut World, mix: &Mix) -> Result<(), String> {
    world.is_bootstrapped = true;
    for number in 0..EPISODES {
        while world.observers.len() < 2 {
            world.start_observer().await?;
        }
        // The feature level and the clocks settle meanwhile.
        sleep(Duration::from_secs(2)).await;
        let (episode, nodes) = (mix.episode(&mut world.rng, number), world.networks());
        tracing::info!(target: "simulation", ?episode);
        set_service_rate(world, Some(SERVICE_RATE));
        let stoppable = stoppable_callers(world);
        let index = world.rng.random_range(0..nodes.len());
        let voters = world.voters.iter_mut().flat_map(|it| &mut it.incarnation);
        let incarnation = voters.chain(&mut world.observers).nth(index);
        let incarnation = incarnation.expect("the index is in range");
        let caller = incarnation.caller.clone().expect("a mixed run has callers");
        // A crash ends the episode by dropping the sender.
        let (playing, mut ended) = oneshot::channel::<()>();
        incarnation.clients.spawn(async move {
            play(episode, caller, nodes, stoppable, false).await;
            drop(playing);
        });
        let faults_end_at = Instant::now() + FAULTS_DURATION;
        while !world.ledger.is_calm
            && Instant::now() < faults_end_at
            && ended.try_recv() == Err(TryRecvError::Empty)
        {
            world.sleep_random(world.plan.fault_interval_ms).await;
            world.reap_stopped_voters();
            world.inject_fault().await?;
        }
        world.heal().await?;
        if ended.try_recv() == Err(TryRecvError::Empty) {
            let _ = ended.await;
        }
        restart_stopped_nodes(world).await?;
    }
    set_service_rate(world, None);
    world.ledger.stop();
    Ok(())
}

/// Returns the callers of all nodes, unless the run has faults. A crash would end the episode while
/// the other nodes are still stopping.
fn stoppable_callers(world: &World) -> Vec<Arc<Caller>> {
    if !world.ledger.is_calm {
        return Vec::new();
    }

    let voters = world.voters.iter().flat_map(|it| &it.incarnation);
    let nodes = voters.chain(&world.observers);
    nodes.filter_map(|it| it.caller.clone()).collect()
}

fn set_service_rate(world: &World, per_second: Option<u32>) {
    for node in world.networks() {
        node.server().inspect(|server| server.rate.set(per_second));
    }
}

async fn restart_stopped_nodes(world: &mut World) -> Result<(), String> {
    let has_stopped = |node: &crate::Network| node.stop_token().is_cancelled();
    while let Some(index) = (world.observers.iter()).position(|it| has_stopped(&it.network)) {
        world.crash_observer(index);
    }
    for n in 0..world.voters.len() {
        if (world.voters[n].incarnation.as_ref()).is_some_and(|it| has_stopped(&it.network)) {
            world.crash(n, false);
        }
    }
    world.heal().await
}

/// Checks what the calls have left, once the cluster has recovered and they have all ended.
pub(super) async fn check_end(world: &World) {
    (world.ledger)
        .check_end(&world.networks(), LEFTOVER_TIMEOUT)
        .await;
}
