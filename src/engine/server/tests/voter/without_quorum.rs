//! Tests which values a voter serves while no read barrier passes.

use super::subscriptions::{caught_up_voter, has_no_update, next_keys, next_update, subscribe};
use super::*;
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::server::QUORUM_TIMEOUT;
use crate::engine::state_machine::tests::expiring;

const NEVER: Duration = Duration::from_secs(3_600);

/// Starts a voter on which slot 1 is decided, and whose leader does not respond.
async fn voter_without_barriers() -> (Voter, Arc<FakeVoter>) {
    let (voter, leader) = caught_up_voter().await;
    leader.respond_after(NEVER, read_index(0));
    voter.store(&set(slot_key(1), 1));
    (voter, leader)
}

/// Reads `key` linearizably, and returns the response and its delay.
async fn read(voter: &Voter, key: WatchKey) -> (Response, Duration) {
    let (as_of, query) = (AsOf::Now, StateQuery::Key(key));
    let started_at = Instant::now();
    let response = voter.request(RequestBody::Read { as_of, query }).await;
    (response, started_at.elapsed())
}

#[tokio::test(start_paused = true)]
async fn record_waits_a_second_for_its_barrier_unless_that_cannot_start() {
    let (voter, _leader) = voter_without_barriers().await;

    for (is_connected, expected) in [(true, STEP_TIMEOUT), (false, Duration::ZERO)] {
        voter.set_connected(is_connected);
        let (response, delay) = read(&voter, slot_key(1)).await;
        assert!(response.has_record(), "{response:?}");
        assert_eq!(delay, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_but_a_permanent_record_is_served_without_a_barrier() {
    let (voter, _leader) = voter_without_barriers().await;
    voter.store(&expiring::command(0, expiring::claim(1, 1, 60_000, 0)));
    voter.set_connected(false);

    let whole_map = WatchKey::for_group(slot_key(1).group);
    let entry = WatchKey::new(expiring::map(), vec![1]);
    for key in [slot_key(2), whole_map, entry] {
        let (response, _) = read(&voter, key.clone()).await;
        assert_eq!(response, Response::Redirect { leader: None }, "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_sends_a_record_once_without_a_barrier_and_again_with_its_confirmation() {
    let (voter, _leader) = caught_up_voter().await;
    voter.store(&set(slot_key(1), 1));
    voter.set_connected(false);

    let mut session = subscribe(&voter, &[slot_key(1), slot_key(2)]).await;
    let early = next_update(&mut session).await.keys.into_vec();
    assert!(matches!(&early[..], [only] if only.state.record.is_some() && !only.is_current));
    assert!(has_no_update(&mut session).await);

    voter.set_connected(true);
    assert_eq!(next_keys(&mut session).await, []);
    let confirmed = next_update(&mut session).await.keys.into_vec();
    assert_eq!(confirmed[0].state, early[0].state);
    assert!(confirmed.len() == 2 && confirmed.iter().all(|key| key.is_current));
}

#[tokio::test(start_paused = true)]
async fn watch_whose_barrier_fails_sends_its_values_and_then_reports_no_quorum() {
    let (voter, leader) = voter_without_barriers().await;
    let mut session = subscribe(&voter, &[slot_key(1), slot_key(2)]).await;
    let started_at = Instant::now();

    assert_eq!(next_keys(&mut session).await, [slot_key(1)]);
    voter.apply(&set(slot_key(2), 1));
    assert_eq!(next_keys(&mut session).await, [slot_key(2)]);
    assert_eq!(started_at.elapsed(), STEP_TIMEOUT);

    let update = next_update(&mut session).await;
    assert_eq!((update.leader, update.reaches_quorum), (None, false));
    assert_eq!(started_at.elapsed(), QUORUM_TIMEOUT);

    // The quorum must return even if no key needs a barrier any more.
    session.remove(vec![slot_key(1), slot_key(2)]);
    leader.respond_with(read_index(0));
    assert!(next_update(&mut session).await.reaches_quorum);
}
