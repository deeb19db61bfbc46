//! Listings of more leases than one page holds.

use futures::future::try_join_all;
use raft_once::lease::Leases;
use tokio::time::sleep;

use crate::support::simulated::*;

/// A page has 1,024 rows.
const LEASES: usize = 1_100;

#[tokio::test(start_paused = true)]
async fn queues_are_listed_across_pages_in_linear_memory() {
    let cluster = Cluster::start(1, 1).await;
    let leases = Leases::new(&cluster.voters[0], "tests");
    let names: Vec<String> = (0..LEASES).map(|n| format!("lease/{n:04}")).collect();
    let held = try_join_all(names.iter().map(|name| leases.acquire(name)));
    let _held = held.await.unwrap();
    let waiters = [(0, "c"), (LEASES - 1, "d"), (0, "b"), (0, "a")];
    for (index, who) in waiters {
        let (leases, name) = (leases.identity(who).in_order(), names[index].clone());
        tokio::spawn(async move { leases.acquire(name).await });
        sleep(ms(200)).await;
    }

    let holders = leases.holders().await.unwrap();
    assert!(holders.iter().map(|holder| &holder.lease).eq(&names));
    let queues = leases.queues().await.unwrap();
    assert!(queues.iter().flat_map(|queue| &queue.holder).eq(&holders));
    assert_eq!(queues[0].waiting, ["c", "b", "a"]);
    assert_eq!(queues[LEASES - 1].waiting, ["d"]);
    let waiting: usize = queues.iter().map(|queue| queue.waiting.len()).sum();
    assert_eq!(waiting, waiters.len());
    // A list of waiters that was filtered out of a copy of all leases keeps that copy's allocation.
    let allocated: usize = queues.iter().map(|queue| queue.waiting.capacity()).sum();
    assert!(allocated < LEASES, "capacity for {allocated} waiters");
}
