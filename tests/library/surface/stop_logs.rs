//! Every stop of a voter leaves one line with its cause. An observer's shutdown leaves none.

use raft_once::Network;

use super::network;
use crate::support::logs::CapturedLogs;
use crate::support::wait::until_async;

const STOPPING: &str = "this node is stopping";

#[tokio::test]
async fn shutdown_is_logged_once_and_only_by_a_voter() {
    let logs = CapturedLogs::start("raft_once=info");
    let voter = network().await;
    let observer = Network::join(voter.ticket()).await.unwrap();

    observer.shutdown().await;
    assert!(logs.lines_with(STOPPING).is_empty());

    voter.shutdown().await;
    drop(voter);
    let lines = logs.lines_with(STOPPING);
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("the node was shut down"), "{lines:?}");
}

#[tokio::test]
async fn dropped_voter_logs_that() {
    let logs = CapturedLogs::start("raft_once=info");
    drop(network().await);

    until_async("the line is logged", || {
        !logs
            .lines_with("the program has dropped the node")
            .is_empty()
    })
    .await;
}
