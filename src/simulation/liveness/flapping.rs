//! A quorum that keeps forming and falling apart, on top of the scenario's faults and workloads.
//!
//! One voter stays healthy, and the rest of the quorum keeps crashing or pausing. They may run long
//! enough to connect, but not to confirm a read. Every node must still get the values that the
//! healthy voter has applied (P13). A quorum may really exist for a moment, so empty slots are left
//! to `outage`.

use std::time::Duration;

use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::outage::{self, CALLS};
use super::poll;
use super::scenario::Scenario;
use crate::Network;
use crate::node::tests::machines::raft;
use crate::simulation::world::{World, addr};

/// How long the voters may take to connect before they fail again regardless.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
struct Flapping {
    kind: Kind,
    /// How long the voters keep running once they are connected to the healthy one.
    uptime: Duration,
    downtime: Duration,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    CrashLoop,
    Pauses,
}

/// Decides slots, lets all healthy `voters` but one flap, and makes every call on that one, on the
/// running observer and on a new one. The other voters are `faulty`.
pub(super) async fn check(
    world: &mut World,
    scenario: &Scenario,
    voters: &[Network],
    faulty: &[usize],
) -> Result<(), String> {
    // A surviving leader matters most, because it reports a quorum as soon as one is connected.
    let mut flappers: Vec<usize> = (0..voters.len()).filter(|n| !faulty.contains(n)).collect();
    flappers.shuffle(&mut world.rng);
    if world.with_probability(0.8) {
        flappers.sort_by_key(|n| !raft(&voters[*n]).is_some_and(|raft| raft.is_leader()));
    }
    let survivor = flappers.remove(0);

    let progress_timeout = scenario.progress_timeout(voters.len());
    outage::decide(&voters[flappers[0]], &voters[survivor], progress_timeout).await?;

    let flapping = Flapping::draw(&mut world.rng);
    tracing::info!(target: "simulation", survivor, ?flapping, "the quorum begins to flap");
    world.count("flapping quorum");

    for &n in faulty {
        outage::separate(world, n);
    }

    world.start_observer().await?;
    let observers = world.observers.iter().map(|observer| &observer.network);
    let nodes: Vec<Network> = observers.chain([&voters[survivor]]).cloned().collect();

    let onset = Duration::from_millis(world.rng.random_range(0..3_000));
    let limit = outage::value_timeout(scenario, voters.len());
    let has_ended = CancellationToken::new();
    let calls = async {
        let _end = has_ended.drop_guard_ref();
        sleep(onset).await;

        let checks = (nodes.iter())
            .flat_map(|node| (0..CALLS).map(move |slot| outage::require(node, slot, limit)));
        let served = try_join_all(checks).await;
        served.map_err(|error| format!("{error}, during {flapping:?}"))
    };

    let flaps = flapping.run(world, &flappers, &voters[survivor], &has_ended);
    let (flapped, served) = tokio::join!(flaps, calls);
    flapped.and(served).map(drop)
}

impl Flapping {
    fn draw(rng: &mut StdRng) -> Self {
        // Runs that are shorter than a round trip matter most.
        let uptime_ms = [0, 0, 1, 10, 100, 500][rng.random_range(0..6)];
        Self {
            kind: [Kind::CrashLoop, Kind::CrashLoop, Kind::Pauses][rng.random_range(0..3)],
            uptime: Duration::from_millis(uptime_ms),
            downtime: Duration::from_millis(rng.random_range(100..1_200)),
        }
    }

    /// Stops and starts `voters` together until `has_ended`, and leaves them running.
    async fn run(
        self,
        world: &mut World,
        voters: &[usize],
        survivor: &Network,
        has_ended: &CancellationToken,
    ) -> Result<(), String> {
        let is_connected = || survivor.client().metrics.voter_links.get() >= voters.len() as u64;

        while !has_ended.is_cancelled() {
            for &n in voters {
                self.stop(world, n);
            }
            sleep(self.downtime).await;

            for &n in voters {
                self.start(world, n).await?;
            }
            let _ = timeout(CONNECT_TIMEOUT, poll(is_connected)).await;
            sleep(self.uptime).await;
        }
        Ok(())
    }

    fn stop(self, world: &mut World, n: usize) {
        match self.kind {
            Kind::CrashLoop => world.crash(n, false),
            Kind::Pauses => {
                world.voters[n].disk.hold_syncs();
                world.net.isolate(addr(n));
            }
        }
    }

    async fn start(self, world: &mut World, n: usize) -> Result<(), String> {
        match self.kind {
            Kind::CrashLoop => world.power_up(n).await?,
            Kind::Pauses => {
                world.voters[n].disk.release_syncs();
                world.net.rejoin(addr(n));
            }
        }
        Ok(())
    }
}
