//! What a leader answers to sessions.

use super::*;
use crate::engine::protocol::Ask;
use crate::engine::state_machine::task::ClaimId;
use crate::id::NodeId;
use crate::node::tests::tuned::Tuned;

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

/// The session has seen all that there is.
fn acquire(node: u64) -> Command {
    let step = LeaseStep::Acquire(Acquire {
        name: "printer".into(),
        claim: ClaimId([1; 16]),
        holder: "host".into(),
        ttl_ms: TTL_MS,
        seen: Version::new(1_000),
    });
    let session = session(node);
    let op = Op::Lease(lease::LeaseCommand { session, step });
    Command { group: group(), op }
}

async fn acquires(voters: &Tuned, node: u64) -> bool {
    match voters.commit('a', acquire(node)).await {
        Response::Leases(LeasesAnswer::Asked { standing, .. }) => {
            matches!(standing, LeaseStanding::Acquired(_))
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn silent_session_loses_its_lease_and_acquires_nothing_more() {
    let voters = Tuned::voters("a").await;
    assert!(acquires(&voters, 1).await);
    assert!(!acquires(&voters, 2).await);
    sleep(Duration::from_millis(2 * TTL_MS)).await;
    let ended = Response::Leases(LeasesAnswer::Renewed(false));
    assert_eq!(voters.commit('a', acquire(1)).await, ended);
    assert!(acquires(&voters, 2).await);
}

/// An earlier leader may have ended it, and this one has never called it silent.
#[tokio::test(start_paused = true)]
async fn session_without_leases_is_not_renewed() {
    let voters = Tuned::voters("a").await;
    assert!(acquires(&voters, 1).await);
    for (node, holds) in [(1, true), (2, false)] {
        let (group, query) = (group(), LeasesQuery::Renew(session(node)));
        let answer = voters.ask('a', Ask::Leases { group, query }).await;
        assert_eq!(answer, Response::Leases(LeasesAnswer::Renewed(holds)));
    }
}

/// The holder would count its time anew, while another leader gives the lease away.
#[tokio::test(start_paused = true)]
async fn leader_that_is_cut_off_tells_nobody_that_it_holds_a_lease() {
    let voters = Tuned::voters("abc").await;
    assert!(acquires(&voters, 1).await);
    let (leader, _) = voters.roles().await;
    voters.isolate(leader);
    let answer = voters.commit(leader, acquire(1)).await;
    let is_open = matches!(answer, Response::Unclear | Response::Elsewhere { .. });
    assert!(is_open, "{answer:?}");
}
