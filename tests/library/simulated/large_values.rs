//! A map's large value is neither logged by a loser nor transferred for `contains_key`.

use std::time::Duration;

use raft_once::{Claim, Network, OnceMap};
use tokio::time::{Instant, sleep};

use crate::support::simulated::*;

const LARGE_BYTES: usize = 500_000;

fn large(letter: &str) -> String {
    letter.repeat(LARGE_BYTES)
}

fn logged_bytes(voter: &Network) -> u64 {
    voter.status().metrics.sync_bytes.sum
}

#[tokio::test(start_paused = true)]
async fn loser_logs_no_large_value() {
    let cluster = raft_once::testing::Cluster::start(3).await.unwrap();
    let mut nodes = cluster.voters().to_vec();
    nodes.push(cluster.observer().await.unwrap());
    let open = |node| OnceMap::<u8, String>::writer(node, "map");

    let won = open(&nodes[3]).claim(1, large("a")).await.unwrap();
    assert!(won.is_won());
    sleep(ms(500)).await;
    let before = logged_bytes(&nodes[0]);
    assert!(before > LARGE_BYTES as u64);

    for node in &nodes {
        let claim = open(node).claim(1, large("b")).await.unwrap();
        assert!(matches!(claim, Claim::Lost { winner, .. } if winner == large("a")));
        open(node).write(1, large("c")).await.unwrap();
    }
    sleep(ms(500)).await;
    let logged = logged_bytes(&nodes[0]) - before;
    assert!(logged < LARGE_BYTES as u64, "{logged} bytes");
}

#[tokio::test(start_paused = true)]
async fn contains_key_transfers_no_value() {
    let cluster = Cluster::start(1, 3).await;
    let observer = cluster.observer(0).await;
    let ttl = Duration::from_secs(60);
    let permanent = OnceMap::<u8, String>::writer(&observer, "permanent");
    let expiring = OnceMap::<u8, String>::expiring(&observer, "expiring", ttl);
    for map in [&permanent, &expiring] {
        map.write(1, large("a")).await.unwrap();
    }

    // The value now takes half a second.
    sleep(ms(500)).await;
    cluster.net.set_bytes_per_ms(1_000);
    for map in [&permanent, &expiring] {
        let started = Instant::now();
        assert_eq!(map.contains_key(&1).await, Ok(true));
        assert!(started.elapsed() < ms(100), "{:?}", started.elapsed());
        assert_eq!(map.contains_key(&2).await, Ok(false));

        assert!(map.get(&1).await.unwrap().is_some());
        assert!(started.elapsed() > ms(400), "the link is not slow");
    }

    sleep(ttl).await;
    assert_eq!(expiring.contains_key(&1).await, Ok(false));
}
