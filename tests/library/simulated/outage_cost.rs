//! Reading decided values from a single voter costs a healthy cluster nothing, and causes no
//! request for each open slot in an outage.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use raft_once::testing::{Cluster, SimNet};
use raft_once::{Limits, Network, Once};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::simulated::{voter, voter_list};

const OBSERVERS: u64 = 4;
const CELLS: u64 = 50;

/// A request and its response.
const MESSAGES_PER_REQUEST: u64 = 2;

/// Longer than a node needs to notice a dead voter and to subscribe to another.
const PHASE: Duration = Duration::from_secs(6);

/// Returns how many messages are delivered in the next `duration`.
async fn messages(cluster: &Cluster, duration: Duration) -> u64 {
    let before = cluster.net().counts().delivered;
    sleep(duration).await;
    cluster.net().counts().delivered - before
}

async fn decide_cells(cluster: &Cluster) {
    for n in 0..CELLS {
        let cell = Once::<u32>::writer(cluster.voter(0), format!("cell {n}"));
        cell.write(1).await.unwrap();
    }
}

/// Starts observers, each of which waits for the same `cells`.
async fn start_waiting(cluster: &Cluster, observers: u64, cells: u64) -> JoinSet<()> {
    let mut waiting = JoinSet::new();
    for _ in 0..observers {
        let observer = cluster.observer().await.unwrap();
        let cells = (0..cells).map(|n| Once::<u32>::reader(&observer, format!("cell {n}")));
        let cells: Vec<_> = cells.collect();

        waiting.spawn(async move {
            join_all(cells.iter().map(Once::wait)).await;
            std::future::pending::<()>().await;
        });
    }
    waiting
}

/// Counts the messages of an election, of an outage's start, and of a later stretch of that outage.
async fn measure(observers: u64, cells: u64, later: Duration) -> [u64; 3] {
    let mut cluster = Cluster::start(3).await.unwrap();
    let _waiting = start_waiting(&cluster, observers, cells).await;
    sleep(PHASE).await;

    cluster.kill(cluster.leader().await);
    let election = messages(&cluster, PHASE).await;

    cluster.kill(cluster.leader().await);
    let outage = messages(&cluster, PHASE).await;
    [election, outage, messages(&cluster, later).await]
}

/// Asserts that the cells have caused no request each. Heartbeats and redials vary by far less than
/// the half request that this tolerates.
#[track_caller]
fn assert_no_request_per_cell(with_cells: u64, with_one_cell: u64) {
    let one_request_each = OBSERVERS * (CELLS - 1) * MESSAGES_PER_REQUEST;
    assert!(
        with_cells.abs_diff(with_one_cell) < one_request_each / 2,
        "{with_cells} messages instead of {with_one_cell}"
    );
}

#[tokio::test(start_paused = true)]
async fn empty_cell_costs_no_request_in_an_election_or_an_outage() {
    let with_one_cell = measure(OBSERVERS, 1, 10 * PHASE).await;
    let with_cells = measure(OBSERVERS, CELLS, 10 * PHASE).await;

    for (with_cells, with_one_cell) in with_cells.into_iter().zip(with_one_cell) {
        assert_no_request_per_cell(with_cells, with_one_cell);
    }
}

/// The observer visits the two survivors in turn, each of which would send the values again.
#[tokio::test(start_paused = true)]
async fn known_values_are_not_downloaded_again_in_an_outage() {
    let mut cluster = Cluster::start(5).await.unwrap();
    decide_cells(&cluster).await;
    let _waiting = start_waiting(&cluster, 1, CELLS).await;
    sleep(PHASE).await;

    (2..5).for_each(|voter| cluster.kill(voter));
    sleep(PHASE).await;

    let pushed = || [0, 1].map(|voter| cluster.voter(voter).status().metrics.updates_pushed);
    let before = pushed();
    sleep(PHASE).await;
    assert_eq!(pushed(), before);
}

/// Such cells never come online, which is no outage.
#[tokio::test(start_paused = true)]
async fn cell_above_the_subscription_limit_is_not_fetched() {
    let net = SimNet::new(1);
    let limits = Limits::default().subscriptions_per_observer_max(1);
    let builder = voter(&net, "a").voters(voter_list(1)).limits(limits);
    let node = builder.start().await.unwrap();
    Once::<u32>::writer(&node, "refused")
        .write(1)
        .await
        .unwrap();

    let observer = Network::join_simulated(node.ticket(), &net).await.unwrap();
    let accepted = Once::<u32>::writer(&observer, "accepted");
    accepted.when().online().await;
    let refused = Once::<u32>::reader(&observer, "refused");

    for _ in 0..10 {
        sleep(PHASE / 2).await;
        accepted.write(1).await.unwrap();
    }
    assert_eq!(refused.read(), None);
}

