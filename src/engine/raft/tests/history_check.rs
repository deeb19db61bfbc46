//! Tests each check of a leader's history on its own. `node/tests/divergence.rs` has real rollbacks.
//!
//! The logs of an idle cluster are changed directly, without openraft's knowledge.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::history::{check_entries, check_positions, deposing_vote, is_current, read_tail};
use super::super::messages::{Append, Appended, RaftRequest, RaftResponse, send_request};
use super::super::{Raft, StreamKind};
use super::voters::{set, voter, voters};
use crate::engine::peer::Retirement;
use crate::engine::storage::{LogEntry, LogPosition, Vote};
use crate::node::tests::machines::{SimCluster, addr_of};

const SECOND: Duration = Duration::from_secs(1);

async fn idle_voters() -> (SimCluster, [char; 3]) {
    let cluster = voters().await;
    sleep(SECOND).await;
    cluster
}

/// Returns the vote of `raft` as the leader of the term that is `terms` after its own.
fn as_leader(raft: &Raft, terms: i64) -> Vote {
    Vote {
        term: raft.log.vote().unwrap().term.saturating_add_signed(terms),
        node: raft.local_id,
        committed: true,
    }
}

fn as_candidate(raft: &Raft, terms: i64) -> Vote {
    Vote {
        committed: false,
        ..as_leader(raft, terms)
    }
}

fn append(raft: &Raft, value: u8) -> LogPosition {
    let mut at = raft.log.last().unwrap();
    at.index += 1;
    let payload = set(0, vec![value]).0;
    raft.log.append(vec![LogEntry { at, payload }], drop);
    at
}

fn has_diverged(raft: &Raft) -> bool {
    raft.links.local.retirement() == Some(Retirement::Diverged)
}

#[tokio::test(start_paused = true)]
async fn only_a_second_leader_of_the_same_term_is_deposed() {
    let (machines, names) = idle_voters().await;
    let [leader, follower, other] = names.map(|name| voter(&machines, name));
    for vote in [
        as_leader(leader, 0),
        as_leader(other, 1),
        as_candidate(other, 0),
    ] {
        assert_eq!(deposing_vote(follower, vote), None, "{vote:?}");
    }
    let rival = as_leader(other, 0);
    assert!(!is_current(follower, rival));
    let response = deposing_vote(follower, rival).unwrap();
    assert!(response.term > rival.term);
    assert!(!response.committed, "that term has had no election");
}

#[tokio::test(start_paused = true)]
async fn conflict_with_a_committed_position_retires_the_voter_unless_the_leader_is_deposed() {
    let (machines, names) = idle_voters().await;
    let [leader, follower, _] = names.map(|name| voter(&machines, name));
    let committed = follower.log.committed().unwrap();
    let conflicting = LogPosition {
        term: committed.term - 1,
        ..committed
    };
    let check = |terms, at| check_positions(follower, as_leader(leader, terms), [at].into_iter());
    assert!(check(0, committed));
    assert!(check(-1, conflicting));
    assert!(!check(0, conflicting));
    assert!(has_diverged(follower));
}

#[tokio::test(start_paused = true)]
async fn other_command_at_the_same_position_retires_the_voter_unless_the_leader_is_deposed() {
    let (machines, names) = idle_voters().await;
    let [_, follower, other] = names.map(|name| voter(&machines, name));
    assert!(check_entries(follower, as_leader(other, 1)).await);
    assert_eq!(append(follower, 1), append(other, 2));
    // The last committed entry is the same in both logs.
    append(other, 3);
    follower.log.save_committed(append(follower, 3));
    assert!(check_entries(follower, as_leader(other, -1)).await);
    assert!(!check_entries(follower, as_leader(other, 2)).await);
    assert!(has_diverged(follower));
}

#[tokio::test(start_paused = true)]
async fn log_without_a_committed_entry_retires_the_voter_only_if_its_owner_still_leads() {
    let (machines, names) = idle_voters().await;
    let [leader, follower, other] = names.map(|name| voter(&machines, name));
    follower.log.save_committed(append(follower, 1));
    assert!(!check_entries(follower, as_leader(other, 1)).await);
    assert!(!has_diverged(follower));
    assert!(!check_entries(follower, as_leader(leader, 0)).await);
    assert!(has_diverged(follower));
}

