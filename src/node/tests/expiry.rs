//! Tests of expiring maps that need clock skew, raw requests or access to the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::tuned::{START_MS, TunedCluster, clock_from};
use crate::clock::Clock;
use crate::engine::protocol::{RequestBody, Response};
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::tests::expiring::{claim, command, expire};
use crate::engine::storage::HIGH_WATER_PERCENT;
use crate::id::Version;
use crate::map::OnceMap;

const TTL: Duration = Duration::from_secs(16);

fn open(cluster: &TunedCluster, name: char) -> OnceMap<u32, u32> {
    OnceMap::expiring(cluster.node(name), "keys", TTL)
}

/// Starts three voters, and returns them with each one's clock offset in milliseconds.
async fn skewable_cluster() -> (TunedCluster, impl Fn(char) -> Arc<AtomicI64>) {
    let offsets: [Arc<AtomicI64>; 3] = Default::default();
    let offset_of = move |name: char| offsets[name as usize - 'a' as usize].clone();
    let correct = clock_from(START_MS);
    let cluster = TunedCluster::with("abc", |name, node| {
        let (correct, offset) = (correct.clone(), offset_of(name));
        node.clock(Clock::new(move || {
            let offset_ms = offset.load(Ordering::Relaxed);
            correct.now_ms().saturating_add_signed(offset_ms)
        }))
    });
    (cluster.await, offset_of)
}

