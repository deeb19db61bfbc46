//! Tests what a leader logs and how it responds.

use super::*;
use crate::engine::protocol::MembersRequest;
use crate::engine::server::leader::Leader;
use crate::engine::server::leader::cluster_clock::SKEW_MS_MAX;

fn leader_of(voter: &Voter) -> &Leader {
    &voter.server.voter.get().unwrap().leader
}

/// Returns each member's name and error.
async fn list_members(leader: &Voter) -> Vec<(String, Option<String>)> {
    let Response::Members(members) = leader
        .request(RequestBody::Members(MembersRequest::List))
        .await
    else {
        panic!("the leader lists no members");
    };
    let members = members.into_iter();
    members.map(|member| (member.name, member.error)).collect()
}

#[tokio::test(start_paused = true)]
async fn write_at_any_voter_is_committed_by_the_leader() {
    let [leader, follower, _third] = Voter::network(&new_net()).await;
    for voter in [&leader, &follower] {
        let response = voter
            .request(RequestBody::Commit(set(slot_key(1), 1).encode()))
            .await;
        let is_committed =
            matches!(response, Response::Committed { leader, .. } if leader == id_of('a'));
        assert!(is_committed, "{response:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn write_is_redirected_under_backpressure() {
    let [leader] = Voter::network(&new_net()).await;
    let write = async |key, bytes| {
        let body = RequestBody::Commit(set(slot_key(key), bytes).encode());
        timeout(STEP_TIMEOUT / 10, leader.request(body)).await
    };
    leader.disk.hold_syncs();
    // The first write reaches the disk, and the others queue behind it.
    for (key, bytes) in [(1, 1), (2, 600_000), (3, 600_000)] {
        assert!(write(key, bytes).await.is_err());
    }
    assert_eq!(write(4, 1).await, Ok(REDIRECT));
}

#[tokio::test(start_paused = true)]
async fn committed_write_is_covered_by_read_index_and_in_memory() {
    let [leader] = Voter::network(&new_net()).await;
    let response = leader
        .request(RequestBody::Commit(set(slot_key(1), 1).encode()))
        .await;
    let Response::Committed { reply, .. } = response else {
        panic!("{response:?}");
    };
    let state = leader.server.key_state_in_memory(&slot_key(1)).unwrap();
    assert_eq!(state.unwrap().record, reply.record);
    let index = leader.request(RequestBody::ReadIndex).await;
    assert_eq!(index, Response::ReadIndex(reply.version));
}

#[tokio::test(start_paused = true)]
async fn raising_to_current_level_logs_nothing() {
    let [leader] = Voter::network(&new_net()).await;
    let raise = || leader.request(RequestBody::Members(MembersRequest::RaiseLevel));
    let raised = raise().await;
    let last = leader.log.last();
    assert_eq!(raise().await, raised);
    assert_eq!(leader.log.last(), last);
}

/// The previous leader's clock may have been behind, and this leader's may be ahead.
#[tokio::test(start_paused = true)]
async fn backoff_counts_wall_time_only_beyond_twice_the_maximum_skew() {
    let [voter] = Voter::network(&new_net()).await;
    let leader = leader_of(&voter);
    wait_until("it knows the time", || leader.now_ms().is_ok()).await;
    let remaining = |ago_ms: u64| {
        let ended_ms = leader.now_ms().unwrap() - ago_ms;
        let remaining = leader.remaining_backoff(Duration::from_secs(10), Duration::ZERO, ended_ms);
        remaining.unwrap().map(|remaining| remaining.as_secs())
    };
    let remaining_secs = [0, 4_000, 10_000].map(|ms| remaining(2 * SKEW_MS_MAX + ms));
    assert_eq!(remaining_secs, [Some(10), Some(6), None]);
}

#[tokio::test(start_paused = true)]
async fn leader_transfers_leadership_before_restart() {
    let [old, b, c] = Voter::network(&new_net()).await;
    let term = leader_of(&old).term();
    assert!(old.server.clone().prepare_rebind().await);
    let new = [b, c]
        .into_iter()
        .find(|voter| voter.raft.is_leader())
        .unwrap();
    assert!(leader_of(&new).term() > term);
}

#[tokio::test(start_paused = true)]
async fn leader_without_successor_yields_only_if_it_is_the_only_voter() {
    let [single] = Voter::network(&new_net()).await;
    assert!(single.server.clone().prepare_rebind().await);
    let [leader, b, c] = Voter::network(&new_net()).await;
    for voter in [b, c] {
        voter.server.links.close("it stops").await;
    }
    wait_until("both are gone", || leader.server.links.peers().is_empty()).await;
    assert!(!leader.server.clone().prepare_rebind().await);
}

#[tokio::test(start_paused = true)]
async fn killed_voter_is_listed_as_unresponsive_while_still_connected() {
    let net = new_net();
    let [leader, _b, _c] = Voter::network(&net).await;
    net.kill(addr_of('c'));
    let errors = list_members(&leader)
        .await
        .into_iter()
        .map(|(_, error)| error);
    let unresponsive = Some("it does not answer".into());
    assert_eq!(errors.collect::<Vec<_>>(), [None, None, unresponsive]);
}

/// The former member has been removed but does not know it yet.
#[tokio::test(start_paused = true)]
async fn former_member_is_not_listed_as_unjoined_voter() {
    let net = new_net();
    let [leader] = Voter::network(&net).await;
    let _former = voter_links(&net, 'b', "ab", LEVEL);
    leader.wait_for_link('b').await;
    assert_eq!(list_members(&leader).await, [("a".into(), None)]);
}
