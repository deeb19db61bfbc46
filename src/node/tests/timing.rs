//! Tests of the default timers with high latency, slow disks and process pauses.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::machines::{SimCluster, addr_of, settings};
use crate::engine::storage::SimDisk;
use crate::lease::Leases;
use crate::once::Once;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Bootstraps voters whose links and disks are slow from the start.
async fn slow_voters(seed: u64, names: &str, round_trip_ms: u64, sync_ms: u64) -> SimCluster {
    let mut cluster = SimCluster::new(seed);
    let delay = ms(round_trip_ms / 2);
    cluster.net.set_delay(delay, delay);
    for name in names.chars() {
        let disk = SimDisk::new(seed);
        disk.set_sync_ms(sync_ms, sync_ms);
        cluster.disks.insert(name, disk);

        // The slowest failover takes longer than the default, and a second proposal would then wait
        // behind the first.
        let builder = settings(names).write_timeout_ms(60_000);
        cluster.start_with(name, builder).await.unwrap();
    }
    for name in names.chars() {
        cluster.ready(name).await;
    }
    cluster.write('a', "first", 1).await;
    cluster
}

fn term(cluster: &SimCluster) -> u64 {
    let terms = cluster.nodes.values().map(|node| node.status().term);
    terms.max().unwrap()
}

/// Kills the leader, and returns the time until another voter has written.
async fn failover(cluster: &mut SimCluster) -> Duration {
    cluster.kill(cluster.leader().await);
    let started_at = Instant::now();
    let cell = Once::<u64>::writer(cluster.nodes.values().next().unwrap(), "failover");
    let write = async { while cell.write(1).await.is_err() {} };
    timeout(ms(60_000), write).await.expect("a new leader");
    started_at.elapsed()
}

/// Holds back all messages to and from the leader for 800 ms.
async fn pause_leader(cluster: &SimCluster) {
    cluster.net.isolate(addr_of(cluster.leader().await));
    sleep(ms(800)).await;
    cluster.net.heal_all();
    sleep(ms(2_000)).await;
}

#[tokio::test(start_paused = true)]
async fn idle_leader_survives_latency_increase() {
    for round_trip_ms in [120, 400] {
        let cluster = SimCluster::voters(1, "abc").await;
        let (leader, before) = (cluster.leader().await, term(&cluster));
        for other in "abc".chars().filter(|name| *name != leader) {
            let (a, b) = (addr_of(leader), addr_of(other));
            cluster.net.set_latency(a, b, ms(round_trip_ms / 2));
            cluster.net.set_latency(b, a, ms(round_trip_ms / 2));
        }
        for name in "abc".chars() {
            sleep(ms(8_000)).await;
            cluster.write(name, &name.to_string(), 1).await;
        }
        assert_eq!(term(&cluster), before, "at {round_trip_ms} ms");
    }
}

/// Without a tie-break between candidates, most of these elections would begin with a split vote.
#[tokio::test(start_paused = true)]
async fn slow_cluster_bootstraps_and_fails_over_in_one_term_each() {
    for (round_trip_ms, sync_ms) in [(80, 50), (2, 200), (300, 0), (300, 300), (400, 400)] {
        for (seed, names) in [(1, "abc"), (2, "abc"), (3, "abcde")] {
            let case = format!("{names}, seed {seed}, {round_trip_ms} + {sync_ms} ms");
            let mut cluster = slow_voters(seed, names, round_trip_ms, sync_ms).await;
            assert_eq!(term(&cluster), 1, "{case}");
            let elapsed = failover(&mut cluster).await;
            assert_eq!(term(&cluster), 2, "{case}");
            // Detection, then the pre-vote, the vote, the new leader's first entry and the write.
            let bound = ms(700 + 6 * round_trip_ms + 7 * sync_ms);
            assert!(elapsed < bound, "{case}: {elapsed:?}");
        }
    }
}

