//! Tests of health reports for voters that lag or have slow links or disks.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use super::machines::{SimCluster, addr_of, raft};
use super::slow::{set_transfer_ms_per_mb, write_80_mb};
use super::tuned::TunedCluster;
use crate::node::{AdminError, Network, NetworkStatus, VoterHealth};
use crate::once::Once;
use crate::sync::lock;

fn health(status: &NetworkStatus, name: char) -> VoterHealth {
    let voter = status
        .voters
        .iter()
        .find(|voter| voter.name == name.to_string());
    let health = voter.and_then(|voter| voter.health);
    health.unwrap_or_else(|| panic!("no health of {name}: {:#?}", status.voters))
}

/// Returns the names of the voters that the cluster cannot rely on.
fn faulty(status: &NetworkStatus) -> String {
    let names = "abc".chars();
    names
        .filter(|name| health(status, *name).fault().is_some())
        .collect()
}

async fn join_observer(cluster: &SimCluster, voter: char) -> Network {
    let ticket = cluster.nodes[&voter].ticket();
    let observer = Network::join_simulated(ticket, &cluster.net).await;
    let observer = observer.unwrap();
    while !observer.status().voters.iter().all(|voter| voter.linked) {
        sleep(Duration::from_millis(10)).await;
    }
    observer
}

#[tokio::test(start_paused = true)]
async fn probe_finds_the_stalled_disk_of_any_voter_in_an_idle_cluster() {
    let cluster = SimCluster::voters(1, "abc").await;
    let observer = join_observer(&cluster, 'a').await;
    // Wait for the last bootstrap writes and the idle snapshot.
    sleep(Duration::from_secs(20)).await;
    let synced = || raft(&cluster.nodes[&'a']).unwrap().log.synced_sequence();
    let before = synced();
    for name in "abc".chars() {
        cluster.disks[&name].hold_syncs();
        let status = NetworkStatus::probe(&observer).await.unwrap();
        assert_eq!(faulty(&status), name.to_string());
        assert!(health(&status, name).is_disk_stalled);
        cluster.disks[&name].release_syncs();
        assert_eq!(faulty(&NetworkStatus::probe(&observer).await.unwrap()), "");
        sleep(Duration::from_secs(2)).await;
    }
    assert_eq!(synced(), before, "a probe has logged a record");
}

#[tokio::test(start_paused = true)]
async fn status_shows_a_leader_that_commits_without_its_own_disk() {
    let cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    cluster.disks[&leader].hold_syncs();
    cluster.write(leader, "cell", 1).await;
    sleep(Duration::from_secs(10)).await;
    for node in cluster.nodes.values() {
        assert_eq!(faulty(&node.status()), leader.to_string());
        assert!(health(&node.status(), leader).fsync >= Some(Duration::from_secs(3)));
    }
    let metrics = cluster.nodes[&leader].status().metrics;
    assert!((6..=8).contains(&metrics.store_stalled_seconds));
}

/// It lacks only a few entries, but they are large: the snapshot takes 40 s to arrive.
#[tokio::test(start_paused = true)]
async fn voter_is_behind_and_shows_progress_until_it_has_the_state() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let lagging = "abc".chars().find(|name| *name != leader).unwrap();
    cluster.kill(lagging);
    write_80_mb(&cluster.nodes[&leader].clone()).await;
    set_transfer_ms_per_mb(&cluster, 500);
    let node = cluster.start(lagging, "abc").await;
    let observer = join_observer(&cluster, leader).await;
    let mut received = 0;
    for _ in 0..3 {
        sleep(Duration::from_secs(4)).await;
        let status = NetworkStatus::probe(&observer).await.unwrap();
        assert_eq!(faulty(&status), lagging.to_string());
        let report = health(&status, lagging);
        assert!(report.is_behind && report.lag >= 80, "{report:?}");
        assert!(report.received_bytes > received, "{report:?}");
        received = report.received_bytes;
    }
    assert!(health(&node.status(), lagging).is_behind);
    sleep(Duration::from_secs(60)).await;
    let status = NetworkStatus::probe(&observer).await.unwrap();
    assert_eq!((&*faulty(&status), health(&status, lagging).lag), ("", 0));
}

