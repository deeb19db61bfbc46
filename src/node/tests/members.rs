//! Tests of membership changes under failures.

use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::super::{AdminError, MemberRole, MembersRefused, Network, NetworkError};
use super::machines::{SimCluster, addr_of, raft, settings};
use crate::engine::raft::RaftStatus;
use crate::engine::storage::SimDisk;
use crate::once::Once;
use crate::task::{State, Tasks};

fn refused(refusal: MembersRefused) -> Result<(), AdminError> {
    Err(AdminError::Members(refusal))
}

/// Schedule 1: a voter that was once the whole cluster returns with an empty disk.
#[tokio::test(start_paused = true)]
async fn sole_voter_must_list_others_before_cluster_grows() {
    let mut cluster = SimCluster::voters(1, "a").await;
    cluster.write('a', "first", 1).await;
    cluster.start('b', "abc").await;
    cluster.start('c', "abc").await;
    let single_voter = MembersRefused::SingleVoter { name: "a".into() };
    assert_eq!(cluster.set_voters("abc").await, refused(single_voter));

    cluster.kill('a');
    cluster.start('a', "abc").await;
    cluster.ready('a').await;
    cluster.set_voters("abc").await.unwrap();
    cluster.ready('b').await;
    assert_eq!(cluster.write('b', "first", 2).await, 1);

    cluster.lose_disk('a');
    let empty = cluster.start('a', "abc").await;
    sleep(Duration::from_secs(5)).await;
    assert!(raft(&empty).is_none(), "the empty voter started Raft");
    let reason = empty.status().waiting_for;
    assert!(reason.contains("once members replace a"), "{reason}");
    assert_eq!(cluster.write('c', "first", 3).await, 1);
}

/// Starts a sole voter and two unjoined voters. Also returns a copy of the sole voter's disk.
pub(super) async fn one_voter_and_two_unjoined() -> (SimCluster, SimDisk) {
    let mut cluster = SimCluster::voters(1, "a").await;
    cluster.kill('a');
    for name in "abc".chars() {
        cluster.start(name, "abc").await;
    }
    cluster.ready('a').await;
    let copy = cluster.disks[&'a'].copy();
    (cluster, copy)
}

/// No heartbeat could reach the leader while it had no quorum.
#[tokio::test(start_paused = true)]
async fn quorum_outage_does_not_abandon_running_task() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let node = cluster.nodes[&leader].clone();
    let task = Tasks::new(&node, "test").task("long");
    let running = task.clone();
    tokio::spawn(async move { running.run(|_| pending::<Result<(), String>>()).await });
    sleep(Duration::from_secs(5)).await;
    assert_eq!(task.status().await.unwrap().unwrap().state, State::Running);
    let term = node.status().term;
    let others: Vec<_> = "abc".chars().filter(|name| *name != leader).collect();
    others.iter().for_each(|name| cluster.kill(*name));
    // Append an entry that the others lack, so that neither can win this voter's vote.
    let cell = Once::<u64>::writer(&node, "cell");
    assert!(cell.write(1).await.is_err());
    sleep(Duration::from_secs(30)).await;
    cluster.start(others[0], "abc").await;
    let status = loop {
        match task.status().await {
            Ok(status) => break status.unwrap(),
            Err(_) => sleep(Duration::from_millis(1)).await,
        }
    };
    assert_eq!(status.state, State::Running);
    assert_eq!(
        node.status().term,
        term,
        "a new leader would restart the timers"
    );
}

/// Schedule 2: an empty disk under an existing name must not vote.
#[tokio::test(start_paused = true)]
async fn empty_disk_does_not_elect_stale_voter() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.net.isolate(addr_of('c'));
    sleep(Duration::from_secs(1)).await;
    cluster.write('a', "cell", 1).await;
    cluster.lose_disk('b');
    cluster.net.heal_all();
    cluster.net.isolate(addr_of('a'));
    cluster.start('b', "abc").await;
    sleep(Duration::from_secs(20)).await;
    let c = &cluster.nodes[&'c'];
    assert!(!raft(c).unwrap().is_leader());
    let cell = Once::<u64>::writer(c, "cell");
    assert!(cell.write(2).await.is_err());
    cluster.net.heal_all();
    cluster.ready('c').await;
    assert_eq!(cluster.write('c', "cell", 3).await, 1);
}

