//! Tests of a cluster's feature level, from bootstrap to the end of an upgrade.

use super::*;
use crate::engine::state_machine::level::LEVEL;
use crate::node::{UpgradeError, UpgradeStatus};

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
    let expected = UpgradeError::Missing(vec!["c".into()]);
    assert_eq!(nodes[0].finalize_upgrade().await, Err(expected));
}
