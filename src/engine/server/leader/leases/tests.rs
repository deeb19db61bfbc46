//! Tests the leader's responses to lease sessions.

use std::pin::pin;
use std::time::Duration;

use tokio::time::sleep;

use super::*;
use crate::engine::protocol::{RequestBody, TasksQuery};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{NodeId, Version};
use crate::node::tests::tuned::TunedCluster;

const TTL_MS: u64 = 5_000;
const MILLISECOND: Duration = Duration::from_millis(1);

fn group() -> GroupId {
    GroupId::of_leases("shop")
}

fn session(node: u64) -> SessionId {
    SessionId {
        node: NodeId::from_u64(node),
        boot: [0; 16],
        random: [0; 16],
    }
}

/// Builds an acquisition by a session that has seen the latest version.
fn acquire(node: u64) -> Command {
    acquire_with(node, ClaimHint::None)
}

fn acquire_with(node: u64, hint: ClaimHint) -> Command {
    let step = LeaseStep::Acquire(Acquire {
        name: "printer".into(),
        claim: hint.claim_id([1; 16]),
        holder: "host".into(),
        ttl_ms: TTL_MS,
        read_version: Version::new(1_000),
    });
    command(node, step)
}

fn command(node: u64, step: LeaseStep) -> Command {
    let session = session(node);
    let op = Op::Lease(lease::LeaseCommand { session, step });
    Command { group: group(), op }
}

async fn try_acquire(voters: &TunedCluster, node: u64) -> bool {
    match voters.commit('a', acquire(node)).await {
        Response::Leases(LeasesResponse::Acquire { state, .. }) => {
            matches!(state, LeaseState::Acquired(_))
        }
        other => panic!("{other:?}"),
    }
}

async fn renew(voters: &TunedCluster, voter: char, node: u64) -> Response {
    let (group, query) = (group(), LeasesQuery::Renew(session(node)));
    let heartbeat = RequestBody::Leases { group, query };
    voters.request(voter, heartbeat).await
}

fn stall_apply(voters: &TunedCluster, voter: char, is_stalled: bool) {
    let raft = voters.server(voter).raft().unwrap();
    raft.state().stall_apply(is_stalled);
}

#[tokio::test(start_paused = true)]
async fn expired_session_loses_its_lease_and_cannot_acquire_again() {
    let voters = TunedCluster::voters("a").await;
    assert!(try_acquire(&voters, 1).await);
    assert!(!try_acquire(&voters, 2).await);
    sleep(Duration::from_millis(2 * TTL_MS)).await;
    let ended = Response::Leases(LeasesResponse::Renewed(false));
    assert_eq!(voters.commit('a', acquire(1)).await, ended);
    assert!(try_acquire(&voters, 2).await);
}

/// A previous leader may have ended the session without this leader ever marking it expired.
#[tokio::test(start_paused = true)]
async fn session_without_leases_is_not_renewed() {
    let voters = TunedCluster::voters("a").await;
    assert!(try_acquire(&voters, 1).await);
    for (node, holds) in [(1, true), (2, false)] {
        let response = renew(&voters, 'a', node).await;
        assert_eq!(response, Response::Leases(LeasesResponse::Renewed(holds)));
    }
}

/// The holder would restart its TTL while another leader grants the lease to a different session.
#[tokio::test(start_paused = true)]
async fn partitioned_leader_confirms_no_lease() {
    let voters = TunedCluster::voters("abc").await;
    assert!(try_acquire(&voters, 1).await);
    let (leader, _) = voters.roles().await;
    voters.isolate(leader);
    let response = voters.commit(leader, acquire(1)).await;
    let is_inconclusive = matches!(
        response,
        Response::Indeterminate | Response::Redirect { .. }
    );
    assert!(is_inconclusive, "{response:?}");
}

