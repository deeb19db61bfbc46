//! Tests how a voter with many entries to apply slows down the requests that bring more.
//!
//! The leader stands in for that voter, because its backlog lasts for as long as it cannot commit.
//! The requests have a stale term, so they change nothing.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::config::LOG_BYTES_KEPT;
use super::super::messages::{Append, Appended};
use super::super::{Raft, StreamKind};
use super::voters::{applied, set, voter, voters};
use crate::engine::storage::{LogPosition, Vote};

const SECOND: Duration = Duration::from_secs(1);

#[derive(PartialEq)]
enum Request {
    Heartbeat,
    NewEntry,
    CommittedEntry,
}

/// Returns how many seconds the response to a request takes.
async fn delay_s(from: &Raft, to: &Raft, request: Request) -> u64 {
    let position = |index| LogPosition { term: 0, index };
    let entry = (position(1), set(0, vec![7]).0);
    let append = Append {
        vote: Vote {
            term: 0,
            node: from.local_id,
            committed: true,
        },
        prev: Some(position(0)),
        committed: Some(position((request != Request::NewEntry).into())),
        entries: Vec::from_iter((request != Request::Heartbeat).then_some(entry)),
    };
    let mut frames = from.links.open(to.local_id).await.unwrap();
    frames.send(StreamKind::Appends.encode()).await.unwrap();
    let started_at = Instant::now();
    frames.send(append.encode()).await.unwrap();
    let response = Appended::decode(&frames.recv().await.unwrap().unwrap());
    assert!(matches!(response, Ok(Appended::HigherVote(_))));
    started_at.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn committed_entries_wait_for_a_large_backlog_unless_the_quorum_needs_the_voter() {
    let (mut machines, [leader, follower, other]) = voters().await;
    machines.disks[&follower].hold_syncs();
    machines.disks[&other].hold_syncs();
    let (from, to) = (voter(&machines, follower), voter(&machines, leader));
    let (term, large) = (to.status().borrow().term, set(0, vec![7; 1_000_000]));
    for _ in 0..LOG_BYTES_KEPT / 1_000_000 {
        to.append_in_term(term, large.clone()).await;
    }
    sleep(SECOND / 10).await;
    assert_eq!(delay_s(from, to, Request::CommittedEntry).await, 0);

    to.append_in_term(term, large).await;
    sleep(SECOND / 2).await;
    assert_eq!(delay_s(from, to, Request::Heartbeat).await, 0);
    assert_eq!(delay_s(from, to, Request::NewEntry).await, 0);
    assert_eq!(delay_s(from, to, Request::CommittedEntry).await, 2);

    let dead = voter(&machines, other).local_id;
    machines.cut_power(other);
    let (from, to) = (voter(&machines, follower), voter(&machines, leader));
    let mut links = to.links.changes();
    while to.links.is_linked(dead) {
        links.changed().await.unwrap();
    }
    assert_eq!(delay_s(from, to, Request::CommittedEntry).await, 0);
    assert!(to.log.bytes_after(applied(to)) > LOG_BYTES_KEPT);
}
