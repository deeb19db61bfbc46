//! What a leader knows and sends, and when another voter takes its place.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{StreamExt, stream};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{sleep, timeout};

use super::super::append_stream::{Answered, AppendStream, Idle};
use super::super::config::APPENDS_IN_FLIGHT_MAX;
use super::super::replication_gate::Sending;
use super::super::types::raft_vote;
use super::super::{Raft, StreamKind, Timing};
use super::voters::{applied, set, voter, voters};
use super::*;
use crate::engine::storage::Vote;
use crate::node::tests::machines::addr_of;

const SECOND: Duration = Duration::from_secs(1);

fn term(raft: &Raft) -> u64 {
    raft.status().borrow().term
}

#[tokio::test(start_paused = true)]
async fn read_index_covers_the_last_write_and_a_follower_waits_for_it() {
    let (machines, names) = voters::<3>().await;
    let [leader, follower, _] = names.map(|name| voter(&machines, name));
    machines.net.isolate(addr_of(names[1]));
    leader.write(set(0, vec![7])).await.unwrap();
    let index = leader.read_index().await.unwrap();
    assert!(index >= applied(leader));
    assert_eq!(follower.read_index().await, None);
    let wait = |within| timeout(within, follower.wait_until_applied(index));
    assert!(wait(SECOND).await.is_err());
    machines.net.heal_all();
    assert_eq!(wait(10 * SECOND).await, Ok(Some(())));
}

#[tokio::test(start_paused = true)]
async fn leader_knows_when_a_majority_last_answered() {
    let (machines, [name, _, _]) = voters().await;
    let ago = || voter(&machines, name).answered_at().unwrap().elapsed();
    sleep(SECOND).await;
    assert!(ago() < Timing::default().lease());
    machines.net.isolate(addr_of(name));
    sleep(SECOND).await;
    assert!(ago() >= SECOND);
}

#[tokio::test(start_paused = true)]
async fn another_voter_leads_when_the_leader_has_given_way() {
    let (machines, [name, _, _]) = voters().await;
    let delay = Duration::from_millis(5);
    machines.net.set_delay(delay, delay);
    let old = voter(&machines, name);
    assert!(old.give_way().await);
    assert!(old.status().borrow().leader.is_some());
    assert!(!old.leads());
}

/// Nothing could be written until one of them has the whole log.
#[tokio::test(start_paused = true)]
async fn leader_does_not_give_way_to_voters_that_lack_much() {
    let (machines, [name, followers @ ..]) = voters::<3>().await;
    let (leader, small) = (voter(&machines, name), set(0, vec![7]));
    // They stay linked, and get nothing for a minute.
    machines.net.set_delay(60 * SECOND, 60 * SECOND);
    for _ in 0..10_000 {
        leader.append_in_term(term(leader), small.clone()).await;
    }
    sleep(SECOND / 10).await;
    for follower in followers {
        let id = voter(&machines, follower).me;
        assert!(leader.links.is_linked(id));
        assert!(leader.lags()[&id] >= Some(10_000));
    }
    assert!(!leader.give_way().await);
}

#[tokio::test(start_paused = true)]
async fn voter_that_was_cut_off_comes_back_without_an_election() {
    let (machines, [leader, away, _]) = voters().await;
    let before = term(voter(&machines, leader));
    machines.net.isolate(addr_of(away));
    sleep(3 * SECOND).await;
    machines.net.heal_all();
    sleep(3 * SECOND).await;
    assert_eq!(term(voter(&machines, away)), before);
}

#[tokio::test(start_paused = true)]
async fn leader_makes_room_only_if_the_answers_to_it_are_lost_for_long() {
    let (machines, [leader, one, other]) = voters().await;
    let before = term(voter(&machines, one));
    let lose_answers = async |time| {
        for follower in [one, other] {
            machines
                .net
                .drop_replies(addr_of(follower), addr_of(leader));
        }
        sleep(time).await;
        let now = term(voter(&machines, one));
        machines.net.heal_all();
        sleep(5 * SECOND).await;
        now
    };
    lose_answers(Timing::default().lease()).await;
    assert_eq!(term(voter(&machines, one)), before);
    assert!(lose_answers(5 * SECOND).await > before);
}

/// Has messages without end for a follower, each with the entry after `prev`. Returns the first
/// answer, and how many messages were taken by then. The follower refuses them: their term is over.
async fn first_answer(sending: Sending, prev: u64) -> (Answered, usize) {
    let (machines, [leader, follower, _]) = voters().await;
    let delay = Duration::from_millis(10);
    machines.net.set_delay(delay, delay);
    let (leader, to) = (voter(&machines, leader), voter(&machines, follower).me);
    let mut frames = leader.links.open(to).await.unwrap();
    frames.send(StreamKind::Appends.encode()).await.unwrap();
    let taken = AtomicUsize::new(0);
    let requests = stream::repeat_with(|| {
        taken.fetch_add(1, Ordering::Relaxed);
        let (log_id, payload) = (at(0, prev + 1), EntryPayload::Blank);
        AppendEntriesRequest::<Types> {
            vote: raft_vote(Vote {
                term: 0,
                node: leader.me,
                committed: true,
            }),
            prev_log_id: Some(at(0, prev)),
            entries: vec![RaftEntry { log_id, payload }],
            leader_commit: None,
        }
    });
    let appends = AppendStream::new(frames, requests.take(100), Idle::default(), sending);
    let (answer, _) = appends.next().await.unwrap();
    (answer, taken.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn only_a_few_messages_wait_for_their_answers() {
    let (_, taken) = first_answer(Sending::default(), 0).await;
    assert_eq!(taken, APPENDS_IN_FLIGHT_MAX);
}

/// openraft would keep them in the log for as long as they are sent.
#[tokio::test(start_paused = true)]
async fn entries_that_are_to_be_purged_are_not_sent() {
    let sending = Sending::default();
    sending.set_from(5);
    assert!(first_answer(sending.clone(), 4).await.0.is_err());
    assert!(first_answer(sending, 5).await.0.is_ok());
}
