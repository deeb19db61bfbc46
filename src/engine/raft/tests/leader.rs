//! Tests leader behavior: ReadIndex, CheckQuorum, replication and leadership transfer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{StreamExt, stream};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{sleep, timeout};

use super::super::config::APPENDS_IN_FLIGHT_MAX;
use super::super::leadership::election::suspect_leader;
use super::super::replication::append_stream::{AppendResult, AppendStream, IdleStream};
use super::super::replication_gate::ReplicationGate;
use super::super::types::to_raft_vote;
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
    let wait = |limit| timeout(limit, follower.wait_until_applied(index));
    assert!(wait(SECOND).await.is_err());
    machines.net.heal_all();
    assert_eq!(wait(10 * SECOND).await, Ok(Some(())));
}

#[tokio::test(start_paused = true)]
async fn leader_tracks_last_quorum_acknowledgment() {
    let (machines, [name, _, _]) = voters().await;
    let ack_age = || voter(&machines, name).last_quorum_ack().unwrap().elapsed();
    sleep(SECOND).await;
    assert!(ack_age() < Timing::default().lease());
    machines.net.isolate(addr_of(name));
    sleep(SECOND).await;
    assert!(ack_age() >= SECOND);
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_elects_another_voter() {
    let (machines, [name, _, _]) = voters().await;
    let delay = Duration::from_millis(5);
    machines.net.set_delay(delay, delay);
    let old = voter(&machines, name);
    assert!(old.transfer_leadership().await);
    assert!(old.status().borrow().leader.is_some());
    assert!(!old.is_leader());
}

#[tokio::test(start_paused = true)]
async fn leader_begins_no_term_without_a_quorum_after_a_failed_transfer() {
    let (machines, [name, _, _]) = voters().await;
    let leader = voter(&machines, name);
    let before = term(leader);
    machines.net.isolate(addr_of(name));
    assert!(leader.transfer_leadership().await);
    sleep(10 * SECOND).await;
    // Any candidate's request causes this call.
    suspect_leader(leader).await;
    sleep(SECOND).await;
    assert_eq!(term(leader), before);
}

#[tokio::test(start_paused = true)]
async fn writes_resume_after_a_transfer_to_a_dead_voter() {
    let (mut machines, [name, successor, _]) = voters().await;
    let dead = voter(&machines, successor).local_id;
    machines.kill(successor);
    let leader = voter(&machines, name);
    assert!(leader.transfer_leadership_among(|id| id == dead).await);
    // The leader refuses candidates until its last quorum is 5 s old.
    sleep(6 * SECOND).await;
    assert_eq!(machines.write(name, "second", 2).await, 2);
}

/// Writes would be blocked until the successor has the whole log.
#[tokio::test(start_paused = true)]
async fn leadership_is_not_transferred_to_lagging_voters() {
    let (machines, [name, followers @ ..]) = voters::<3>().await;
    let (leader, small) = (voter(&machines, name), set(0, vec![7]));
    // The followers stay connected but receive nothing for a minute.
    machines.net.set_delay(60 * SECOND, 60 * SECOND);
    for _ in 0..10_000 {
        leader.append_in_term(term(leader), small.clone()).await;
    }
    sleep(SECOND / 10).await;
    for follower in followers {
        let id = voter(&machines, follower).local_id;
        assert!(leader.links.is_linked(id));
        assert!(leader.lagging_members()[&id] >= Some(10_000));
    }
    assert!(!leader.transfer_leadership().await);
}

#[tokio::test(start_paused = true)]
async fn partitioned_voter_rejoins_without_election() {
    let (machines, [leader, partitioned, _]) = voters().await;
    let before = term(voter(&machines, leader));
    machines.net.isolate(addr_of(partitioned));
    // Long enough for openraft's own election timer to expire too.
    sleep(15 * SECOND).await;
    machines.net.heal_all();
    sleep(3 * SECOND).await;
    assert_eq!(term(voter(&machines, partitioned)), before);
}

#[tokio::test(start_paused = true)]
async fn restarted_leader_begins_no_term_without_a_pre_vote() {
    let (mut machines, [leader, _, _]) = voters().await;
    let before = term(voter(&machines, leader));
    machines.kill(leader);
    machines.net.isolate(addr_of(leader));
    machines.start(leader, "abc").await;
    sleep(10 * SECOND).await;
    assert_eq!(term(voter(&machines, leader)), before);
}

#[tokio::test(start_paused = true)]
async fn leader_steps_aside_only_after_responses_are_lost_for_long() {
    let (machines, [leader, first, second]) = voters().await;
    let before = term(voter(&machines, first));
    let drop_responses = async |time| {
        for follower in [first, second] {
            machines
                .net
                .drop_replies(addr_of(follower), addr_of(leader));
        }
        sleep(time).await;
        let current_term = term(voter(&machines, first));
        machines.net.heal_all();
        sleep(5 * SECOND).await;
        current_term
    };
    drop_responses(Timing::default().lease()).await;
    assert_eq!(term(voter(&machines, first)), before);
    assert!(drop_responses(5 * SECOND).await > before);
}

/// Sends a follower many requests, each with a value of `bytes` in the entry after `prev`, at
/// 2 Mbit/s. Returns the first response and how many requests had been consumed by then. The
/// follower rejects them because their term is stale.
async fn first_response(gate: ReplicationGate, prev: u64, bytes: usize) -> (AppendResult, usize) {
    let (machines, [leader, follower, _]) = voters().await;
    let delay = Duration::from_millis(10);
    machines.net.set_delay(delay, delay);
    machines.net.set_bytes_per_ms(256);
    let command = set(0, vec![7; bytes]);
    let (leader, to) = (
        voter(&machines, leader),
        voter(&machines, follower).local_id,
    );
    let mut frames = leader.links.open(to).await.unwrap();
    frames.send(StreamKind::Appends.encode()).await.unwrap();
    let consumed = AtomicUsize::new(0);
    let requests = stream::repeat_with(|| {
        consumed.fetch_add(1, Ordering::Relaxed);
        let (log_id, payload) = (at(0, prev + 1), EntryPayload::Normal(command.clone()));
        AppendEntriesRequest::<Types> {
            vote: to_raft_vote(Vote {
                term: 0,
                node: leader.local_id,
                committed: true,
            }),
            prev_log_id: Some(at(0, prev)),
            entries: vec![RaftEntry { log_id, payload }],
            leader_commit: None,
        }
    });
    let appends = AppendStream::new(frames, requests.take(100), IdleStream::default(), gate);
    let (response, _) = appends.next().await.unwrap();
    (response, consumed.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn appends_in_flight_are_bounded() {
    let (_, consumed) = first_response(ReplicationGate::default(), 0, 1).await;
    assert_eq!(consumed, APPENDS_IN_FLIGHT_MAX);
}

#[tokio::test(start_paused = true)]
async fn large_appends_do_not_time_out_on_a_slow_link() {
    let (response, _) = first_response(ReplicationGate::default(), 0, 1_000_000).await;
    assert!(response.is_ok(), "{response:?}");
}

/// openraft would retain them in the log for as long as they are being replicated.
#[tokio::test(start_paused = true)]
async fn entries_that_are_to_be_purged_are_not_sent() {
    let gate = ReplicationGate::default();
    gate.set_min_index(5);
    assert!(first_response(gate.clone(), 4, 1).await.0.is_err());
    assert!(first_response(gate, 5, 1).await.0.is_ok());
}
