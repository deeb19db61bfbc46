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
    let step = LeaseStep::Acquire(Acquire {
        name: "printer".into(),
        claim: ClaimId([1; 16]),
        holder: "host".into(),
        ttl_ms: TTL_MS,
        read_version: Version::new(1_000),
    });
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
        let (group, query) = (group(), LeasesQuery::Renew(session(node)));
        let response = voters
            .request('a', RequestBody::Leases { group, query })
            .await;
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
