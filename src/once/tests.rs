//! Tests of cell handles with lost replies, retries and mismatched types.

use std::sync::Arc;

use crate::id::Version;
use crate::internal::slots::raw::RawSlot;
use crate::node::Network;

use super::*;

async fn network() -> Network {
    Network::new("once").await.expect("loopback is available")
}

/// Commits a claim and discards the reply, as if it had been lost.
async fn claim_without_reply(once: &Once<u64>, value: u64) -> (Pending<u64>, Version) {
    let mut pending = Pending::from(value);
    let slot = once.cell.slot();
    let bound = propose::bind(&slot, &mut pending).expect("a u64 encodes");
    let reply = propose::commit(&slot, &bound.proposal).await;
    (pending, reply.expect("one voter is a quorum").version)
}

#[tokio::test]
async fn retry_of_winning_claim_returns_original_version() {
    let network = network().await;
    let once = Once::<u64>::writer(&network, "slot");
    let (mut pending, won_at) = claim_without_reply(&once, 1).await;
    once.write(2).await.unwrap();
    // Retry through another handle, which may not have seen the decision yet.
    let other = Once::<u64>::writer(&network, "slot");
    assert_eq!(
        other.claim_pending(&mut pending).await.unwrap(),
        Claim::Won(won_at)
    );
    network.shutdown().await;
}

#[tokio::test]
async fn retry_of_losing_claim_loses_again() {
    let network = network().await;
    let once = Once::<u64>::writer(&network, "slot");
    let won_at = once.write(2).await.unwrap();
    let (mut pending, _) = claim_without_reply(&once, 2).await;
    let lost = Claim::Lost {
        winner: 2,
        version: won_at,
        offered: 2,
    };
    assert_eq!(once.claim_pending(&mut pending).await.unwrap(), lost);
    network.shutdown().await;
}

#[tokio::test]
async fn winning_claim_does_not_carry_over_to_other_cell() {
    let network = network().await;
    let first = Once::<u64>::writer(&network, "first");
    let second = Once::<u64>::writer(&network, "second");
    second.write(7).await.unwrap();
    let (mut pending, won_at) = claim_without_reply(&first, 7).await;
    assert!(!second.claim_pending(&mut pending).await.unwrap().is_won());
    first.wait().await.unwrap();
    assert_eq!(first.decision().unwrap().version, won_at);
    network.shutdown().await;
}

#[tokio::test]
async fn into_value_makes_new_proposal() {
    let network = network().await;
    let once = Once::<u64>::writer(&network, "slot");
    let (pending, _) = claim_without_reply(&once, 1).await;
    let retry = once.claim(pending.into_value()).await.unwrap();
    assert!(!retry.is_won());
    network.shutdown().await;
}

#[tokio::test]
async fn handle_never_lags_behind_view() {
    let network = network().await;
    let once = Once::<u64>::writer(&network, "slot");
    once.write(1).await.unwrap();
    let view = once.cell.view();
    let late = Once::<u64>::reader(&network, "slot");
    assert_eq!(late.version(), view.version());
    assert_eq!(late.get_ref(), Some(&1));
    network.shutdown().await;
}

#[tokio::test]
async fn cell_is_freed_with_last_handle() {
    let network = network().await;
    let once = Once::<u64>::writer(&network, "slot");
    let clone = once.clone();
    let cell = Arc::downgrade(&once.cell);
    drop(once);
    assert!(cell.upgrade().is_some());
    drop(clone);
    assert!(cell.upgrade().is_none());
    network.shutdown().await;
}

#[tokio::test]
async fn raw_cell_is_listed_even_if_a_request_waits_for_it() {
    let network = network().await;
    let slot = RawSlot::cell(&network, "seed".into(), "u8");
    let (waited, claimed) = tokio::join!(biased; slot.wait(), slot.claim(&[7], None));
    assert!(waited.is_ok() && claimed.is_ok());

    let listed = DecidedCells::new(&network, "").next().await;
    assert_eq!(listed.unwrap().unwrap().id, "seed");
    network.shutdown().await;
}