/// Schedule 4: the log that the new voter needs is purged while it receives the snapshot.
#[tokio::test(start_paused = true)]
async fn new_voter_catches_up_under_load() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let node = cluster.nodes[&cluster.leader().await].clone();
    let write = async |n: u32| {
        let cell = Once::<String>::writer(&node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    };
    for n in 0..80 {
        write(n).await;
    }
    let term = node.status().term;
    // A value takes 20 ms to send, as does a snapshot page.
    cluster.net.set_bytes_per_ms(50_000);
    cluster.start('d', "abcde").await;
    let mut write_count = 80;
    let writer = async {
        loop {
            write(write_count).await;
            write_count += 1;
            sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::select! {
        result = cluster.set_voters("abd") => result,
        () = writer => panic!("the writer stopped"),
    };
    assert_eq!(result, Ok(()));
    assert!(write_count > 100, "{write_count}");
    assert_eq!(node.status().term, term, "heartbeats were delayed");
    cluster.ready('d').await;
}

#[tokio::test(start_paused = true)]
async fn change_survives_restart_of_new_voter_during_catch_up() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let name = cluster.leader().await;
    let leaving = if name == 'a' { 'b' } else { 'a' };
    let leader = cluster.nodes[&name].clone();
    for n in 0..60 {
        let cell = Once::<String>::writer(&leader, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    }
    // A value takes half a second and three are in flight at a time, so the transfer takes 10 s.
    cluster.net.set_bytes_per_ms(2_000);
    cluster.start('d', "abcde").await;
    let voters = "abcd".chars().filter(move |name| *name != leaving);
    let voters = voters.map(|name| (name, addr_of(name).to_string()));
    let changing = tokio::spawn(async move { leader.set_voters(voters).await.map(drop) });
    sleep(Duration::from_secs(6)).await;
    cluster.kill('d');
    // The leader detects the failure after 1.5 s.
    sleep(Duration::from_secs(4)).await;
    cluster.start('d', "abcde").await;
    let result = timeout(Duration::from_secs(60), changing).await;
    assert_eq!(result.unwrap().unwrap(), Ok(()));
}

/// Schedule 6: openraft would promote a learner that has never responded.
#[tokio::test(start_paused = true)]
async fn unresponsive_voter_is_not_added() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.start('d', "abcde").await;
    cluster.start('e', "abcde").await;
    cluster.kill('e');
    sleep(Duration::from_secs(30)).await;
    match cluster.set_voters("abcde").await {
        Err(AdminError::Members(MembersRefused::NoAnswer { voters })) => {
            assert_eq!((voters.len(), &*voters[0].0), (1, "e"), "{voters:?}");
        }
        other => panic!("{other:?}"),
    }
    let leader = &cluster.nodes[&cluster.leader().await];
    let members = raft(leader).unwrap().status().borrow().members.clone();
    assert_eq!(members.nodes.len(), 3, "{members:?}");
}

/// Schedule 7: the new voter dies while replacing one that is down.
#[tokio::test(start_paused = true)]
async fn writes_continue_when_new_voter_dies_during_change() {
    for is_joint in [false, true] {
        let mut cluster = SimCluster::voters(1, "abc").await;
        cluster
            .net
            .set_delay(Duration::from_millis(1), Duration::from_millis(20));
        cluster.kill('c');
        cluster.start('d', "abcde").await;
        let leader = cluster.leader().await;
        let mut status = raft(&cluster.nodes[&leader]).unwrap().status();
        let has_reached_phase = |status: &RaftStatus| {
            if is_joint {
                status.members.voters.len() == 2
            } else {
                // `d` is a learner.
                status.members.nodes.len() == 4
            }
        };
        tokio::select! {
            biased;
            result = status.wait_for(has_reached_phase) => drop(result.unwrap()),
            result = cluster.set_voters("abd") => panic!("{result:?}"),
        }
        cluster.kill('d');
        assert_eq!(cluster.write('a', "cell", 7).await, 7);
    }
}

/// With `c` down, losing the two new voters would cost the cluster its quorum.
#[tokio::test(start_paused = true)]
async fn cluster_with_unresponsive_voter_refuses_to_depend_on_new_voters() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.start('d', "abcde").await;
    cluster.start('e', "abcde").await;
    cluster.kill('c');
    sleep(Duration::from_secs(5)).await;
    let no_quorum = MembersRefused::NoMajority;
    assert_eq!(cluster.set_voters("abcde").await, refused(no_quorum));
    cluster.start('c', "abc").await;
    cluster.ready('c').await;
    sleep(Duration::from_secs(5)).await;
    cluster.set_voters("abcde").await.unwrap();
    cluster.ready('e').await;
}

