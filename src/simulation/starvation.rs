//! Calls that the cluster can serve, and that admission must therefore not hold back: those beside
//! a burst of initializers, and a steady load on disks that are slow but healthy.
//!
//! Unlike `overload`, these runs are scripted and have no other workloads.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use crate::engine::peer::TicketScope;
use crate::node::tests::machines::SimCluster;
use crate::{Network, OnceMap, Reserve};

const SECOND: Duration = Duration::from_secs(1);

/// On this link, the burst outlasts the write timeout.
const LINK_BYTES_PER_SECOND: u32 = 3_000_000;
const INITIALIZERS: u32 = 1_000;
const VALUE_BYTES: usize = 10_000;

const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_LATENCY_MAX: Duration = Duration::from_secs(2);

/// The slowest fsync that the guarantees call healthy.
const FSYNC_MS: u64 = 300;

/// Reserves a key and commits its value, as an idempotent endpoint does. Returns the latency.
async fn serve(map: OnceMap<u32, u32>, key: u32) -> Result<Duration, String> {
    let started_at = Instant::now();
    let reservation = match map.try_reserve(key).await {
        Ok(Some(Reserve::Granted(reservation))) => reservation,
        other => return Err(format!("{other:?}")),
    };

    let committed = reservation.commit(key).await;
    committed.map_err(|error| error.to_string())?;
    Ok(started_at.elapsed())
}

/// Checks that `node` serves requests during its own burst of initializers, which each take `work`.
async fn check_requests_beside_burst(cluster: &SimCluster, node: &Network, work: Duration) {
    let requests = OnceMap::writer(node, "requests");
    cluster.net.set_delay(SECOND / 1_000, SECOND / 1_000);
    cluster
        .net
        .set_bottleneck(LINK_BYTES_PER_SECOND, SECOND / 50);

    // This shows the node the latency without load.
    serve(requests.clone(), 0).await.unwrap();

    let values = OnceMap::<u32, String>::writer(node, "values");
    let init = async || {
        sleep(work).await;
        "x".repeat(VALUE_BYTES)
    };
    let burst = try_join_all((0..INITIALIZERS).map(|key| values.get_or_init(key, init)));

    let mut served = JoinSet::new();
    let arrivals = async {
        for key in 1..=u32::MAX {
            sleep(REQUEST_INTERVAL).await;
            served.spawn(serve(requests.clone(), key));
        }
    };

    let started_at = Instant::now();
    tokio::select! {
        biased;
        result = burst => drop(result.unwrap()),
        () = arrivals => {}
    }
    let elapsed = started_at.elapsed();
    assert!(elapsed > node.write_timeout(), "no backlog: {elapsed:?}");

    let results = served.join_all().await;
    let failures = results.iter().filter(|result| result.is_err()).count();
    let slowest = results.iter().flatten().max();
    assert!(
        failures == 0 && slowest < Some(&REQUEST_LATENCY_MAX),
        "{failures} of {} requests failed, and the slowest other one took {slowest:?}",
        results.len()
    );
}

async fn observer_of(cluster: &SimCluster) -> Network {
    let ticket = cluster.node('a').ticket_for(TicketScope::admin()).unwrap();
    let node = Network::join_simulated(ticket, &cluster.net).await.unwrap();
    assert!(node.ready().await);
    node
}

#[tokio::test(start_paused = true)]
async fn observer_serves_requests_beside_a_burst_of_initializers() {
    let cluster = SimCluster::voters(1, "abc").await;
    let node = observer_of(&cluster).await;
    check_requests_beside_burst(&cluster, &node, Duration::ZERO).await;
}

/// All calls begin before the first value shows what they cost.
#[tokio::test(start_paused = true)]
async fn observer_serves_requests_beside_a_burst_of_slow_initializers() {
    let cluster = SimCluster::voters(2, "abc").await;
    let node = observer_of(&cluster).await;
    check_requests_beside_burst(&cluster, &node, SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn voter_serves_requests_beside_a_burst_of_slow_initializers() {
    let cluster = SimCluster::voters(3, "abc").await;
    let leader = cluster.node(cluster.leader().await);
    check_requests_beside_burst(&cluster, leader, SECOND).await;
}

/// Checks that no claim waits for admission at 100 claims a second. The HTTP server refuses a write
/// only when more are in progress than the window admits.
async fn check_steady_claims_on_slow_disks(cluster: &SimCluster, node: &Network) {
    cluster.net.set_delay(SECOND / 1_000, SECOND / 1_000);
    for disk in cluster.disks.values() {
        disk.set_sync_ms(FSYNC_MS, FSYNC_MS);
    }

    // Lone writes show the node the latency of one fsync, and replace what it knew of fast disks.
    let map = OnceMap::<u32, u32>::writer(node, "map");
    for _ in 0..3 {
        map.write(0, 0).await.unwrap();
        sleep(6 * SECOND).await;
    }

    let (mut claims, mut arrivals) = (JoinSet::new(), interval(SECOND / 100));
    for key in 1..=1_500 {
        arrivals.tick().await;
        let map = map.clone();
        claims.spawn(async move { map.claim(key, key).await.unwrap().is_won() });

        let client = node.client();
        let window = client.window();
        assert!(
            !client.has_backlog(),
            "claim {key} finds a window of {window}"
        );
    }
    assert!(claims.join_all().await.into_iter().all(|has_won| has_won));
}

#[tokio::test(start_paused = true)]
async fn leader_admits_a_steady_load_on_slow_disks() {
    let cluster = SimCluster::voters(4, "abc").await;
    let leader = cluster.node(cluster.leader().await);
    check_steady_claims_on_slow_disks(&cluster, leader).await;
}

#[tokio::test(start_paused = true)]
async fn follower_admits_a_steady_load_on_slow_disks() {
    let cluster = SimCluster::voters(5, "abc").await;
    let follower = if cluster.leader().await == 'a' {
        'b'
    } else {
        'a'
    };
    check_steady_claims_on_slow_disks(&cluster, cluster.node(follower)).await;
}
