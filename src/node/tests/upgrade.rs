//! Tests of a cluster's feature level, from bootstrap to the end of an upgrade.

use super::machines::{SimCluster, raft};
use super::*;
use crate::engine::state_machine::level::{INITIAL, LEVEL};
use crate::node::{AdminError, UpgradeStatus};

async fn wait_for_current_level(network: &Network) -> UpgradeStatus {
    loop {
        match network.upgrade_status().await {
            Ok(status) if status.level == LEVEL => return status,
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_cluster_starts_at_level_of_its_voters() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let observer = Network::join_simulated(nodes[0].ticket(), &net);
    let observer = observer.await.unwrap();
    for node in nodes.iter().chain([&observer]) {
        let waiting = tokio::time::timeout(Duration::from_secs(20), wait_for_current_level(node));
        let status = waiting
            .await
            .expect("a new cluster raises its level without finalize_upgrade");
        let levels: Vec<_> = status.voters.into_iter().collect();
        assert_eq!(
            levels,
            ["a", "b", "c"].map(|name| (name.to_string(), Some(LEVEL)))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn upgrade_is_not_finalized_while_a_voter_is_down() {
    let net = SimNet::new(1);
    let mut nodes = start_voters(&net).await;
    wait_for_current_level(&nodes[0]).await;
    assert_eq!(nodes[0].finalize_upgrade().await.unwrap().level, LEVEL);
    nodes.pop().unwrap().shutdown().await;
    let expected = AdminError::Missing(vec!["c".into()]);
    assert_eq!(nodes[0].finalize_upgrade().await, Err(expected));
}

/// Returns a cluster whose voters have all lost power before the first leader raised the level.
async fn crashed_during_bootstrap(names: &str) -> SimCluster {
    let mut cluster = SimCluster::new(1);
    for name in names.chars() {
        cluster.start(name, names).await;
        cluster.disks[&name].set_sync_ms(10, 10);
    }
    while !raft(cluster.node('a')).is_some_and(|raft| raft.is_leader()) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(cluster.node('a').node.links.required_level(), INITIAL);
    names.chars().for_each(|name| cluster.cut_power(name));
    cluster
}

#[tokio::test(start_paused = true)]
async fn bootstrap_is_finished_after_every_founder_has_restarted() {
    for names in ["a", "abc"] {
        let mut cluster = crashed_during_bootstrap(names).await;
        // The first founder returns long after the others.
        for name in names.chars().rev() {
            tokio::time::sleep(Duration::from_secs(70)).await;
            cluster.start(name, names).await;
        }
        let raised = wait_for_current_level(cluster.node('a'));
        let raised = tokio::time::timeout(Duration::from_secs(20), raised).await;
        assert!(raised.is_ok(), "{names}");
    }
}

#[tokio::test(start_paused = true)]
async fn bootstrap_is_finished_without_a_founder_that_stays_down() {
    let mut cluster = crashed_during_bootstrap("abc").await;
    cluster.start('a', "abc").await;
    cluster.start('b', "abc").await;

    let raised = wait_for_current_level(cluster.node('a'));
    let raised = tokio::time::timeout(Duration::from_secs(20), raised).await;
    assert!(raised.is_ok());
}
