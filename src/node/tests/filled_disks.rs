//! Tests of a voter whose disk fills without its doing: another program takes the space, or a quota
//! ends before the file system does.

use std::time::Duration;

use tokio::time::sleep;

use super::machines::SimCluster;
use crate::backup;
use crate::lease::Leases;
use crate::once::Once;

const MB: u64 = 1_000_000;
const PLENTY: u64 = 1 << 40;

/// Far longer than an idle voter waits before it flushes.
const LONG: Duration = Duration::from_secs(60);

/// Starts a sole voter that has 6 MB in its log, and has not flushed them.
async fn with_unflushed_values() -> SimCluster {
    let cluster = SimCluster::voters(1, "a").await;
    cluster.write('a', "flushed", 1).await;
    sleep(LONG).await;

    for n in 0..6 {
        let cell = Once::<String>::writer(cluster.node('a'), format!("{n}"));
        assert!(cell.claim("x".repeat(MB as usize)).await.unwrap().is_won());
    }
    cluster
}

fn leave_free(cluster: &SimCluster, bytes: u64) {
    cluster.disks[&'a'].set_free_bytes(bytes);
    cluster.disks[&'a'].run_out_of_space(bytes, u64::MAX);
}

fn unflushed_bytes(cluster: &SimCluster) -> u64 {
    let server = cluster.node('a').server().unwrap();
    server.state.pressure().bytes()
}

async fn assert_keeps_serving(cluster: &SimCluster) {
    sleep(LONG).await;
    let node = cluster.node('a');
    assert_eq!(node.status().failure, None);

    let value = Once::<String>::reader(node, "5").read_linearizable().await;
    assert!(value.unwrap().is_some());
    assert!(Leases::new(node, "tests").acquire("lock").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn flush_that_does_not_fit_waits_for_space() {
    let cluster = with_unflushed_values().await;
    leave_free(&cluster, 4 * MB);
    assert_keeps_serving(&cluster).await;

    leave_free(&cluster, PLENTY);
    sleep(LONG).await;
    assert_eq!(unflushed_bytes(&cluster), 0);
}

#[tokio::test(start_paused = true)]
async fn backup_has_the_flushed_and_the_unflushed_values_and_stops_no_voter() {
    let cluster = with_unflushed_values().await;
    leave_free(&cluster, 4 * MB);
    sleep(LONG).await;

    let file = tempfile::tempfile().unwrap();
    let saved = backup::save(cluster.node('a'), &file).await.unwrap();
    assert_eq!(saved.decided, 7);
    assert_keeps_serving(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn voter_restarts_although_its_log_cannot_be_flushed() {
    let mut cluster = with_unflushed_values().await;
    // This takes the record of the last commit to the disk, so that the start replays all values.
    cluster.write('a', "last", 1).await;
    cluster.kill('a');

    leave_free(&cluster, 4 * MB);
    cluster.start('a', "a").await;
    assert_keeps_serving(&cluster).await;

    leave_free(&cluster, PLENTY);
    sleep(LONG).await;
    assert_eq!(unflushed_bytes(&cluster), 0);
}

#[tokio::test(start_paused = true)]
async fn voter_that_fails_although_its_file_system_has_space_names_quotas() {
    let cluster = with_unflushed_values().await;
    cluster.disks[&'a'].set_free_bytes(PLENTY);
    cluster.disks[&'a'].run_out_of_space(0, u64::MAX);
    sleep(LONG).await;

    let failure = cluster.node('a').status().failure.unwrap();
    assert!(failure.contains("any quota"), "{failure}");
}
