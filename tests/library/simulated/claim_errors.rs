//! A failed claim names its cause, and the guide's retry loop ends where retrying cannot help.

use futures::future::join_all;
use raft_once::testing::Cluster;
use raft_once::{Claim, Network, Once, OnceError, OnceMap, Pending, TicketScope};
use tokio::time::{sleep, timeout};

use crate::support::simulated::ms;

async fn elect(cell: &Once<u8>) -> Result<Claim<u8>, OnceError> {
    let mut pending = Pending::from(1);
    loop {
        match cell.claim_pending(&mut pending).await {
            Err(error) if error.is_retryable() => continue,
            result => break result,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outage_is_retryable_and_the_retry_wins() {
    let cluster = Cluster::start(3).await.unwrap();
    let (cell, mut pending) = (Once::<u8>::writer(cluster.voter(0), "cell"), 1.into());
    cluster.partition(&[0]);
    let error = cell.claim_pending(&mut pending).await.unwrap_err();
    assert!(matches!(error, OnceError::Offline(_)) && error.is_retryable());
    assert!(cell.claim(2).await.unwrap_err().is_retryable());
    cluster.heal();
    sleep(ms(5_000)).await;
    let first = cell.claim_pending(&mut pending).await.unwrap();
    assert_eq!(cell.claim_pending(&mut pending).await.unwrap(), first);
    assert_eq!(first.is_won(), cell.read() == Some(1));
}

#[tokio::test(start_paused = true)]
async fn overload_is_not_reported_as_an_outage() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let map = OnceMap::<u32, u8>::writer(&node, "map");
    map.write(u32::MAX, 0).await.unwrap();
    cluster.net().set_bytes_per_ms(25);
    let claim = async |key| map.claim_pending(key, &mut 1.into()).await.err();
    let errors = Vec::from_iter(join_all((0..1_500).map(claim)).await.into_iter().flatten());
    assert!(!errors.is_empty());
    assert!(node.status().metrics.refused_overload >= errors.len() as u64);
    for error in errors {
        assert!(
            matches!(error, OnceError::Overloaded) && error.is_retryable(),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn election_ends_after_a_revocation() {
    let cluster = Cluster::start(3).await.unwrap();
    let ticket = cluster.voter(0).ticket_for(TicketScope::run().name("web"));
    let node = Network::join_simulated(ticket.unwrap(), cluster.net()).await;
    let node = node.unwrap();
    assert!(node.ready().await);
    cluster.voter(0).revoke_ticket("web").await.unwrap();
    sleep(ms(10)).await;
    let cell = Once::writer(&node, "cell");
    let error = timeout(ms(11_000), elect(&cell))
        .await
        .unwrap()
        .unwrap_err();
    assert!(
        matches!(&error, OnceError::Refused(it) if it.contains("revoked")),
        "{error}"
    );
    // A caller with a short timeout of its own learns it too.
    assert!(timeout(ms(1), elect(&cell)).await.unwrap().is_err());

    let error = cell.claim(1).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("revoked"));
}

#[tokio::test(start_paused = true)]
async fn permanent_failures_keep_their_cause() {
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.voter(0);
    let ticket = node.ticket_for(TicketScope::read()).unwrap();
    let reader = Network::join_simulated(ticket, cluster.net()).await;
    let denied = elect(&Once::writer(&reader.unwrap(), "cell")).await;
    assert!(matches!(denied, Err(OnceError::Denied(_))));

    let map = OnceMap::<String, u8>::writer(node, "map");
    let too_long = map.claim_pending("k".repeat(2_000), &mut 1.into()).await;
    assert!(matches!(too_long, Err(OnceError::Encoding(_))));

    let failed = map
        .get_or_try_init("k".into(), async || Err("no disk"))
        .await;
    let error = OnceError::from(failed.unwrap_err());
    assert_eq!(format!("{error:?}"), "the initializer failed: no disk");
    assert!(!error.is_retryable());

    node.shutdown().await;
    let stopped = elect(&Once::writer(node, "cell")).await;
    assert!(matches!(stopped, Err(OnceError::NetworkDown)));
}
