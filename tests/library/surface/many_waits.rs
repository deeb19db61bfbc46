//! An observer that waits for thousands of slots.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use raft_once::{Limits, Network, OnceMap};

const WAITS: usize = 8_000;

/// The requests exceed one direction of a stream's window, and the responses the other.
#[tokio::test]
async fn observer_is_notified_of_one_of_thousands_of_slots_with_long_keys() {
    let limits = Limits::default().subscriptions_per_observer_max(1 << 20);
    let voter = Network::builder("many")
        .voters([("a", "127.0.0.1:0")])
        .name("a")
        .in_memory()
        .limits(limits);
    let voter = voter.start().await.unwrap();
    let observer = Network::join(voter.ticket()).await.unwrap();
    let keys = || (0..WAITS).map(|n| format!("{n:0>1000}"));
    let there = OnceMap::<String, u64>::writer(&voter, "slots");
    let here = OnceMap::<String, u64>::reader(&observer, "slots");
    let waits = keys().map(|key| {
        let here = here.clone();
        async move { here.wait(&key).await }
    });
    let mut waits: FuturesUnordered<_> = waits.collect();
    let decide = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let last = keys().next_back().unwrap();
        there.write(last, 7).await.unwrap();
        std::future::pending::<()>().await;
    };
    let received = async {
        tokio::select! {
            value = waits.next() => value,
            () = decide => None,
        }
    };
    let received = tokio::time::timeout(Duration::from_secs(60), received).await;
    assert_eq!(received, Ok(Some(Ok(7))));
    observer.shutdown().await;
    voter.shutdown().await;
}
