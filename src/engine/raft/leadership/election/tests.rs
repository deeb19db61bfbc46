//! The rules of the election timer. `node/tests/timing.rs` shows what they do for a cluster.

use tokio::time::sleep;

use super::*;

const LEASE: Duration = Duration::from_millis(250);

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn vote(term: u64, committed: bool) -> Vote {
    let node = NodeId::from_u64(7);
    Vote {
        term,
        node,
        committed,
    }
}

fn rank(index: u64, id: u64) -> Rank {
    (Some(LogPosition { term: 1, index }), NodeId::from_u64(id))
}

fn follower_timer() -> ElectionTimer {
    let timer = ElectionTimer::new(Timing::default(), 1);
    timer.on_append(vote(1, true));
    timer
}

fn lease(timer: &ElectionTimer) -> Duration {
    timer.lease(&lock(&timer.state))
}

fn remaining(timer: &ElectionTimer) -> Duration {
    lock(&timer.state).deadline - Instant::now()
}

#[tokio::test(start_paused = true)]
async fn follower_campaigns_after_three_or_four_missed_heartbeats() {
    let timer = follower_timer();
    assert!((ms(375)..ms(500)).contains(&remaining(&timer)));
    sleep(LEASE - ms(1)).await;
    assert!(timer.has_leader());
    sleep(ms(1)).await;
    assert!(!timer.has_leader());
}

#[tokio::test(start_paused = true)]
async fn deposed_leader_renews_no_lease() {
    let timer = follower_timer();
    timer.on_vote(vote(2, false));
    timer.on_append(vote(1, true));
    assert!(!timer.has_leader());
}

#[tokio::test(start_paused = true)]
async fn lease_grows_with_pauses_up_to_a_limit_and_shrinks_again() {
    for (pause, extended) in [(300, 250), (800, 1_200), (1_900, 2_000), (2_100, 250)] {
        let timer = follower_timer();
        sleep(ms(pause)).await;
        timer.on_append(vote(1, true));
        assert_eq!(lease(&timer), ms(extended), "after {pause} ms");
        sleep(LEASE_HALF_LIFE).await;
        assert_eq!(lease(&timer), ms(extended / 2).max(LEASE));
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_leader_campaigns_after_the_others_for_a_limited_time() {
    let timer = follower_timer();
    timer.on_stalled();
    timer.on_append(vote(2, true));
    assert!((ms(2_375)..ms(2_500)).contains(&remaining(&timer)));

    sleep(DEFERENCE_TTL).await;
    timer.on_append(vote(2, true));
    assert!((ms(375)..ms(500)).contains(&remaining(&timer)));
}

#[tokio::test(start_paused = true)]
async fn founder_gives_the_first_election_its_usual_time() {
    let timer = ElectionTimer::new(Timing::default(), 0);
    timer.begin_round();
    timer.wait_for_election();

    assert!(!timer.is_campaigning());
    assert!(remaining(&timer) >= Timing::default().election_duration());
}

#[tokio::test(start_paused = true)]
async fn silent_leader_is_pinged_once_per_pause() {
    let timer = follower_timer();
    assert!(timer.take_unpinged().is_some());
    assert!(timer.take_unpinged().is_none());

    timer.on_append(vote(1, true));
    assert!(timer.take_unpinged().is_some());
}

#[tokio::test(start_paused = true)]
async fn gap_between_two_leaders_does_not_extend_lease() {
    let timer = follower_timer();
    sleep(ms(800)).await;
    timer.on_append(vote(2, true));
    assert_eq!(lease(&timer), LEASE);
}

#[tokio::test(start_paused = true)]
async fn wait_for_an_election_doubles_per_term_until_there_is_a_leader() {
    let timer = follower_timer();
    let assert_backoff = |term, min_ms| {
        // Before and after the fsync.
        for _ in 0..2 {
            timer.on_vote(vote(term, false));
            assert!((ms(min_ms)..ms(2 * min_ms)).contains(&remaining(&timer)));
        }
    };
    for (term, min_ms) in [(2, 1_000), (3, 2_000), (4, 4_000), (5, 4_000)] {
        assert_backoff(term, min_ms);
    }
    timer.on_append(vote(5, true));
    assert_backoff(6, 1_000);
}

#[tokio::test(start_paused = true)]
async fn late_fsync_of_a_vote_keeps_the_winners_lease() {
    let timer = follower_timer();
    timer.on_append(vote(2, true));
    timer.on_vote(vote(2, false));
    assert!(timer.has_leader());
    assert!(remaining(&timer) < ms(500));
}

#[tokio::test(start_paused = true)]
async fn campaign_yields_only_to_a_higher_rank_and_only_once_per_term() {
    let (timer, own) = (follower_timer(), rank(5, 2));
    timer.begin_round();
    timer.on_pre_vote_granted(own, rank(5, 1));
    assert!(timer.is_campaigning());
    timer.on_pre_vote_granted(own, rank(6, 1));
    assert!(!timer.is_campaigning());

    timer.begin_round();
    timer.on_pre_vote_granted(own, rank(6, 1));
    assert!(timer.is_campaigning());

    timer.on_vote(vote(2, false));
    timer.begin_round();
    timer.on_pre_vote_granted(own, rank(5, 3));
    assert!(!timer.is_campaigning());
}

#[tokio::test(start_paused = true)]
async fn pre_votes_are_repeated_within_one_lease() {
    let timer = follower_timer();
    timer.begin_round();
    assert!((LEASE / 2..LEASE).contains(&remaining(&timer)));
}

#[tokio::test(start_paused = true)]
async fn election_is_undecided_until_it_has_a_winner_or_a_later_term_begins() {
    let timer = follower_timer();
    timer.on_vote(vote(2, false));
    assert!(timer.is_undecided(2));
    timer.on_vote(vote(3, false));
    assert!(!timer.is_undecided(2));
    timer.on_vote(vote(2, true));
    assert!(timer.is_undecided(3), "an earlier term's winner ended it");
    timer.on_append(vote(3, true));
    assert!(!timer.is_undecided(3));
}
