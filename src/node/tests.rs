//! End-to-end tests of nodes on a simulated network, with paused time.

mod backups;
mod change_queries;
mod clock_skew;
mod disks;
mod divergence;
mod expiry;
mod failed_fsyncs;
mod failed_opens;
mod false_refusals;
mod filled_disks;
mod first_start;
mod guarded_bootstrap;
mod health;
mod hostile;
mod hung_disks;
mod local_reads;
pub(crate) mod machines;
mod members;
mod membership_races;
mod overload;
mod partitions;
mod refusals;
mod rejoin;
mod requests;
mod rollbacks;
mod secret_rotation;
mod short_pages;
mod slow;
mod sole_copies;
mod split_brain;
mod sustained_overload;
mod tickets;
mod timing;
pub(crate) mod tuned;
mod upgrade;
mod wrong_names;

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;

use super::*;
use crate::engine::transport::sim::SimNet;
use crate::map::OnceMap;
use crate::once::Once;

/// Starts three in-memory voters, and does not wait for them to bootstrap.
async fn start_voters(net: &SimNet) -> Vec<Network> {
    let mut nodes = Vec::new();
    for name in "abc".chars() {
        let node = machines::settings("abc").name(name).in_memory();
        nodes.push(node.simulated(net).start().await.unwrap());
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn observer_receives_value_decided_by_three_voters() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let started_at = tokio::time::Instant::now();
    assert!(
        tokio::time::timeout(Duration::from_secs(10), nodes[0].ready())
            .await
            .unwrap()
    );
    eprintln!("ready after {:?}", started_at.elapsed());
    let observer = Network::join_simulated(nodes[0].ticket(), &net)
        .await
        .unwrap();
    let observer_cell = Once::<u64>::reader(&observer, "seed");
    for (n, node) in nodes.iter().enumerate() {
        let started_at = tokio::time::Instant::now();
        let cell = Once::<u64>::writer(node, "seed");
        let version = cell.write(n as u64 + 7).await.unwrap();
        eprintln!("{n}: {version} after {:?}", started_at.elapsed());
        assert_eq!(cell.read(), Some(7));
    }
    let result = tokio::time::timeout(Duration::from_secs(5), observer_cell.wait()).await;
    assert_eq!(result.unwrap(), Ok(&7));
    for node in nodes {
        let shutdown = tokio::time::timeout(Duration::from_secs(10), node.shutdown());
        assert!(shutdown.await.is_ok(), "a node did not shut down");
    }
}

#[tokio::test(start_paused = true)]
async fn values_arrive_despite_subscription_churn() {
    let net = SimNet::new(1);
    let mut nodes = start_voters(&net).await;
    assert!(nodes[0].ready().await);
    let observer = Network::join_simulated(nodes[0].ticket(), &net);
    nodes.push(observer.await.unwrap());
    net.set_delay(Duration::from_millis(5), Duration::from_millis(5));
    for node in nodes.clone() {
        // Open and drop handles faster than the leader can respond.
        tokio::spawn(async move {
            for n in 0..=i32::MAX {
                drop(Once::<u64>::reader(&node, format!("other-{n}")));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
    }
    let readers = nodes.iter().map(|node| Once::<u64>::reader(node, "seed"));
    let readers: Vec<_> = readers.collect();
    let result = Once::<u64>::writer(&nodes[0], "seed").write(7).await;
    assert!(result.is_ok());
    for reader in &readers {
        let result = tokio::time::timeout(Duration::from_secs(5), reader.wait()).await;
        assert_eq!(result.expect("the value arrives"), Ok(&7));
    }
}

/// Uses several threads, so that cells are decided while a voter is loading their initial state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wakeup_is_lost_while_many_cells_are_decided() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    assert!(nodes[0].ready().await);
    let cells = || (0..3_000).map(|n| n.to_string());
    let readers = cells().map(|cell| Once::<u64>::reader(&nodes[1], cell));
    let readers: Vec<_> = readers.collect();
    let writes = cells().map(|cell| {
        let cell = Once::<u64>::writer(&nodes[0], cell);
        async move { cell.write(7).await.map(drop) }
    });
    let results = futures::stream::iter(writes).buffer_unordered(64);
    assert!(results.all(|result| async move { result.is_ok() }).await);
    let result = join_all(readers.iter().map(|reader| reader.wait()));
    let result = tokio::time::timeout(Duration::from_secs(30), result).await;
    let result = result.expect("every wait completes");
    assert!(result.iter().all(|value| *value == Ok(&7)));
}

#[tokio::test(start_paused = true)]
async fn reading_a_map_advances_its_version() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let map = OnceMap::<u32, u64>::writer(&nodes[0], "map");
    let version = map.write(1, 7).await.unwrap();
    for method in 0..3 {
        let observer = Network::join_simulated(nodes[0].ticket(), &net);
        let observer = observer.await.unwrap();
        let map = OnceMap::<u32, u64>::reader(&observer, "map");
        let value = match method {
            0 => map.get(&1).await.unwrap().unwrap(),
            1 => map.wait(&1).await.unwrap(),
            _ => map.changes(..).next().await.unwrap().unwrap().value,
        };
        assert_eq!((value, map.version()), (7, version));
    }
}
