//! What a voter tells those who follow places.

use super::*;
use crate::codec::AtMost;
use crate::engine::protocol::{Follow, News};
use crate::engine::server::FollowerSession;
use crate::engine::state_machine::SLOT_BYTES_MAX;

/// A voter that is up to date, and its leader.
async fn up_to_date() -> (Voter, Arc<Played>) {
    let (voter, leader) = Voter::led_by_played(&new_net(), LEVEL).await;
    leader.answers(read_index(0));
    (voter, leader)
}

/// A session that has got its first news: who leads, and nothing of the places yet.
async fn follow(voter: &Voter, places: &[Place]) -> FollowerSession {
    let mut session = FollowerSession::new(voter.server.clone(), None);
    session.add(places.to_vec());
    assert_eq!(told(&mut session).await, []);
    session
}

async fn news(session: &mut FollowerSession) -> News {
    let news = timeout(LONG, session.next()).await;
    news.expect("there is news").expect("the session goes on")
}

/// The places of the next news.
async fn told(session: &mut FollowerSession) -> Vec<Place> {
    let places = news(session).await.places.into_vec();
    places.into_iter().map(|news| news.place).collect()
}

async fn is_quiet(session: &mut FollowerSession) -> bool {
    timeout(LONG, session.next()).await.is_err()
}

#[tokio::test(start_paused = true)]
async fn decision_is_told_to_those_who_follow_its_slot_or_its_map() {
    let (voter, _leader) = up_to_date().await;
    let map = Place::of_group(place(1).group);
    let all = [map.clone(), place(1), place(2), place(3)];
    let mut session = follow(&voter, &all).await;
    assert_eq!(told(&mut session).await, all);
    session.remove(vec![place(2)]);
    voter.apply(&set(place(1), 1));
    voter.apply(&set(place(2), 1));
    assert_eq!(told(&mut session).await, [map, place(1)]);
    assert!(is_quiet(&mut session).await);
}

#[tokio::test(start_paused = true)]
async fn decision_that_comes_with_a_whole_state_is_told() {
    let (voter, _leader) = up_to_date().await;
    let mut session = follow(&voter, &[place(1)]).await;
    assert_eq!(news(&mut session).await.places[0].standing.record, None);
    voter.receive_state(&set(place(1), 1));
    assert!(news(&mut session).await.places[0].standing.record.is_some());
}

#[tokio::test(start_paused = true)]
async fn large_values_come_in_several_frames() {
    let (voter, _leader) = up_to_date().await;
    let all = [1, 2, 3].map(place);
    let mut session = follow(&voter, &all).await;
    assert_eq!(told(&mut session).await, all);
    for place in &all {
        voter.apply(&set(place.clone(), 600_000));
    }
    assert_eq!(told(&mut session).await, all[..2]);
    assert_eq!(told(&mut session).await, all[2..]);
}

#[tokio::test(start_paused = true)]
async fn places_are_current_again_only_when_the_majority_is_back() {
    let (voter, _leader) = up_to_date().await;
    let mut session = follow(&voter, &[place(1)]).await;
    assert!(news(&mut session).await.places[0].is_current);
    voter.set_connected(false);
    assert!(!news(&mut session).await.is_connected);
    assert!(is_quiet(&mut session).await);
    voter.set_connected(true);
    assert!(news(&mut session).await.is_connected);
    assert!(news(&mut session).await.places[0].is_current);
}

#[tokio::test(start_paused = true)]
async fn news_arrive_although_each_wait_is_shorter_than_the_way_to_the_leader() {
    let (voter, leader) = up_to_date().await;
    leader.answers_after(Duration::from_millis(100), read_index(0));
    let mut session = follow(&voter, &[place(1)]).await;
    let impatient = async {
        let moment = Duration::from_millis(30);
        while timeout(moment, session.next()).await.is_err() {}
    };
    assert!(timeout(LONG, impatient).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn voter_that_stays_behind_ends_the_session() {
    let (voter, leader) = up_to_date().await;
    leader.answers(read_index(9));
    let mut session = follow(&voter, &[place(1)]).await;
    assert_eq!(timeout(LONG, session.next()).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn places_that_find_no_room_are_told_at_once_and_once() {
    let (voter, _leader) = up_to_date().await;
    let mut session = FollowerSession::new(voter.server.clone(), Some(1));
    session.add(vec![place(1), place(2), place(3)]);
    assert_eq!(news(&mut session).await.refused, 2);
    assert_eq!(news(&mut session).await.refused, 0);
    session.add(vec![place(4)]);
    assert_eq!(news(&mut session).await.refused, 1);
}

#[tokio::test(start_paused = true)]
async fn voters_are_named_in_the_first_news_only() {
    let [voter] = Voter::network(&new_net()).await;
    let mut session = FollowerSession::new(voter.server.clone(), None);
    session.add(vec![place(1)]);
    assert_eq!(*news(&mut session).await.voters, [member('a')]);
    assert!(news(&mut session).await.voters.is_empty());
}

#[tokio::test(start_paused = true)]
async fn watch_stream_outlives_a_removal_and_ends_at_an_impossible_name() {
    let net = new_net();
    let voter = Voter::start(&net, 'a', "a").await;
    let links = observer(&net, TicketScope::run(), LEVEL).await;
    let mut stream = open(&links, StreamKind::Watch).await;
    let named = |bytes| Place::new(place(1).group, vec![7; bytes]);
    let add = |places| Follow::Add(AtMost::new(places));
    for (frame, followed) in [
        (add(vec![place(1), place(2), named(SLOT_BYTES_MAX)]), 3),
        (Follow::Remove(AtMost::new(vec![place(1)])), 2),
        (add(vec![named(SLOT_BYTES_MAX + 1)]), 0),
    ] {
        stream.send(frame.encode()).await.unwrap();
        let count = || voter.server.counts.metrics().subscriptions;
        until(&format!("{followed} places"), || count() == followed).await;
    }
}
