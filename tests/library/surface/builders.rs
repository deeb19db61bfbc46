//! Builders from a ticket, and starting a node again.

use raft_once::{Network, NetworkBuilder, NetworkError, Once, TicketScope};

use super::network;
use crate::support::ports::free_addr;

#[tokio::test]
async fn builder_from_a_ticket_takes_settings_and_refuses_those_that_the_ticket_replaces() {
    let voter = network().await;
    let builder = NetworkBuilder::from_ticket(voter.ticket());
    let addr = free_addr().parse().unwrap();
    let observer = builder.clone().bind(addr).start().await.unwrap();
    assert_eq!(observer.local_addr(), addr);
    Once::<u32>::writer(&observer, "cell")
        .write(1)
        .await
        .unwrap();

    let stronger = builder.ticket_for(TicketScope::admin());
    assert!(matches!(stronger, Err(NetworkError::NoSecret)));
    for (conflicting, setting) in [
        (builder.clone().voters([("a", "127.0.0.1:1")]), "`voters`"),
        (builder.clone().name("a"), "`name`"),
        (builder.clone().secret("a secret of the tests"), "`secret`"),
        (builder.data_dir("data"), "`data_dir`"),
    ] {
        let error = conflicting.start().await.unwrap_err().to_string();
        assert!(error.contains(setting), "{error}");
    }
    observer.shutdown().await;
    voter.shutdown().await;
}

#[tokio::test]
async fn voter_that_was_dropped_can_be_started_again_immediately() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Network::builder("again").voters([("a", free_addr())]);
    let builder = builder.name("a").data_dir(dir.path());
    for start in 0..3 {
        let voter = builder.clone().start().await.unwrap();
        let cell = Once::<u32>::writer(&voter, "cell");
        assert_eq!(cell.get_or_init(async || start).await.unwrap(), &0);
    }
}
