//! Admission control does not harm the programs that worked without it. `src/simulation/overload.rs`
//! tests what it is for.

use futures::future::{join_all, try_join_all};
use futures::{StreamExt, poll, stream};
use raft_once::lease::Leases;
use raft_once::task::{TaskError, Tasks};
use raft_once::testing::Cluster;
use raft_once::{Network, OfflineCause, Once, OnceError, OnceMap};
use tokio::time::{Instant, sleep, timeout};

use crate::support::simulated::ms;

/// Several times the commands that an idle node may have in flight.
const CALLS: u32 = 600;

fn map(node: &Network) -> OnceMap<u32, u32> {
    OnceMap::writer(node, "map")
}

#[tokio::test(start_paused = true)]
async fn lone_call_takes_one_round_trip_to_the_leader_and_one_to_a_follower() {
    let cluster = Cluster::start(3).await.unwrap();
    let map = map(&cluster.observer().await.unwrap());
    map.write(0, 0).await.unwrap();
    cluster.net().set_delay(ms(10), ms(10));
    sleep(ms(1_000)).await;
    let started_at = Instant::now();
    let _ = map.claim(1, 1).await.unwrap();
    assert!(started_at.elapsed() <= ms(42), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn burst_with_high_latency_succeeds_within_a_few_round_trips() {
    let cluster = Cluster::start(3).await.unwrap();
    cluster.net().set_delay(ms(150), ms(150));
    sleep(ms(10_000)).await;
    let map = map(cluster.voter(cluster.leader().await));
    let started_at = Instant::now();
    let claims = (0..8_000).map(|key| map.claim(key, key));
    try_join_all(claims).await.unwrap();
    let elapsed = started_at.elapsed();
    assert!(elapsed < 6 * ms(300), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn burst_of_large_values_on_a_slow_link_loses_none_and_admits_small_ones() {
    let cluster = Cluster::start(3).await.unwrap();
    let follower = cluster.voter((cluster.leader().await + 1) % 3);
    cluster.net().set_bytes_per_ms(1_000);
    let large = (0..40).map(async |number| {
        let cell = Once::<String>::writer(follower, format!("large {number}"));
        let value = cell.get_or_init(async || "x".repeat(300_000)).await;
        value.map(drop)
    });
    let small = async {
        sleep(ms(1_000)).await;
        map(follower).claim(1, 1).await
    };
    let (large, small) = tokio::join!(try_join_all(large), small);
    large.unwrap();
    assert!(small.unwrap().is_won());
    let metrics = follower.status().metrics;
    assert_eq!(metrics.proposals_unconfirmed, 0);
}

#[tokio::test(start_paused = true)]
async fn futures_that_are_not_polled_block_no_other_call() {
    let cluster = Cluster::start(3).await.unwrap();
    cluster.net().set_delay(ms(1), ms(1));
    let map = map(&cluster.observer().await.unwrap());
    let started_at = Instant::now();
    let claims = stream::iter(0..CALLS).map(|key| map.claim(key, key));
    let mut claims = claims.buffer_unordered(CALLS as usize);
    let _ = claims.next().await.unwrap().unwrap();
    let _ = map.claim(CALLS, 0).await.unwrap();
    assert!(started_at.elapsed() < ms(1_000));
    while let Some(claim) = claims.next().await {
        assert!(claim.unwrap().is_won());
    }
}

#[tokio::test(start_paused = true)]
async fn queued_claims_time_out_together_without_a_quorum_and_reads_continue() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let map = map(&observer);
    map.write(CALLS, 7).await.unwrap();
    sleep(ms(1_000)).await;
    cluster.kill(1);
    cluster.kill(2);
    sleep(ms(30_000)).await;
    let started_at = Instant::now();
    let read = async {
        sleep(ms(100)).await;
        (map.get(&CALLS).await, started_at.elapsed())
    };
    let claims = join_all((0..CALLS).map(|key| map.claim(key, key)));
    let (claims, (value, read_after)) = tokio::join!(claims, read);
    assert!((claims.iter()).all(|claim| claim.as_ref().is_err_and(OnceError::is_retryable)));
    assert!(started_at.elapsed() < ms(5_100));
    assert_eq!((value, read_after < ms(200)), (Ok(Some(7)), true));
    assert_eq!(observer.status().overload, None, "it is an outage");
}

#[tokio::test(start_paused = true)]
async fn queued_tasks_fail_without_a_quorum_although_stale_reads_succeed() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let (map, tasks) = (map(&observer), Tasks::new(&observer, "tests"));
    cluster.kill(1);
    cluster.kill(2);
    sleep(ms(30_000)).await;
    let run = async |number: u32| {
        let task = tasks.task(number.to_string());
        task.run(async |_| Ok::<_, String>(())).await.err()
    };
    let reads = async {
        loop {
            assert_eq!(map.get_local(&0).await, Ok(None));
            sleep(ms(100)).await;
        }
    };
    tokio::select! {
        errors = timeout(ms(5_100), join_all((0..CALLS).map(run))) => {
            assert_eq!(errors.unwrap(), vec![Some(TaskError::Offline(OfflineCause::NoResponse)); CALLS as usize]);
        }
        () = reads => {}
    }
}

#[tokio::test(start_paused = true)]
async fn acquisition_that_is_canceled_in_the_queue_costs_no_entry() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.voter(0);
    sleep(ms(1_000)).await;
    let applied = || node.status().metrics.commands_applied;
    let (leases, before) = (Leases::new(node, "tests"), applied());
    let cells: Vec<_> = (0..CALLS)
        .map(|n| Once::<u32>::writer(node, format!("cell {n}")))
        .collect();
    let mut claims: Vec<_> = cells.iter().map(|cell| Box::pin(cell.claim(1))).collect();
    for claim in &mut claims {
        assert!(poll!(claim).is_pending());
    }
    assert!(poll!(Box::pin(leases.acquire("canceled"))).is_pending());
    try_join_all(claims).await.unwrap();
    sleep(ms(1_000)).await;
    assert_eq!(applied() - before, u64::from(CALLS));
    assert_eq!(node.status().metrics.admission_queued, 0);
}
