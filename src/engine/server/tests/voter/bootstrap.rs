//! Tests when a follower raises a new cluster to the feature level of its founders.

use super::*;
use crate::engine::protocol::Levels;
use crate::engine::server::leader::members::finish_bootstrap;

#[tokio::test(start_paused = true)]
async fn follower_waits_briefly_for_its_leader_and_stops_if_that_has_raised_the_level() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    leader.respond_with(Response::Levels(Levels {
        network: LEVEL,
        members: vec![("b".into(), Some(LEVEL))],
    }));
    let started_at = Instant::now();
    let finish = finish_bootstrap(voter.server.clone(), LEVEL);
    timeout(TEST_TIMEOUT, finish).await.unwrap();
    let elapsed = started_at.elapsed();
    assert!((1..3).contains(&elapsed.as_secs()), "{elapsed:?}");
}
