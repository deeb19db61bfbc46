//! Tests the updates that a voter sends to subscribers.

use super::*;
use crate::codec::AtMost;
use crate::engine::protocol::{WatchRequest, WatchUpdate};
use crate::engine::server::WatchSession;
use crate::engine::state_machine::SLOT_BYTES_MAX;
use crate::engine::state_machine::tests::expiring;

/// Starts a caught-up voter with a fake leader.
pub(super) async fn caught_up_voter() -> (Voter, Arc<FakeVoter>) {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    leader.respond_with(read_index(0));
    (voter, leader)
}

/// Opens a session and consumes its first update, which names the leader but no keys.
pub(super) async fn subscribe(voter: &Voter, keys: &[WatchKey]) -> WatchSession {
    let mut session = WatchSession::new(voter.server.clone(), None);
    session.add(keys.to_vec());
    assert_eq!(next_keys(&mut session).await, []);
    session
}

pub(super) async fn next_update(session: &mut WatchSession) -> WatchUpdate {
    let update = timeout(TEST_TIMEOUT, session.next()).await;
    update
        .expect("an update arrives")
        .expect("the session is still open")
}

/// Returns the keys of the next update.
pub(super) async fn next_keys(session: &mut WatchSession) -> Vec<WatchKey> {
    let keys = next_update(session).await.keys.into_vec();
    keys.into_iter().map(|update| update.key).collect()
}

pub(super) async fn has_no_update(session: &mut WatchSession) -> bool {
    timeout(TEST_TIMEOUT, session.next()).await.is_err()
}

#[tokio::test(start_paused = true)]
async fn decision_reaches_subscribers_of_its_slot_or_map() {
    let (voter, _leader) = caught_up_voter().await;
    let map = WatchKey::for_group(slot_key(1).group);
    let keys = [map.clone(), slot_key(1), slot_key(2), slot_key(3)];
    let mut session = subscribe(&voter, &keys).await;
    assert_eq!(next_keys(&mut session).await, keys);
    session.remove(vec![slot_key(2)]);
    voter.apply(&set(slot_key(1), 1));
    voter.apply(&set(slot_key(2), 1));
    assert_eq!(next_keys(&mut session).await, [map, slot_key(1)]);
    assert!(has_no_update(&mut session).await);
}

#[tokio::test(start_paused = true)]
async fn decision_in_installed_snapshot_reaches_subscriber() {
    let (voter, _leader) = caught_up_voter().await;
    let mut session = subscribe(&voter, &[slot_key(1)]).await;
    assert_eq!(next_update(&mut session).await.keys[0].state.record, None);
    voter.install_snapshot(&set(slot_key(1), 1));
    assert!(
        next_update(&mut session).await.keys[0]
            .state
            .record
            .is_some()
    );
}

#[tokio::test(start_paused = true)]
async fn large_values_come_in_several_frames() {
    let (voter, _leader) = caught_up_voter().await;
    let keys = [1, 2, 3].map(slot_key);
    let mut session = subscribe(&voter, &keys).await;
    assert_eq!(next_keys(&mut session).await, keys);
    for key in &keys {
        voter.apply(&set(key.clone(), 600_000));
    }
    assert_eq!(next_keys(&mut session).await, keys[..2]);
    assert_eq!(next_keys(&mut session).await, keys[2..]);
}

#[tokio::test(start_paused = true)]
async fn keys_become_current_again_only_after_quorum_returns() {
    let (voter, _leader) = caught_up_voter().await;
    let mut session = subscribe(&voter, &[slot_key(1)]).await;
    assert!(next_update(&mut session).await.keys[0].is_current);
    voter.set_connected(false);
    assert!(!next_update(&mut session).await.reaches_quorum);
    assert!(has_no_update(&mut session).await);
    voter.set_connected(true);
    assert!(next_update(&mut session).await.reaches_quorum);
    assert!(next_update(&mut session).await.keys[0].is_current);
}

#[tokio::test(start_paused = true)]
async fn update_arrives_although_next_is_canceled_faster_than_leader_responds() {
    let (voter, leader) = caught_up_voter().await;
    leader.respond_after(Duration::from_millis(100), read_index(0));
    let mut session = subscribe(&voter, &[slot_key(1)]).await;
    let polling = async {
        let poll_timeout = Duration::from_millis(30);
        while timeout(poll_timeout, session.next()).await.is_err() {}
    };
    assert!(timeout(TEST_TIMEOUT, polling).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn lagging_voter_ends_the_session() {
    let (voter, leader) = caught_up_voter().await;
    leader.respond_with(read_index(9));
    let mut session = subscribe(&voter, &[slot_key(1)]).await;
    assert_eq!(timeout(TEST_TIMEOUT, session.next()).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn rejected_keys_are_reported_immediately_and_only_once() {
    let (voter, _leader) = caught_up_voter().await;
    let mut session = WatchSession::new(voter.server.clone(), Some(1));
    session.add(vec![slot_key(1), slot_key(2), slot_key(3)]);
    assert_eq!(next_update(&mut session).await.refused, 2);
    assert_eq!(next_update(&mut session).await.refused, 0);
    session.add(vec![slot_key(4)]);
    assert_eq!(next_update(&mut session).await.refused, 1);
}

#[tokio::test(start_paused = true)]
async fn only_first_update_lists_voters() {
    let [voter] = Voter::network(&new_net()).await;
    let mut session = WatchSession::new(voter.server.clone(), None);
    session.add(vec![slot_key(1)]);
    assert_eq!(*next_update(&mut session).await.voters, [member('a')]);
    assert!(next_update(&mut session).await.voters.is_empty());
}

#[tokio::test(start_paused = true)]
async fn watch_stream_survives_removal_and_ends_on_oversized_key() {
    let net = new_net();
    let voter = Voter::start(&net, 'a', "a").await;
    let links = observer(&net, TicketScope::run(), LEVEL).await;
    let mut stream = open(&links, StreamKind::Watch).await;
    let key_of_size = |bytes| WatchKey::new(slot_key(1).group, vec![7; bytes]);
    let add = |keys| WatchRequest::Add(AtMost::new(keys));
    for (frame, expected) in [
        (
            add(vec![slot_key(1), slot_key(2), key_of_size(SLOT_BYTES_MAX)]),
            3,
        ),
        (WatchRequest::Remove(AtMost::new(vec![slot_key(1)])), 2),
        (add(vec![key_of_size(SLOT_BYTES_MAX + 1)]), 0),
    ] {
        stream.send(frame.encode()).await.unwrap();
        let count = || voter.server.metrics.snapshot().subscriptions;
        wait_until(&format!("{expected} subscriptions"), || count() == expected).await;
    }
}

/// A subscriber would keep the record after the entry has expired.
#[tokio::test(start_paused = true)]
async fn subscriber_of_an_expiring_entry_gets_its_version_but_no_record() {
    let (voter, _leader) = caught_up_voter().await;
    voter.store(&expiring::command(0, expiring::claim(1, 1, 60_000, 0)));
    let mut session = subscribe(&voter, &[WatchKey::new(expiring::map(), vec![1])]).await;
    let update = next_update(&mut session).await;
    assert_eq!(update.keys[0].state.version, Version::new(1));
    assert_eq!(update.keys[0].state.record, None);
}
