//! Latency and memory do not grow with use.

use crate::support::simulated::*;
use raft_once::{Claim, Network, Once, OnceReader};
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn thousand_ignored_writes_cost_as_much_as_the_first() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let cells = writers(&nodes, "cell");
    all_online(&cells).await;
    // The first use of the observer's ticket is an entry, too.
    while nodes[0].tickets().await.unwrap().is_empty() {
        tokio::time::sleep(ms(10)).await;
    }
    let first = cells[0].write(7).await.unwrap();
    let term = nodes[0].status().term;
    // One way 1 ms, so that time counts round trips.
    cluster.net.set_delay(ms(1), ms(1));
    let mut costs = Vec::new();
    for hundred in 0..10 {
        let (started, sent) = (Instant::now(), cluster.net.counts().delivered);
        for n in 0..100_u64 {
            let version = cells[n as usize % 4].write(9).await.unwrap();
            // One log entry each: nothing is written twice.
            assert_eq!(version.as_u64(), first.as_u64() + 100 * hundred + n + 1);
        }
        costs.push((started.elapsed(), cluster.net.counts().delivered - sent));
    }
    let (time, messages) = costs[0];
    for cost in &costs {
        assert!(
            cost.0 <= time * 3 / 2 && cost.1 <= messages * 3 / 2,
            "{costs:?}"
        );
    }
    let last = first.as_u64() + 1_000;
    for (node, cell) in nodes.iter().zip(&cells) {
        eventually("the last version everywhere", || {
            cell.version().as_u64() == last
        })
        .await;
        assert_eq!(
            (cell.read(), cell.decision().unwrap().version),
            (Some(7), first)
        );
        let status = node.status();
        assert_eq!(status.cells.len(), 1);
        assert!(status.cells[0].decided);
        assert_eq!(status.cells[0].version.as_u64(), last);
    }
    assert_eq!(nodes[0].status().term, term, "the leader was replaced");
    // A new node gets the value and the version, not the history.
    let late = cluster.observer(1).await;
    let before = cluster.net.counts().delivered;
    let reader = Once::<u32>::reader(&late, "cell");
    within("online", STEP_TIMEOUT, reader.when().online()).await;
    assert_eq!((reader.read(), reader.version().as_u64()), (Some(7), last));
    assert!(cluster.net.counts().delivered - before <= 20);
}

