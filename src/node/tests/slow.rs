//! Voters with slow links and slow disks.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::Network;
use super::machines::{Machines, addr_of, raft};
use crate::engine::peer::TicketScope;
use crate::once::Once;

/// More than the log keeps: a voter that lacks the first value needs the state.
pub(super) async fn write_80_mb(node: &Network) {
    for n in 0..80 {
        let cell = Once::<String>::writer(node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    }
    // The log is cut off after the next snapshot.
    sleep(Duration::from_secs(4)).await;
}

/// Makes the transfer of a state take this long per megabyte. The simulated bandwidth applies to each
/// message separately, and a transfer has three of these values in flight.
pub(super) fn set_transfer_ms_per_mb(machines: &Machines, ms: u64) {
    machines.net.set_bytes_per_ms(1_000_000 / (3 * ms));
}

#[tokio::test(start_paused = true)]
async fn large_value_is_committed_over_links_that_need_seconds_for_it() {
    let machines = Machines::voters(1, "abc").await;
    machines.net.set_bytes_per_ms(300);
    let node = &machines.nodes[&machines.leader().await];
    let cell = Once::<String>::writer(node, "cell");
    cell.write("x".repeat(1_000_000)).await.unwrap();
    machines.write('b', "next", 1).await;
}

/// The third voter takes in less than is written, so it gets the state instead of the log.
#[tokio::test(start_paused = true)]
async fn log_stays_short_while_one_voter_is_too_slow() {
    let machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let slow = "abc".chars().find(|name| *name != leader).unwrap();
    machines.disks[&slow].set_sync_ms(800, 900);
    let node = &machines.nodes[&leader];
    for n in 0..170 {
        let cell = Once::<String>::writer(node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
        sleep(Duration::from_millis(50)).await;
    }
    let log_mb = raft(node).unwrap().log_bytes() / 1_000_000;
    assert!(log_mb < 130, "{log_mb} MB");
    machines.disks[&slow].set_sync_ms(0, 0);
    let last = Once::<String>::reader(&machines.nodes[&slow], "169");
    assert!(last.read_linearizable().await.unwrap().is_some());
}

/// All of the state takes longer than the link lasts.
#[tokio::test(start_paused = true)]
async fn new_voter_keeps_the_pages_it_has_when_the_link_breaks_during_writes() {
    let mut machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let voters = if leader == 'c' { "acd" } else { "abd" };
    let node = machines.nodes[&leader].clone();
    write_80_mb(&node).await;
    set_transfer_ms_per_mb(&machines, 200);
    machines.start('d', "abcde").await;
    let net = machines.net.clone();
    tokio::spawn(async move {
        for n in 0.. {
            sleep(Duration::from_secs(6)).await;
            net.cut(addr_of(leader), addr_of('d'));
            let cell = Once::<u64>::writer(&node, format!("small {n}"));
            cell.write(n).await.unwrap();
            sleep(Duration::from_secs(2)).await;
            net.heal_all();
        }
    });
    assert_eq!(machines.change(voters).await, Ok(()));
}

/// The leader has no other follower.
#[tokio::test(start_paused = true)]
async fn follower_that_gets_the_state_still_confirms_the_leader() {
    let mut machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let others: Vec<char> = "abc".chars().filter(|name| *name != leader).collect();
    machines.kill(others[0]);
    let node = machines.nodes[&leader].clone();
    write_80_mb(&node).await;
    set_transfer_ms_per_mb(&machines, 500);
    machines.start(others[0], "abc").await;
    sleep(Duration::from_secs(4)).await;
    machines.kill(others[1]);
    sleep(Duration::from_secs(4)).await;
    let empty = Once::<u64>::reader(&node, "empty");
    assert_eq!(empty.read_linearizable().await, Ok(None));
}

/// Each snapshot takes about eleven syncs of the disk.
#[tokio::test(start_paused = true)]
async fn large_entries_make_no_snapshot_each_second() {
    let machines = Machines::voters(1, "a").await;
    write_80_mb(&machines.nodes[&'a']).await;
    let before = machines.disks[&'a'].changes();
    for n in 0..30 {
        let cell = Once::<String>::writer(&machines.nodes[&'a'], format!("more {n}"));
        cell.write("x".repeat(1_000_000)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    let changes = machines.disks[&'a'].changes() - before;
    assert!(changes < 400, "{changes} changes of the disk");
}

/// The state takes 40 s to arrive.
#[tokio::test(start_paused = true)]
async fn voter_that_is_behind_learns_of_a_value_from_another_voter() {
    let mut machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let away = "abc".chars().find(|name| *name != leader).unwrap();
    machines.kill(away);
    machines.write(leader, "small", 7).await;
    write_80_mb(&machines.nodes[&leader].clone()).await;
    set_transfer_ms_per_mb(&machines, 500);
    let node = machines.start(away, "abc").await;
    let cell = Once::<u64>::reader(&node, "small");
    let value = timeout(Duration::from_secs(15), cell.wait()).await;
    assert_eq!(value.map(|value| value.copied()), Ok(Ok(7)));
}

/// Copies of it would make busy voters busier.
#[tokio::test(start_paused = true)]
async fn observer_sends_a_command_to_one_voter_while_it_answers_pings() {
    let machines = Machines::voters(1, "abc").await;
    let leader = &machines.nodes[&machines.leader().await];
    let ticket = leader.ticket_for(TicketScope::admin()).unwrap();
    let observer = Network::join_simulated(ticket, &machines.net)
        .await
        .unwrap();
    while !observer.status().voters.iter().all(|voter| voter.linked) {
        sleep(Duration::from_millis(1)).await;
    }
    let cell = Once::<u64>::writer(&observer, "first");
    cell.write(1).await.unwrap();
    // A commit takes two round trips.
    let delay = Duration::from_millis(100);
    machines.net.set_delay(delay, delay);
    let count = || leader.status().metrics.proposals_of_others;
    let before = count();
    let cell = Once::<u64>::writer(&observer, "second");
    cell.write(2).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(count() - before, 1);
}

/// The leader tells the others that an entry is committed with its next entries, or a little later.
#[tokio::test(start_paused = true)]
async fn read_at_another_voter_right_after_a_lone_write_waits_for_no_news() {
    let machines = Machines::voters(1, "abc").await;
    machines.net.set_delay(Duration::ZERO, Duration::ZERO);
    for disk in machines.disks.values() {
        disk.set_sync_ms(0, 0);
    }
    let leader = machines.leader().await;
    let mut others = machines.nodes.iter().filter(|(name, _)| **name != leader);
    let (_, other) = others.next().unwrap();
    for n in 0..20 {
        // Heartbeats bring the news, too.
        sleep(Duration::from_millis(300 + 7 * n)).await;
        machines.write(leader, &n.to_string(), n).await;
        let began = Instant::now();
        let cell = Once::<u64>::reader(other, n.to_string());
        assert_eq!(cell.read_linearizable().await, Ok(Some(n)));
        assert!(
            began.elapsed() < Duration::from_millis(2),
            "{:?}",
            began.elapsed()
        );
    }
}