#[tokio::test(start_paused = true)]
async fn next_leader_completes_joint_consensus() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.start('d', "abcde").await;
    let delay = Duration::from_millis(20);
    cluster.net.set_delay(delay, delay);
    let leader = cluster.leader().await;
    let leaving = "abc".chars().find(|name| *name != leader).unwrap();
    let voters = "abcd".replace(leaving, "");
    let status = |name: char| raft(&cluster.nodes[&name]).unwrap().status();
    let is_joint = |status: &RaftStatus| status.members.voters.len() == 2;
    let mut status_rx = status(leaving);
    tokio::select! {
        result = cluster.set_voters(&voters) => panic!("{result:?}"),
        result = status_rx.wait_for(is_joint) => drop(result.unwrap()),
    }
    cluster.kill(leader);
    let next = cluster.leader().await;
    let mut status = raft(&cluster.nodes[&next]).unwrap().status();
    let finished = status.wait_for(|status| !is_joint(status));
    let finished = timeout(Duration::from_secs(10), finished).await;
    let members = finished.unwrap().unwrap().members.clone();
    assert_eq!(members.nodes.len(), 3, "{members:?}");
    assert_eq!(cluster.write('d', "cell", 7).await, 7);
}

fn names(node: &Network) -> String {
    let voters = node.status().voters;
    voters.iter().map(|voter| &*voter.name).collect()
}

