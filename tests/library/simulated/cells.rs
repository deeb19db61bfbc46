//! The semantics of a write-once cell, on voters and observers.

use crate::support::simulated::*;
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use raft_once::{Claim, DecidedCells, Network, Once, OnceConfig, OnceReader, OnceWriter, Version};
use serde::{Deserialize, Serialize};

fn assert_set(cell: &OnceWriter<u32>, value: u32) {
    assert_eq!(cell.read(), Some(value));
    assert_eq!(cell.get(), Some(value));
    assert_eq!(cell.get_ref(), Some(&value));
    assert!(cell.is_some() && !cell.is_none() && !cell.is_empty());
}

fn assert_empty(cell: &OnceWriter<u32>) {
    assert_eq!(cell.read(), None);
    assert_eq!(cell.get(), None);
    assert_eq!(cell.get_ref(), None);
    assert!(!cell.is_some() && cell.is_none() && cell.is_empty());
    assert_eq!(cell.version(), Version::ZERO);
    assert!(cell.decision().is_none());
}

#[tokio::test(start_paused = true)]
async fn first_write_stays_and_later_ones_only_advance_the_version() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for (first, _) in nodes.iter().enumerate() {
        let cells = writers(&nodes, &format!("written first by node {first}"));
        all_online(&cells).await;
        cells.iter().for_each(assert_empty);

        let mut version = cells[first].write(7).await.unwrap();
        assert_eq!(cells[first].version(), version);
        for (n, cell) in cells.iter().enumerate() {
            for alias in [false, true] {
                let value = 100 + n as u32;
                let later = if alias {
                    cell.set(value).await
                } else {
                    cell.write(value).await
                };
                let later = later.unwrap();
                assert!(later > version, "{later} after {version}");
                version = later;
                // At the latest now this node knows the value.
                assert_set(cell, 7);
            }
        }
        for cell in &cells {
            let reached = cell.when().reaches(version);
            within("every node sees the last write", STEP_TIMEOUT, reached).await;
            assert_set(cell, 7);
            assert_eq!(cell.version(), version);
            let decision = cell.decision().unwrap();
            assert_eq!(decision.winner, nodes[first].node_id());
            assert!(decision.version < version);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn set_decides_like_write() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for (n, _) in nodes.iter().enumerate() {
        let cells = writers(&nodes, &format!("set by node {n}"));
        let version = cells[n].set(3).await.unwrap();
        assert_set(&cells[n], 3);
        assert_eq!(agreed_value(&cells).await, 3);
        assert_eq!(cells[n].decision().unwrap().version, version);
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_many_writers_wins_and_all_nodes_agree() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(1), ms(20));
    let nodes = cluster.with_observer().await;
    for round in 0..10 {
        let cells = writers(&nodes, &format!("contended {round}"));
        let writes = (0..16_u32).map(|n| {
            let cell = cells[n as usize % cells.len()].clone();
            tokio::spawn(async move { (n, cell.write(n).await.unwrap()) })
        });
        let written = join_all(writes).await;
        let written: Vec<(u32, Version)> = written.into_iter().map(Result::unwrap).collect();
        let value = agreed_value(&cells).await;
        let decided = cells[0].decision().unwrap();
        let winner = nodes
            .iter()
            .position(|node| node.node_id() == decided.winner);
        assert_eq!(winner, Some(value as usize % nodes.len()));
        for (n, version) in &written {
            if *n == value {
                assert_eq!(*version, decided.version);
            } else {
                assert!(*version > decided.version);
            }
        }
        cells.iter().for_each(|cell| assert_set(cell, value));
    }
}

#[tokio::test(start_paused = true)]
async fn late_reader_catches_up() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(1), ms(5));
    let nodes = cluster.with_observer().await;
    let version = {
        let early = Once::<u32>::writer(&nodes[1], "seed");
        early.write(7).await.unwrap();
        early.write(8).await.unwrap()
    };
    // An observer that was not there when it was decided.
    let late = cluster.observer(2).await;
    for node in nodes.iter().chain([&late]) {
        let reader = OnceReader::<u32>::reader(node, "seed");
        within(
            "a late reader is online",
            STEP_TIMEOUT,
            reader.when().online(),
        )
        .await;
        // An online handle has every earlier commit.
        assert_eq!(reader.read(), Some(7));
        assert_eq!(reader.version(), version);
        assert_eq!(reader.await_value().now_or_never(), Some(Ok(7)));
    }
    let mut version = version;
    for node in nodes.iter().chain([&late]) {
        let writer = Once::<u32>::writer(node, "seed");
        // The handle is not online yet, and does not know the decision.
        let later = writer.write(9).await.unwrap();
        assert!(later > version);
        version = later;
        assert_set(&writer, 7);
    }
}

