//! A disk that was restored from a copy, beside voters that are down, cut off or restarting.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::machines::{SimCluster, addr_of, raft};
use crate::{Once, OnceError};

/// The roles in a cluster of three, one of whose disks is an old copy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Roles {
    /// It has the cell `k` with the value 1, and knows that `restored` had it too.
    pub(super) witness: char,
    /// It is down, and its disk has forgotten `k`.
    pub(super) restored: char,
    /// It has been down since before `k` was written.
    pub(super) absent: char,
}

/// Writes `k` without one voter, and then rolls back one of the two others. The seed selects the
/// roles, so each is the leader's in some runs.
pub(super) async fn forget_a_write(seed: u64) -> (SimCluster, Roles) {
    let mut cluster = SimCluster::voters(seed, "abc").await;
    let delay = Duration::from_millis(seed % 4);
    cluster.net.set_delay(delay, 5 * delay);
    let mut names = ['a', 'b', 'c'];
    names.rotate_left(seed as usize % 3);
    let [witness, restored, absent] = names;
    cluster.write(witness, "before", 0).await;
    sleep(Duration::from_secs(3)).await;
    let copy = cluster.disks[&restored].copy();
    cluster.kill(absent);
    // The rolled-back disk must stay behind, whatever a few elections add.
    for value in 0..20 {
        cluster.write(witness, &value.to_string(), value).await;
    }
    cluster.write(witness, "k", 1).await;
    sleep(Duration::from_secs(2)).await;
    cluster.kill(restored);
    cluster.disks.insert(restored, copy);
    let roles = Roles {
        witness,
        restored,
        absent,
    };
    (cluster, roles)
}

/// Checks that the voter is up, but neither writes nor reads.
async fn assert_refused(cluster: &SimCluster, name: char) {
    let node = cluster.node(name);
    let cell = Once::<u64>::writer(node, "k");
    assert!(cell.write(2).await.is_err(), "{:#?}", node.status());
    let status = node.status();
    assert!(status.waiting_for.contains("is an old copy"), "{status:#?}");
    assert_eq!(status.failure, None);
    assert!(!status.is_connected && !raft(node).is_some_and(|raft| raft.is_leader()));
    assert_eq!(Once::<u64>::reader(node, "before").read(), None);
}

#[tokio::test(start_paused = true)]
async fn refused_disk_stays_refused_without_its_witness() {
    for seed in 0..6 {
        let (mut cluster, roles) = forget_a_write(seed).await;
        cluster.start(roles.restored, "abc").await;
        sleep(Duration::from_secs(5)).await;
        cluster.kill(roles.witness);
        if seed % 2 == 0 {
            cluster.cut_power(roles.restored);
            cluster.start(roles.restored, "abc").await;
        }
        let absent = cluster.start(roles.absent, "abc").await;
        sleep(Duration::from_secs(10)).await;
        assert_refused(&cluster, roles.restored).await;
        let status = absent.status();
        assert!(
            absent.diagnose().reason().contains("is an old copy"),
            "{status:#?}"
        );
        assert!(status.metrics.refused_old_disk > 0);

        cluster.start(roles.witness, "abc").await;
        cluster.lose_disk(roles.restored);
        cluster.start(roles.restored, "abc").await;
        cluster.ready(roles.absent).await;
        let name = roles.restored.to_string();
        absent.replace_voter(&name).await.unwrap();
        assert_eq!(cluster.write(roles.restored, "k", 2).await, 1);
    }
}

/// It keeps running, so only the error can end a program's retries.
#[tokio::test(start_paused = true)]
async fn refused_disk_fails_calls_that_would_wait_for_a_quorum() {
    let (mut cluster, roles) = forget_a_write(1).await;
    // The first call begins before the refusal, and the second start finds it on the disk.
    for _ in 0..2 {
        let node = cluster.start(roles.restored, "abc").await;
        let cell = Once::<u64>::writer(&node, "k");
        let reserved = timeout(Duration::from_secs(30), cell.reserve()).await;
        let reserve_error = reserved.unwrap().err().unwrap();
        let claimed = cell.claim_pending(&mut 2.into()).await;
        for error in [reserve_error, claimed.unwrap_err()] {
            assert!(matches!(error, OnceError::Refused(_)), "{error}");
            assert!(error.to_string().contains("is an old copy"), "{error}");
        }
        cluster.kill(roles.restored);
    }
}

