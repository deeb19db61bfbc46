//! What a leader logs and answers.

use super::*;
use crate::engine::protocol::MembersAsk;
use crate::engine::protocol::members::Levels;
use crate::engine::raft::Payload;
use crate::engine::server::leader::cluster_clock::WRONG_MS;
use crate::engine::server::leader::{Leader, members};
use crate::engine::state_machine::task::{ClaimId, Outcome, TaskCommand, TaskStep};

fn leader_of(voter: &Voter) -> &Leader {
    &voter.server.voter.get().unwrap().leader
}

/// The names of the members, each with what is wrong with it.
async fn listed(leader: &Voter) -> Vec<(String, Option<String>)> {
    let Response::Members(members) = leader.ask(Ask::Members(MembersAsk::List)).await else {
        panic!("the leader lists no members");
    };
    let members = members.into_iter();
    members.map(|member| (member.name, member.error)).collect()
}

#[tokio::test(start_paused = true)]
async fn write_takes_the_short_way_that_fits_the_voter() {
    let [leader, follower, _third] = Voter::network(&new_net()).await;
    let (command, deadline) = (set(place(1), 1).encode(), Instant::now() + LONG);
    for (voter, ways) in [(&leader, [true, false]), (&follower, [false, true])] {
        let here = voter.server.write_here(Payload(command.clone())).await;
        let there = voter.server.write_at_leader(&command, deadline).await;
        assert_eq!([here.is_some(), there.is_some()], ways);
    }
}

