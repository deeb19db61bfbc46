//! A long FIFO queue costs no more per waiter than a short one.
//!
//! The links are slow, so a listing of the queue shows in simulated time.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use raft_once::Network;
use raft_once::lease::{Lease, Leases};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::support::simulated::*;

const SHORT: usize = 20;
const LONG: usize = 600;
const HANDOVERS: u32 = 12;

#[derive(Debug)]
struct Cost {
    /// The mean time from a release until the next waiter has the lease.
    handover: Duration,
    /// The messages of half a minute in which nothing happens.
    idle_messages: u64,
}

/// Starts a waiter with a handle of its own.
fn spawn_waiter(node: &Network, number: usize) -> JoinHandle<Lease> {
    let leases = Leases::new(node, "tests").identity(number.to_string());
    tokio::spawn(async move { leases.in_order().acquire("a").await.unwrap() })
}

/// Waits until `count` waiters have joined.
async fn joined(leases: &Leases, count: usize) {
    while leases.queues().await.unwrap()[0].waiting.len() < count {
        sleep(ms(200)).await;
    }
}

/// Measures a queue whose waiters are spread over `nodes` observers.
async fn cost(waiters: usize, nodes: usize) -> Cost {
    let cluster = Cluster::start(1, 1).await;
    let mut observers = Vec::new();
    for _ in 0..nodes {
        observers.push(cluster.observer(0).await);
    }
    cluster.net.set_delay(ms(1), ms(1));

    let leases = Leases::new(&cluster.voters[0], "tests");
    let mut held = leases.acquire("a").await.unwrap();
    let spawn = |number| spawn_waiter(&observers[number % nodes], number);
    let mut queue: FuturesUnordered<_> = (0..waiters).map(spawn).collect();
    within("all join", STEP_TIMEOUT, joined(&leases, waiters)).await;
    cluster.net.set_bytes_per_ms(200);

    let before = cluster.net.counts().delivered;
    sleep(ms(30_000)).await;
    let idle_messages = cluster.net.counts().delivered - before;

    let started = Instant::now();
    for _ in 0..HANDOVERS {
        held.release().await.unwrap();
        held = queue.next().await.unwrap().unwrap();
    }
    Cost {
        handover: started.elapsed() / HANDOVERS,
        idle_messages,
    }
}

#[test]
fn handover_and_waiting_cost_no_more_in_a_long_queue() {
    for nodes in [1, 4] {
        let short = run_seeded(0, cost(SHORT, nodes));
        let long = run_seeded(0, cost(LONG, nodes));
        let costs = format!("on {nodes} nodes: {short:?} and {long:?}");
        assert!(long.handover < 2 * short.handover, "{costs}");
        assert!(2 * long.idle_messages < 3 * short.idle_messages, "{costs}");
    }
}

/// Returns how long a burst of waiters takes to join, per waiter.
async fn time_to_join(waiters: usize) -> Duration {
    let cluster = Cluster::start(2, 1).await;
    let observer = cluster.observer(0).await;
    cluster.net.set_delay(ms(5), ms(5));
    cluster.net.set_bytes_per_ms(200);

    let leases = Leases::new(&cluster.voters[0], "tests");
    let _held = leases.acquire("a").await.unwrap();
    let started = Instant::now();
    for number in 0..waiters {
        spawn_waiter(&observer, number);
    }
    within("all join", STEP_TIMEOUT, joined(&leases, waiters)).await;
    started.elapsed() / waiters as u32
}

#[test]
fn joining_is_linear() {
    let short = run_seeded(0, time_to_join(LONG / 10));
    let long = run_seeded(0, time_to_join(LONG));
    assert!(2 * long < 3 * short, "{short:?} and {long:?}");
}
