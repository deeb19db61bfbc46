//! A trace exporter at INFO level receives no span per packet.

use raft_once::{Network, Once};

use crate::support::logs::CapturedLogs;

async fn packet_spans(filter: &str) -> usize {
    let logs = CapturedLogs::start(filter);
    let dir = tempfile::tempdir().unwrap();
    let builder = Network::builder("spans").voters([("a", "127.0.0.1:0")]);
    let voter = builder
        .name("a")
        .data_dir(dir.path())
        .start()
        .await
        .unwrap();
    let observer = Network::join(voter.ticket()).await.unwrap();
    Once::<u32>::writer(&observer, "cell")
        .write(1)
        .await
        .unwrap();
    observer.shutdown().await;
    voter.shutdown().await;
    logs.lines_with("poll_send").len()
}

#[tokio::test]
async fn spans_of_iroh_appear_only_when_its_debug_output_is_enabled() {
    assert_eq!(packet_spans("info,my_service=debug").await, 0);
    assert!(packet_spans("info,iroh=debug").await > 0);
}
