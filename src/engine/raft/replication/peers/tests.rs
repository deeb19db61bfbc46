//! Tests a candidate's vote requests. The candidate borrows a follower's ID and connections.

use openraft::raft::AppendError;

use super::*;
use crate::engine::raft::tests::voters::{voter, voters};
use crate::engine::storage::{LogPosition, Vote};
use crate::node::tests::machines::{SimCluster, addr_of};

/// Returns a client for `to`, and the request with which `from` campaigns for the next term.
fn campaign(machines: &SimCluster, from: char, to: char) -> (RaftPeer, VoteRequest<Types>) {
    let (from, to) = (voter(machines, from), voter(machines, to));
    let (timing, term) = (Timing::default(), from.status().borrow().term);
    let peer = RaftPeer {
        to: to.local_id,
        shared: RaftPeerFactory {
            links: from.links.clone(),
            timing,
            election: Arc::new(ElectionTimer::new(timing, term)),
            log_ends: VoterLogEnds::default(),
            state: from.state.clone(),
            blocking: BlockingPool::inline(),
            gate: ReplicationGate::default(),
        },
        idle: IdleStream::default(),
        is_for_heartbeats: false,
    };
    let vote = Vote {
        term: term + 1,
        node: from.local_id,
        committed: false,
    };
    peer.shared.election.on_vote(vote);
    (
        peer,
        VoteRequest::new(
            to_raft_vote(vote),
            Some(log_id(LogPosition { term, index: 100 })),
        ),
    )
}

async fn vote(peer: &mut RaftPeer, request: VoteRequest<Types>) -> RpcResult<VoteResponse<Types>> {
    let vote = peer.vote(request, RPCOption::new(RPC_TIMEOUT));
    timeout(2 * RPC_TIMEOUT, vote)
        .await
        .expect("the retries end")
}

/// Returns the local response to a probe beyond the end of the voter's log.
fn predict_conflict(peer: &RaftPeer, response: &VoteResponse<Types>) -> Option<AppendError<Types>> {
    let last = position(&response.last_log_id.unwrap());
    let index = last.index + 1;
    let probe = AppendEntriesRequest {
        vote: response.vote,
        prev_log_id: Some(log_id(LogPosition { index, ..last })),
        entries: Vec::new(),
        leader_commit: None,
    };
    peer.shared.log_ends.predict_conflict(peer.to, &probe)
}

#[tokio::test(start_paused = true)]
async fn vote_is_granted_soon_after_the_lease_expires_and_reveals_the_log_end() {
    let (machines, [leader, from, to]) = voters().await;
    let (mut peer, request) = campaign(&machines, from, to);
    machines.net.isolate(addr_of(leader));
    let limit = peer.shared.timing.lease() + peer.shared.timing.heartbeat_interval();
    let response = timeout(limit, vote(&mut peer, request)).await;
    let response = response.unwrap().unwrap();
    assert!(response.vote_granted);
    assert!(predict_conflict(&peer, &response).is_some());
}

/// A refusal involves no fsync, so the log end in it may not be durable.
#[tokio::test(start_paused = true)]
async fn log_end_in_a_refusal_is_ignored() {
    let (machines, [leader, from, _]) = voters().await;
    let (mut peer, request) = campaign(&machines, from, leader);
    let response = vote(&mut peer, request).await.unwrap();
    assert!(!response.vote_granted);
    assert_eq!(predict_conflict(&peer, &response), None);
}

#[tokio::test(start_paused = true)]
async fn vote_is_retried_until_its_deadline_unless_the_election_is_decided() {
    let (machines, [_, from, to]) = voters().await;
    let (mut peer, request) = campaign(&machines, from, to);
    let started_at = Instant::now();
    assert!(vote(&mut peer, request.clone()).await.is_err());
    assert!(started_at.elapsed() >= RPC_TIMEOUT);

    peer.shared.election.on_vote(Vote {
        committed: true,
        ..from_raft_vote(&request.vote)
    });
    let started_at = Instant::now();
    assert!(vote(&mut peer, request).await.is_err());
    assert!(started_at.elapsed() < peer.shared.timing.heartbeat_interval());
}

#[tokio::test(start_paused = true)]
async fn pre_vote_does_not_disturb_a_leader_with_a_quorum() {
    let (machines, [leader, from, _]) = voters().await;
    let (peer, request) = campaign(&machines, from, leader);
    let before = voter(&machines, leader).log.vote();
    assert!(!peer.request_vote(request, true).await.unwrap().vote_granted);
    sleep(peer.shared.timing.lease()).await;
    assert_eq!(voter(&machines, leader).log.vote(), before);
}
