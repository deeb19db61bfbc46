//! Maps whose entries expire: deadlines, reads near them, retries, and initializers.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use raft_once::testing::Cluster;
use raft_once::{Claim, Network, OfflineCause, OnceError, OnceMap};
use tokio::time::{Instant, sleep, sleep_until};

use crate::support::simulated::{STEP_TIMEOUT, ms, within};

const TTL: Duration = Duration::from_secs(60);

/// More than the uncertainty of the clocks, and less than the interval of the sweep.
const MARGIN: Duration = Duration::from_millis(50);

fn open(node: &Network) -> OnceMap<u32, u32> {
    OnceMap::expiring(node, "keys", TTL)
}

/// Returns three voters and an observer.
async fn nodes(cluster: &Cluster) -> Vec<Network> {
    let mut nodes = cluster.voters().to_vec();
    nodes.push(cluster.observer().await.unwrap());
    nodes
}

#[tokio::test(start_paused = true)]
async fn entry_is_write_once_until_its_ttl_and_then_gets_a_greater_version() {
    let cluster = Cluster::start(3).await.unwrap();
    let maps: Vec<_> = nodes(&cluster).await.iter().map(open).collect();
    let mut last_version = None;
    for (map, value) in maps.iter().zip(1..) {
        let started_at = Instant::now();
        let Claim::Won(version) = map.claim(7, value).await.unwrap() else {
            panic!("the key is vacant");
        };
        let deadline = Instant::now() + TTL;
        assert!(last_version.replace(version) < Some(version));
        sleep_until(started_at + TTL - MARGIN).await;
        for other in &maps {
            assert_eq!(other.get(&7).await, Ok(Some(value)));
            assert_eq!(other.claim(7, 0).await.unwrap().version(), version);
        }
        sleep_until(deadline + MARGIN).await;
        for other in &maps {
            assert_eq!(other.get(&7).await, Ok(None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn expiring_map_is_distinct_from_a_permanent_sibling() {
    let cluster = Cluster::start(1).await.unwrap();
    let permanent = OnceMap::<u32, u32>::writer(cluster.voter(0), "keys");
    let config = raft_once::OnceConfig::new().beside("(u32, u32)");
    let expiring = OnceMap::<u32, u32>::expiring_with_config(cluster.voter(0), "keys", TTL, config);
    assert!(permanent.claim(7, 1).await.unwrap().is_won());
    assert!(expiring.claim(7, 2).await.unwrap().is_won());
    let reader = OnceMap::<u32, u32>::expiring_reader(cluster.voter(0), "keys");
    assert_eq!(reader.get(&7).await, Ok(Some(2)));
    sleep(2 * TTL).await;
    assert_eq!(reader.get(&7).await, Ok(None));
    assert_eq!(permanent.get(&7).await, Ok(Some(1)));
}

#[tokio::test(start_paused = true)]
async fn ttl_of_the_winner_applies() {
    let cluster = Cluster::start(3).await.unwrap();
    let short = open(cluster.voter(0));
    let endless = OnceMap::<u32, u32>::expiring(cluster.voter(1), "keys", Duration::MAX);
    for (key, first, second) in [(1, &short, &endless), (2, &endless, &short)] {
        assert!(first.claim(key, 1).await.unwrap().is_won());
        assert!(!second.claim(key, 2).await.unwrap().is_won());
    }
    sleep(TTL + Duration::from_secs(1)).await;
    assert_eq!(endless.len().await, Ok(1));
    assert_eq!(short.iter().try_collect().await, Ok(vec![(2, 1)]));
    assert_eq!(short.changes(..).next().await.unwrap().unwrap().key, 2);
}

#[tokio::test(start_paused = true)]
async fn partitioned_voter_serves_an_entry_only_until_its_deadline() {
    let cluster = Cluster::start(3).await.unwrap();
    let map = open(cluster.voter(0));
    let _ = map.claim(7, 1).await.unwrap();
    assert_eq!(map.get(&7).await, Ok(Some(1)));
    cluster.partition(&[0]);
    sleep(TTL / 2).await;
    assert_eq!(map.get(&7).await, Ok(Some(1)));
    sleep(TTL / 2 + MARGIN).await;
    assert_eq!(
        map.get(&7).await,
        Err(OnceError::Offline(OfflineCause::NoResponse))
    );
}

#[tokio::test(start_paused = true)]
async fn deadline_survives_a_restart_of_all_voters() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let started_at = Instant::now();
    let _ = open(cluster.voter(0)).claim(7, 1).await.unwrap();
    sleep(TTL / 2).await;
    (0..3).for_each(|voter| cluster.kill(voter));
    for voter in 0..3 {
        cluster.restart(voter).await.unwrap();
    }
    let map = open(cluster.voter(1));
    sleep_until(started_at + TTL - MARGIN).await;
    assert_eq!(map.len().await, Ok(1));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(map.len().await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn pending_that_is_retried_after_expiry_is_a_new_claim() {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let (map, other) = (open(&observer), open(cluster.voter(0)));
    let _ = map.claim(0, 0).await.unwrap();
    // The claims arrive, but their responses do not.
    for voter in cluster.voters() {
        let net = cluster.net();
        net.cut_one_way(voter.local_addr(), observer.local_addr());
    }
    let unanswered = join_all([1, 2].map(|key| map.claim(key, 1))).await;
    let first = other.claim(1, 2).await.unwrap();
    assert!(matches!(first, Claim::Lost { winner: 1, .. }));
    cluster.heal();
    sleep(2 * TTL).await;
    assert!(other.claim(2, 2).await.unwrap().is_won());
    let mut retried = Vec::new();
    for (key, result) in (1..).zip(unanswered) {
        assert!(matches!(result, Err(OnceError::Offline(_))), "{result:?}");
        retried.push(map.claim(key, 1).await.unwrap());
    }
    assert!(retried[0].is_won() && retried[0].version() > first.version());
    assert!(matches!(retried[1], Claim::Lost { winner: 2, .. }));
}

#[tokio::test(start_paused = true)]
async fn new_observer_claims_in_a_map_that_has_purged_entries() {
    let cluster = Cluster::start(3).await.unwrap();
    let _ = open(cluster.voter(0)).claim(7, 1).await.unwrap();
    sleep(2 * TTL).await;
    let observer = cluster.observer().await.unwrap();
    assert!(open(&observer).claim(8, 2).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn duplicates_wait_for_one_initializer_per_ttl() {
    let cluster = Cluster::start(3).await.unwrap();
    let maps: Vec<_> = nodes(&cluster).await.iter().map(open).collect();
    let runs = AtomicU32::new(0);
    let init = || async {
        sleep(ms(500)).await;
        runs.fetch_add(1, Ordering::Relaxed) + 1
    };
    // It keeps a subscription to the slot alive, which must not cache the first value.
    let waiting = maps[3].wait(&7);
    tokio::pin!(waiting);
    assert!(tokio::time::timeout(ms(200), &mut waiting).await.is_err());
    for round in 1..=2 {
        let duplicates = maps.iter().chain(&maps);
        let calls = join_all(duplicates.map(|map| map.get_or_init_exclusive(7, init)));
        for response in within("all duplicates return", ms(1_000), calls).await {
            assert_eq!(response.unwrap(), round);
        }
        assert_eq!(maps[3].get_or_init(7, init).await.unwrap(), round);
        sleep(TTL + MARGIN).await;
    }
    assert_eq!(maps[3].get_or_init(7, init).await.unwrap(), 3);
    assert_eq!(within("the wait ends", STEP_TIMEOUT, waiting).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn initializer_gets_its_value_even_with_a_ttl_of_zero() {
    let cluster = Cluster::start(1).await.unwrap();
    let map = OnceMap::<u32, u32>::expiring(cluster.voter(0), "keys", Duration::ZERO);
    assert_eq!(map.get_or_init(7, || async { 1 }).await.unwrap(), 1);
    sleep(MARGIN).await;
    let exclusive = map.get_or_init_exclusive(7, || async { 2 });
    assert_eq!(exclusive.await.unwrap(), 2);
}