#[tokio::test(start_paused = true)]
async fn busy_cluster_with_slow_links_and_disks_stays_healthy_and_is_measured() {
    let slow = Duration::from_millis(300);
    let voters = TunedCluster::voters("abc").await;
    voters.set_delay(slow / 2);
    for name in "abc".chars() {
        voters.disk(name).set_sync_ms(300, 300);
    }
    let (leader, followers) = voters.roles().await;
    for writer in 0..8 {
        let node = voters.node(leader).clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(70 * writer)).await;
            for n in 0..=u64::MAX {
                let cell = Once::<u64>::writer(&node, format!("{writer}/{n}"));
                let _ = cell.write(n).await;
            }
        });
    }
    // One poll measures a voter's round trip, and the next one fetches it.
    sleep(Duration::from_secs(12)).await;
    let is_slow = |time: Option<Duration>| (slow..slow * 11 / 10).contains(&time.unwrap());
    let mut has_seen_lag = false;
    for _ in 0..20 {
        let probed = NetworkStatus::probe(voters.node(followers[0]))
            .await
            .unwrap();
        let polled = voters.node(followers[1]).status();
        for status in [&probed, &polled] {
            assert_eq!(faulty(status), "");
            for health in "abc".chars().map(|name| health(status, name)) {
                assert!(is_slow(health.round_trip), "{health:?}");
                assert!(is_slow(health.fsync), "{health:?}");
                has_seen_lag |= health.lag > 0;
            }
        }
    }
    assert!(has_seen_lag, "the cluster was not busy");

    let status = voters.node(leader).status();
    let reason = voters.node(leader).diagnose().reason();
    for phrase in [
        "all voters are connected",
        "c: a round trip takes 30",
        "an fsync takes 30",
    ] {
        assert!(reason.contains(phrase), "{reason}");
    }
    let metrics = status.metrics;
    assert!((300_000..330_000).contains(&metrics.sync_us.max));
    assert!((300_000..330_000).contains(&metrics.round_trip_us.max));
    // A commit takes a round trip and a follower's fsync.
    assert!(metrics.commit_us.sum / metrics.commit_us.count > 550_000);
}

#[tokio::test(start_paused = true)]
async fn probe_without_a_leader_fails_but_shows_the_cause() {
    let cluster = SimCluster::voters(1, "abc").await;
    let observer = join_observer(&cluster, 'a').await;
    sleep(Duration::from_secs(1)).await;
    for disk in cluster.disks.values() {
        disk.hold_syncs();
    }
    let cell = Once::<u64>::writer(&observer, "cell");
    assert!(cell.write(1).await.is_err());
    // Heartbeats need no fsync, so the leader still serves reads.
    let status = NetworkStatus::probe(&observer).await.unwrap();
    assert_eq!(faulty(&status), "abc");

    for (from, to) in [('a', 'b'), ('a', 'c'), ('b', 'c')] {
        cluster.net.cut(addr_of(from), addr_of(to));
    }
    assert_eq!(
        NetworkStatus::probe(&observer).await,
        Err(AdminError::NO_RESPONSE)
    );
    assert_eq!(faulty(&observer.status()), "abc");
    assert_eq!(
        faulty(&NetworkStatus::refresh(&observer, false).await),
        "abc"
    );
}

#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn slow_and_stalled_fsyncs_are_logged_twice_a_minute() {
    let log = CapturedLog::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(move || writer.clone());
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    let count = |text| String::from_utf8_lossy(&lock(&log.0)).matches(text).count();

    let cluster = SimCluster::voters(1, "a").await;
    let write_for_50_s = async |sync_ms| {
        cluster.disks[&'a'].set_sync_ms(sync_ms, sync_ms);
        for n in 0..50 {
            cluster.write('a', &format!("{sync_ms}/{n}"), n).await;
            sleep(Duration::from_millis(1_000 - sync_ms)).await;
        }
    };
    write_for_50_s(50).await;
    assert_eq!(count("slow fsync"), 0);
    write_for_50_s(200).await;
    assert_eq!((count("slow fsync"), count("the disk is stalled")), (2, 0));

    cluster.disks[&'a'].hold_syncs();
    let cell = Once::<u64>::writer(&cluster.nodes[&'a'], "stalled");
    let _ = tokio::join!(cell.write(1), sleep(Duration::from_secs(50)));
    assert_eq!(count("the disk is stalled"), 2);
}

#[tokio::test(start_paused = true)]
async fn leader_gauge_is_zero_without_a_quorum() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let node = cluster.nodes[&leader].clone();
    assert_eq!(node.status().metrics.has_leader, 1);
    for name in "abc".chars().filter(|name| *name != leader) {
        cluster.kill(name);
    }
    sleep(Duration::from_secs(5)).await;
    assert_eq!(node.status().metrics.has_leader, 0);
}