/// The result of a comparison is remembered, so a response without a log must not count as one.
#[tokio::test(start_paused = true)]
async fn leader_that_cannot_read_its_log_is_not_confirmed() {
    let (machines, names) = idle_voters().await;
    let [_, follower, other] = names.map(|name| voter(&machines, name));
    let elected = as_leader(other, 1);
    assert_eq!(append(follower, 1), append(other, 2));
    other.log.close().await;

    let request = RaftRequest::Tail { from: 0 };
    let response = send_request(&follower.links, other.local_id, &request, SECOND).await;
    assert!(matches!(response, Ok(RaftResponse::Unavailable)));

    assert!(!check_entries(follower, elected).await);
    assert!(!has_diverged(follower));
}

#[tokio::test(start_paused = true)]
async fn comparison_delays_no_entries_because_it_begins_with_the_vote() {
    for pre_vote in [false, true] {
        let (mut machines, [leader, follower, other]) = idle_voters().await;
        machines.kill(leader);
        let delay = Duration::from_millis(5);
        machines.net.set_delay(delay, delay);
        let [follower, other] = [follower, other].map(|name| voter(&machines, name));
        let elected = as_leader(other, 1);
        let request = RaftRequest::Vote {
            vote: as_candidate(other, 1),
            last: other.log.last(),
            transfer: true,
            pre_vote,
        };
        let response = send_request(&other.links, follower.local_id, &request, SECOND);
        response.await.unwrap();
        sleep(4 * delay).await;
        let started_at = Instant::now();
        assert!(check_entries(follower, elected).await);
        // The sender of a pre-vote is still a follower, whose log may change before it campaigns.
        assert_eq!(started_at.elapsed() >= delay, pre_vote);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_deposed_while_a_check_waits_retires_no_voter() {
    let (machines, names) = idle_voters().await;
    let [leader, follower, other] = names.map(|name| voter(&machines, name));
    let (addrs, vote) = (names.map(addr_of), as_leader(leader, 0));
    // This discards the result for the current leader.
    assert!(check_entries(follower, as_leader(other, 1)).await);
    // The first check times out, and the second waits behind it.
    machines.net.drop_replies(addrs[0], addrs[1]);
    let depose = async {
        sleep(3 * SECOND).await;
        machines.net.heal_all();
        machines.net.set_latency(addrs[0], addrs[1], 4 * SECOND);
        machines.write(names[0], "missed", 1).await;
        machines.net.cut(addrs[0], addrs[2]);
        sleep(SECOND * 19 / 10).await;
        assert!(leader.is_leader());
        assert!(follower.log.committed() > leader.log.last());
    };
    tokio::join!(
        check_entries(follower, vote),
        check_entries(follower, vote),
        depose
    );
    assert!(!has_diverged(follower));
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_describes_its_log_as_a_leaders() {
    let (machines, names) = idle_voters().await;
    let [leader, follower, _] = names.map(|name| voter(&machines, name));
    let term = leader.log.vote().unwrap().term;

    assert_eq!(read_tail(leader, 0).await.unwrap().leads_term, Some(term));
    assert_eq!(read_tail(follower, 0).await.unwrap().leads_term, None);
}

/// The logs are compared before a stream's first request, so a later term needs a new stream.
#[tokio::test(start_paused = true)]
async fn append_stream_serves_only_the_term_that_opened_it() {
    let (machines, names) = idle_voters().await;
    let [leader, follower, _] = names.map(|name| voter(&machines, name));
    let heartbeat = |terms| Append {
        vote: as_leader(leader, terms),
        prev: leader.log.last(),
        committed: leader.log.committed(),
        entries: Vec::new(),
    };

    let mut frames = leader.links.open(follower.local_id).await.unwrap();
    frames.send(StreamKind::Appends.encode()).await.unwrap();
    for _ in 0..2 {
        frames.send(heartbeat(0).encode()).await.unwrap();
        let response = Appended::decode(&frames.recv().await.unwrap().unwrap());
        assert!(matches!(response, Ok(Appended::UpTo(_))));
    }

    frames.send(heartbeat(1).encode()).await.unwrap();
    assert!(frames.recv().await.unwrap().is_none());
    assert_eq!(follower.log.vote(), Some(as_leader(leader, 0)));
}