#[tokio::test(start_paused = true)]
async fn known_value_costs_no_request_in_an_outage() {
    let outage = async |cells| {
        let mut cluster = Cluster::start(3).await.unwrap();
        decide_cells(&cluster).await;
        let _waiting = start_waiting(&cluster, OBSERVERS, cells).await;
        sleep(PHASE).await;

        cluster.kill(0);
        cluster.kill(1);
        messages(&cluster, PHASE).await
    };
    assert_no_request_per_cell(outage(CELLS).await, outage(1).await);
}

#[tokio::test(start_paused = true)]
async fn observer_that_joins_a_healthy_cluster_sends_no_request_for_a_cell() {
    let joining = async |cells| {
        let cluster = Cluster::start(3).await.unwrap();
        decide_cells(&cluster).await;
        sleep(PHASE).await;

        let before = cluster.net().counts().delivered;
        let _waiting = start_waiting(&cluster, OBSERVERS, cells).await;
        sleep(PHASE).await;
        cluster.net().counts().delivered - before
    };
    assert_no_request_per_cell(joining(CELLS).await, joining(1).await);
}

/// A read barrier takes two round trips, and a handle waits for the barrier in flight and its own.
/// Together they take longer than a voter lets a value wait for one.
#[tokio::test(start_paused = true)]
async fn healthy_cluster_on_slow_links_sends_each_value_once() {
    const LATENCY: Duration = Duration::from_millis(150);

    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let nodes = || cluster.voters().iter().chain([&observer]);
    for from in nodes().map(Network::local_addr) {
        for to in nodes().map(Network::local_addr) {
            cluster.net().set_latency(from, to, LATENCY);
        }
    }
    decide_cells(&cluster).await;
    sleep(PHASE).await;

    // A value that arrives before its handle is online is sent again.
    let reads = (0..CELLS).map(async |n| {
        sleep(n as u32 * LATENCY).await;
        let cell = Once::<u32>::reader(&observer, format!("cell {n}"));
        cell.wait().await.unwrap();
        let online = cell.when().online().now_or_never();
        assert!(online.is_some(), "cell {n} was sent twice");
    });
    join_all(reads).await;
}

/// Each update of the watch takes over three seconds. That is the link's delay, and no sign of an
/// overdue barrier.
#[tokio::test(start_paused = true)]
async fn long_download_from_a_healthy_cluster_sends_each_value_once() {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let value = vec![7_u8; 100_000];
    for n in 0..CELLS {
        let cell = Once::<Vec<u8>>::writer(cluster.voter(0), format!("cell {n}"));
        cell.write(value.clone()).await.unwrap();
    }
    sleep(PHASE).await;
    cluster.net().set_bytes_per_ms(300);

    let reads = (0..CELLS).map(async |n| {
        let cell = Once::<Vec<u8>>::reader(&observer, format!("cell {n}"));
        assert_eq!(cell.wait().await, Ok(&value));
        let online = cell.when().online().now_or_never();
        assert!(online.is_some(), "cell {n} was sent twice");
    });
    join_all(reads).await;
}

/// The observer's subscription moves to another voter, which sends the value again. Meanwhile it
/// must not fetch further copies. Each voter dies once, so that of the subscription does too.
#[tokio::test(start_paused = true)]
async fn interrupted_download_is_repeated_only_once() {
    for dead in 0..3 {
        let mut cluster = Cluster::start(3).await.unwrap();
        let observer = cluster.observer().await.unwrap();
        let value = vec![7_u8; 600_000];
        let cell = Once::<Vec<u8>>::writer(cluster.voter(0), "large");
        cell.write(value.clone()).await.unwrap();
        sleep(PHASE).await;
        cluster.net().set_bytes_per_ms(100);

        let cell = Once::<Vec<u8>>::reader(&observer, "large");
        sleep(Duration::from_secs(3)).await;
        cluster.kill(dead);

        // A further copy would now overtake the subscription, which is how it shows.
        cluster.net().set_bytes_per_ms(100_000);
        assert!(cell.wait().await == Ok(&value));
        let online = cell.when().online().now_or_never();
        assert!(online.is_some(), "a further copy after voter {dead} died");
    }
}