#[tokio::test(start_paused = true)]
async fn short_way_is_closed_while_the_disk_of_the_leader_is_behind() {
    let [leader] = Voter::network(&new_net()).await;
    let write = |key, bytes| {
        let command = Payload(set(place(key), bytes).encode());
        timeout(ATTEMPT / 10, leader.server.write_here(command))
    };
    leader.disk.hold_syncs();
    // The first one goes to the disk, and the others wait for it.
    for (key, bytes) in [(1, 1), (2, 600_000), (3, 600_000)] {
        assert!(write(key, bytes).await.is_err());
    }
    assert_eq!(write(4, 1).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn what_was_committed_is_in_the_read_index_and_in_memory() {
    let [leader] = Voter::network(&new_net()).await;
    let written = leader.ask(Ask::Commit(set(place(1), 1).encode())).await;
    let Response::Committed { reply, .. } = written else {
        panic!("{written:?}");
    };
    let standing = leader.server.standing_in_memory(&place(1)).unwrap();
    assert_eq!(standing.unwrap().record, reply.record);
    let index = leader.ask(Ask::ReadIndex).await;
    assert_eq!(index, Response::ReadIndex(reply.version));
}

#[tokio::test(start_paused = true)]
async fn new_step_is_logged_in_its_old_form_until_the_level_is_raised() {
    let [voter] = Voter::network(&new_net()).await;
    let command = |step| Command {
        group: GroupId::of_tasks("tasks"),
        op: Op::Task(TaskCommand {
            task: "t".into(),
            id: ClaimId([1; 16]),
            by: "host".into(),
            seen: Version::ZERO,
            at_ms: 0,
            step,
        }),
    };
    let release = command(TaskStep::Release(Outcome::SUCCESS));
    let logged = async || {
        let reply = leader_of(&voter).write(release.clone()).await.unwrap();
        let entries = voter.log.read(reply.version.as_u64(), u64::MAX, usize::MAX);
        Command::decode(&entries.unwrap()[0].payload).unwrap()
    };
    assert_eq!(logged().await, command(TaskStep::Finish(Outcome::SUCCESS)));
    voter.ask(Ask::Members(MembersAsk::RaiseLevel)).await;
    assert_eq!(logged().await, release);
}

#[tokio::test(start_paused = true)]
async fn step_without_an_old_form_is_refused_until_the_level_is_raised() {
    let [voter] = Voter::network(&new_net()).await;
    let update = Command {
        group: GroupId::of_tasks("tasks"),
        op: Op::Task(TaskCommand {
            task: "t".into(),
            id: ClaimId([1; 16]),
            by: "host".into(),
            seen: Version::ZERO,
            at_ms: 0,
            step: TaskStep::Update(None, Default::default()),
        }),
    };
    let refused = voter.ask(Ask::Commit(update.encode())).await;
    assert!(matches!(refused, Response::Refused { .. }), "{refused:?}");
    voter.ask(Ask::Members(MembersAsk::RaiseLevel)).await;
    let taken = voter.ask(Ask::Commit(update.encode())).await;
    assert!(matches!(taken, Response::Committed { .. }), "{taken:?}");
}

#[tokio::test(start_paused = true)]
async fn level_that_is_reached_is_not_logged_again() {
    let [leader] = Voter::network(&new_net()).await;
    let raise = || leader.ask(Ask::Members(MembersAsk::RaiseLevel));
    let raised = raise().await;
    let last = leader.log.last();
    assert_eq!(raise().await, raised);
    assert_eq!(leader.log.last(), last);
}

#[tokio::test(start_paused = true)]
async fn new_network_asks_for_its_level_again_only_while_a_voter_is_missing() {
    let (voter, leader) = Voter::led_by_played(&new_net(), LEVEL).await;
    let levels = |of_c| {
        let members = vec![("b".into(), Some(LEVEL)), ("c".into(), of_c)];
        Response::Levels(Levels {
            network: FIRST,
            members,
        })
    };
    for (answer, asks_again) in [
        (levels(Some(FIRST)), false),
        (Response::refused("an older release"), false),
        (levels(None), true),
    ] {
        leader.answers(answer);
        members::begin_level(voter.server.clone()).await;
        assert_eq!(leader.asked().len() > 1, asks_again);
    }
}

/// The clock of the last leader may have been behind, and that of this one may be ahead.
#[tokio::test(start_paused = true)]
async fn pause_runs_by_the_clock_only_beyond_the_errors_of_two_clocks() {
    let [voter] = Voter::network(&new_net()).await;
    let leader = leader_of(&voter);
    until("it knows the time", || leader.now_ms().is_ok()).await;
    let rest = |ago_ms: u64| {
        let ended_ms = leader.now_ms().unwrap() - ago_ms;
        let rest = leader.rest_of_pause(Duration::from_secs(10), Duration::ZERO, ended_ms);
        rest.unwrap().map(|rest| rest.as_secs())
    };
    let rests = [0, 4_000, 10_000].map(|ms| rest(2 * WRONG_MS + ms));
    assert_eq!(rests, [Some(10), Some(6), None]);
}

#[tokio::test(start_paused = true)]
async fn leader_makes_way_for_a_leader_of_a_later_term() {
    let [old, b, c] = Voter::network(&new_net()).await;
    let term = leader_of(&old).term();
    assert!(old.server.clone().make_way().await);
    let new = [b, c].into_iter().find(|voter| voter.raft.leads()).unwrap();
    assert!(leader_of(&new).term() > term);
}

#[tokio::test(start_paused = true)]
async fn leader_without_a_successor_makes_way_only_if_it_is_the_only_voter() {
    let [alone] = Voter::network(&new_net()).await;
    assert!(alone.server.clone().make_way().await);
    let [leader, b, c] = Voter::network(&new_net()).await;
    for voter in [b, c] {
        voter.server.links.close("it stops").await;
    }
    until("both are gone", || leader.server.links.peers().is_empty()).await;
    assert!(!leader.server.clone().make_way().await);
}

#[tokio::test(start_paused = true)]
async fn killed_voter_is_listed_as_silent_while_it_is_still_linked() {
    let net = new_net();
    let [leader, _b, _c] = Voter::network(&net).await;
    net.kill(addr_of('c'));
    let errors = listed(&leader).await.into_iter().map(|(_, error)| error);
    let silent = Some("it does not answer".into());
    assert_eq!(errors.collect::<Vec<_>>(), [None, None, silent]);
}

/// It has been removed, and does not know it yet.
#[tokio::test(start_paused = true)]
async fn former_member_is_not_listed_as_a_guest() {
    let net = new_net();
    let [leader] = Voter::network(&net).await;
    let _former = voter_links(&net, 'b', "ab", LEVEL);
    leader.until_linked('b').await;
    assert_eq!(listed(&leader).await, [("a".into(), None)]);
}
