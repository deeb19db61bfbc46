//! An idle cell costs nothing: voters send the same heartbeats for any number of cells, and a
//! decided cell keeps no task.

use crate::support::simulated::*;
use raft_once::Once;
use raft_once::testing::SimNet;

const CELLS: u64 = 100;

/// Returns the number of messages in one minute, after earlier traffic has ended.
async fn messages(net: &SimNet) -> u64 {
    tokio::time::sleep(ms(30_000)).await;
    let before = net.counts().delivered;
    tokio::time::sleep(ms(60_000)).await;
    net.counts().delivered - before
}

/// Tolerates a heartbeat more or less at either end. Traffic per cell would add at least `CELLS`
/// messages.
fn assert_same(messages: u64, heartbeats: u64, of: &str) {
    let more = messages.abs_diff(heartbeats);
    assert!(
        more < CELLS / 2,
        "{of}: {messages} messages, not {heartbeats}"
    );
}

#[tokio::test(start_paused = true)]
async fn idle_cells_add_no_message_to_the_heartbeats() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let heartbeats = messages(&cluster.net).await;
    let tasks = || {
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks()
    };
    let tasks_before = tasks();
    let mut cells = Vec::new();
    for n in 0..CELLS {
        let of_one = writers(&nodes, &format!("cell {n}"));
        all_online(&of_one).await;
        cells.push(of_one);
    }
    let waiting = cells.iter().flatten().cloned();
    let waiting: Vec<_> = waiting
        .map(|cell| tokio::spawn(async move { cell.await_value().await }))
        .collect();
    assert_same(messages(&cluster.net).await, heartbeats, "empty cells");
    assert!(waiting.iter().all(|waiting| !waiting.is_finished()));

    for (n, cells) in cells.iter().enumerate() {
        cells[n % 4].write(1).await.unwrap();
        assert_eq!(agreed_value(cells).await, 1);
    }
    assert_same(messages(&cluster.net).await, heartbeats, "decided cells");
    // A connection may briefly have an extra task.
    let more = tasks().saturating_sub(tasks_before);
    assert!(more < CELLS as usize / 2, "decided cells have {more} tasks");
    let reads = cells.iter().flatten().map(raft_once::Once::read);
    assert!(reads.into_iter().all(|value| value == Some(1)));

    cluster.cut(0, 1);
    cluster.disconnected(0, 1).await;
    cells[0][0].write(2).await.unwrap();
    cluster.heal().await;
    assert_same(
        messages(&cluster.net).await,
        heartbeats,
        "cells after a partition",
    );
}

/// Thousands of observers may wait for the voters, and on one machine, too.
#[tokio::test(start_paused = true)]
async fn disconnected_observer_does_not_busy_poll() {
    let cluster = Cluster::start(1, 3).await;
    let observer = cluster.observer(0).await;
    for dead in 0..3 {
        cluster.net.kill(addr(dead));
    }
    eventually("it notices", || {
        !observer.status().voters.iter().any(|voter| voter.linked)
    })
    .await;
    let cell = Once::<u32>::writer(&observer, "cell");
    let mut writing = std::pin::pin!(cell.write(1));
    let mut polls = 0;
    let written = std::future::poll_fn(|context| {
        polls += 1;
        writing.as_mut().poll(context)
    });
    assert!(written.await.is_err());
    assert!(polls < 10, "it was polled {polls} times");
}
