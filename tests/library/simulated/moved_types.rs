//! A second type name on one store ID is reported.

use std::time::Duration;

use raft_once::testing::Cluster;
use raft_once::{Once, OnceMap};

use crate::support::logs::CapturedLogs;

#[tokio::test(start_paused = true)]
async fn node_that_decides_an_id_with_a_second_type_warns_even_if_it_exits_immediately() {
    let logs = CapturedLogs::start("raft_once=warn");
    let cluster = Cluster::start(3).await.unwrap();
    for key in 0..2 {
        let old = cluster.observer().await.unwrap();
        Once::<u32>::writer(&old, "seed").write(1).await.unwrap();
        let owners = OnceMap::<u8, u32>::writer(&old, "owners");
        owners.write(key, 1).await.unwrap();
        old.shutdown().await;
    }
    assert_eq!(logs.lines_with("another type name"), [""; 0]);

    let new = cluster.observer().await.unwrap();
    let seed = Once::<u64>::writer(&new, "seed");
    seed.get_or_init(async || 2).await.unwrap();
    let owners = OnceMap::<u8, u64>::writer(&new, "owners");
    for key in 0..3 {
        assert!(owners.claim(key, 2).await.unwrap().is_won());
    }
    new.shutdown().await;
    let [cell, map] = &logs.lines_with("another type name")[..] else {
        panic!("{:#?}", logs.lines_with(""));
    };
    assert!(
        cell.contains("seed") && cell.contains("[\"u32\"]"),
        "{cell}"
    );
    assert!(map.contains("owners") && map.contains("(u8, u32)"), "{map}");
}

#[tokio::test(start_paused = true)]
async fn permanent_map_with_the_id_of_an_expiring_one_warns() {
    let logs = CapturedLogs::start("raft_once=warn");
    let cluster = Cluster::start(3).await.unwrap();
    let ttl = Duration::from_secs(3_600);
    let expiring = |node| OnceMap::<u8, u8>::expiring(node, "seen", ttl);
    let warnings = async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        logs.lines_with("first written as").len()
    };
    expiring(cluster.voter(0)).write(1, 1).await.unwrap();
    assert_eq!(warnings().await, 0);

    let reader = OnceMap::<u8, u8>::reader(cluster.voter(1), "seen");
    for _ in 0..2 {
        assert_eq!(reader.get(&1).await, Ok(None));
        assert_eq!(warnings().await, 1);
    }
    let writer = OnceMap::<u8, u8>::writer(cluster.voter(2), "seen");
    writer.write(1, 2).await.unwrap();
    assert_eq!(warnings().await, 2);
    expiring(cluster.voter(1)).write(2, 1).await.unwrap();
    assert_eq!(warnings().await, 2, "the first kind is the intended one");
    assert!(logs.lines_with("first written as")[0].contains("expiring_reader"));
}