/// The witness is further away, and reaches only one of the two.
#[tokio::test(start_paused = true)]
async fn restarting_voters_wait_for_a_reachable_witness() {
    for seed in 0..12 {
        let (mut cluster, roles) = forget_a_write(seed).await;
        let [near, far] = match seed / 6 {
            0 => [roles.restored, roles.absent],
            _ => [roles.absent, roles.restored],
        };
        let witness = addr_of(roles.witness);
        cluster.net.cut(witness, addr_of(far));
        let latency = Duration::from_millis(40);
        cluster.net.set_latency(witness, addr_of(near), latency);
        let log = cluster.start(roles.restored, "abc").await.voter_log();
        let before = (log.vote().map(|vote| vote.term), log.last());
        cluster.start(roles.absent, "abc").await;
        sleep(Duration::from_secs(10)).await;
        assert_refused(&cluster, roles.restored).await;
        assert_eq!((log.vote().map(|vote| vote.term), log.last()), before);
        cluster.net.heal_all();
        cluster.ready(roles.absent).await;
        assert_eq!(cluster.write(roles.absent, "k", 2).await, 1, "{seed}");
    }
}

/// No later write has carried what the witness knows to its disk.
#[tokio::test(start_paused = true)]
async fn witness_remembers_the_last_write_after_a_power_cut() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.kill('c');
    cluster.write('a', "before", 0).await;
    sleep(Duration::from_secs(5)).await;
    let copy = cluster.disks[&'b'].copy();
    cluster.write('a', "k", 1).await;
    sleep(Duration::from_secs(2)).await;
    "ab".chars().for_each(|name| cluster.cut_power(name));
    cluster.disks.insert('b', copy);
    for name in "bca".chars() {
        cluster.start(name, "abc").await;
    }
    cluster.ready('c').await;
    assert_refused(&cluster, 'b').await;
    assert_eq!(cluster.write('c', "k", 2).await, 1);
}

/// The numbers that a restarted voter collects are newer than the handshakes in flight.
#[tokio::test(start_paused = true)]
async fn restarts_under_load_raise_no_false_alarm() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster
        .net
        .set_delay(Duration::ZERO, Duration::from_millis(20));
    let writer = cluster.node('a').clone();
    let load = tokio::spawn(async move {
        for n in 0..=u64::MAX {
            let _ = Once::<u64>::writer(&writer, n.to_string()).write(n).await;
        }
    });
    for name in "bc".chars().cycle().take(20) {
        cluster.cut_power(name);
        cluster.start(name, "abc").await;
        cluster.ready(name).await;
        for node in cluster.nodes.values() {
            assert_eq!(node.status().metrics.refused_old_disk, 0);
        }
    }
    load.abort();
}

#[tokio::test(start_paused = true)]
async fn dead_voter_delays_a_restart_by_one_short_wait() {
    for seed in 0..6 {
        let mut cluster = SimCluster::voters(seed, "abc").await;
        cluster.write('a', "before", 0).await;
        "bc".chars().for_each(|name| cluster.kill(name));
        sleep(Duration::from_secs(30)).await;
        let started_at = Instant::now();
        let node = cluster.start('b', "abc").await;
        let links = &node.node.links;
        let respond = async {
            while links
                .call(cluster.node('a').node_id(), vec![0xff])
                .await
                .is_err()
            {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_millis(260), respond).await.unwrap();
        cluster.write('b', "after", 1).await;
        assert!(started_at.elapsed() < Duration::from_secs(2), "{seed}");
        let round_trip = *node
            .node
            .server
            .as_ref()
            .unwrap()
            .round_trip
            .lock()
            .unwrap();
        assert!(
            round_trip < Some(Duration::from_millis(100)),
            "{round_trip:?}"
        );
    }
}
