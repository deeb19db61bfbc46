//! A second type name on one store ID is reported.

use std::time::Duration;

use raft_once::testing::Cluster;
use raft_once::{Encoding, Once, OnceConfig, OnceMap};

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

#[tokio::test(start_paused = true)]
async fn warning_about_a_value_of_another_type_does_not_quote_it() {
    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    enum Role {
        Admin,
    }

    let logs = CapturedLogs::start("raft_once=debug");
    let cluster = Cluster::start(1).await.unwrap();
    let config = OnceConfig::new().type_name("password");
    let config = config.encoding(Encoding::SelfDescribing);
    let text = Once::<String>::writer_with_config(cluster.voter(0), "db", config.clone());
    text.write("hunter2".into()).await.unwrap();

    let role = Once::<Role>::reader_with_config(cluster.voter(0), "db", config);
    let error = role.wait().await.unwrap_err();
    assert!(error.to_string().contains("hunter2"), "{error}");
    assert_eq!(logs.lines_with("cannot decode").len(), 1);
    assert_eq!(logs.lines_with("hunter2"), [""; 0]);
}
