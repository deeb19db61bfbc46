//! Changes of the voters while machines fail.

use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::super::{MemberRole, MembersError, MembersRefused, Network, NetworkError};
use super::machines::{Machines, addr_of, raft};
use crate::engine::raft::RaftStatus;
use crate::engine::storage::SimDisk;
use crate::once::Once;
use crate::task::{State, Tasks};

fn refused(why: MembersRefused) -> Result<(), MembersError> {
    Err(MembersError::Refused(why))
}

/// Schedule 1: a voter that was the whole network once comes back with an empty disk.
#[tokio::test(start_paused = true)]
async fn a_network_of_one_grows_only_when_an_empty_disk_could_not_lead_it_alone() {
    let mut machines = Machines::voters(1, "a").await;
    machines.write('a', "first", 1).await;
    machines.start('b', "abc").await;
    machines.start('c', "abc").await;
    let alone = MembersRefused::SingleVoter { name: "a".into() };
    assert_eq!(machines.change("abc").await, refused(alone));

    machines.kill('a');
    machines.start('a', "abc").await;
    machines.ready('a').await;
    machines.change("abc").await.unwrap();
    machines.ready('b').await;
    assert_eq!(machines.write('b', "first", 2).await, 1);

    machines.lose_disk('a');
    let empty = machines.start('a', "abc").await;
    sleep(Duration::from_secs(5)).await;
    assert!(raft(&empty).is_none(), "it takes part");
    let reason = empty.status().waiting_for;
    assert!(reason.contains("once members replace a"), "{reason}");
    assert_eq!(machines.write('c', "first", 3).await, 1);
}

/// The only voter of a network, which may grow, and a copy of its disk.
pub(super) async fn one_voter_and_two_guests() -> (Machines, SimDisk) {
    let mut machines = Machines::voters(1, "a").await;
    machines.kill('a');
    for name in "abc".chars() {
        machines.start(name, "abc").await;
    }
    machines.ready('a').await;
    let copy = machines.disks[&'a'].copy();
    (machines, copy)
}

/// It needs nobody's vote, and would decide everything a second time.
#[tokio::test(start_paused = true)]
async fn old_disk_of_a_network_of_one_does_not_lead_beside_the_network_that_has_grown() {
    let (mut machines, copy) = one_voter_and_two_guests().await;
    machines.change("abc").await.unwrap();
    machines.ready('b').await;
    for value in 0..20 {
        machines.write('b', &value.to_string(), value).await;
    }
    sleep(Duration::from_secs(2)).await;
    machines.kill('a');
    machines.disks.insert('a', copy);
    // With a few records of each start, the disk would seem to be newer.
    for _ in 0..30 {
        let restored = machines.start('a', "abc").await;
        let cell = Once::<u64>::writer(&restored, "0");
        let written = timeout(Duration::from_secs(20), cell.write(7)).await;
        assert!(written.unwrap().is_err());
        let failure = restored.status().failure.unwrap();
        assert!(failure.contains("put back from a copy"), "{failure}");
        machines.kill('a');
    }
    assert_eq!(machines.write('c', "0", 9).await, 0);
}

/// They have no part in the network, and know nothing that this disk lacks.
#[tokio::test(start_paused = true)]
async fn old_disk_of_a_network_of_one_leads_while_guests_wait() {
    let (mut machines, copy) = one_voter_and_two_guests().await;
    for value in 0..20 {
        machines.write('a', &value.to_string(), value).await;
    }
    sleep(Duration::from_secs(5)).await;
    machines.kill('a');
    machines.disks.insert('a', copy);
    machines.start('a', "abc").await;
    machines.ready('a').await;
    assert_eq!(machines.write('a', "0", 7).await, 7);
}

/// Nobody could tell it meanwhile that they live.
#[tokio::test(start_paused = true)]
async fn leader_that_was_alone_does_not_call_a_running_task_abandoned() {
    let mut machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let node = machines.nodes[&leader].clone();
    let task = Tasks::new(&node, "test").task("long");
    let running = task.clone();
    tokio::spawn(async move { running.run(|_| pending::<Result<(), String>>()).await });
    sleep(Duration::from_secs(5)).await;
    assert_eq!(task.status().await.unwrap().unwrap().state, State::Running);
    let term = node.status().term;
    let others: Vec<_> = "abc".chars().filter(|name| *name != leader).collect();
    others.iter().for_each(|name| machines.kill(*name));
    // The others lack an entry, so that none of them can lead with the vote of this one.
    let cell = Once::<u64>::writer(&node, "cell");
    assert!(cell.write(1).await.is_err());
    sleep(Duration::from_secs(30)).await;
    machines.start(others[0], "abc").await;
    let status = loop {
        match task.status().await {
            Ok(status) => break status.unwrap(),
            Err(_) => sleep(Duration::from_millis(1)).await,
        }
    };
    assert_eq!(status.state, State::Running);
    assert_eq!(node.status().term, term, "another leader would count anew");
}

