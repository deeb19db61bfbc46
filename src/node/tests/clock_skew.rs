//! Clocks that are wrong.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::Network;
use super::machines::{addr_of, raft};
use crate::clock::Clock;
use crate::engine::raft::Raft;
use crate::engine::transport::sim::SimNet;
use crate::task::{Claimed, Outcome, Tasks};

const DAY_MS: u64 = 24 * 3_600_000;
const NOW_MS: u64 = 20_000 * DAY_MS;

/// Three voters, and how far the clock of each is ahead, in days.
async fn voters(net: &SimNet) -> Vec<(Network, Arc<AtomicU64>)> {
    let began = Instant::now();
    let mut nodes = Vec::new();
    for name in "abc".chars() {
        let ahead = Arc::<AtomicU64>::default();
        let days = ahead.clone();
        let clock = Clock::new(move || {
            let ahead_ms = days.load(Ordering::Relaxed) * DAY_MS;
            NOW_MS + ahead_ms + began.elapsed().as_millis() as u64
        });
        let node = Network::builder("test")
            .voters("abc".chars().map(|name| (name, addr_of(name).to_string())))
            .name(name)
            .secret("a secret of the tests")
            .in_memory()
            .clock(clock)
            .simulated(net);
        nodes.push((node.start().await.unwrap(), ahead));
    }
    nodes
}

/// Whether the task is to be started here, now.
async fn is_started(node: &Network) -> bool {
    let task = Tasks::new(node, "shop").task("mail");
    let task = task.ttl(Duration::from_millis(DAY_MS));
    match task.claim().await.unwrap() {
        Claimed::Here(attempt) => {
            task.finish(attempt.claim(), Outcome::SUCCESS)
                .await
                .unwrap();
            true
        }
        _ => false,
    }
}

#[tokio::test(start_paused = true)]
async fn one_clock_that_is_33_days_ahead_runs_no_finished_task_again() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    assert!(nodes[0].0.ready().await);
    assert!(is_started(&nodes[0].0).await);
    assert!(!is_started(&nodes[1].0).await);
    for (node, ahead) in &nodes {
        // Each voter in turn, the leader among them: before the clocks are compared again, and
        // after.
        ahead.store(33, Ordering::Relaxed);
        assert!(!is_started(node).await);
        sleep(Duration::from_secs(15)).await;
        assert!(!is_started(node).await);
        ahead.store(0, Ordering::Relaxed);
        sleep(Duration::from_secs(15)).await;
    }
    assert!(nodes.iter().any(|(node, _)| raft(node).unwrap().leads()));
    // Two days pass for everybody.
    for (_, ahead) in &nodes {
        ahead.store(2, Ordering::Relaxed);
    }
    sleep(Duration::from_secs(15)).await;
    assert!(is_started(&nodes[0].0).await);
}

/// Seed 3084875 of the simulator: a leader knew no time for ten seconds, and so nothing about
/// tasks.
#[tokio::test(start_paused = true)]
async fn leader_compares_its_clock_again_soon_after_a_failure() {
    // Slower than the question for the time allows, and faster than an election needs.
    const SLOW: Duration = Duration::from_millis(1_100);
    let net = SimNet::new(1);
    let list = "abc".chars().map(|name| (name, addr_of(name).to_string()));
    let mut nodes = Vec::new();
    for name in "abc".chars() {
        let node = Network::builder("test").voters(list.clone()).name(name);
        let node = node.secret("a secret of the tests").in_memory();
        let node = node.round_trip_ms(2_500).simulated(&net);
        nodes.push(node.start().await.unwrap());
    }
    let is_there = |node: &Network| raft(node).is_some();
    while !nodes.iter().any(is_there) {
        sleep(Duration::from_millis(1)).await;
    }
    net.set_delay(SLOW, SLOW);
    let leads = |node: &Network| raft(node).is_some_and(Raft::leads);
    while !nodes.iter().any(leads) {
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_secs(2)).await;
    net.set_delay(Duration::ZERO, Duration::ZERO);
    let tasks = Tasks::new(&nodes[0], "shop");
    assert_eq!(tasks.list().await, Ok(Vec::new()));
}
