use std::time::Duration;

use tokio::time::Instant;

use super::super::tests::voters::{set, voter, voters};
use super::*;
use crate::engine::transport::PeerKey;
use crate::node::tests::machines::{SimCluster, addr_of, raft};

const SECOND: Duration = Duration::from_secs(1);

/// Two changes from the same configuration could produce disjoint quorums.
#[tokio::test(start_paused = true)]
async fn change_from_outdated_membership_is_aborted() {
    let mut machines = SimCluster::voters(1, "abc").await;
    let members = async |machines: &SimCluster| {
        let leader = machines.leader().await;
        let raft = raft(&machines.nodes[&leader]).unwrap();
        raft.status().borrow().members.clone()
    };
    let names = |members: &Members| {
        let voters = members.target_voters().map(|voter| voter.name.clone());
        voters.collect::<BTreeSet<_>>()
    };
    let old = members(&machines).await;
    machines.start('d', "abd").await;
    machines.set_voters("abd").await.unwrap();
    let new = members(&machines).await;
    assert_ne!(names(&old), names(&new));

    let leader = machines.leader().await;
    let raft = raft(&machines.nodes[&leader]).unwrap();
    let voters: Vec<Member> = old.target_voters().cloned().collect();
    let deadline = Instant::now() + Duration::from_secs(10);
    let without_c: Vec<Member> = voters
        .iter()
        .filter(|voter| voter.name != "c")
        .cloned()
        .collect();
    let with_learner = [without_c.clone(), vec![unreachable_member('x')]].concat();

    // The first list equals the outdated membership, so it needs no entry. The second one changes
    // the voters, and the third begins by adding a learner.
    for list in [voters, without_c, with_learner] {
        let result = change_voters(raft, &old, &list, |_| false, deadline, deadline).await;
        assert_eq!(result, Err(WriteError::NotLeader.into()));
        assert_eq!(members(&machines).await, new);
    }
}

fn voter_list(names: impl IntoIterator<Item = char>) -> Vec<(String, String)> {
    let entry = |name: char| (name.to_string(), addr_of(name).to_string());
    names.into_iter().map(entry).collect()
}

/// Returns a member that never responds.
fn unreachable_member(name: char) -> Member {
    Member {
        id: NodeId::from_u64(name.into()),
        name: name.into(),
        addr: addr_of(name).to_string(),
        key: PeerKey([name as u8; 32]),
    }
}

/// Adds the learners `b` and `x`, runs `change`, and returns the names of the remaining learners.
async fn learners_after(change: impl AsyncFn(&Raft, Instant) -> Result<(), ChangeError>) -> String {
    let (machines, [name, _, _]) = voters().await;
    let (leader, deadline) = (voter(&machines, name), Instant::now() + 10 * SECOND);
    let learners = ['b', 'x'].map(|name| (u64::from(name), unreachable_member(name)));
    let add = ChangeMembers::AddNodes(learners.into());
    let at = leader.status().borrow().members.at;
    change_membership(leader, at, add, deadline).await.unwrap();
    sleep(SECOND).await;
    change(leader, deadline).await.unwrap();
    sleep(SECOND).await;
    let current = leader.status().borrow().members.clone();
    let learners = current
        .nodes
        .values()
        .filter(|member| !current.is_voter(member.id));
    learners.map(|learner| &*learner.name).collect()
}

#[tokio::test(start_paused = true)]
async fn new_list_removes_learners_unless_they_are_to_replace_a_voter_that_stays() {
    let list = voter_list("abc".chars());
    let remaining =
        learners_after(async |leader, deadline| leader.set_voters(&list, deadline).await);
    assert_eq!(remaining.await, "b");
}

#[tokio::test(start_paused = true)]
async fn replacement_removes_only_the_learners_of_that_name() {
    let remaining =
        learners_after(async |leader, deadline| leader.replace_voter("b", deadline).await);
    assert_eq!(remaining.await, "x");
}

#[tokio::test(start_paused = true)]
async fn unresponsive_voter_may_stay_if_others_form_both_quorums() {
    let (mut machines, [leader, second, third, unresponsive, _removed]) = voters().await;
    let list = String::from_iter([leader, second, third, unresponsive, 'f']);
    machines.start('f', &list).await;
    machines.kill(unresponsive);
    assert_eq!(machines.set_voters(&list).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn learner_that_does_not_catch_up_is_reported_just_before_the_deadline() {
    let (machines, [name, _, _]) = voters().await;
    let (leader, deadline) = (voter(&machines, name), Instant::now() + SECOND);
    let current = leader.status().borrow().members.clone();
    let list: Vec<_> = current
        .target_voters()
        .cloned()
        .chain([unreachable_member('x')])
        .collect();
    let changed = change_voters(leader, &current, &list, |_| false, deadline, deadline).await;
    assert_eq!(changed, Err(MembersRefused::NotCaughtUp.into()));
    assert!((deadline - SECOND / 10..deadline).contains(&Instant::now()));
}

/// For several seconds, the new voter's own log does not list it as a member.
#[tokio::test(start_paused = true)]
async fn slow_new_voter_gets_no_removal_notice() {
    let (mut machines, [name, stays, _]) = voters().await;
    let large = set(0, vec![7; 1_000_000]);
    voter(&machines, name).write(large).await.unwrap();
    machines.net.set_bytes_per_ms(500);
    let new = machines.start('d', "abcde").await;
    let list = String::from_iter([name, stays, 'd']);
    assert_eq!(machines.set_voters(&list).await, Ok(()));
    assert!(!new.status().removed);
}

/// Otherwise another leader could truncate the entry, and the voter would belong to a cluster that
/// does not know it.
#[tokio::test(start_paused = true)]
async fn unjoined_voter_is_invited_only_after_its_membership_commits() {
    let (mut machines, [name, followers @ ..]) = voters::<3>().await;
    let unjoined = machines.start('d', "abcde").await;
    sleep(2 * SECOND).await;
    let disks = followers.map(|name| &machines.disks[&name]);
    disks.iter().for_each(|disk| disk.hold_syncs());
    let (leader, deadline) = (voter(&machines, name), Instant::now() + SECOND);
    let changed = leader
        .set_voters(&voter_list("abcd".chars()), deadline)
        .await;
    assert_eq!(changed, Err(WriteError::Indeterminate.into()));
    assert!(raft(&unjoined).is_none());
    disks.iter().for_each(|disk| disk.release_syncs());
    sleep(3 * SECOND).await;
    assert!(raft(&unjoined).is_some());
}

/// Without a quorum, the leader cannot know whether another leader has changed the membership.
#[tokio::test(start_paused = true)]
async fn removal_notice_requires_a_quorum() {
    let (mut machines, [leader, second, third, removed, _]) = voters().await;
    machines.kill(removed);
    let stay = String::from_iter([leader, second, third]);
    machines.set_voters(&stay).await.unwrap();
    machines.kill(second);
    machines.kill(third);
    let removed = machines.start(removed, "abcde").await;
    sleep(5 * SECOND).await;
    assert!(!removed.status().removed);
    machines.start(second, "abcde").await;
    sleep(5 * SECOND).await;
    assert!(removed.status().removed);
}

#[test]
fn refusal_lists_reason_for_each_unavailable_voter() {
    let voters = [("d", "no route"), ("e", "wrong secret")];
    let voters = voters
        .map(|(name, reason)| (name.into(), reason.into()))
        .to_vec();
    let text = MembersRefused::NoAnswer { voters }.to_string();
    assert!(text.starts_with("d: no route; e: wrong secret; "), "{text}");
}
