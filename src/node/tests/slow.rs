//! Tests with slow links and slow disks.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::Network;
use super::machines::{SimCluster, addr_of, raft};
use crate::engine::peer::TicketScope;
use crate::once::Once;

/// Writes more than the log retains, so that a voter without the first value needs a snapshot.
pub(super) async fn write_80_mb(node: &Network) {
    for n in 0..80 {
        let cell = Once::<String>::writer(node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    }
    // The log is purged after the next snapshot.
    sleep(Duration::from_secs(4)).await;
}

/// Makes a snapshot transfer take this long per megabyte, however many pages are in flight.
pub(super) fn set_transfer_ms_per_mb(cluster: &SimCluster, ms: u32) {
    let queue = Duration::from_millis(20);
    cluster.net.set_bottleneck(1_000_000_000 / ms, queue);
}

#[tokio::test(start_paused = true)]
async fn large_value_is_committed_over_links_that_need_seconds_for_it() {
    let cluster = SimCluster::voters(1, "abc").await;
    cluster.net.set_bytes_per_ms(300);
    let node = &cluster.nodes[&cluster.leader().await];
    let cell = Once::<String>::writer(node, "cell");
    cell.write("x".repeat(1_000_000)).await.unwrap();
    cluster.write('b', "next", 1).await;
}

/// The third voter persists less than is written, so it gets snapshots instead of holding back the
/// log.
#[tokio::test(start_paused = true)]
async fn log_stays_short_while_one_voter_is_too_slow() {
    let cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let slow = "abc".chars().find(|name| *name != leader).unwrap();
    cluster.disks[&slow].set_sync_ms(800, 900);
    let node = &cluster.nodes[&leader];
    for n in 0..170 {
        let cell = Once::<String>::writer(node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
        sleep(Duration::from_millis(50)).await;
    }
    let log_mb = raft(node).unwrap().log_bytes() / 1_000_000;
    assert!(log_mb < 130, "{log_mb} MB");
    cluster.disks[&slow].set_sync_ms(0, 0);
    let last = Once::<String>::reader(&cluster.nodes[&slow], "169");
    assert!(last.read_linearizable().await.unwrap().is_some());
}

/// The whole snapshot takes longer than any one connection lasts.
#[tokio::test(start_paused = true)]
async fn snapshot_transfer_resumes_after_link_breaks_under_load() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let voters = if leader == 'c' { "acd" } else { "abd" };
    let node = cluster.nodes[&leader].clone();
    write_80_mb(&node).await;
    set_transfer_ms_per_mb(&cluster, 200);
    cluster.start('d', "abcde").await;
    let net = cluster.net.clone();
    tokio::spawn(async move {
        for n in 0..=u64::MAX {
            sleep(Duration::from_secs(6)).await;
            net.cut(addr_of(leader), addr_of('d'));
            let cell = Once::<u64>::writer(&node, format!("small {n}"));
            cell.write(n).await.unwrap();
            sleep(Duration::from_secs(2)).await;
            net.heal_all();
        }
    });
    assert_eq!(cluster.set_voters(voters).await, Ok(()));
}

/// The leader has no other follower.
#[tokio::test(start_paused = true)]
async fn follower_receiving_snapshot_still_confirms_leadership() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let others: Vec<char> = "abc".chars().filter(|name| *name != leader).collect();
    cluster.kill(others[0]);
    let node = cluster.nodes[&leader].clone();
    write_80_mb(&node).await;
    set_transfer_ms_per_mb(&cluster, 500);
    cluster.start(others[0], "abc").await;
    sleep(Duration::from_secs(4)).await;
    cluster.kill(others[1]);
    sleep(Duration::from_secs(4)).await;
    let empty = Once::<u64>::reader(&node, "empty");
    assert_eq!(empty.read_linearizable().await, Ok(None));
}

/// Each snapshot costs about eleven fsyncs.
#[tokio::test(start_paused = true)]
async fn large_entries_do_not_trigger_snapshot_every_second() {
    let cluster = SimCluster::voters(1, "a").await;
    write_80_mb(&cluster.nodes[&'a']).await;
    let before = cluster.disks[&'a'].changes();
    for n in 0..30 {
        let cell = Once::<String>::writer(&cluster.nodes[&'a'], format!("more {n}"));
        cell.write("x".repeat(1_000_000)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    let changes = cluster.disks[&'a'].changes() - before;
    assert!(changes < 400, "{changes} disk operations");
}

/// The snapshot takes 40 s to arrive.
#[tokio::test(start_paused = true)]
async fn lagging_voter_gets_value_from_another_voter() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let lagging = "abc".chars().find(|name| *name != leader).unwrap();
    cluster.kill(lagging);
    cluster.write(leader, "small", 7).await;
    write_80_mb(&cluster.nodes[&leader].clone()).await;
    set_transfer_ms_per_mb(&cluster, 500);
    let node = cluster.start(lagging, "abc").await;
    let cell = Once::<u64>::reader(&node, "small");
    let value = timeout(Duration::from_secs(15), cell.wait()).await;
    assert_eq!(value.map(|value| value.copied()), Ok(Ok(7)));
}

/// Hedged copies would add load to voters that are already busy.
#[tokio::test(start_paused = true)]
async fn observer_does_not_hedge_while_voter_responds_to_pings() {
    let cluster = SimCluster::voters(1, "abc").await;
    let leader = &cluster.nodes[&cluster.leader().await];
    let ticket = leader.ticket_for(TicketScope::admin()).unwrap();
    let observer = Network::join_simulated(ticket, &cluster.net).await.unwrap();
    while !observer.status().voters.iter().all(|voter| voter.linked) {
        sleep(Duration::from_millis(1)).await;
    }
    let cell = Once::<u64>::writer(&observer, "first");
    cell.write(1).await.unwrap();
    // A commit takes two round trips.
    let delay = Duration::from_millis(100);
    cluster.net.set_delay(delay, delay);
    let count = || leader.status().metrics.proposals_of_others;
    let before = count();
    let cell = Once::<u64>::writer(&observer, "second");
    cell.write(2).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(count() - before, 1);
}

/// The leader piggybacks commit notifications on its next entries, or sends them after a short
/// delay.
#[tokio::test(start_paused = true)]
async fn follower_read_after_single_write_does_not_wait_for_commit_notification() {
    let cluster = SimCluster::voters(1, "abc").await;
    cluster.net.set_delay(Duration::ZERO, Duration::ZERO);
    for disk in cluster.disks.values() {
        disk.set_sync_ms(0, 0);
    }
    let leader = cluster.leader().await;
    let mut others = cluster.nodes.iter().filter(|(name, _)| **name != leader);
    let (_, other) = others.next().unwrap();
    for n in 0..20 {
        // Vary the timing, because heartbeats also carry the commit index.
        sleep(Duration::from_millis(300 + 7 * n)).await;
        cluster.write(leader, &n.to_string(), n).await;
        let started_at = Instant::now();
        let cell = Once::<u64>::reader(other, n.to_string());
        assert_eq!(cell.read_linearizable().await, Ok(Some(n)));
        assert!(
            started_at.elapsed() < Duration::from_millis(2),
            "{:?}",
            started_at.elapsed()
        );
    }
}
