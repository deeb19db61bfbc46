//! Tests of clock skew.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::{Instant, sleep};

use super::super::Network;
use super::machines::{raft, settings};
use super::tuned::TunedCluster;
use crate::clock::Clock;
use crate::engine::raft::Raft;
use crate::engine::transport::sim::SimNet;
use crate::task::{Claimed, Outcome, Tasks};

const DAY_MS: u64 = 24 * 3_600_000;
const NOW_MS: u64 = 20_000 * DAY_MS;

/// Starts three voters, each with a handle that sets its clock ahead by some days.
async fn start_skewable_voters(net: &SimNet) -> Vec<(Network, Arc<AtomicU64>)> {
    let started_at = Instant::now();
    let mut nodes = Vec::new();
    for name in "abc".chars() {
        let days_ahead = Arc::<AtomicU64>::default();
        let days = days_ahead.clone();
        let clock = Clock::new(move || {
            let ahead_ms = days.load(Ordering::Relaxed) * DAY_MS;
            NOW_MS + ahead_ms + started_at.elapsed().as_millis() as u64
        });
        let node = settings("abc")
            .name(name)
            .in_memory()
            .clock(clock)
            .simulated(net);
        nodes.push((node.start().await.unwrap(), days_ahead));
    }
    nodes
}

/// Claims and finishes the task, and returns whether it ran here.
async fn runs_task(node: &Network) -> bool {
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
async fn one_skewed_clock_does_not_expire_finished_task() {
    let net = SimNet::new(1);
    let nodes = start_skewable_voters(&net).await;
    assert!(nodes[0].0.ready().await);
    assert!(runs_task(&nodes[0].0).await);
    assert!(!runs_task(&nodes[1].0).await);
    for (node, days_ahead) in &nodes {
        // Skew each voter in turn, including the leader, and check before and after the next clock
        // comparison.
        days_ahead.store(33, Ordering::Relaxed);
        assert!(!runs_task(node).await);
        sleep(Duration::from_secs(15)).await;
        assert!(!runs_task(node).await);
        days_ahead.store(0, Ordering::Relaxed);
        sleep(Duration::from_secs(15)).await;
    }
    assert!(
        nodes
            .iter()
            .any(|(node, _)| raft(node).unwrap().is_leader())
    );
    // Advance all clocks by two days.
    for (_, days_ahead) in &nodes {
        days_ahead.store(2, Ordering::Relaxed);
    }
    sleep(Duration::from_secs(15)).await;
    assert!(runs_task(&nodes[0].0).await);
}

/// Regression test for simulator seed 3084875: a leader had no cluster time for ten seconds, and so
/// could not serve tasks.
#[tokio::test(start_paused = true)]
async fn leader_retries_failed_clock_comparison_promptly() {
    // Slow enough for the clock query to time out, but fast enough for an election.
    const SLOW_DELAY: Duration = Duration::from_millis(1_100);
    let net = SimNet::new(1);
    let mut nodes = Vec::new();
    for name in "abc".chars() {
        let node = settings("abc").name(name).in_memory();
        let node = node.round_trip_ms(2_500).simulated(&net);
        nodes.push(node.start().await.unwrap());
    }
    let has_raft = |node: &Network| raft(node).is_some();
    while !nodes.iter().any(has_raft) {
        sleep(Duration::from_millis(1)).await;
    }
    net.set_delay(SLOW_DELAY, SLOW_DELAY);
    let is_leader = |node: &Network| raft(node).is_some_and(Raft::is_leader);
    while !nodes.iter().any(is_leader) {
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_secs(2)).await;
    net.set_delay(Duration::ZERO, Duration::ZERO);
    let tasks = Tasks::new(&nodes[0], "shop");
    assert_eq!(tasks.list().await, Ok(Vec::new()));
}

/// The leader's time decides when a job's tick is due.
#[tokio::test(start_paused = true)]
async fn clock_of_the_leader_does_not_move_the_cluster_time_and_its_skew_is_reported() {
    let started_at = Instant::now();
    let true_ms = move || NOW_MS + started_at.elapsed().as_millis() as u64;
    let skewed = Arc::new(AtomicU64::new(0));
    let voters = TunedCluster::with("abc", |name, node| {
        let skewed = skewed.clone();
        let is_skewed = move || skewed.load(Ordering::Relaxed) == u64::from(name);
        node.clock(Clock::new(move || {
            true_ms() + 45_000 * u64::from(is_skewed())
        }))
    });
    let voters = voters.await;
    let (leader, others) = voters.roles().await;
    skewed.store(leader.into(), Ordering::Relaxed);
    // Before and after the next comparison of the clocks.
    for step in 0..2 {
        let task = Tasks::new(voters.node(others[0]), "shop").task(format!("t{step}"));
        let created_at = task.create().await.unwrap().created_at;
        let created_ms = created_at.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        assert!(created_ms.abs_diff(true_ms()) < 100, "{step}");
        sleep(Duration::from_secs(15)).await;
    }
    for voter in voters.node(others[0]).status().voters {
        let warning = voter.health.unwrap().clock_warning();
        let expected = "its clock is 45.0 s ahead of the other voters; check NTP";
        let is_leader = voter.name == leader.to_string();
        assert_eq!(warning.as_deref(), is_leader.then_some(expected));
    }
    let skew = |name| voters.node(name).status().metrics.clock_skew_seconds;
    assert!((44..=45).contains(&skew(leader)) && skew(others[0]) == 0);
}