/// Goes through 1, 3, 5, 3 and 1 voters, removing the leader along the way.
#[tokio::test(start_paused = true)]
async fn cluster_grows_and_shrinks_under_load() {
    for seed in 0..4 {
        let mut cluster = SimCluster::voters(seed, "a").await;
        cluster.kill('a');
        cluster.start('a', "abcde").await;
        cluster.ready('a').await;
        let ticket = cluster.nodes[&'a'].ticket();
        let observer = Network::join_simulated(ticket, &cluster.net);
        let observer = observer.await.unwrap();
        let client = observer.clone();
        let writer = tokio::spawn(async move {
            for n in 0..=u64::MAX {
                let cell = Once::<u64>::writer(&client, n.to_string());
                cell.write(n).await.unwrap();
                sleep(Duration::from_millis(5)).await;
            }
        });
        for name in "bcde".chars() {
            cluster.start(name, "abcde").await;
        }
        for voters in ["abc", "abcde", "cde", "e"] {
            cluster.set_voters(voters).await.unwrap();
            let converged = async {
                while names(&observer) != voters {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            let result = timeout(Duration::from_secs(5), converged).await;
            assert!(result.is_ok(), "{voters}: {:#?}", observer.status());
            let removed = cluster.nodes.keys().copied();
            let removed: Vec<_> = removed.filter(|name| !voters.contains(*name)).collect();
            for name in removed {
                let node = cluster.nodes[&name].clone();
                // Voters that have not been added yet keep waiting.
                if node.status().term > 0 {
                    let stopped =
                        timeout(Duration::from_secs(5), node.stop_token().cancelled()).await;
                    assert!(stopped.is_ok(), "{name} of {voters}: {:#?}", node.status());
                    assert!(node.status().removed);
                    cluster.kill(name);
                }
            }
        }
        assert!(!writer.is_finished(), "a write failed: {:?}", writer.await);
        writer.abort();
        // A current ticket names voters that the original did not.
        let late = Network::join_simulated(observer.ticket(), &cluster.net);
        assert!(late.await.unwrap().ready().await);

        let error = cluster.try_start('a', "abcde").await.unwrap_err();
        assert!(matches!(error, NetworkError::Removed { .. }), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn voter_with_lost_disk_is_replaced_and_old_disk_is_refused() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('a', "cell", 7).await;
    let replace = async |cluster: &SimCluster| {
        let a = &cluster.nodes[&'a'];
        a.replace_voter("c").await.map(drop)
    };
    // Replacing a healthy voter is a no-op.
    assert_eq!(replace(&cluster).await, Ok(()));
    cluster.kill('c');
    let name = || "c".to_owned();
    let missing = MembersRefused::NoNewDisk { name: name() };
    assert_eq!(replace(&cluster).await, refused(missing));

    let old_disk = cluster.disks.remove(&'c').unwrap();
    let empty = cluster.start('c', "abc").await;
    sleep(Duration::from_secs(3)).await;
    let status = empty.status();
    assert!(!status.is_connected);
    for text in [&status.waiting_for, &empty.diagnose().reason()] {
        assert!(text.contains("once members replace c"), "{text}");
    }
    let members = cluster.nodes[&'b'].members().await.unwrap();
    let error = members[2].error.as_ref().unwrap();
    assert!(error.contains("once members replace c"), "{error}");

    assert_eq!(replace(&cluster).await, Ok(()));
    cluster.ready('c').await;
    let members = cluster.nodes[&'b'].members().await.unwrap();
    let ids: Vec<_> = members.iter().map(|member| member.node_id).collect();
    assert_eq!((ids.len(), ids[2]), (3, empty.node_id()), "{members:#?}");
    // Retrying, as after a lost response, is idempotent.
    assert_eq!(replace(&cluster).await, Ok(()));
    assert_eq!(cluster.write('c', "cell", 8).await, 7);

    cluster.kill('c');
    let new_disk = cluster.disks.insert('c', old_disk).unwrap();
    let returned = cluster.start('c', "abc").await;
    let stopped = timeout(Duration::from_secs(5), returned.stop_token().cancelled()).await;
    assert!(stopped.is_ok(), "{:#?}", returned.status());
    assert!(returned.status().removed);
    cluster.kill('c');
    cluster.disks.insert('c', new_disk);
    cluster.start('c', "abc").await;
    cluster.ready('c').await;
}

/// Models a volume that was not mounted for one start.
#[tokio::test(start_paused = true)]
async fn returning_disk_votes_again() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('a', "cell", 7).await;
    cluster.kill('c');
    let original = cluster.disks.remove(&'c').unwrap();
    cluster.start('c', "abc").await;
    sleep(Duration::from_secs(60)).await;
    cluster.kill('c');
    cluster.disks.insert('c', original);
    cluster.start('c', "abc").await;
    cluster.ready('c').await;
    cluster.kill('b');
    assert_eq!(cluster.write('c', "cell", 8).await, 7);
}

#[tokio::test(start_paused = true)]
async fn two_disks_under_one_name_are_not_swapped_while_both_run() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let old = cluster.nodes.remove(&'c').unwrap();
    let disk = cluster.disks.remove(&'c').unwrap();
    // Simulate another machine by binding a different address.
    let other = settings("abc")
        .name("c")
        .bind(addr_of('x'))
        .in_memory()
        .simulated(&cluster.net);
    let _other = other.start().await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let result = cluster.nodes[&'a'].replace_voter("c").await.map(drop);
    let name = "c".into();
    assert_eq!(result, refused(MembersRefused::OldDiskRuns { name }));
    drop((old, disk));
}

#[tokio::test(start_paused = true)]
async fn cluster_learns_new_address_of_voter() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let observer = Network::join_simulated(cluster.nodes[&'a'].ticket(), &cluster.net);
    let observer = observer.await.unwrap();
    cluster.kill('c');
    let disk = cluster.disks[&'c'].clone();
    let new_addr = addr_of('x').to_string();
    let addr = |name: char| match name {
        'c' => new_addr.clone(),
        name => addr_of(name).to_string(),
    };
    let moved = Network::builder("test")
        .voters("abc".chars().map(|name| (name, addr(name))))
        .name("c")
        .secret("a secret of the tests")
        .on_disk(&disk)
        .simulated(&cluster.net);
    let moved = moved.start().await.unwrap();
    assert!(moved.ready().await);
    for node in [&cluster.nodes[&'a'], &cluster.nodes[&'b'], &observer] {
        let converged = async {
            while node.status().voters[2].addr != new_addr {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let result = timeout(Duration::from_secs(5), converged).await;
        assert!(result.is_ok(), "{:#?}", node.status());
    }
    let members = observer.members().await.unwrap();
    assert!(members.iter().all(|member| member.error.is_none()));
    let leaders = members
        .iter()
        .filter(|member| member.role == MemberRole::Leader);
    assert_eq!(leaders.count(), 1, "{members:#?}");
}
