//! A loop that ignores a permanent error still yields, so that its runtime can shut down.

use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt};
use raft_once::lease::Leases;
use raft_once::task::Tasks;
use raft_once::testing::Cluster;
use raft_once::{DecidedCells, Network, Once, OnceMap, TicketScope, Version};
use tokio::task::yield_now;

/// More calls than tokio's cooperative budget allows in one poll.
const CALLS: usize = 1_000;

/// Makes a list of each call's source text, and a loop that repeats it.
macro_rules! loops {
    ($($call:expr),+ $(,)?) => {
        vec![$((
            stringify!($call),
            async {
                for _ in 0..CALLS {
                    let _ = $call.await;
                }
            }
            .boxed_local(),
        )),+]
    };
}

/// Returns the loops that finish in one poll.
async fn never_yielding<'a>(loops: Vec<(&'a str, LocalBoxFuture<'_, ()>)>) -> Vec<&'a str> {
    let mut found = Vec::new();
    for (call, repeated) in loops {
        // This renews the budget.
        yield_now().await;
        if repeated.now_or_never().is_some() {
            found.push(call);
        }
    }
    found
}

async fn assert_calls_yield(node: &Network) {
    let cell = Once::<u32>::writer(node, "cell");
    let map = OnceMap::<u32, u32>::writer(node, "map");
    let (leases, task) = (Leases::new(node, "n"), Tasks::new(node, "n").task("t"));
    let mut changes = map.changes(..);

    let loops = loops![
        cell.when().online(),
        cell.when().offline(),
        cell.when().updated(),
        cell.when().reaches(Version::new(9)),
        cell.wait(),
        cell.read_linearizable(),
        cell.write(1),
        cell.claim(1),
        cell.get_or_init(async || 1),
        cell.get_or_init_exclusive(async || 1),
        cell.reserve(),
        cell.try_reserve(),
        map.get(&1),
        map.wait(&1),
        map.claim(1, 1),
        changes.next(),
        DecidedCells::new(node, "").next(),
        leases.acquire("lock"),
        leases.try_acquire("lock"),
        task.status(),
        task.wait(),
        node.ready(),
    ];
    assert_eq!(never_yielding(loops).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn calls_on_a_stopped_node_yield() {
    let cluster = Cluster::start(1).await.unwrap();
    cluster.voter(0).shutdown().await;
    assert_calls_yield(cluster.voter(0)).await;
}

#[tokio::test(start_paused = true)]
async fn streams_that_a_shutdown_has_ended_yield() {
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.voter(0);
    let mut share = Leases::new(node, "n").share(0..2).await.unwrap();
    let mut states = node.watch_state();
    node.shutdown().await;

    let loops = loops![share.next(), states.next(), node.stopped()];
    assert_eq!(never_yielding(loops).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn waits_that_the_ticket_denies_yield() {
    let cluster = Cluster::start(1).await.unwrap();
    let ticket = cluster
        .voter(0)
        .ticket_for(TicketScope::run().namespace("other"));
    let node = Network::join_simulated(ticket.unwrap(), cluster.net());
    let node = node.await.unwrap();
    let cell = Once::<u32>::reader(&node, "cell");

    let loops = loops![cell.when().online(), cell.when().updated(), cell.wait()];
    assert_eq!(never_yielding(loops).await, [""; 0]);
}