/// Schedule 2: an empty disk under an old name gives no vote.
#[tokio::test(start_paused = true)]
async fn an_empty_disk_does_not_elect_a_voter_that_lacks_decisions() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.net.isolate(addr_of('c'));
    sleep(Duration::from_secs(1)).await;
    machines.write('a', "cell", 1).await;
    machines.lose_disk('b');
    machines.net.heal_all();
    machines.net.isolate(addr_of('a'));
    machines.start('b', "abc").await;
    sleep(Duration::from_secs(20)).await;
    let c = &machines.nodes[&'c'];
    assert!(!raft(c).unwrap().leads());
    let cell = Once::<u64>::writer(c, "cell");
    assert!(cell.write(2).await.is_err());
    machines.net.heal_all();
    machines.ready('c').await;
    assert_eq!(machines.write('c', "cell", 3).await, 1);
}

/// Schedule 4: the log that the new voter lacks is purged while it gets the state.
#[tokio::test(start_paused = true)]
async fn a_new_voter_catches_up_while_writes_go_on() {
    let mut machines = Machines::voters(1, "abc").await;
    let node = machines.nodes[&machines.leader().await].clone();
    let write = async |n: u32| {
        let cell = Once::<String>::writer(&node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    };
    for n in 0..80 {
        write(n).await;
    }
    let term = node.status().term;
    // A value takes 20 ms, and so does a page of the state.
    machines.net.set_bytes_per_ms(50_000);
    machines.start('d', "abcde").await;
    let mut written = 80;
    let write_on = async {
        loop {
            write(written).await;
            written += 1;
            sleep(Duration::from_millis(20)).await;
        }
    };
    let changed = tokio::select! {
        changed = machines.change("abd") => changed,
        () = write_on => panic!("writes end"),
    };
    assert_eq!(changed, Ok(()));
    assert!(written > 100, "{written}");
    assert_eq!(node.status().term, term, "heartbeats were held up");
    machines.ready('d').await;
}

#[tokio::test(start_paused = true)]
async fn a_change_goes_on_when_a_new_voter_restarts_while_it_catches_up() {
    let mut machines = Machines::voters(1, "abc").await;
    let name = machines.leader().await;
    let out = if name == 'a' { 'b' } else { 'a' };
    let leader = machines.nodes[&name].clone();
    for n in 0..60 {
        let cell = Once::<String>::writer(&leader, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    }
    // A value takes half a second, and three are under way at a time: all of them take 10 s.
    machines.net.set_bytes_per_ms(2_000);
    machines.start('d', "abcde").await;
    let voters = "abcd".chars().filter(move |name| *name != out);
    let voters = voters.map(|name| (name, addr_of(name).to_string()));
    let changing = tokio::spawn(async move { leader.set_voters(voters).await.map(drop) });
    sleep(Duration::from_secs(6)).await;
    machines.kill('d');
    // The leader notices it after 1.5 s.
    sleep(Duration::from_secs(4)).await;
    machines.start('d', "abcde").await;
    let changed = timeout(Duration::from_secs(60), changing).await;
    assert_eq!(changed.unwrap().unwrap(), Ok(()));
}

/// Schedule 6: openraft promotes learners that never answered.
#[tokio::test(start_paused = true)]
async fn a_voter_that_does_not_run_is_not_added() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.start('d', "abcde").await;
    machines.start('e', "abcde").await;
    machines.kill('e');
    sleep(Duration::from_secs(30)).await;
    match machines.change("abcde").await {
        Err(MembersError::Refused(MembersRefused::NoAnswer { voters })) => {
            assert_eq!((voters.len(), &*voters[0].0), (1, "e"), "{voters:?}");
        }
        other => panic!("{other:?}"),
    }
    let leader = &machines.nodes[&machines.leader().await];
    let members = raft(leader).unwrap().status().borrow().members.clone();
    assert_eq!(members.nodes.len(), 3, "{members:?}");
}

/// Schedule 7: the new voter dies while it takes the place of one that is down.
#[tokio::test(start_paused = true)]
async fn writes_go_on_when_a_new_voter_dies_during_the_change() {
    for is_half_done in [false, true] {
        let mut machines = Machines::voters(1, "abc").await;
        machines
            .net
            .set_delay(Duration::from_millis(1), Duration::from_millis(20));
        machines.kill('c');
        machines.start('d', "abcde").await;
        let leader = machines.leader().await;
        let mut status = raft(&machines.nodes[&leader]).unwrap().status();
        let is_there = |status: &RaftStatus| {
            if is_half_done {
                status.members.voters.len() == 2
            } else {
                // `d` is a learner.
                status.members.nodes.len() == 4
            }
        };
        tokio::select! {
            biased;
            heard = status.wait_for(is_there) => drop(heard.unwrap()),
            changed = machines.change("abd") => panic!("{changed:?}"),
        }
        machines.kill('d');
        assert_eq!(machines.write('a', "cell", 7).await, 7);
    }
}

/// With `c` down, two lost voters of five would stop the network.
#[tokio::test(start_paused = true)]
async fn a_network_with_a_silent_voter_does_not_come_to_depend_on_new_ones() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.start('d', "abcde").await;
    machines.start('e', "abcde").await;
    machines.kill('c');
    sleep(Duration::from_secs(5)).await;
    let few = MembersRefused::NoMajority;
    assert_eq!(machines.change("abcde").await, refused(few));
    machines.start('c', "abc").await;
    machines.ready('c').await;
    sleep(Duration::from_secs(5)).await;
    machines.change("abcde").await.unwrap();
    machines.ready('e').await;
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_finishes_a_change_that_its_leader_began() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.start('d', "abcde").await;
    let delay = Duration::from_millis(20);
    machines.net.set_delay(delay, delay);
    let leader = machines.leader().await;
    let out = "abc".chars().find(|name| *name != leader).unwrap();
    let voters = "abcd".replace(out, "");
    let status = |name: char| raft(&machines.nodes[&name]).unwrap().status();
    let is_half_done = |status: &RaftStatus| status.members.voters.len() == 2;
    let mut half_done = status(out);
    tokio::select! {
        changed = machines.change(&voters) => panic!("{changed:?}"),
        heard = half_done.wait_for(is_half_done) => drop(heard.unwrap()),
    }
    machines.kill(leader);
    let next = machines.leader().await;
    let mut status = raft(&machines.nodes[&next]).unwrap().status();
    let finished = status.wait_for(|status| !is_half_done(status));
    let finished = timeout(Duration::from_secs(10), finished).await;
    let members = finished.unwrap().unwrap().members.clone();
    assert_eq!(members.nodes.len(), 3, "{members:?}");
    assert_eq!(machines.write('d', "cell", 7).await, 7);
}

