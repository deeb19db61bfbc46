//! Exclusive initializers share a session, and their leases are released together. A decided cell
//! needs no lease.

use std::future::pending;
use std::time::Duration;

use futures::future::try_join_all;
use raft_once::lease::Leases;
use raft_once::testing::Cluster;
use raft_once::{Network, Once, OnceMap, Reserve};
use tokio::time::{Instant, sleep};

use crate::support::simulated::ms;

/// How long a message takes in the tests that count round trips.
const DELAY: Duration = Duration::from_millis(10);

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

/// Starts a cluster whose cell 0 is decided, and an observer that has never opened it.
async fn with_decided_cell() -> (Cluster, Network) {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    initialize(cluster.voter(0), 0).await.unwrap();
    cluster.net().set_delay(DELAY, DELAY);
    sleep(ms(5_000)).await;
    (cluster, observer)
}

#[tokio::test(start_paused = true)]
async fn new_handle_of_a_decided_cell_costs_one_round_trip_and_no_log_entry() {
    let (cluster, observer) = with_decided_cell().await;
    let applied = || cluster.voter(0).status().metrics.commands_applied;
    let open = || Once::<u32>::writer(&observer, "cell 0");
    let before = applied();

    let started_at = Instant::now();
    let reserved = open().try_reserve().await;
    assert!(matches!(reserved, Ok(Some(Reserve::Decided(0)))));
    let round_trip = started_at.elapsed();

    let started_at = Instant::now();
    assert!(matches!(open().reserve().await, Ok(Reserve::Decided(0))));
    let initialized = open().get_or_init_exclusive(async || 1).await.copied();
    assert_eq!(initialized.unwrap(), 0);
    let elapsed = started_at.elapsed();

    sleep(ms(5_000)).await;
    assert_eq!(applied(), before);
    assert_eq!(elapsed, 2 * round_trip);
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_of_a_decided_cell_share_one_read() {
    let messages = async |callers| {
        let (cluster, observer) = with_decided_cell().await;
        let before = cluster.net().counts().delivered;
        let calls = (0..callers).map(|_| initialize(&observer, 0));
        try_join_all(calls).await.unwrap();

        assert_eq!(observer.status().metrics.proposals, 0);
        cluster.net().counts().delivered - before
    };

    let (few, many) = (messages(2).await, messages(200).await);
    assert!(many < few + 20, "{many} messages instead of {few}");
}

#[tokio::test(start_paused = true)]
async fn empty_cell_costs_an_observer_one_more_round_trip_unless_it_is_online() {
    let (_cluster, observer) = with_decided_cell().await;
    let time_to_reserve = async |cell: Once<u32>| {
        let started_at = Instant::now();
        let reserved = cell.reserve().await;
        assert!(matches!(reserved, Ok(Reserve::Granted(_))));
        (started_at.elapsed(), reserved)
    };

    // The first reservation also opens the session that the others share.
    let _first = time_to_reserve(Once::writer(&observer, "first")).await;
    let online = Once::writer(&observer, "online");
    online.when().online().await;

    let (when_online, _held) = time_to_reserve(online).await;
    let (when_new, _held) = time_to_reserve(Once::writer(&observer, "new")).await;
    assert_eq!(when_new, when_online + 2 * DELAY);
}

/// Returns whether a decided cell takes a lease behind a burst of writes. Before the burst, the
/// observer has initialized the cells of `earlier`, which were decided if they are 100 or more.
async fn takes_lease_behind(writes: u32, earlier: impl Iterator<Item = u32>) -> bool {
    let (cluster, observer) = with_decided_cell().await;
    for number in 100..=120 {
        initialize(cluster.voter(0), number).await.unwrap();
    }
    for number in earlier {
        initialize(&observer, number).await.unwrap();
    }
    sleep(ms(5_000)).await;

    let before = observer.status().metrics.proposals;
    let open = |number| Once::<u32>::writer(&observer, format!("written {number}"));
    let cells: Vec<_> = (0..writes).map(open).collect();
    let (written, initialized) = tokio::join!(
        try_join_all(cells.iter().map(|cell| cell.write(1))),
        async {
            sleep(DELAY).await;
            initialize(&observer, 120).await
        }
    );
    written.unwrap();
    initialized.unwrap();

    observer.status().metrics.proposals - before > u64::from(writes)
}

#[tokio::test(start_paused = true)]
async fn observer_skips_its_read_only_if_busy_after_a_recent_empty_cell() {
    assert!(takes_lease_behind(1_000, 1..20).await);
    assert!(takes_lease_behind(1_000, (1..2).chain(100..115)).await);

    assert!(!takes_lease_behind(10, 1..20).await);
    assert!(!takes_lease_behind(1_000, 100..101).await);
    assert!(!takes_lease_behind(1_000, (1..20).chain(100..116)).await);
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
        while map(1).get(&0).await.unwrap().is_some() {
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
