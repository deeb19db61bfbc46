//! Exclusive initializers share a session, and their leases are released together.

use std::future::pending;
use std::time::Duration;

use futures::future::try_join_all;
use raft_once::lease::Leases;
use raft_once::testing::Cluster;
use raft_once::{Network, Once, OnceMap};
use tokio::time::{Instant, sleep};

use crate::support::simulated::ms;

async fn initialize(node: &Network, number: u32) -> Result<(), String> {
    let cell = Once::<u32>::writer(node, format!("cell {number}"));
    let value = cell.get_or_init_exclusive(async || number).await;
    value.map(drop).map_err(|error| error.to_string())
}

async fn held_leases(node: &Network) -> usize {
    let leases = Leases::new(node, "raft-once.init");
    leases.holders().await.unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn initialization_costs_two_log_entries() {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    cluster.net().set_delay(ms(1), ms(1));
    let applied = || cluster.voter(0).status().metrics.commands_applied;
    sleep(ms(1_000)).await;
    for (node, first) in [(&observer, 0), (cluster.voter(1), 1_000)] {
        let before = applied();
        for number in first..first + 20 {
            initialize(node, number).await.unwrap();
        }
        let burst = (first + 20..first + 300).map(|number| initialize(node, number));
        try_join_all(burst).await.unwrap();
        sleep(ms(2_000)).await;
        assert_eq!(held_leases(node).await, 0);
        assert_eq!(applied() - before, 2 * 300 + 2, "two sessions end");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_initializer_keeps_its_own_lease_and_no_other() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.voter(0);
    let slow = Once::<u32>::writer(node, "slow");
    let slow = tokio::spawn(async move { slow.get_or_init_exclusive(pending).await.map(drop) });
    sleep(ms(100)).await;
    try_join_all((0..5).map(|number| initialize(node, number)))
        .await
        .unwrap();
    sleep(ms(2_000)).await;
    assert_eq!(held_leases(node).await, 1);
    sleep(ms(60_000)).await;
    assert_eq!((held_leases(node).await, slow.is_finished()), (1, false));
}

#[tokio::test(start_paused = true)]
async fn shutdown_frees_the_leases_of_finished_initializers_immediately() {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    initialize(&observer, 0).await.unwrap();
    let started_at = Instant::now();
    observer.shutdown().await;
    assert!(started_at.elapsed() < ms(100), "{:?}", started_at.elapsed());
    assert_eq!(held_leases(cluster.voter(0)).await, 0);
}

#[tokio::test(start_paused = true)]
async fn expired_entry_is_initialized_again_without_waiting_for_its_lease() {
    let cluster = Cluster::start(3).await.unwrap();
    for ttl in [ms(50), Duration::from_secs(2)] {
        let map = |n| OnceMap::<u8, u8>::expiring(cluster.voter(n), format!("{ttl:?}"), ttl);
        let first = map(0).get_or_init_exclusive(0, async || 1).await;
        assert_eq!(first.unwrap(), 1);
        while map(1).get_linearizable(&0).await.unwrap().is_some() {
            sleep(ms(10)).await;
        }
        assert_eq!(held_leases(cluster.voter(1)).await, 0);
        let second = map(1).get_or_init_exclusive(0, async || 2).await;
        assert_eq!(second.unwrap(), 2);
        sleep(ms(2_000)).await;
    }
}

/// The read after the acquisition goes to this node's own state, which is behind the leader's.
#[tokio::test(start_paused = true)]
async fn initializer_does_not_run_after_a_claim_that_its_voter_has_not_applied() {
    let cluster = Cluster::start(3).await.unwrap();
    let leader = cluster.leader().await;
    let (writer, lagging) = (cluster.voter(leader), cluster.voter((leader + 1) % 3));
    (cluster.net()).set_latency(writer.local_addr(), lagging.local_addr(), ms(100));
    let _ = Once::<u32>::writer(writer, "cell").claim(1).await.unwrap();
    let cell = Once::<u32>::writer(lagging, "cell");
    assert_eq!(cell.read(), None);
    let value = cell.get_or_init_exclusive(async || panic!("it has run"));
    assert_eq!(value.await.unwrap(), &1);
}
