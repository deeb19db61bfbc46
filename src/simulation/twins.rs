//! Two builds that name a type differently write the same store IDs, beside the usual workloads.
//!
//! A store ID has *twins* if both builds have stored a value under it, which must never happen.

use std::time::Duration;

use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::world::World;
use crate::{Network, Once, OnceConfig, OnceError, OnceMap, Reserve};

const NAMES: [&str; 2] = ["old::Owner", "new::Owner"];

const RACES_PER_ROUND: usize = 8;
const ROUNDS: usize = 8;

/// Bounds a call that would wait for a quorum.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Store {
    Cell,
    Map,
    /// A map to which the second build has also added a TTL.
    MapWithNewTtl,
}

/// One build's access to a store ID.
#[derive(Debug, Clone)]
struct Build {
    store: Store,
    store_id: String,
    /// An index into `NAMES`.
    number: usize,
}

struct Call {
    build: Build,
    /// `None` if the call timed out.
    result: Option<Result<(), OnceError>>,
}

pub(super) async fn check(world: &mut World) -> Result<(), String> {
    world.is_bootstrapped = true;
    for _ in 0..2 {
        world.start_observer().await?;
    }

    for _ in 0..ROUNDS {
        play_round(world).await?;
    }
    Ok(())
}

/// Lets the builds race for new store IDs under faults, and checks what they have stored.
async fn play_round(world: &mut World) -> Result<(), String> {
    world.healthy_node().await?;

    let mut races = JoinSet::new();
    for _ in 0..RACES_PER_ROUND {
        let stores = [Store::Cell, Store::Cell, Store::Map, Store::MapWithNewTtl];
        let store = stores[world.rng.random_range(0..stores.len())];
        let store_id = format!("twins-{}", world.rng.random::<u64>());
        let [first, second] = [0, 1].map(|number| {
            let store_id = store_id.clone();
            start_call(
                world,
                Build {
                    store,
                    store_id,
                    number,
                },
            )
        });
        races.spawn(async move { tokio::join!(biased; first, second) });
    }

    for _ in 0..world.rng.random_range(0..4) {
        world.sleep_random(100).await;
        world.reap_stopped_voters();
        world.inject_fault().await?;
    }
    let races = races.join_all().await;

    let reader = world.healthy_node().await?;
    for (first, second) in races {
        check_race(world, &reader, [first, second]).await?;
    }
    Ok(())
}

/// Returns a call on a random node, which usually starts at the same moment as its rival.
fn start_call(world: &mut World, build: Build) -> impl Future<Output = Call> + use<> {
    let mut networks = world.networks();
    let network = networks.swap_remove(world.rng.random_range(0..networks.len()));
    let delay_ms = [0, 0, 0, 3, 300][world.rng.random_range(0..5)];
    let kind = world.rng.random_range(0..4);

    async move {
        sleep(Duration::from_millis(delay_ms)).await;
        let result = timeout(CALL_TIMEOUT, build.store_value(&network, kind)).await;
        Call {
            build,
            result: result.ok(),
        }
    }
}

async fn check_race(world: &mut World, reader: &Network, calls: [Call; 2]) -> Result<(), String> {
    let mut has_value = [false; 2];
    for (call, found) in calls.iter().zip(&mut has_value) {
        *found = call.build.has_value(reader).await?;
    }

    for (own, other) in [(0, 1), (1, 0)] {
        let Call { build, result } = &calls[own];
        match result {
            Some(Ok(())) if !has_value[own] => return Err(format!("{build:?} lost its value")),
            Some(Err(OnceError::TypeConflict(_))) => {
                // A map's name is recorded before its first value, which may never follow.
                if build.store == Store::Cell && !has_value[other] {
                    return Err(format!("{build:?} was refused without a reason"));
                }
                world.count("twins refused");
            }
            _ => {}
        }
    }

    if has_value == [true; 2] {
        return Err(format!("{:?} has a twin", calls[0].build));
    }
    Ok(())
}

impl Build {
    fn config(&self) -> OnceConfig {
        OnceConfig::new().type_name(NAMES[self.number])
    }

    fn map(&self, network: &Network, config: OnceConfig) -> OnceMap<u8, u8> {
        if self.store == Store::MapWithNewTtl && self.number == 1 {
            OnceMap::expiring_with_config(network, &self.store_id, Duration::MAX, config)
        } else {
            OnceMap::writer_with_config(network, &self.store_id, config)
        }
    }

    /// Stores a value with one of four kinds of call.
    async fn store_value(&self, network: &Network, kind: u8) -> Result<(), OnceError> {
        if self.store != Store::Cell {
            let map = self.map(network, self.config());
            return match kind {
                0 => map.get_or_init(1, async || 1).await.map(drop),
                _ => map.claim(1, 1).await.map(drop),
            };
        }

        let cell = Once::<u8>::writer_with_config(network, &self.store_id, self.config());
        match kind {
            0 => cell.get_or_init(async || 1).await.map(drop),
            1 => Ok(cell.write(1).await.map(drop)?),
            2 => match cell.reserve().await? {
                Reserve::Granted(reservation) => Ok(reservation.commit(1).await.map(drop)?),
                Reserve::Decided(_) => Ok(()),
            },
            _ => cell.claim(1).await.map(drop),
        }
    }

    async fn has_value(&self, network: &Network) -> Result<bool, String> {
        let config = self.config().beside(NAMES[1 - self.number]);
        let value = if self.store == Store::Cell {
            let cell = Once::<u8>::reader_with_config(network, &self.store_id, config);
            cell.read_linearizable().await
        } else {
            self.map(network, config).get(&1).await
        };
        let value = value.map_err(|error| format!("{self:?} cannot be read: {error}"))?;
        Ok(value.is_some())
    }
}
