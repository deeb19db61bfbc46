//! Changes of the voters that meet each other, voters that are far behind, or an old disk.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::machines::{Machines, addr_of};
use super::members::one_voter_and_two_guests;
use super::slow::{set_transfer_ms_per_mb, write_80_mb};
use crate::once::Once;

/// All have lost power, and the copy starts first. Soon it has more records than the others
/// remember.
#[tokio::test(start_paused = true)]
async fn old_disk_that_leads_alone_removes_no_voter_of_the_network_that_has_grown() {
    let (mut machines, copy) = one_voter_and_two_guests().await;
    machines.change("abc").await.unwrap();
    machines.ready('b').await;
    "abc".chars().for_each(|name| machines.kill(name));
    machines.disks.insert('a', copy);
    machines.start('a', "abc").await;
    machines.ready('a').await;
    for value in 0..200 {
        machines.write('a', &value.to_string(), value).await;
    }
    for name in "bc".chars() {
        machines.start(name, "abc").await;
    }
    sleep(Duration::from_secs(10)).await;
    for name in "bc".chars() {
        machines.kill(name);
        assert!(machines.try_start(name, "abc").await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn writes_go_on_while_the_only_voter_that_stays_is_far_behind() {
    let mut machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let others: Vec<char> = "abc".chars().filter(|name| *name != leader).collect();
    machines.kill(others[0]);
    let node = machines.nodes[&leader].clone();
    let writes = (0..11_000).map(async |n: u32| {
        let cell = Once::<u32>::writer(&node, n.to_string());
        cell.write(n).await.unwrap();
    });
    join_all(writes).await;
    // Its disk has nothing of the log for ten seconds.
    machines.start(others[0], "abc").await;
    let disk = machines.disks[&others[0]].clone();
    disk.hold_syncs();
    machines.ready(others[0]).await;
    tokio::spawn(async move {
        sleep(Duration::from_secs(10)).await;
        disk.release_syncs();
    });
    let stays = others[0].to_string();
    let write_on = async {
        for n in 0.. {
            let cell = Once::<u32>::writer(&node, format!("more {n}"));
            cell.write(n).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        changed = machines.change(&stays) => assert_eq!(changed, Ok(())),
        () = write_on => panic!("writes end"),
    }
}

#[tokio::test(start_paused = true)]
async fn new_voters_go_on_copying_while_another_one_is_replaced() {
    let mut machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let node = machines.nodes[&leader].clone();
    write_80_mb(&node).await;
    set_transfer_ms_per_mb(&machines, 200);
    for name in "de".chars() {
        machines.start(name, "abcde").await;
    }
    let all = "abcde".chars();
    let all = all.map(|name| (name, addr_of(name).to_string()));
    let growing = tokio::spawn(async move { node.set_voters(all).await.map(drop) });
    sleep(Duration::from_secs(8)).await;
    let healthy = "abc".chars().find(|name| *name != leader).unwrap();
    let replaced = machines.nodes[&healthy]
        .replace_voter(&healthy.to_string())
        .await;
    assert!(replaced.is_ok(), "{replaced:?}");
    assert_eq!(growing.await.unwrap(), Ok(()));
}
