//! Streams that are polled again after their end.

use futures::{Stream, StreamExt};
use raft_once::{DecidedCells, Once, OnceMap};

use super::network;

async fn assert_stays_ended(mut stream: impl Stream + Unpin) {
    while stream.next().await.is_some() {}
    for _ in 0..3 {
        assert!(stream.next().await.is_none());
    }
}

#[tokio::test]
async fn listings_keep_returning_none_after_their_last_item_or_an_error() {
    let network = network().await;
    Once::<u64>::writer(&network, "cell")
        .write(1)
        .await
        .unwrap();
    let map = OnceMap::<u64, u64>::writer(&network, "map");
    map.write(1, 2).await.unwrap();

    assert_stays_ended(DecidedCells::new(&network, "")).await;
    assert_stays_ended(map.iter()).await;

    network.shutdown().await;
    assert_stays_ended(DecidedCells::new(&network, "")).await;
    assert_stays_ended(map.iter()).await;
    assert_stays_ended(network.watch_state()).await;
}