fn names(node: &Network) -> String {
    let voters = node.status().voters;
    voters.iter().map(|voter| &*voter.name).collect()
}

/// 1 -> 3 -> 5 -> 3 -> 1, and the leader is among those that go.
#[tokio::test(start_paused = true)]
async fn a_network_grows_and_shrinks_while_writes_go_on() {
    for seed in 0..4 {
        let mut machines = Machines::voters(seed, "a").await;
        machines.kill('a');
        machines.start('a', "abcde").await;
        machines.ready('a').await;
        let ticket = machines.nodes[&'a'].ticket();
        let observer = Network::join_simulated(ticket, &machines.net);
        let observer = observer.await.unwrap();
        let writer = observer.clone();
        let write_on = tokio::spawn(async move {
            for n in 0.. {
                let cell = Once::<u64>::writer(&writer, n.to_string());
                cell.write(n).await.unwrap();
                sleep(Duration::from_millis(5)).await;
            }
        });
        for name in "bcde".chars() {
            machines.start(name, "abcde").await;
        }
        for voters in ["abc", "abcde", "cde", "e"] {
            machines.change(voters).await.unwrap();
            let is_known = async {
                while names(&observer) != voters {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            let known = timeout(Duration::from_secs(5), is_known).await;
            assert!(known.is_ok(), "{voters}: {:#?}", observer.status());
            let removed = machines.nodes.keys().copied();
            let removed: Vec<_> = removed.filter(|name| !voters.contains(*name)).collect();
            for name in removed {
                let node = machines.nodes[&name].clone();
                // Those that were not added yet wait on.
                if node.status().term > 0 {
                    let down = timeout(Duration::from_secs(5), node.down().cancelled()).await;
                    assert!(down.is_ok(), "{name} of {voters}: {:#?}", node.status());
                    assert!(node.status().removed);
                    machines.kill(name);
                }
            }
        }
        assert!(
            !write_on.is_finished(),
            "a write failed: {:?}",
            write_on.await
        );
        write_on.abort();
        // A ticket of today leads to voters that the first one did not name.
        let late = Network::join_simulated(observer.ticket(), &machines.net);
        assert!(late.await.unwrap().ready().await);

        let error = machines.try_start('a', "abcde").await.unwrap_err();
        assert!(matches!(error, NetworkError::Removed { .. }), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_with_a_lost_disk_is_replaced_and_its_old_disk_is_refused() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.write('a', "cell", 7).await;
    let replace = async |machines: &Machines| {
        let a = &machines.nodes[&'a'];
        a.replace_voter("c").await.map(drop)
    };
    // It is up: there is nothing to do.
    assert_eq!(replace(&machines).await, Ok(()));
    machines.kill('c');
    let name = || "c".to_owned();
    let missing = MembersRefused::NoNewDisk { name: name() };
    assert_eq!(replace(&machines).await, refused(missing));

    let old = machines.disks.remove(&'c').unwrap();
    let empty = machines.start('c', "abc").await;
    sleep(Duration::from_secs(3)).await;
    let status = empty.status();
    assert!(!status.is_connected);
    for text in [&status.waiting_for, &status.reason()] {
        assert!(text.contains("once members replace c"), "{text}");
    }
    let members = machines.nodes[&'b'].members().await.unwrap();
    let trouble = members[2].error.as_ref().unwrap();
    assert!(trouble.contains("once members replace c"), "{trouble}");

    assert_eq!(replace(&machines).await, Ok(()));
    machines.ready('c').await;
    let members = machines.nodes[&'b'].members().await.unwrap();
    let ids: Vec<_> = members.iter().map(|member| member.node_id).collect();
    assert_eq!((ids.len(), ids[2]), (3, empty.node_id()), "{members:#?}");
    // A lost answer: the same is asked again.
    assert_eq!(replace(&machines).await, Ok(()));
    assert_eq!(machines.write('c', "cell", 8).await, 7);

    machines.kill('c');
    let new = machines.disks.insert('c', old).unwrap();
    let back = machines.start('c', "abc").await;
    let down = timeout(Duration::from_secs(5), back.down().cancelled()).await;
    assert!(down.is_ok(), "{:#?}", back.status());
    assert!(back.status().removed);
    machines.kill('c');
    machines.disks.insert('c', new);
    machines.start('c', "abc").await;
    machines.ready('c').await;
}

/// A volume that was not mounted for one start.
#[tokio::test(start_paused = true)]
async fn an_old_disk_that_comes_back_votes_again() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.write('a', "cell", 7).await;
    machines.kill('c');
    let own = machines.disks.remove(&'c').unwrap();
    machines.start('c', "abc").await;
    sleep(Duration::from_secs(60)).await;
    machines.kill('c');
    machines.disks.insert('c', own);
    machines.start('c', "abc").await;
    machines.ready('c').await;
    machines.kill('b');
    assert_eq!(machines.write('c', "cell", 8).await, 7);
}

#[tokio::test(start_paused = true)]
async fn two_disks_under_one_name_are_not_swapped_while_both_run() {
    let mut machines = Machines::voters(1, "abc").await;
    let old = machines.nodes.remove(&'c').unwrap();
    let disk = machines.disks.remove(&'c').unwrap();
    // On another machine, that is: with an address of its own.
    let listed = "abc".chars().map(|name| (name, addr_of(name).to_string()));
    let other = Network::builder("test")
        .voters(listed)
        .name("c")
        .bind(addr_of('x'))
        .secret("a secret of the tests")
        .in_memory()
        .simulated(&machines.net);
    let _other = other.start().await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let changed = machines.nodes[&'a'].replace_voter("c").await.map(drop);
    let name = "c".into();
    assert_eq!(changed, refused(MembersRefused::OldDiskRuns { name }));
    drop((old, disk));
}

#[tokio::test(start_paused = true)]
async fn the_network_learns_the_new_address_of_a_voter() {
    let mut machines = Machines::voters(1, "abc").await;
    let observer = Network::join_simulated(machines.nodes[&'a'].ticket(), &machines.net);
    let observer = observer.await.unwrap();
    machines.kill('c');
    let disk = machines.disks[&'c'].clone();
    let new = addr_of('x').to_string();
    let addr = |name: char| match name {
        'c' => new.clone(),
        name => addr_of(name).to_string(),
    };
    let moved = Network::builder("test")
        .voters("abc".chars().map(|name| (name, addr(name))))
        .name("c")
        .secret("a secret of the tests")
        .on_disk(&disk)
        .simulated(&machines.net);
    let moved = moved.start().await.unwrap();
    assert!(moved.ready().await);
    for node in [&machines.nodes[&'a'], &machines.nodes[&'b'], &observer] {
        let is_known = async {
            while node.status().voters[2].addr != new {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let known = timeout(Duration::from_secs(5), is_known).await;
        assert!(known.is_ok(), "{:#?}", node.status());
    }
    let members = observer.members().await.unwrap();
    assert!(members.iter().all(|member| member.error.is_none()));
    let leaders = members.iter().filter(|one| one.role == MemberRole::Leader);
    assert_eq!(leaders.count(), 1, "{members:#?}");
}