/// Resending one of these values takes a second.
#[tokio::test(start_paused = true)]
async fn new_leader_resends_nothing_that_its_voters_have() {
    let mut cluster = slow_voters(1, "abc", 100, 0).await;
    for n in 0..8 {
        let cell = Once::<String>::writer(&cluster.nodes[&'a'], n.to_string());
        cell.write("x".repeat(500_000)).await.unwrap();
    }
    sleep(ms(1_000)).await;
    cluster.net.set_bytes_per_ms(500);
    let elapsed = failover(&mut cluster).await;
    assert!(elapsed < ms(700 + 6 * 100), "{elapsed:?}");
}

/// No single attempt fits into the initial timeouts.
#[tokio::test(start_paused = true)]
async fn leader_is_elected_and_commits_when_an_fsync_takes_seconds() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    for disk in cluster.disks.values() {
        disk.set_sync_ms(2_500, 2_500);
    }
    cluster.kill(cluster.leader().await);
    let cell = Once::<u64>::writer(cluster.nodes.values().next().unwrap(), "failover");
    // A write that waits behind another fsync takes the whole write timeout, so it may commit
    // without returning `Ok`.
    let commit = async { while cell.write(1).await.is_err() && cell.read().is_none() {} };
    timeout(ms(60_000), commit).await.expect("a new leader");
    assert_eq!(cell.read(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn election_timeout_adapts_to_leader_pauses() {
    for (seed, names) in [(1, "abc"), (2, "abcde")] {
        let mut cluster = SimCluster::voters(seed, names).await;
        let before = term(&cluster);
        for _ in 0..10 {
            pause_leader(&cluster).await;
        }
        assert_eq!(term(&cluster) - before, 1, "{names}");
        assert!(failover(&mut cluster).await < ms(1_700), "{names}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_that_crash_and_restart_do_not_slow_down_failover() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    for _ in 0..4 {
        let leader = cluster.leader().await;
        let elapsed = failover(&mut cluster).await;
        assert!(elapsed < ms(700), "{elapsed:?}");
        cluster.start(leader, "abc").await;
        cluster.ready(leader).await;
        sleep(ms(2_000)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn distant_voters_that_keep_up_are_ready() {
    let cluster = slow_voters(1, "abc", 300, 300).await;
    for (name, node) in &cluster.nodes {
        assert!(node.check_readiness().await.is_ok(), "{name}");
    }
    cluster.net.isolate(addr_of('a'));
    assert!(cluster.nodes[&'a'].check_readiness().await.is_err());
}

/// The new voter's list does not name the leader, so the leader has to dial.
#[tokio::test(start_paused = true)]
async fn distant_voter_can_be_added() {
    let mut cluster = slow_voters(1, "abc", 400, 50).await;
    let leader = cluster.leader().await;
    let follower = "abc".chars().find(|name| *name != leader).unwrap();
    cluster.start('d', &format!("{follower}de")).await;
    let voters = format!("{leader}{follower}d");
    assert_eq!(cluster.set_voters(&voters).await, Ok(()));
}

/// One commit takes longer than the leader works on a request.
#[tokio::test(start_paused = true)]
async fn voters_can_be_changed_under_load_on_slow_links_and_disks() {
    let mut cluster = slow_voters(1, "abc", 400, 400).await;
    let node = cluster.nodes[&'a'].clone();
    tokio::spawn(async move {
        for n in 0..=u64::MAX {
            let cell = Once::<u64>::writer(&node, format!("load {n}"));
            tokio::spawn(async move { cell.write(n).await });
            sleep(ms(100)).await;
        }
    });
    cluster.start('d', "abcde").await;
    cluster.start('e', "abcde").await;
    for voters in ["abc", "abcde", "abc"] {
        assert_eq!(cluster.set_voters(voters).await, Ok(()), "{voters}");
    }
}

/// A renewal takes longer than the interval at which it is repeated.
#[tokio::test(start_paused = true)]
async fn short_lease_is_kept_on_distant_links() {
    let cluster = slow_voters(1, "abc", 300, 0).await;
    let leader = cluster.leader().await;
    let follower = "abc".chars().find(|name| *name != leader).unwrap();
    let leases = Leases::new(&cluster.nodes[&follower], "leases").ttl(ms(3_000));
    let lease = leases.acquire("one").await.unwrap();
    assert!(timeout(ms(30_000), lease.lost()).await.is_err());
}
