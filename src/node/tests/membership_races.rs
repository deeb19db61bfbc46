//! Membership changes that overlap, or involve lagging voters or rolled-back disks.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::machines::{SimCluster, addr_of};
use super::members::one_voter_and_two_unjoined;
use super::slow::{set_transfer_ms_per_mb, write_80_mb};
use crate::once::Once;

/// After a full outage, the rolled-back disk starts first and soon has more log records than its
/// peers last saw.
#[tokio::test(start_paused = true)]
async fn rolled_back_sole_voter_does_not_remove_voters_of_grown_cluster() {
    let (mut cluster, copy) = one_voter_and_two_unjoined().await;
    cluster.set_voters("abc").await.unwrap();
    cluster.ready('b').await;
    "abc".chars().for_each(|name| cluster.kill(name));
    cluster.disks.insert('a', copy);
    cluster.start('a', "abc").await;
    cluster.ready('a').await;
    for value in 0..200 {
        cluster.write('a', &value.to_string(), value).await;
    }
    for name in "bc".chars() {
        cluster.start(name, "abc").await;
    }
    sleep(Duration::from_secs(10)).await;
    for name in "bc".chars() {
        cluster.kill(name);
        assert!(cluster.try_start(name, "abc").await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn writes_continue_while_only_remaining_voter_lags() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let others: Vec<char> = "abc".chars().filter(|name| *name != leader).collect();
    cluster.kill(others[0]);
    let node = cluster.nodes[&leader].clone();
    let writes = (0..11_000).map(async |n: u32| {
        let cell = Once::<u32>::writer(&node, n.to_string());
        cell.write(n).await.unwrap();
    });
    join_all(writes).await;
    // Stall its disk for ten seconds, so that it cannot persist the log.
    cluster.start(others[0], "abc").await;
    let disk = cluster.disks[&others[0]].clone();
    disk.hold_syncs();
    cluster.ready(others[0]).await;
    tokio::spawn(async move {
        sleep(Duration::from_secs(10)).await;
        disk.release_syncs();
    });
    let remaining = others[0].to_string();
    let writer = async {
        for n in 0..=u32::MAX {
            let cell = Once::<u32>::writer(&node, format!("more {n}"));
            cell.write(n).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        result = cluster.set_voters(&remaining) => assert_eq!(result, Ok(())),
        () = writer => panic!("the writer stopped"),
    }
}

#[tokio::test(start_paused = true)]
async fn new_voters_keep_catching_up_during_a_replacement() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let node = cluster.nodes[&leader].clone();
    write_80_mb(&node).await;
    set_transfer_ms_per_mb(&cluster, 200);
    for name in "de".chars() {
        cluster.start(name, "abcde").await;
    }
    let voters = "abcde".chars();
    let voters = voters.map(|name| (name, addr_of(name).to_string()));
    let growing = tokio::spawn(async move { node.set_voters(voters).await.map(drop) });
    sleep(Duration::from_secs(8)).await;
    let healthy = "abc".chars().find(|name| *name != leader).unwrap();
    let result = cluster.nodes[&healthy]
        .replace_voter(&healthy.to_string())
        .await;
    assert!(result.is_ok(), "{result:?}");
    assert_eq!(growing.await.unwrap(), Ok(()));
}
