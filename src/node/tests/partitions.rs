//! Tests of partial partitions between running voters.

use std::time::Duration;

use tokio::time::timeout;

use super::machines::{SimCluster, addr_of};
use crate::engine::peer::BrokenLink;
use crate::node::Network;

/// Partitions one follower from the leader only. Returns the leader and that follower.
async fn partition_follower_from_leader(cluster: &SimCluster) -> (char, char) {
    let leader = cluster.leader().await;
    let follower = "abc".chars().find(|name| *name != leader).unwrap();
    cluster.net.cut(addr_of(leader), addr_of(follower));
    (leader, follower)
}

async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(
        timeout(Duration::from_secs(60), waiting).await.is_ok(),
        "timed out waiting until {description}"
    );
}

#[tokio::test(start_paused = true)]
async fn node_is_ready_if_another_voter_forwards_its_writes() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let (leader, follower) = partition_follower_from_leader(&cluster).await;
    cluster.write(follower, "by another voter", 1).await;
    wait_until("it can write", async || {
        cluster.nodes[&follower].can_write()
    })
    .await;
    cluster.kill(follower);
    cluster.start(follower, "abc").await;
    cluster.ready(follower).await;

    // Connect an observer to this follower only.
    let observer = Network::join_simulated(cluster.nodes[&follower].ticket(), &cluster.net);
    let observer = observer.await.unwrap();
    for name in "abc".chars().filter(|name| *name != follower) {
        cluster.net.cut(observer.local_addr(), addr_of(name));
    }
    assert_eq!(
        timeout(Duration::from_secs(60), observer.ready()).await,
        Ok(true)
    );
    // Without a quorum, no node can write.
    let third = "abc"
        .chars()
        .find(|name| ![leader, follower].contains(name))
        .unwrap();
    cluster.kill(third);
    wait_until("no node can write", async || {
        !observer.can_write() && !cluster.nodes[&follower].can_write()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn voters_report_unreachable_peers() {
    let cluster = SimCluster::voters(1, "abc").await;
    let observer = Network::join_simulated(cluster.nodes[&'a'].ticket(), &cluster.net);
    let observer = observer.await.unwrap();
    wait_until("all voters are connected", async || {
        observer.status().voters.iter().all(|voter| voter.linked)
    })
    .await;
    assert_eq!(observer.broken_links().await, []);
    let (leader, follower) = partition_follower_from_leader(&cluster).await;
    let mut pair = [leader, follower].map(String::from);
    pair.sort();
    wait_until("both voters report the broken link", async || {
        let broken = observer.broken_links().await;
        let pairs = broken
            .into_iter()
            .map(|BrokenLink { from, to, .. }| [from, to]);
        let mut pairs: Vec<_> = pairs.collect();
        pairs.sort();
        let [first, second] = &pair;
        pairs
            == [
                [first.clone(), second.clone()],
                [second.clone(), first.clone()],
            ]
    })
    .await;
}