#[tokio::test(start_paused = true)]
async fn voter_that_missed_hundreds_of_writes_catches_up() {
    let cluster = Cluster::start(1, 3).await;
    for isolated in 0..3 {
        let cells = writers(&cluster.voters, &format!("without {isolated}"));
        cells[isolated].write(1).await.unwrap();
        assert_eq!(agreed_value(&cells).await, 1);
        cluster.net.isolate(addr(isolated));
        let mut version = cells[(isolated + 1) % 3].write(2).await.unwrap();
        for n in 1..300 {
            version = cells[(isolated + 1 + n % 2) % 3].write(2).await.unwrap();
        }
        cluster.heal().await;
        let reached = cells[isolated].when().reaches(version);
        within(
            "the isolated voter sees the last write",
            STEP_TIMEOUT,
            reached,
        )
        .await;
        let later = cells[isolated].write(3).await.unwrap();
        assert!(later > version);
        // The voter counts toward a quorum again, so another one may fail.
        cluster.net.isolate(addr((isolated + 1) % 3));
        let last = cells[isolated]
            .write(4)
            .await
            .expect("a quorum includes the voter that was isolated");
        assert!(last > later);
        cluster.heal().await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_hundred_cells_are_decided_concurrently() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let all: Vec<_> = (0..200)
        .map(|n| writers(&nodes, &format!("cell {n}")))
        .collect();
    let claims = all.iter().enumerate().flat_map(|(n, cells)| {
        // Each cell has two claimants, and all cells are claimed concurrently.
        [n % 4, (n + 1) % 4].map(|node| {
            let cell = cells[node].clone();
            tokio::spawn(async move { cell.claim(node as u32).await.unwrap() })
        })
    });
    let claims = futures::future::join_all(claims.collect::<Vec<_>>());
    let results: Vec<Claim<u32>> = within("all claims", STEP_TIMEOUT, claims)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    for (n, (cells, results)) in all.iter().zip(results.chunks(2)).enumerate() {
        assert_eq!(
            results.iter().filter(|claim| claim.is_won()).count(),
            1,
            "cell {n}"
        );
        let winner = if results[0].is_won() {
            n % 4
        } else {
            (n + 1) % 4
        };
        assert_eq!(agreed_value(cells).await, winner as u32, "cell {n}");
    }
    // A decision may be faster than the barrier that each handle passes.
    for cell in all.iter().flatten() {
        within("every handle online", STEP_TIMEOUT, cell.when().online()).await;
    }
    for node in &nodes {
        let status = node.status();
        assert_eq!(status.cells.len(), 200);
        assert!(status.cells.iter().all(|cell| cell.decided && cell.online));
    }
}

fn cells_of(nodes: &[Network]) -> Vec<usize> {
    nodes.iter().map(|node| node.status().cells.len()).collect()
}

/// Returns each node's number of open cells and subscriptions.
fn retained_by(nodes: &[Network]) -> Vec<u64> {
    let status = nodes.iter().map(Network::status);
    let retained = status.map(|status| status.cells.len() as u64 + status.metrics.subscriptions);
    retained.collect()
}

/// Waits until no message of a dropped handle is in flight, and asserts that no node retains
/// anything.
async fn assert_no_leak(nodes: &[Network], of: &str) {
    tokio::time::sleep(ms(20_000)).await;
    let retained = retained_by(nodes);
    assert!(
        retained.iter().all(|count| *count == 0),
        "{of}: {retained:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn handle_that_is_dropped_immediately_leaves_nothing() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for (n, node) in nodes.iter().enumerate() {
        drop(Once::<u32>::writer(node, "cell"));
        assert_no_leak(&nodes, &format!("a handle on node {n}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn handle_that_is_dropped_while_it_comes_online_leaves_nothing() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for (n, node) in nodes.iter().enumerate() {
        for after_ms in 0..80 {
            // Messages overtake each other.
            cluster.net.set_delay(ms(0), ms(20));
            let cell = OnceReader::<u32>::reader(node, format!("cell {after_ms}"));
            tokio::time::sleep(ms(after_ms)).await;
            drop(cell);
            // Opens another handle while the first is still unsubscribing.
            if after_ms % 2 == 0 {
                drop(OnceReader::<u32>::reader(node, format!("cell {after_ms}")));
            }
        }
        assert_no_leak(&nodes, &format!("handles on node {n}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn handles_that_are_dropped_during_a_partition_leave_nothing() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for (n, node) in nodes.iter().enumerate() {
        let before = OnceReader::<u32>::reader(node, "before");
        within("online", STEP_TIMEOUT, before.when().online()).await;
        cluster.net.isolate(node.local_addr());
        let during = OnceReader::<u32>::reader(node, "during");
        tokio::time::sleep(ms(1_000)).await;
        drop(before);
        tokio::time::sleep(ms(5_000)).await;
        drop(during);
        cluster.heal().await;
        assert_no_leak(&nodes, &format!("handles on node {n}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn handles_that_are_dropped_leave_nothing() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for n in 0..1_000 {
        let node = &nodes[n % 4];
        match n % 3 {
            // A handle is dropped immediately, once it is online, or after a wait.
            0 => drop(Once::<u32>::writer(node, format!("cell {}", n % 7))),
            1 => {
                let cell = OnceReader::<u32>::reader(node, format!("cell {n}"));
                within("online", STEP_TIMEOUT, cell.when().online()).await;
            }
            _ => {
                let cell = Once::<u32>::writer(node, "the same");
                let (wait, updated) = (cell.wait(), cell.when().updated());
                tokio::select! {
                    biased;
                    _ = wait => unreachable!("the cell is never written"),
                    _ = updated => unreachable!("the cell is never written"),
                    () = tokio::time::sleep(ms(n as u64 % 5)) => {}
                }
                assert_eq!(cell.read_linearizable().await, Ok(None));
            }
        }
    }
    assert_no_leak(&nodes, "a thousand handles").await;
}

#[tokio::test(start_paused = true)]
async fn handles_of_a_decided_cell_that_are_dropped_leave_one_on_a_voter() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for n in 0..1_000_u32 {
        let cell = Once::<u32>::writer(&nodes[n as usize % 4], "cell");
        if n % 2 == 0 {
            cell.write(n).await.unwrap();
        } else {
            within("online", STEP_TIMEOUT, cell.when().online()).await;
        }
        assert_eq!(cell.read(), Some(0));
    }
    eventually("nothing is left on the observer", || {
        cells_of(&nodes)[3] == 0
    })
    .await;
    assert!(cells_of(&nodes)[..3].iter().all(|count| *count <= 1));
}
