//! A map never denies a write that another node has had acknowledged.

use raft_once::testing::Cluster;
use raft_once::{OnceError, OnceMap};

use crate::support::simulated::ms;

#[tokio::test(start_paused = true)]
async fn reads_on_other_nodes_see_every_acknowledged_write() {
    let cluster = Cluster::start(3).await.unwrap();
    let mut nodes = cluster.voters().to_vec();
    nodes.push(cluster.observer().await.unwrap());
    cluster.net().set_delay(ms(1), ms(5));

    let mut stale_misses = 0;
    for round in 0..80 {
        let open = |n: usize| OnceMap::<u8, u8>::writer(&nodes[n % 4], format!("map {round}"));
        let (writer, reader) = (open(round / 5), open(round / 5 + 1 + round / 20));
        writer.write(1, 7).await.unwrap();

        match round % 5 {
            0 => assert_eq!(reader.get(&1).await, Ok(Some(7))),
            1 => assert_eq!(reader.contains_key(&1).await, Ok(true)),
            2 => assert_eq!(reader.len().await, Ok(1)),
            3 => assert_eq!(reader.is_empty().await, Ok(false)),
            _ => stale_misses += u32::from(reader.get_local(&1).await == Ok(None)),
        }
    }
    assert!(stale_misses > 0, "no reader lagged, so this proves nothing");
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_hit_is_served_and_a_miss_is_an_error() {
    let cluster = Cluster::start(3).await.unwrap();
    let map = OnceMap::<u8, u8>::writer(cluster.voter(0), "map");
    let unwritten = OnceMap::<u8, u8>::writer(cluster.voter(0), "unwritten");
    map.write(1, 7).await.unwrap();
    assert_eq!(map.get(&1).await, Ok(Some(7)));
    cluster.partition(&[0]);

    assert_eq!(map.get(&1).await, Ok(Some(7)));
    assert_eq!(map.contains_key(&1).await, Ok(true));
    assert_eq!(map.is_empty().await, Ok(false));
    assert_eq!(map.get_local(&2).await, Ok(None));

    for error in [
        map.get(&2).await.unwrap_err(),
        map.contains_key(&2).await.unwrap_err(),
        map.len().await.unwrap_err(),
        unwritten.is_empty().await.unwrap_err(),
    ] {
        assert!(matches!(error, OnceError::Offline(_)), "{error}");
    }
}
