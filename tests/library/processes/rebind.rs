//! Voters rebind their sockets after many connections, without disturbing any client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::support::ports::free_addr;
use crate::support::process::SECRET;
use crate::support::wait::{finish, until_async};
use raft_once::lease::Leases;
use raft_once::{Network, Once};

/// A voter rebinds after this many accepted connections. The voters and the long-lived observers
/// use a few of them.
const ACCEPTED_MAX: usize = 15;

async fn voters() -> Vec<Network> {
    let voters = ["a", "b", "c"].map(|name| (name, free_addr()));
    let builder = Network::builder("met many")
        .voters(voters)
        .secret(SECRET)
        .in_memory()
        .accepted_max(ACCEPTED_MAX);
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        let started = builder.clone().name(name).start();
        nodes.push(finish("the start", started).await.unwrap());
    }
    nodes
}

async fn join(node: &Network) -> Network {
    finish("joining", Network::join(node.ticket()))
        .await
        .unwrap()
}

/// Connects a new observer to every voter, and writes through it.
async fn visit(node: &Network) {
    let observer = join(node).await;
    let cell = Once::<u64>::writer(&observer, "of a newcomer");
    finish("its write", cell.write(1)).await.unwrap();

    let is_connected = || observer.status().voters.iter().all(|voter| voter.linked);
    until_async("it is connected to all", is_connected).await;
    observer.shutdown().await;
}

/// Writes new cells until `stop` is set. No write may fail.
async fn keep_writing(node: Network, stop: Arc<AtomicBool>, written: Arc<AtomicU64>) {
    while !stop.load(Ordering::Relaxed) {
        let n = written.load(Ordering::Relaxed);
        let cell = Once::<u64>::writer(&node, format!("{} {n}", node.node_id()));
        cell.write(n).await.expect("a quorum is up");
        written.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_leases_and_waiters_survive_a_rebind_of_all_voters() {
    let nodes = voters().await;
    for node in &nodes {
        finish("a quorum", node.ready()).await;
        let is_connected = || node.status().voters.iter().all(|voter| voter.linked);
        until_async("the voters are connected", is_connected).await;
    }
    let (holder, waiter) = (join(&nodes[0]).await, join(&nodes[1]).await);
    let lease = Leases::new(&holder, "tests").acquire("held").await.unwrap();
    let awaited = Once::<u64>::reader(&waiter, "awaited");
    let waiting = tokio::spawn(async move { awaited.wait().await.copied() });

    let (stop, written) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
    let writers = [nodes[0].clone(), nodes[2].clone(), holder.clone()];
    let writing =
        writers.map(|node| tokio::spawn(keep_writing(node, stop.clone(), written.clone())));

    let lost = || {
        nodes
            .iter()
            .map(|node| node.status().metrics.voter_links_lost)
    };
    let first: Vec<_> = lost().collect();
    // A voter loses two connections when it rebinds, and one for each other voter that does.
    let have_all_rebound = || lost().zip(&first).all(|(lost, first)| lost >= first + 4);
    // More would make the rebinds urgent, and then the voters do not take turns.
    for _ in 0..ACCEPTED_MAX {
        visit(&nodes[0]).await;
    }
    until_async("all voters have rebound", have_all_rebound).await;
    visit(&nodes[0]).await;

    let before = written.load(Ordering::Relaxed);
    until_async("writes continue", || {
        written.load(Ordering::Relaxed) > before + 10
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    for writing in writing {
        finish("the last write", writing).await.unwrap();
    }
    assert!(lease.is_held());
    let cell = Once::<u64>::writer(&nodes[1], "awaited");
    cell.write(7).await.unwrap();
    let received = finish("the notification", waiting).await.unwrap();
    assert_eq!(received, Ok(7));
    for node in nodes.iter().chain([&holder, &waiter]) {
        finish("the shutdown", node.shutdown()).await;
    }
}
