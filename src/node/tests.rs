//! Whole nodes on a simulated network, in paused time.

mod clock_skew;
mod disks;
mod health;
mod hostile;
pub(crate) mod machines;
mod members;
mod membership_races;
mod partitions;
mod refusals;
mod requests;
mod secret_rotation;
mod slow;
mod split_brain;
mod tickets;
mod timing;
pub(crate) mod tuned;
mod upgrade;

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;

use super::*;
use crate::engine::transport::sim::SimNet;
use crate::map::OnceMap;
use crate::once::Once;

const NAMES: [&str; 3] = ["a", "b", "c"];

async fn voters(net: &SimNet) -> Vec<Network> {
    let list = NAMES
        .iter()
        .zip(100..)
        .map(|(name, port)| (*name, format!("127.0.0.1:{port}")));
    let list: Vec<_> = list.collect();
    let mut nodes = Vec::new();
    for name in NAMES {
        let node = Network::builder("test").voters(list.clone()).name(name);
        let node = node
            .secret("a secret of the tests")
            .in_memory()
            .simulated(net);
        nodes.push(node.start().await.unwrap());
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn three_voters_decide_a_cell_and_an_observer_learns_it() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    let began = tokio::time::Instant::now();
    assert!(
        tokio::time::timeout(Duration::from_secs(10), nodes[0].ready())
            .await
            .unwrap()
    );
    eprintln!("ready after {:?}", began.elapsed());
    let observer = Network::join_simulated(nodes[0].ticket(), &net)
        .await
        .unwrap();
    let there = Once::<u64>::reader(&observer, "seed");
    for (n, node) in nodes.iter().enumerate() {
        let began = tokio::time::Instant::now();
        let cell = Once::<u64>::writer(node, "seed");
        let version = cell.write(n as u64 + 7).await.unwrap();
        eprintln!("{n}: {version} after {:?}", began.elapsed());
        assert_eq!(cell.read(), Some(7));
    }
    let told = tokio::time::timeout(Duration::from_secs(5), there.wait()).await;
    assert_eq!(told.unwrap(), Ok(&7));
    for node in nodes {
        let down = tokio::time::timeout(Duration::from_secs(10), node.shutdown());
        assert!(down.await.is_ok(), "a node does not stop");
    }
}

#[tokio::test(start_paused = true)]
async fn values_arrive_while_handles_come_and_go() {
    let net = SimNet::new(1);
    let mut nodes = voters(&net).await;
    assert!(nodes[0].ready().await);
    let observer = Network::join_simulated(nodes[0].ticket(), &net);
    nodes.push(observer.await.unwrap());
    net.set_delay(Duration::from_millis(5), Duration::from_millis(5));
    for node in nodes.clone() {
        // Faster than any answer of the leader.
        tokio::spawn(async move {
            for n in 0.. {
                drop(Once::<u64>::reader(&node, format!("other-{n}")));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
    }
    let readers = nodes.iter().map(|node| Once::<u64>::reader(node, "seed"));
    let readers: Vec<_> = readers.collect();
    let written = Once::<u64>::writer(&nodes[0], "seed").write(7).await;
    assert!(written.is_ok());
    for reader in &readers {
        let told = tokio::time::timeout(Duration::from_secs(5), reader.wait()).await;
        assert_eq!(told.expect("the value arrives"), Ok(&7));
    }
}

/// On several threads: cells are decided while a voter looks up what to tell.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_wait_ends_while_many_cells_are_decided() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    assert!(nodes[0].ready().await);
    let cells = || (0..3_000).map(|n| n.to_string());
    let readers = cells().map(|cell| Once::<u64>::reader(&nodes[1], cell));
    let readers: Vec<_> = readers.collect();
    let writes = cells().map(|cell| {
        let cell = Once::<u64>::writer(&nodes[0], cell);
        async move { cell.write(7).await.map(drop) }
    });
    let written = futures::stream::iter(writes).buffer_unordered(64);
    assert!(written.all(|written| async move { written.is_ok() }).await);
    let told = join_all(readers.iter().map(|reader| reader.wait()));
    let told = tokio::time::timeout(Duration::from_secs(30), told).await;
    let told = told.expect("no wait is forgotten");
    assert!(told.iter().all(|value| *value == Ok(&7)));
}

#[tokio::test(start_paused = true)]
async fn a_map_is_as_new_as_what_was_read_from_it() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    let map = OnceMap::<u32, u64>::writer(&nodes[0], "map");
    let written = map.write(1, 7).await.unwrap();
    for way in 0..3 {
        let observer = Network::join_simulated(nodes[0].ticket(), &net);
        let observer = observer.await.unwrap();
        let map = OnceMap::<u32, u64>::reader(&observer, "map");
        let value = match way {
            0 => map.get_linearizable(&1).await.unwrap().unwrap(),
            1 => map.wait(&1).await.unwrap(),
            _ => map.changes(..).next().await.unwrap().unwrap().value,
        };
        assert_eq!((value, map.version()), (7, written));
    }
}