#[tokio::test(start_paused = true)]
async fn handle_reads_its_own_write_immediately() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(1), ms(30));
    let nodes = cluster.with_observer().await;
    for (n, node) in nodes.iter().enumerate() {
        let cell = Once::<u32>::writer(node, format!("own {n}"));
        let other_handle = Once::<u32>::reader(node, format!("own {n}"));
        let version = cell.write(7).await.unwrap();
        assert_set(&cell, 7);
        assert_eq!(cell.clone().read(), Some(7));
        assert_eq!(other_handle.read(), Some(7), "of the same node");
        assert_eq!(cell.version(), version);
        assert_eq!(cell.read_linearizable().await, Ok(Some(7)));
    }
}

#[tokio::test(start_paused = true)]
async fn wait_ends_with_the_decision_and_returns_immediately_after_it() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(1), ms(5));
    let nodes = cluster.with_observer().await;
    for (writer, _) in nodes.iter().enumerate() {
        let id = format!("awaited, written by {writer}");
        let cells = writers(&nodes, &id);
        let waiting: Vec<_> = readers(&nodes, &id)
            .into_iter()
            .flat_map(|reader| {
                let other = reader.clone();
                [
                    tokio::spawn(async move { reader.await_value().await }),
                    tokio::spawn(async move { other.wait().await.copied() }),
                ]
            })
            .collect();
        tokio::time::sleep(ms(10_000)).await;
        assert!(
            waiting.iter().all(|wait| !wait.is_finished()),
            "nothing is decided"
        );
        cells[writer].write(5).await.unwrap();
        for value in within("all waiters", STEP_TIMEOUT, join_all(waiting)).await {
            assert_eq!(value.unwrap(), Ok(5));
        }
        for cell in &cells {
            assert_eq!(cell.wait().now_or_never(), Some(Ok(&5)));
            assert_eq!(cell.await_value().now_or_never(), Some(Ok(5)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ids_and_types_make_separate_cells() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for node in &nodes {
        let number = Once::<u32>::writer(node, "shared id");
        let text = Once::<String>::writer(node, "shared id");
        let other = Once::<u32>::writer(node, "another id");
        assert_ne!(number.group_id(), text.group_id());
        assert_ne!(number.group_id(), other.group_id());
    }
    let numbers = writers(&nodes, "shared id");
    let others = writers(&nodes, "another id");
    let texts: Vec<OnceWriter<String>> = nodes
        .iter()
        .map(|node| Once::writer(node, "shared id"))
        .collect();
    numbers[0].write(1).await.unwrap();
    assert_eq!(agreed_value(&numbers).await, 1);
    for cell in &texts {
        assert_eq!(cell.read_linearizable().await, Ok(None));
    }
    for cell in &others {
        assert_eq!(cell.read_linearizable().await, Ok(None));
    }
    texts[3].write("one".into()).await.unwrap();
    others[1].write(2).await.unwrap();
    for text in &texts {
        let value = within("the text arrives", STEP_TIMEOUT, text.await_value()).await;
        assert_eq!(value.as_deref(), Ok("one"));
    }
    assert_eq!(agreed_value(&others).await, 2);
    assert_eq!(agreed_value(&numbers).await, 1);
}

mod before {
    use super::*;
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub struct Seed(pub u32);
}

mod after {
    use super::*;
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub struct Genesis(pub u32);
}

#[tokio::test(start_paused = true)]
async fn type_name_makes_one_cell_of_two_type_paths() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let named = || OnceConfig::new().type_name("orders.Seed.v1");
    let (old, new) = (&nodes[0], &nodes[3]);

    let before = Once::<before::Seed>::writer_with_config(old, "seed", named());
    let after = Once::<after::Genesis>::writer_with_config(new, "seed", named());
    assert_eq!(before.group_id(), after.group_id());
    assert!(before.claim(before::Seed(1)).await.unwrap().is_won());
    match after.claim(after::Genesis(2)).await.unwrap() {
        Claim::Lost { winner, .. } => assert_eq!(winner, after::Genesis(1)),
        won => panic!("two winners: {won:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn cell_needs_no_handle_on_any_voter() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(1), ms(5));
    let (one, two) = (cluster.observer(0).await, cluster.observer(1).await);
    let written = Once::<u32>::writer(&one, "of observers");
    let watched = Once::<u32>::writer(&two, "of observers");
    within("online", STEP_TIMEOUT, watched.when().online()).await;
    assert_eq!(watched.read_linearizable().await, Ok(None));
    let waiting = watched.clone();
    let waiting = tokio::spawn(async move { waiting.await_value().await });
    let first = written.write(4).await.unwrap();
    let value = within("the other observer learns it", STEP_TIMEOUT, waiting).await;
    assert_eq!(value.unwrap(), Ok(4));
    assert!(watched.write(5).await.unwrap() > first);
    assert!(!written.claim(6).await.unwrap().is_won());
    // It outlives both of them.
    one.shutdown().await;
    two.shutdown().await;
    let third = cluster.observer(2).await;
    let late = Once::<u32>::reader(&third, "of observers");
    let value = within("a third one learns it", STEP_TIMEOUT, late.await_value()).await;
    assert_eq!(value, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn one_three_and_five_voters_decide() {
    for count in [1, 3, 5] {
        let cluster = Cluster::start(1, count).await;
        cluster.net.set_delay(ms(1), ms(5));
        let nodes = cluster.with_observer().await;
        assert_eq!(nodes[0].status().voters.len(), count);
        for (n, _) in nodes.iter().enumerate() {
            let cells = writers(&nodes, &format!("written by {n}"));
            let first = cells[n].write(n as u32).await.unwrap();
            assert!(cells[(n + 1) % nodes.len()].write(99).await.unwrap() > first);
            assert_eq!(agreed_value(&cells).await, n as u32);
        }
        nodes[count].shutdown().await;
        cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn cell_survives_a_graceful_shutdown_of_any_voter() {
    for gone in 0..3 {
        let cluster = Cluster::start(1, 3).await;
        let nodes = cluster.with_observer().await;
        let cells = writers(&nodes, "seed");
        let rest: Vec<Network> = (0..4)
            .filter(|n| *n != gone)
            .map(|n| nodes[n].clone())
            .collect();
        cells[gone].write(3).await.unwrap();
        nodes[gone].shutdown().await;
        assert_eq!(
            cells[gone].read(),
            Some(3),
            "known here, also after shutdown"
        );
        let rest = writers(&rest, "seed");
        assert_eq!(agreed_value(&rest).await, 3);
        for cell in &rest {
            cell.write(4).await.unwrap();
            assert_set(cell, 3);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn decided_cells_are_listed_by_id_whatever_their_types_are() {
    let cluster = Cluster::start(14, 3).await;
    let node = cluster.observer(0).await;
    // More cells than one page holds.
    for number in 0..600 {
        let cell = Once::<u32>::writer(&node, format!("many/{number:03}"));
        cell.write(number).await.unwrap();
    }
    Once::<String>::writer(&node, "many/000")
        .write("text".into())
        .await
        .unwrap();
    Once::<u32>::writer(&node, "other").write(1).await.unwrap();
    let list = async |prefix: &str| {
        let cells = DecidedCells::new(&node, prefix);
        cells.map(Result::unwrap).collect::<Vec<_>>().await
    };
    assert_eq!(list("").await.len(), 602);
    let many = list("many/").await;
    assert_eq!(many.len(), 601);
    assert!(many.is_sorted_by_key(|cell| (cell.id.clone(), cell.type_name.clone())));
    let found = list("many/000").await;
    let types: Vec<&str> = found.iter().map(|cell| &*cell.type_name).collect();
    assert_eq!(types, ["alloc::string::String", "u32"]);
    assert_eq!(found[1].proposer, node.node_id());
    assert_eq!(found[1].encoded_value(&node).await.unwrap(), [0]);
    assert!(list("nothing").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn node_name_is_unique_and_a_voter_has_it_before_it_joins() {
    let net = raft_once::testing::SimNet::new(1);
    let start = async |name| {
        let builder = Network::builder("test").secret(SECRET).name(name);
        let listed = builder.voters(voter_list(3)).simulated(&net);
        listed.start().await.unwrap()
    };

    let alone = voter(&net, "a").voters(voter_list(3)).start().await;
    assert_eq!(alone.unwrap().node_name(), "a");

    let observers = [start("host").await, start("host").await];
    assert_ne!(observers[0].node_name(), observers[1].node_name());
}
