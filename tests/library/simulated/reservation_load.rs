//! Reservations beyond the cluster's capacity, and at their limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use futures::future::join_all;
use futures::{StreamExt, stream};
use raft_once::task::Tasks;
use raft_once::testing::Cluster;
use raft_once::{Network, Once, OnceError, OnceMap, Reserve};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::support::simulated::{ms, run_seeded};

type Map = OnceMap<u32, u32>;

async fn slow_cluster() -> (Cluster, Network) {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    assert!(node.ready().await);
    cluster.net().set_delay(ms(5), ms(5));
    cluster.net().set_bytes_per_ms(50);
    (cluster, node)
}

/// Serves one request as the idempotency example does, and returns whether that succeeded.
async fn serve(map: &Map, key: u32) -> bool {
    match map.try_reserve(key).await {
        Ok(Some(Reserve::Granted(reservation))) => reservation.commit(key).await.is_ok(),
        _ => false,
    }
}

/// Offers requests at a fixed rate, and returns the rate that is served once the queue has filled.
async fn goodput(per_second: u32) -> u32 {
    const WARM_UP_S: u32 = 7;
    // The admission window oscillates, so that single seconds serve between 20 and 330 requests.
    const MEASURED_S: u32 = 18;
    let (_cluster, node) = slow_cluster().await;
    let (map, served) = (Map::writer(&node, "map"), Arc::new(AtomicU32::new(0)));
    let (began, mut requests) = (Instant::now(), JoinSet::new());
    for key in 0..per_second * (WARM_UP_S + MEASURED_S) {
        sleep_until(began + ms(1_000) * key / per_second).await;
        if key == per_second * WARM_UP_S {
            served.store(0, Relaxed);
        }
        let (map, served) = (map.clone(), served.clone());
        requests.spawn(async move { served.fetch_add(serve(&map, key).await.into(), Relaxed) });
    }
    served.load(Relaxed) / MEASURED_S
}

#[test]
fn throughput_holds_at_two_and_ten_times_the_capacity() {
    // Slightly more than this cluster serves without a queue. Runs at that rate differ by a fifth,
    // so take the median.
    let mut rates = [0, 1, 2].map(|seed| run_seeded(seed, goodput(210)));
    rates.sort_unstable();
    let capacity = rates[1];
    assert!(capacity > 150, "{capacity}");
    for factor in [2, 10] {
        let served = run_seeded(0, goodput(factor * capacity));
        println!("{served} a second at {factor} times the capacity of {capacity}");
        assert!(served >= capacity * 80 / 100);
    }
}

#[tokio::test(start_paused = true)]
async fn burst_inside_an_action_does_not_starve_other_requests() {
    let (_cluster, node) = slow_cluster().await;
    let (burst, map) = (Map::writer(&node, "burst"), Map::writer(&node, "map"));
    let task = Tasks::new(&node, "tests").task("warm up");
    let action = task.ensure(|_| async {
        let results = join_all((0..1_500).map(|key| burst.get_or_init(key, async || 1))).await;
        results.into_iter().try_for_each(|result| result.map(drop))
    });
    let requests = async {
        for key in 0.. {
            assert_eq!(timeout(ms(3_000), serve(&map, key)).await, Ok(true));
            sleep(ms(200)).await;
        }
    };
    tokio::select! {
        result = action => result.unwrap(),
        () = requests => {}
    }
}

#[tokio::test(start_paused = true)]
async fn map_at_the_limit_leaves_room_for_others_and_for_nested_calls() {
    const LIMIT: u32 = 18_250;
    let cluster = Cluster::start(1).await.unwrap();
    let (node, other) = (cluster.voter(0), cluster.observer().await.unwrap());
    let map = Map::writer(node, "map");
    let reserving = stream::iter(0..LIMIT).map(|key| map.reserve(key));
    let mut held: Vec<_> = reserving.buffer_unordered(200).collect().await;
    assert!(held.iter().all(Result::is_ok));
    assert!(node.status().metrics.subscriptions < 10);

    // The limit is the cluster's, and a call that waits does so there too.
    let same_map = Map::writer(&other, "map");
    let refused = same_map.try_reserve(LIMIT).await;
    assert_eq!(refused.unwrap_err(), OnceError::Full);
    let waiting = tokio::spawn(async move { same_map.reserve(LIMIT).await });
    let cell = Once::<u32>::writer(&other, "cell");
    let nested = async || map.get_or_init_exclusive(LIMIT + 1, async || 7).await;
    let value = timeout(ms(1_000), cell.get_or_try_init_exclusive(nested)).await;
    assert_eq!(value.unwrap().unwrap(), &7);
    assert!(serve(&Map::writer(&other, "other map"), 0).await);

    // More calls than a map has room for, each of which holds one key while it waits for another.
    let busy = Map::writer(node, "busy");
    let call = async |key: u32| {
        let inner = async || {
            sleep(ms(1_000)).await;
            busy.get_or_init_exclusive(!key, async || key).await
        };
        busy.get_or_try_init_exclusive(key, inner).await.unwrap()
    };
    timeout(ms(30_000), join_all((0..400).map(call)))
        .await
        .unwrap();

    // A call that waits for room returns as soon as its key has a value.
    let write = async {
        sleep(ms(3_000)).await;
        map.write(LIMIT + 2, 1).await.unwrap();
    };
    let (reserved, _) = tokio::join!(timeout(ms(3_100), map.reserve(LIMIT + 2)), write);
    assert!(matches!(reserved, Ok(Ok(Reserve::Decided(_)))));

    sleep(ms(3_000)).await;
    let applied = node.status().metrics.commands_applied;
    sleep(ms(3_000)).await;
    assert_eq!(node.status().metrics.commands_applied, applied);
    assert!(!waiting.is_finished());
    held.pop();
    let granted = timeout(ms(2_000), waiting).await.unwrap().unwrap();
    assert!(matches!(granted, Ok(Reserve::Granted(_))));
    node.shutdown().await;
}
