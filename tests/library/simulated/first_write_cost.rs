//! What the check of a map's types adds to a node's first write.

use std::time::Duration;

use futures::future::try_join_all;
use raft_once::testing::Cluster;
use raft_once::{Network, OnceConfig, OnceMap};
use tokio::time::{Instant, sleep};

use crate::support::simulated::ms;

/// How long a message takes.
const DELAY: Duration = Duration::from_millis(10);

/// Starts one voter and its observer, whose every request therefore takes one round trip.
async fn start() -> (Cluster, Network) {
    let cluster = Cluster::start(1).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    cluster.net().set_delay(DELAY, DELAY);
    sleep(ms(5_000)).await;
    (cluster, observer)
}

/// Returns how many round trips a node's first claim in `map` takes beyond its second.
async fn extra_round_trips(map: OnceMap<u8, u8>) -> u128 {
    let claim = async |key| {
        let started_at = Instant::now();
        assert!(map.claim(key, 0).await.unwrap().is_won());
        started_at.elapsed()
    };
    let (first, second) = (claim(1).await, claim(2).await);
    (first - second + DELAY).as_millis() / (2 * DELAY).as_millis()
}

#[tokio::test(start_paused = true)]
async fn existing_map_adds_one_round_trip_and_a_new_one_three() {
    let (cluster, observer) = start().await;
    for config in [OnceConfig::new(), OnceConfig::new().type_name("pinned")] {
        let id = format!("{config:?}");
        let open = |node, state| {
            OnceMap::writer_with_config(node, format!("{state} {id}"), config.clone())
        };
        open(cluster.voter(0), "old").write(0, 0).await.unwrap();

        assert_eq!(extra_round_trips(open(&observer, "old")).await, 1, "{id}");
        assert_eq!(extra_round_trips(open(&observer, "new")).await, 3, "{id}");
    }
}

/// An observer has few reads in flight, so their number decides what fits into the write timeout.
/// Commits share their messages.
#[tokio::test(start_paused = true)]
async fn burst_of_new_maps_takes_two_reads_for_each() {
    const MAPS: u64 = 500;
    let (cluster, observer) = start().await;
    let claim = async |number: u64| {
        let map = OnceMap::<u8, u8>::writer(&observer, number.to_string());
        map.claim(0, 0).await
    };

    let before = cluster.net().counts().delivered;
    try_join_all((0..MAPS).map(claim)).await.unwrap();
    let messages = cluster.net().counts().delivered - before;
    assert!(messages < 6 * MAPS, "{messages}");
}
