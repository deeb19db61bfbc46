use std::time::Duration;

use tokio::time::Instant;

use super::super::tests::voters::{set, voter, voters};
use super::*;
use crate::engine::transport::PeerKey;
use crate::node::tests::machines::{Machines, addr_of, raft};

const SECOND: Duration = Duration::from_secs(1);

/// Two changes that begin with the same voters could make two majorities.
#[tokio::test(start_paused = true)]
async fn change_is_given_up_if_the_members_have_changed_since_it_began() {
    let mut machines = Machines::voters(1, "abc").await;
    let members = async |machines: &Machines| {
        let leader = machines.leader().await;
        let raft = raft(&machines.nodes[&leader]).unwrap();
        raft.status().borrow().members.clone()
    };
    let names = |members: &Members| {
        let voters = members.next_voters().map(|voter| voter.name.clone());
        voters.collect::<BTreeSet<_>>()
    };
    let old = members(&machines).await;
    machines.start('d', "abd").await;
    machines.change("abd").await.unwrap();
    let new = members(&machines).await;
    assert_ne!(names(&old), names(&new));

    let leader = machines.leader().await;
    let raft = raft(&machines.nodes[&leader]).unwrap();
    let voters: Vec<Member> = old.next_voters().cloned().collect();
    let deadline = Instant::now() + Duration::from_secs(10);
    let late = change(raft, &old, &voters, |_| false, deadline).await;
    assert_eq!(late, Err(WriteError::NotLeader.into()));
    let now = members(&machines).await;
    assert_eq!(names(&now), names(&new));
}

fn listed(names: impl IntoIterator<Item = char>) -> Vec<(String, String)> {
    let entry = |name: char| (name.to_string(), addr_of(name).to_string());
    names.into_iter().map(entry).collect()
}

/// A disk that never answers.
fn absent(name: char) -> Member {
    Member {
        id: NodeId::from_u64(name.into()),
        name: name.into(),
        addr: addr_of(name).to_string(),
        key: PeerKey([name as u8; 32]),
    }
}

/// The names of the learners that are left if `b` and `x` were learners before this change.
async fn learners_after(change: impl AsyncFn(&Raft, Instant) -> Result<(), ChangeError>) -> String {
    let (machines, [name, _, _]) = voters().await;
    let (leader, deadline) = (voter(&machines, name), Instant::now() + 10 * SECOND);
    let learners = ['b', 'x'].map(|name| (u64::from(name), absent(name)));
    let add = ChangeMembers::AddNodes(learners.into());
    change_membership(leader, add, deadline).await.unwrap();
    sleep(SECOND).await;
    change(leader, deadline).await.unwrap();
    sleep(SECOND).await;
    let now = leader.status().borrow().members.clone();
    let learners = now.nodes.values().filter(|member| !now.is_voter(member.id));
    learners.map(|learner| &*learner.name).collect()
}

#[tokio::test(start_paused = true)]
async fn new_list_removes_learners_unless_they_are_to_replace_a_voter_that_stays() {
    let list = listed("abc".chars());
    let left = learners_after(async |leader, deadline| leader.set_voters(&list, deadline).await);
    assert_eq!(left.await, "b");
}

#[tokio::test(start_paused = true)]
async fn replacement_removes_only_the_learners_of_that_name() {
    let left = learners_after(async |leader, deadline| leader.replace_voter("b", deadline).await);
    assert_eq!(left.await, "x");
}

#[tokio::test(start_paused = true)]
async fn silent_voter_may_stay_if_the_others_are_a_majority_before_and_after() {
    let (mut machines, [leader, second, third, silent, _goes]) = voters().await;
    let list = String::from_iter([leader, second, third, silent, 'f']);
    machines.start('f', &list).await;
    machines.kill(silent);
    assert_eq!(machines.change(&list).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn learner_that_does_not_catch_up_is_reported_just_before_the_deadline() {
    let (machines, [name, _, _]) = voters().await;
    let (leader, deadline) = (voter(&machines, name), Instant::now() + SECOND);
    let now = leader.status().borrow().members.clone();
    let list: Vec<_> = now.next_voters().cloned().chain([absent('x')]).collect();
    let changed = change(leader, &now, &list, |_| false, deadline).await;
    assert_eq!(changed, Err(MembersRefused::NotCaughtUp.into()));
    assert!((deadline - SECOND / 10..deadline).contains(&Instant::now()));
}

/// For seconds its own log does not say that it is a member.
#[tokio::test(start_paused = true)]
async fn new_voter_that_is_slow_to_catch_up_is_not_told_that_it_is_removed() {
    let (mut machines, [name, stays, _]) = voters().await;
    let large = set(0, vec![7; 1_000_000]);
    voter(&machines, name).write(large).await.unwrap();
    machines.net.set_bytes_per_ms(500);
    let new = machines.start('d', "abcde").await;
    let list = String::from_iter([name, stays, 'd']);
    assert_eq!(machines.change(&list).await, Ok(()));
    assert!(!new.status().removed);
}

/// Another leader may drop the entry, and the guest would belong to a network that does not know it.
#[tokio::test(start_paused = true)]
async fn guest_is_invited_only_when_its_membership_is_committed() {
    let (mut machines, [name, followers @ ..]) = voters::<3>().await;
    let guest = machines.start('d', "abcde").await;
    sleep(2 * SECOND).await;
    let disks = followers.map(|name| &machines.disks[&name]);
    disks.iter().for_each(|disk| disk.hold_syncs());
    let (leader, deadline) = (voter(&machines, name), Instant::now() + SECOND);
    let changed = leader.set_voters(&listed("abcd".chars()), deadline).await;
    assert_eq!(changed, Err(WriteError::Unclear.into()));
    assert!(raft(&guest).is_none());
    disks.iter().for_each(|disk| disk.release_syncs());
    sleep(3 * SECOND).await;
    assert!(raft(&guest).is_some());
}

/// Without a majority it cannot know whether another leader has changed the members.
#[tokio::test(start_paused = true)]
async fn leader_tells_a_voter_that_it_is_removed_only_while_a_majority_answers() {
    let (mut machines, [leader, second, third, removed, _]) = voters().await;
    machines.kill(removed);
    let stay = String::from_iter([leader, second, third]);
    machines.change(&stay).await.unwrap();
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
fn refusal_says_of_each_new_voter_why_it_does_not_answer() {
    let voters = [("d", "no route"), ("e", "wrong secret")];
    let voters = voters.map(|(name, why)| (name.into(), why.into())).to_vec();
    let text = MembersRefused::NoAnswer { voters }.to_string();
    assert!(text.starts_with("d: no route; e: wrong secret; "), "{text}");
}
