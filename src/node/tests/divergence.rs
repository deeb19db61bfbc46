//! A voter that returns after a rollback that no voter was there to detect.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::machines::{SimCluster, addr_of};
use super::rollbacks::{Roles, forget_a_write};
use crate::engine::state_machine::slots;
use crate::engine::storage::{Disk, SimDisk, StateConfig, VoterState};
use crate::node::NetworkError;
use crate::once::Once;

/// Lets the two voters without `k` go on while the witness is down, until the rolled-back disk
/// looks current. They decide `cell` as 2.
async fn fork(seed: u64, cell: &str) -> (SimCluster, Roles) {
    let (mut cluster, roles) = forget_a_write(seed).await;
    // The idle witness stores its state.
    sleep(Duration::from_secs(15)).await;
    cluster.kill(roles.witness);
    cluster.start(roles.restored, "abc").await;
    cluster.start(roles.absent, "abc").await;
    cluster.ready(roles.absent).await;
    assert_eq!(cluster.write(roles.absent, cell, 2).await, 2);
    for value in 100..200 {
        cluster.write(roles.absent, &value.to_string(), value).await;
    }
    (cluster, roles)
}

/// Writes so much that the others purge their logs.
async fn outrun_log(cluster: &SimCluster, name: char) {
    for n in 0..80 {
        let cell = Once::<String>::writer(cluster.node(name), format!("large {n}"));
        cell.write("x".repeat(1_000_000)).await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    let log = cluster.node(cluster.leader().await).voter_log();
    assert!(log.purged().is_some_and(|at| at.index > 100));
}

fn has_cell(disk: &SimDisk, cell: &Once<u64>) -> bool {
    let disk: std::sync::Arc<dyn Disk> = std::sync::Arc::new(disk.copy());
    let state = VoterState::open(&disk, StateConfig::default()).unwrap();
    let record = slots::record(&state.read().unwrap(), cell.group_id(), &[]);
    record
        .unwrap()
        .is_some_and(|record| record.proposal.value.contains(&1))
}

/// Starts the witness, and checks that it stops, is reported, keeps `k` and can be replaced.
async fn assert_witness_stops(mut cluster: SimCluster, roles: Roles) {
    let witness = cluster.start(roles.witness, "abc").await;
    let stopped = timeout(Duration::from_secs(60), witness.stopped()).await;
    assert!(stopped.is_ok(), "{roles:?} {:#?}", witness.status());
    let status = witness.status();
    assert!(status.failure.unwrap().contains("has diverged"));
    assert_eq!(status.metrics.diverged_voters, 1);
    cluster.kill(roles.witness);
    let cell = Once::<u64>::writer(&witness, "k");
    assert!(has_cell(&cluster.disks[&roles.witness], &cell));
    let restart = cluster.try_start(roles.witness, "abc").await;
    assert!(
        matches!(&restart, Err(NetworkError::Data { reason, .. }) if reason.contains("has diverged"))
    );

    // The report outlasts the voter's process.
    sleep(Duration::from_secs(60)).await;
    let leader = cluster.node(cluster.leader().await).clone();
    assert_eq!(leader.status().metrics.diverged_voters, 1);
    let members = leader.members().await.unwrap();
    let mut errors = members.into_iter().filter_map(|member| member.error);
    assert!(errors.any(|error| error.contains("has diverged")));

    cluster.lose_disk(roles.witness);
    cluster.start(roles.witness, "abc").await;
    sleep(Duration::from_secs(1)).await;
    let name = roles.witness.to_string();
    leader.replace_voter(&name).await.unwrap();
    assert_eq!(leader.status().metrics.diverged_voters, 0);
    cluster.ready(roles.witness).await;
    assert_eq!(cluster.write(roles.witness, "k", 2).await, 2);
}

/// If the absent voter was the leader, both histories continue in the same term.
#[tokio::test(start_paused = true)]
async fn diverged_voter_stops_instead_of_appending_entries() {
    for seed in 0..12 {
        let (mut cluster, roles) = fork(seed, "k").await;
        // After another election, only the entries' contents can differ.
        if seed >= 6 {
            let leader = cluster.leader().await;
            cluster.kill(leader);
            cluster.start(leader, "abc").await;
            cluster.ready(leader).await;
        }
        assert_witness_stops(cluster, roles).await;
    }
}

#[tokio::test(start_paused = true)]
async fn diverged_voter_stops_instead_of_installing_rows() {
    // The others never decide `k`, so no row of theirs contradicts it.
    let (cluster, roles) = fork(0, "other").await;
    outrun_log(&cluster, cluster.leader().await).await;
    assert_witness_stops(cluster, roles).await;
}

#[tokio::test(start_paused = true)]
async fn voter_without_a_link_at_that_moment_learns_of_the_divergence() {
    let (mut cluster, roles) = fork(3, "k").await;
    let leader = cluster.leader().await;
    let others = [roles.restored, roles.absent];
    let follower = others.into_iter().find(|name| *name != leader).unwrap();
    cluster.net.cut(addr_of(roles.witness), addr_of(follower));
    let witness = cluster.start(roles.witness, "abc").await;
    let has_diverged = async {
        while witness.status().metrics.diverged_voters == 0 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let limit = Duration::from_secs(60);
    timeout(limit, has_diverged).await.unwrap();
    sleep(Duration::from_millis(500)).await;
    cluster.net.heal_all();
    timeout(limit, witness.stopped()).await.unwrap();
    cluster.kill(roles.witness);
    for name in others {
        let reported = cluster.node(name).status().metrics.diverged_voters;
        assert_eq!(reported, 1, "{name} of {roles:?}");
    }
}