#[tokio::test(start_paused = true)]
async fn wrong_clock_of_the_leader_expires_nothing_early() {
    const DAYS_33: i64 = 33 * 24 * 3_600_000;
    for is_follower_down in [false, true] {
        let (cluster, offset_of) = skewable_cluster().await;
        let (leader, followers) = cluster.roles().await;
        if is_follower_down {
            cluster.isolate(followers[1]);
        }
        let map = open(&cluster, leader);
        // The offset during the decision, and afterward.
        let offsets = [(0, 9_000), (-9_000, 0), (0, DAYS_33), (-DAYS_33, 0)];
        for ((before_ms, after_ms), key) in offsets.into_iter().zip(0..) {
            offset_of(leader).store(before_ms, Ordering::Relaxed);
            // Until the clocks have been compared again.
            sleep(Duration::from_secs(11)).await;
            let deadline = Instant::now() + TTL;
            assert!(map.claim(key, 1).await.unwrap().is_won());
            offset_of(leader).store(after_ms, Ordering::Relaxed);
            while Instant::now() + Duration::from_secs(2) < deadline {
                assert_eq!(map.get(&key).await, Ok(Some(1)), "key {key}");
                assert!(!map.claim(key, 2).await.unwrap().is_won(), "key {key}");
                sleep(Duration::from_secs(1)).await;
            }
            sleep_until(deadline + Duration::from_secs(1)).await;
            assert!(map.claim(key, 3).await.unwrap().is_won(), "key {key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_ignores_the_time_and_the_removals_of_a_sender() {
    let cluster = TunedCluster::voters("a").await;
    for (id, now_ms) in [(10, 0), (11, u64::MAX)] {
        let step = claim(1, id, 60_000, u64::MAX);
        let response = cluster.commit('a', command(now_ms, step)).await;
        let Response::Committed { reply, .. } = response else {
            panic!("{response:?}");
        };
        assert_eq!(*reply.record.unwrap().proposal.value, [10]);
    }
    assert_eq!(
        cluster.commit('a', command(u64::MAX, expire(&[1]))).await,
        Response::refused("only the leader may expire entries")
    );
}

#[tokio::test(start_paused = true)]
async fn entries_that_expire_together_are_removed_in_small_steps() {
    const ENTRIES: u32 = 1_500;
    let cluster = TunedCluster::voters("abc").await;
    let (leader, _) = cluster.roles().await;
    let map = open(&cluster, leader);
    for claimed in join_all((0..ENTRIES).map(|key| map.claim(key, 0))).await {
        assert!(claimed.unwrap().is_won());
    }
    cluster.set_delay(Duration::from_millis(2));
    sleep(TTL - Duration::from_secs(1)).await;
    // Each write is ordered behind at most two pages of the sweep.
    let permanent = OnceMap::<u32, u32>::writer(cluster.node(leader), "permanent");
    let give_up_at = Instant::now() + Duration::from_secs(5);
    let mut remaining = u64::from(ENTRIES);
    while remaining > 0 {
        permanent.write(0, 0).await.unwrap();
        let len = map.len().await.unwrap();
        assert!(remaining - len <= 256, "from {remaining} to {len}");
        assert!(Instant::now() < give_up_at, "{len} entries remain");
        remaining = len;
    }
    let committed = cluster.committed(leader).await;
    sleep(TTL).await;
    assert_eq!(cluster.committed(leader).await, committed);
}

#[tokio::test(start_paused = true)]
async fn sweep_keeps_up_with_many_claims_on_a_slow_link() {
    const ROUND_CLAIMS: u32 = 400;
    let cluster = TunedCluster::voters("abc").await;
    let (leader, _) = cluster.roles().await;
    cluster.set_delay(Duration::from_millis(50));
    let ttl = Duration::from_millis(100);
    let map = OnceMap::<u32, u32>::expiring(cluster.node(leader), "keys", ttl);
    for round in 0..20 {
        let keys = round * ROUND_CLAIMS..(round + 1) * ROUND_CLAIMS;
        for claimed in join_all(keys.map(|key| map.claim(key, 0))).await {
            assert!(claimed.unwrap().is_won());
        }
    }
    let len = map.len().await.unwrap();
    assert!(len <= 8 * u64::from(ROUND_CLAIMS), "{len} entries remain");
}

#[tokio::test(start_paused = true)]
async fn backlog_yields_to_a_slow_flush_but_claims_still_pay_for_removals() {
    const ENTRIES: u64 = 1_000;
    let cluster = TunedCluster::voters("abc").await;
    let (leader, _) = cluster.roles().await;
    let map = open(&cluster, leader);
    let claim_all = async |keys: std::ops::Range<u32>| {
        for claimed in join_all(keys.map(|key| map.claim(key, 0))).await {
            assert!(claimed.unwrap().is_won());
        }
    };
    claim_all(0..ENTRIES as u32).await;
    let deadline = Instant::now() + TTL;
    sleep_until(deadline - Duration::from_secs(1)).await;

    // The followers still form a quorum, but the leader cannot flush.
    let raft = cluster.server(leader).raft().unwrap();
    let ballast = OnceMap::<u32, String>::writer(cluster.node(leader), "ballast");
    for key in 0.. {
        match raft.pressure().percent() {
            ..45 => {}
            45..HIGH_WATER_PERCENT => cluster.disk(leader).hold_syncs(),
            _ => break,
        }
        ballast.write(key, "x".repeat(1_000_000)).await.unwrap();
    }
    sleep_until(deadline + Duration::from_millis(500)).await;
    assert_eq!(map.len().await, Ok(ENTRIES));

    // Four claims pay for five removals, rounded up for each page.
    claim_all(5_000..5_200).await;
    sleep(Duration::from_millis(200)).await;
    let removed = ENTRIES + 200 - map.len().await.unwrap();
    assert!((250..=254).contains(&removed), "{removed}");

    cluster.disk(leader).release_syncs();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(map.len().await, Ok(200));
}

/// A slow link stands in for the reads from a slow disk, which the simulated one does not delay.
#[tokio::test(start_paused = true)]
async fn backlog_takes_a_quarter_of_the_time_however_slow_its_pages_are() {
    const ENTRIES: u32 = 2_000;
    let cluster = TunedCluster::voters("abc").await;
    let (leader, _) = cluster.roles().await;
    let map = open(&cluster, leader);
    for claimed in join_all((0..ENTRIES).map(|key| map.claim(key, 0))).await {
        assert!(claimed.unwrap().is_won());
    }
    cluster.set_delay(Duration::from_millis(25));
    // At most ten pages of 50 ms, where forty would fit.
    sleep(TTL + Duration::from_secs(2)).await;
    let removed = u64::from(ENTRIES) - map.len().await.unwrap();
    assert!((5 * 128..=11 * 128).contains(&removed), "{removed}");
}

/// A voter that read at an earlier version would still serve the entry.
#[tokio::test(start_paused = true)]
async fn read_of_an_overdue_entry_covers_a_removal_after_its_read_index() {
    let cluster = TunedCluster::voters("a").await;
    let write = command(0, claim(1, 10, 1_000, u64::MAX));
    let request = RequestBody::ExpireIfDue(WatchKey::new(write.group, vec![1]));
    cluster.commit('a', write).await;
    let claimed_at = cluster.committed('a').await;
    let mut response = Box::pin(cluster.request('a', request));
    // The leader fixes its read index now, but reads the entry only after the sweep.
    assert!(futures::poll!(&mut response).is_pending());
    sleep(Duration::from_secs(3)).await;
    let removed_at = Version::new(claimed_at + 1);
    assert_eq!(response.await, Response::ReadIndex(removed_at));
}
