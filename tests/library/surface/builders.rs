//! Builders from a ticket, and starting a node again.

use std::future::poll_fn;
use std::task::Poll;

use raft_once::lease::Leases;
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

/// Each of these leaves work that keeps the node running after its last handle.
#[tokio::test]
async fn voter_that_was_dropped_with_unfinished_cleanup_can_be_started_again() {
    // With an ephemeral port, only the data directory is busy.
    for addr in [free_addr(), "127.0.0.1:0".into()] {
        let dir = tempfile::tempdir().unwrap();
        let builder = Network::builder("again").voters([("a", addr)]);
        let builder = builder.name("a").data_dir(dir.path());
        let start = async || builder.clone().start().await.unwrap();

        let leases = Leases::new(&start().await, "tests");
        drop((leases.acquire("lock").await.unwrap(), leases));

        let cell = Once::<u32>::writer(&start().await, "cell");
        cell.get_or_init_exclusive(async || 1).await.unwrap();
        drop(cell);

        start().await.shutdown().await;
    }
}

#[tokio::test]
async fn canceled_start_does_not_block_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Network::builder("again").voters([("a", free_addr())]);
    let builder = builder.name("a").data_dir(dir.path());

    // A start has only a few await points.
    for polls in 1..=4 {
        let mut start = Box::pin(builder.clone().start());
        let mut remaining = polls;
        poll_fn(|cx| {
            remaining -= 1;
            match start.as_mut().poll(cx) {
                Poll::Pending if remaining > 0 => Poll::Pending,
                _ => Poll::Ready(()),
            }
        })
        .await;
        drop(start);

        builder.clone().start().await.unwrap().shutdown().await;
    }
}
