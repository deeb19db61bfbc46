//! Tests of the guard: a voter whose setting is `wait` or `rejoin` starts no cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::voter_store::IDENTITY;
use super::super::{Network, ReadinessError};
use super::machines::{SimCluster, addr_of, raft};
use crate::EmptyDisk::{Bootstrap, Rejoin, Wait};
use crate::engine::peer::Identity;
use crate::engine::storage::AtomicFile;

const NO_DATA: &str = "this voter has no data";

fn identity(node: &Network) -> Identity {
    node.node.links.local.identity().borrow().clone()
}

fn identity_file(cluster: &SimCluster, name: char) -> Option<Vec<u8>> {
    let file = AtomicFile::new(Arc::new(cluster.disks[&name].copy()), IDENTITY);
    file.read().unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_guarded_voter_prevents_a_cluster_until_it_is_told_to_bootstrap() {
    for (guarded, setting) in [('a', Wait), ('a', Rejoin), ('c', Wait), ('c', Rejoin)] {
        let mut cluster = SimCluster::new(1);
        for name in "abc".chars() {
            let setting = if name == guarded { setting } else { Bootstrap };
            cluster.start_as(name, "abc", setting).await;
        }
        let files = |cluster: &SimCluster| ['a', 'b', 'c'].map(|it| identity_file(cluster, it));
        let files_at_start = files(&cluster);

        // The first start has written files, but the directory still counts as empty.
        sleep(Duration::from_secs(5)).await;
        cluster.kill(guarded);
        cluster.start_as(guarded, "abc", setting).await;
        sleep(Duration::from_secs(90)).await;
        assert_eq!(files(&cluster), files_at_start);

        let readiness = cluster.node(guarded).check_readiness().await;
        let Err(ReadinessError::NoQuorum { cause }) = readiness else {
            panic!("{readiness:?}");
        };
        for part in [NO_DATA, "restore a backup", "`once init`"] {
            assert!(cause.contains(part), "{cause}");
        }
        let reason = cluster.node('b').status().waiting_for;
        assert!(
            reason.contains(&format!("{guarded} (has no data")),
            "{reason}"
        );

        cluster.kill(guarded);
        cluster.start_as(guarded, "abc", Bootstrap).await;
        assert_eq!(cluster.write('b', "cell", 1).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn sole_guarded_voter_waits_for_its_disk() {
    for setting in [Wait, Rejoin] {
        let mut cluster = SimCluster::voters(1, "a").await;
        cluster.write('a', "cell", 1).await;
        let disk = cluster.lose_disk('a');

        let empty = cluster.start_as('a', "a", setting).await;
        sleep(Duration::from_secs(90)).await;
        assert!(empty.status().waiting_for.starts_with(NO_DATA));

        cluster.kill('a');
        cluster.disks.insert('a', disk);
        cluster.start_as('a', "a", setting).await;
        assert_eq!(cluster.write('a', "cell", 2).await, 1);
    }
}

/// A restore would start a second cluster beside the voters that are merely out of reach.
#[tokio::test(start_paused = true)]
async fn partitioned_empty_voter_first_points_to_the_other_voters() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.lose_disk('c');
    cluster.net.isolate(addr_of('c'));
    let empty = cluster.start_as('c', "abc", Wait).await;
    sleep(Duration::from_secs(5)).await;

    let reason = empty.status().waiting_for;
    let (before_restore, _) = reason.split_once("restore a backup").unwrap();
    assert!(
        before_restore.contains("may still have the data"),
        "{reason}"
    );
    assert!(before_restore.contains("a (") && before_restore.contains("b ("));
    assert!(!before_restore.contains("c ("), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn founders_that_return_guarded_join_the_cluster_that_they_accepted() {
    let mut cluster = SimCluster::new(1);
    let delay = Duration::from_millis(20);
    cluster.net.set_delay(delay, delay);
    for name in "abc".chars() {
        cluster.start(name, "abc").await;
    }

    // The proposer has committed, and the others do not know it yet.
    let mut proposer = cluster.node('a').node.links.local.identity();
    proposer.wait_for(|it| it.network.is_some()).await.unwrap();
    for name in "bc".chars() {
        assert_eq!(identity(cluster.node(name)).network, None);
        cluster.kill(name);
        cluster.start_as(name, "abc", Wait).await;
    }

    assert_eq!(cluster.write('b', "cell", 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn founder_that_returns_guarded_before_the_commit_stops_the_bootstrap() {
    let mut cluster = SimCluster::new(1);
    let delay = Duration::from_millis(20);
    cluster.net.set_delay(delay, delay);
    for name in "abc".chars() {
        cluster.start(name, "abc").await;
    }

    // The founder has accepted, but the proposer never learns that.
    let mut founder = cluster.node('c').node.links.local.identity();
    let has_accepted = founder.wait_for(|it| !it.proposals.is_empty());
    has_accepted.await.map(drop).unwrap();
    cluster.kill('a');
    cluster.kill('c');
    cluster.start('a', "abc").await;
    cluster.start_as('c', "abc", Wait).await;

    sleep(Duration::from_secs(30)).await;
    assert!(cluster.nodes.values().all(|node| raft(node).is_none()));

    cluster.kill('c');
    cluster.start('c', "abc").await;
    assert_eq!(cluster.write('c', "cell", 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn guarded_cluster_grows_from_one_voter_to_five() {
    for setting in [Wait, Rejoin] {
        let mut cluster = SimCluster::voters(1, "a").await;
        cluster.write('a', "cell", 1).await;
        cluster.kill('a');
        for name in "abcde".chars() {
            cluster.start_as(name, "abcde", setting).await;
        }

        // Only an operator adds a name.
        sleep(Duration::from_secs(90)).await;
        assert_eq!(cluster.members().await.nodes.len(), 1);

        cluster.set_voters("abc").await.unwrap();
        cluster.set_voters("abcde").await.unwrap();
        assert_eq!(cluster.write('e', "cell", 2).await, 1);
    }
}
