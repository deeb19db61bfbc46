//! A claim that ends without a result is continued by the next claim of the same value, and at most
//! one caller ever learns that it has won.

use std::time::Duration;

use futures::future::{join, join_all};
use raft_once::testing::Cluster;
use raft_once::{Claim, Network, Once, OnceError, OnceMap, Pending};
use tokio::time::{sleep, timeout};

use crate::support::simulated::ms;

/// Starts a cluster, and an observer whose requests reach the leader long before they get a
/// response.
async fn distant_observer() -> (Cluster, Network) {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    Once::writer(&node, "warm-up").write(0_u8).await.unwrap();
    cluster.net().set_delay(ms(20), ms(20));
    (cluster, node)
}

/// Opens a map that has had its first write from this node, which takes further requests.
async fn open_map(node: &Network) -> OnceMap<u8, u8> {
    let map = OnceMap::writer(node, "map");
    map.write(u8::MAX, 0).await.unwrap();
    map
}

/// Cancels a call after its request has left, and waits until that has committed.
async fn abandon(call: impl Future) {
    assert!(timeout(ms(30), call).await.is_err());
    sleep(ms(1_000)).await;
}

#[tokio::test(start_paused = true)]
async fn claim_that_has_timed_out_is_continued_after_the_outage() {
    let (cluster, node) = distant_observer().await;
    let cell = Once::<u8>::writer(&node, "cell");

    let lose_response = async {
        sleep(ms(30)).await;
        cluster.net().isolate(node.local_addr());
    };
    let (first, ()) = join(cell.claim(1), lose_response).await;
    assert!(matches!(first, Err(OnceError::Offline(_))), "{first:?}");
    assert!(cell.claim(1).await.unwrap_err().is_retryable());

    let on_voter = Once::<u8>::reader(cluster.voter(0), "cell");
    let won_at = on_voter.decision().expect("the first has won").version;
    cluster.heal();
    assert!(node.ready().await);
    assert_eq!(cell.claim(1).await, Ok(Claim::Won(won_at)));
    assert!(!cell.claim(1).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn only_the_same_value_slot_and_node_take_over_an_abandoned_win() {
    let (cluster, node) = distant_observer().await;
    let map = open_map(&node).await;
    let on_voter = OnceMap::<u8, u8>::writer(cluster.voter(0), "map");
    on_voter.write(8, 1).await.unwrap();

    abandon(map.claim(7, 1)).await;
    assert!(!map.claim(7, 2).await.unwrap().is_won());
    assert!(!map.claim(8, 1).await.unwrap().is_won());
    assert!(!on_voter.claim(7, 1).await.unwrap().is_won());
    assert!(map.claim(7, 1).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn one_of_many_concurrent_claims_takes_over() {
    let (_cluster, node) = distant_observer().await;
    let map = open_map(&node).await;
    let claim_ten_times = || join_all((0..10).map(|_| map.claim(7, 1)));

    abandon(claim_ten_times()).await;
    let claims = claim_ten_times().await.into_iter();
    let won = claims.filter(|claim| claim.as_ref().unwrap().is_won());
    assert_eq!(won.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn single_retry_finds_the_winner_among_several_abandoned_claims() {
    let (_cluster, node) = distant_observer().await;
    let map = open_map(&node).await;

    for key in 0..5 {
        abandon(join_all((0..10).map(|_| map.claim(key, 1)))).await;
        assert!(map.claim(key, 1).await.unwrap().is_won(), "{key}");
        assert!(!map.claim(key, 1).await.unwrap().is_won(), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn claim_takes_over_no_pending_write_or_initializer() {
    let (_cluster, node) = distant_observer().await;
    let map = open_map(&node).await;

    let mut pending = Pending::from(1);
    abandon(map.claim_pending(1, &mut pending)).await;
    abandon(map.write(2, 1)).await;

    let (has_run_tx, has_run) = tokio::sync::oneshot::channel();
    let mut initializing = Box::pin(map.get_or_init(3, async || {
        has_run_tx.send(()).unwrap();
        1
    }));
    tokio::select! {
        _ = &mut initializing => unreachable!("the value has not committed"),
        _ = has_run => abandon(initializing).await,
    }

    for key in 1..=3 {
        assert_eq!(map.get(&key).await, Ok(Some(1)), "{key}");
        assert!(!map.claim(key, 1).await.unwrap().is_won(), "{key}");
    }
    assert!(map.claim_pending(1, &mut pending).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn abandoned_win_does_not_outlast_its_entry() {
    let (cluster, node) = distant_observer().await;
    let ttl = Duration::from_secs(10);
    let map = OnceMap::<u8, u8>::expiring(&node, "map", ttl);
    map.write(0, 0).await.unwrap();

    abandon(map.claim(7, 1)).await;
    assert_eq!(map.get(&7).await, Ok(Some(1)));
    sleep(2 * ttl).await;

    // Another node wins the key with the same bytes.
    let on_voter = OnceMap::<u8, u8>::expiring(cluster.voter(0), "map", ttl);
    assert!(on_voter.claim(7, 1).await.unwrap().is_won());
    assert!(!map.claim(7, 1).await.unwrap().is_won());
}