/// The new term does not know that the old one has expired the session and appended its end.
#[tokio::test(start_paused = true)]
async fn heartbeat_that_resumes_in_a_later_term_is_not_confirmed() {
    let lease = RequestBody::Leases {
        group: group(),
        query: LeasesQuery::Renew(session(1)),
    };
    let task = RequestBody::Tasks {
        group: GroupId::of_tasks("tasks"),
        query: TasksQuery::Renew {
            task: "task".into(),
            claim: ClaimId([1; 16]),
        },
    };
    for heartbeat in [lease, task] {
        let voters = TunedCluster::voters("abc").await;
        assert!(try_acquire(&voters, 1).await);
        let (leader, _) = voters.roles().await;
        let mut response = pin!(voters.request(leader, heartbeat));
        assert!(futures::poll!(&mut response).is_pending());
        // A quorum confirms the leader meanwhile, but the handler is not polled.
        sleep(Duration::from_millis(100)).await;
        let raft = voters.server(leader).raft().unwrap();
        assert!(raft.transfer_leadership().await && !raft.is_leader());
        assert_eq!(response.await, Response::Redirect { leader: None });
    }
}

#[tokio::test(start_paused = true)]
async fn request_for_a_held_lease_is_not_logged() {
    let voters = TunedCluster::voters("a").await;
    assert!(try_acquire(&voters, 1).await);
    let before = voters.committed('a').await;
    assert!(!try_acquire(&voters, 2).await);
    assert_eq!(voters.committed('a').await, before);
}

#[tokio::test(start_paused = true)]
async fn free_lease_is_granted_in_one_round_trip() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, _) = voters.roles().await;
    let round_trip = Duration::from_millis(40);
    voters.set_delay(round_trip / 2);
    let response = timeout(
        2 * round_trip - MILLISECOND,
        voters.commit(leader, acquire(1)),
    )
    .await;
    let Ok(Response::Leases(LeasesResponse::Acquire { state, .. })) = response else {
        panic!("the acquisition has no state");
    };
    assert!(matches!(state, LeaseState::Acquired(_)));
}

#[tokio::test(start_paused = true)]
async fn released_lease_is_kept_only_for_a_refused_node_that_waits() {
    for (hint, winner) in [(ClaimHint::Waits, 2), (ClaimHint::None, 3)] {
        let voters = TunedCluster::voters("a").await;
        assert!(try_acquire(&voters, 1).await);
        voters.commit('a', acquire_with(2, hint)).await;
        voters.commit('a', command(1, LeaseStep::End)).await;
        let (early, late) = tokio::join!(try_acquire(&voters, 3), async {
            sleep(20 * MILLISECOND).await;
            try_acquire(&voters, 2).await
        });
        assert_eq!((early, late), (winner == 3, winner == 2));
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeat_does_not_wait_until_other_commands_are_applied() {
    let voters = TunedCluster::voters("a").await;
    assert!(try_acquire(&voters, 1).await);
    stall_apply(&voters, 'a', true);
    let other = voters.commit('a', command(2, LeaseStep::End)).await;
    assert_eq!(other, Response::Indeterminate);
    let renewed = Response::Leases(LeasesResponse::Renewed(true));
    assert_eq!(renew(&voters, 'a', 1).await, renewed);
}

/// A response from the stale state would tell the holder that it has lost its lease.
#[tokio::test(start_paused = true)]
async fn heartbeat_waits_until_a_new_leader_has_applied_earlier_terms() {
    let voters = TunedCluster::voters("abc").await;
    let (old, followers) = voters.roles().await;
    for follower in followers {
        stall_apply(&voters, follower, true);
    }
    voters.commit(old, acquire(1)).await;
    let raft = voters.server(old).raft().unwrap();
    assert!(raft.transfer_leadership().await && !raft.is_leader());
    sleep(100 * MILLISECOND).await;
    let (new, _) = voters.roles().await;
    let mut response = pin!(renew(&voters, new, 1));
    assert_eq!(timeout(200 * MILLISECOND, &mut response).await.ok(), None);
    stall_apply(&voters, new, false);
    let renewed = Response::Leases(LeasesResponse::Renewed(true));
    assert_eq!(response.await, renewed);
}
