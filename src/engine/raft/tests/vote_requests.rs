//! Tests how a follower responds to candidates.

use std::time::Duration;

use tokio::time::sleep;

use super::super::messages::{RaftRequest, RaftResponse, send_request};
use super::super::{Raft, Timing};
use super::voters::{voter, voters};
use crate::engine::storage::{LogPosition, Vote};
use crate::node::tests::machines::addr_of;

const SECOND: Duration = Duration::from_secs(1);

fn next_term(candidate: &Raft) -> Vote {
    Vote {
        term: candidate.log.vote().unwrap().term + 1,
        node: candidate.local_id,
        committed: false,
    }
}

async fn send(from: &Raft, to: &Raft, request: RaftRequest) -> RaftResponse {
    let response = send_request(&from.links, to.local_id, &request, SECOND);
    response.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn follower_of_a_live_leader_votes_only_in_a_leadership_transfer() {
    let (machines, names) = voters::<3>().await;
    let [_, follower, candidate] = names.map(|name| voter(&machines, name));
    sleep(SECOND).await;
    for transfer in [false, true] {
        let request = RaftRequest::Vote {
            vote: next_term(candidate),
            last: candidate.log.last(),
            transfer,
            pre_vote: false,
        };
        let response = send(candidate, follower, request).await;
        let is_granted = matches!(response, RaftResponse::Vote { granted: true, .. });
        assert_eq!(is_granted, transfer);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_pre_vote_does_not_delay_the_followers_own_campaign() {
    let (machines, names) = voters::<3>().await;
    let [_, follower, candidate] = names.map(|name| voter(&machines, name));
    sleep(SECOND).await;
    machines.net.cut(addr_of(names[0]), addr_of(names[1]));
    while follower.election.has_leader() {
        sleep(SECOND / 100).await;
    }
    let request = RaftRequest::Vote {
        vote: next_term(candidate),
        last: Some(LogPosition { term: 0, index: 0 }),
        transfer: false,
        pre_vote: true,
    };
    let response = send(candidate, follower, request).await;
    assert!(matches!(
        response,
        RaftResponse::Vote { granted: false, .. }
    ));
    sleep(2 * Timing::default().lease()).await;
    assert!(follower.election.is_campaigning());
}
