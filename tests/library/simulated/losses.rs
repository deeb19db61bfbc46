//! What the log and the metrics show of leases, reservations and a call's requests.

use raft_once::lease::Leases;
use raft_once::testing::Cluster;
use raft_once::{Network, OnceMap};
use tokio::time::sleep;
use tracing::Instrument;

use crate::support::logs::CapturedLogs;
use crate::support::simulated::ms;

/// Returns the held and lost leases, and the held and lost reservations.
fn counts(node: &Network) -> [u64; 4] {
    let it = node.status().metrics;
    [
        it.leases_held,
        it.leases_lost,
        it.reservations_held,
        it.reservations_lost,
    ]
}

#[tokio::test(start_paused = true)]
async fn loss_is_logged_and_counted_once_and_a_release_or_a_shutdown_is_none() {
    let logs = CapturedLogs::start("warn");
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.voter(0);
    let (leases, map) = (
        Leases::new(node, "shop"),
        OnceMap::<String, u8>::writer(node, "payments"),
    );
    drop((
        leases.acquire("dropped").await,
        map.reserve("dropped".into()).await,
    ));
    let held = (
        leases.acquire("stock").await,
        map.reserve("hunter2".into()).await,
    );
    assert_eq!(counts(node), [1, 0, 1, 0]);
    cluster.partition(&[0]);
    sleep(ms(13_000)).await;
    assert_eq!(counts(node), [0, 1, 0, 1]);
    drop(held);
    cluster.heal();
    let _held = leases.acquire("kept").await.unwrap();
    node.shutdown().await;
    assert_eq!(counts(node)[1], 1);

    let lines = logs.lines_with("lost a ");
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(
        lines
            .iter()
            .all(|line| line.contains("not renewed in time"))
    );
    assert_eq!(
        logs.lines_with(r#"namespace="shop" lease="stock""#).len(),
        1
    );
    assert_eq!(
        logs.lines_with(r#"lost a reservation store_id="payments""#)
            .len(),
        1
    );
    assert!(logs.lines_with("hunter2").is_empty());
}

#[tokio::test(start_paused = true)]
async fn requests_are_logged_in_the_span_of_their_caller_without_key_or_value() {
    let logs = CapturedLogs::start("debug");
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let map = OnceMap::<String, String>::writer(&node, "payments");
    let calls = async {
        let secret = || String::from("hunter2");
        map.get_or_init_exclusive(secret(), async || secret())
            .await
            .unwrap();
        let _ = map.claim(secret(), secret()).await.unwrap();
    };
    calls.instrument(tracing::info_span!("request")).await;
    let lines = logs.lines_with("client: proposed");
    assert_eq!(lines.len(), 3, "{lines:?}");
    for line in lines {
        assert!(
            line.contains(r#"request:once{store_id="payments"}"#),
            "{line}"
        );
    }
    assert!(logs.lines_with("hunter2").is_empty());
}
