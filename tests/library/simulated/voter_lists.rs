//! Who takes part in a network, who does not and why, and when a first start is over.

use crate::support::simulated::*;
use raft_once::testing::SimNet;
use raft_once::{Claim, Error, Network, Once, Role};
use tokio::time::Instant;

async fn start(net: &SimNet, name: &str, voters: &[(&str, String)]) -> Network {
    let started = voter(net, name)
        .voters(voters.iter().cloned())
        .start()
        .await;
    started.expect("a simulated voter starts")
}

/// Waits until the node says that it waits for something, in these words.
async fn waits_for(node: &Network, words: &[&str]) {
    let mut text = String::new();
    let told = async {
        while !words.iter().all(|word| text.contains(word)) {
            tokio::time::sleep(ms(50)).await;
            text = node.status().waiting_for;
        }
    };
    if tokio::time::timeout(PATIENCE, told).await.is_err() {
        panic!("the node should wait for {words:?}; it says {text:?}");
    }
}

fn trouble(node: &Network, name: &str) -> String {
    seen(node, name).error.unwrap_or_default()
}

async fn in_trouble(node: &Network, name: &str, words: &str) {
    let mut text = String::new();
    let told = async {
        while !text.contains(words) {
            tokio::time::sleep(ms(50)).await;
            text = trouble(node, name);
        }
    };
    if tokio::time::timeout(PATIENCE, told).await.is_err() {
        panic!("the trouble with {name} should say {words:?}; it says {text:?}");
    }
    // A link to a process that was killed is noticed to be dead a little later.
    eventually("no link", || !seen(node, name).linked).await;
}

async fn cannot_write(node: &Network) {
    let cell = Once::<u32>::writer(node, "cell");
    let started = Instant::now();
    let written = cell.write(666).await;
    assert!(matches!(written, Err(Error::Offline(666))), "{written:?}");
    assert!(started.elapsed() <= WRITE_TIMEOUT + ms(100));
    assert!(cell.is_none());
}

#[tokio::test(start_paused = true)]
async fn order_and_addresses_of_the_voter_list_may_differ() {
    let net = SimNet::new(1);
    let nobody = |port| format!("127.0.0.1:{port}");
    // Of two voters at least one knows where the other is; the own address may be wrong.
    let a = voter(&net, "a")
        .voters([
            ("c", addr(2).to_string()),
            ("a", nobody(8)),
            ("b", nobody(9)),
        ])
        .bind(addr(0))
        .start()
        .await
        .unwrap();
    let b = start(
        &net,
        "b",
        &[
            ("b", addr(1).to_string()),
            ("c", nobody(9)),
            ("a", addr(0).to_string()),
        ],
    )
    .await;
    let c = start(
        &net,
        "c",
        &[
            ("a", nobody(9)),
            ("b", addr(1).to_string()),
            ("c", addr(2).to_string()),
        ],
    )
    .await;
    let cluster = Cluster {
        net,
        voters: vec![a, b, c],
    };
    cluster.all_linked().await;
    let ids = |node: &Network| -> Vec<_> {
        node.status()
            .voters
            .into_iter()
            .map(|voter| (voter.name, voter.node_id))
            .collect()
    };
    assert_eq!(ids(&cluster.voters[0]), ids(&cluster.voters[1]));
    assert_eq!(ids(&cluster.voters[0]), ids(&cluster.voters[2]));
    // Three claims, one winner: they are one network, not several.
    let cells = writers(&cluster.voters, "cell");
    let (x, y, z) = tokio::join!(cells[0].claim(0), cells[1].claim(1), cells[2].claim(2));
    let won = [x.unwrap(), y.unwrap(), z.unwrap()]
        .iter()
        .filter(|claim| claim.is_won())
        .count();
    assert_eq!(won, 1);
    agreed(&cells).await;
}

#[tokio::test(start_paused = true)]
async fn voters_with_different_lists_begin_no_network_and_say_so() {
    let net = SimNet::new(1);
    let abc = voter_list(3);
    let abd = [
        ("a", addr(0).to_string()),
        ("b", addr(1).to_string()),
        ("d", addr(3).to_string()),
    ];
    let a = start(&net, "a", &abc).await;
    let b = start(&net, "b", &abd).await;
    // A third one that agrees with `a` makes no majority of those who agree with `b`.
    let c = start(&net, "c", &abc).await;
    // Each is told the names that the other one has.
    waits_for(&a, &["b (was started with the voters a, b, d"]).await;
    waits_for(&b, &["a (was started with the voters a, b, c"]).await;
    waits_for(&c, &["b (was started with the voters a, b, d"]).await;
    for node in [&a, &b, &c] {
        assert!(!node.status().is_connected);
        cannot_write(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_subset_of_the_voters_begins_no_network() {
    let net = SimNet::new(1);
    let a = start(&net, "a", &voter_list(3)).await;
    let b = start(&net, "b", &voter_list(5)).await;
    waits_for(&a, &["b (was started with the voters a, b, c, d, e"]).await;
    waits_for(&b, &["a (was started with the voters a, b, c;"]).await;
    cannot_write(&a).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_with_another_secret_is_kept_out_and_told_so() {
    let cluster = Cluster::start(1, 3).await;
    cluster.voters[2].shutdown().await;
    let stranger = voter(&cluster.net, "c")
        .secret("quite another secret, just as long")
        .voters(voter_list(3))
        .start()
        .await
        .unwrap();
    cannot_write(&stranger).await;
    for name in ["a", "b"] {
        assert!(!seen(&stranger, name).linked);
    }
    assert!(!cluster.seen(0, 2).linked && !cluster.seen(1, 2).linked);
    waits_for(&stranger, &["a (", "b ("]).await;
    // The others go on.
    let cells = writers(&cluster.voters[..2], "cell");
    cells[0].write(1).await.unwrap();
    assert_eq!(agreed(&cells).await, 1);
    for name in ["a", "b"] {
        in_trouble(&stranger, name, "secret").await;
    }
    in_trouble(&cluster.voters[0], "c", "secret").await;
}

#[tokio::test(start_paused = true)]
async fn an_observer_with_another_secret_reads_nothing_and_is_told_so() {
    let cluster = Cluster::start(1, 3).await;
    let cell = Once::<u32>::writer(&cluster.voters[0], "cell");
    cell.write(1).await.unwrap();
    let stranger = Network::builder("test")
        .voters(voter_list(3))
        .secret("quite another secret, just as long")
        .simulated(&cluster.net)
        .start()
        .await
        .unwrap();
    assert_eq!(stranger.status().role, Role::Observer);
    cannot_write(&stranger).await;
    assert!(
        cluster
            .voters
            .iter()
            .all(|voter| voter.status().observers == 0)
    );
    in_trouble(&stranger, "a", "secret").await;
}

#[tokio::test(start_paused = true)]
async fn an_observer_by_the_secret_is_as_good_as_one_by_ticket() {
    let cluster = Cluster::start(1, 3).await;
    let observer = Network::builder("test")
        .voters(voter_list(3))
        .secret(SECRET)
        .simulated(&cluster.net)
        .start()
        .await
        .unwrap();
    let cell = Once::<u32>::writer(&observer, "cell");
    assert!(matches!(cell.claim(1).await, Ok(Claim::Won(_))));
    assert_eq!(agreed(&writers(&cluster.voters, "cell")).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_no_member_takes_no_part() {
    let cluster = Cluster::start(1, 3).await;
    let own = [
        ("d", addr(3).to_string()),
        ("a", addr(0).to_string()),
        ("b", addr(1).to_string()),
    ];
    let outsider = start(&cluster.net, "d", &own).await;
    waits_for(&outsider, &["a", "b", "the cluster was bootstrapped"]).await;
    cannot_write(&outsider).await;
    for voter in &cluster.voters {
        assert_eq!(voter.status().voters.len(), 3);
    }
    let cells = writers(&cluster.voters, "cell");
    cells[0].write(1).await.unwrap();
    assert_eq!(agreed(&cells).await, 1);
}

#[tokio::test(start_paused = true)]
async fn the_first_start_waits_for_every_voter_once() {
    for count in [3, 5] {
        let net = SimNet::new(1);
        let mut voters = Vec::new();
        for name in &NAMES[..count - 1] {
            voters.push(start(&net, name, &voter_list(count)).await);
        }
        let last = NAMES[count - 1].to_owned();
        for voter in &voters {
            waits_for(voter, &[&format!(": {last} (")]).await;
        }
        // A majority is linked, and yet may not decide: the missing one may know better.
        for voter in &voters {
            assert!(!voter.status().is_connected);
            cannot_write(voter).await;
        }
        voters.push(start(&net, &last, &voter_list(count)).await);
        let cluster = Cluster { net, voters };
        cluster.all_linked().await;
        let cells = writers(&cluster.voters, "before it leaves");
        cells[0].write(1).await.unwrap();
        assert_eq!(agreed(&cells).await, 1);

        // From now on a majority is enough.
        cluster.voters[count - 1].shutdown().await;
        let rest = &cluster.voters[..count - 1];
        let cells = writers(rest, "after it has left");
        cells[1].write(2).await.unwrap();
        assert_eq!(agreed(&cells).await, 2);
        for voter in rest {
            let status = voter.status();
            assert!(status.is_connected && status.waiting_for.is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_start_needs_the_links_of_the_first_voter_alone() {
    let net = SimNet::new(1);
    net.cut(addr(1), addr(2));
    let mut voters = Vec::new();
    for name in ["a", "b", "c"] {
        voters.push(start(&net, name, &voter_list(3)).await);
    }
    let cells = writers(&voters, "cell");
    all_online(&cells).await;
    cells[2].write(3).await.unwrap();
    assert_eq!(agreed(&cells).await, 3);
    let cluster = Cluster { net, voters };
    cluster.heal().await;
    cells[1].write(4).await.unwrap();
    assert_eq!(agreed(&cells).await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_lost_its_disk_takes_no_part_and_says_so() {
    for (forgetful, orderly) in [(0, true), (1, false), (2, false)] {
        let mut cluster = Cluster::start(1, 3).await;
        let cells = writers(&cluster.voters, "decided");
        cells[0].write(1).await.unwrap();
        assert_eq!(agreed(&cells).await, 1);
        drop(cells);
        let old = cluster.voters.remove(forgetful);
        if orderly {
            old.shutdown().await;
        } else {
            cluster.net.kill(addr(forgetful));
            drop(old);
        }
        let name = NAMES[forgetful];
        // It comes back with the same name, secret and address, and an empty store.
        let again = start(&cluster.net, name, &voter_list(3)).await;
        waits_for(&again, &["the cluster was bootstrapped", "empty"]).await;
        cannot_write(&again).await;

        // The rest is a majority and goes on.
        for round in 0..3 {
            let cells = writers(&cluster.voters, &format!("round {round}"));
            cells[round % 2].write(5).await.unwrap();
            assert_eq!(agreed(&cells).await, 5);
            tokio::time::sleep(ms(10_000)).await;
            waits_for(&again, &["the cluster was bootstrapped", "empty"]).await;
        }
        assert_eq!(agreed(&writers(&cluster.voters, "decided")).await, 1);
        // An observer is not confused by it either.
        let observer = cluster_observer(&cluster).await;
        let cell = Once::<u32>::writer(&observer, "decided");
        cell.write(9).await.unwrap();
        assert_eq!(cell.read(), Some(1));
        // Another restart does not help.
        again.shutdown().await;
        let third = start(&cluster.net, name, &voter_list(3)).await;
        cannot_write(&third).await;
        // Without it one of three is left: no majority.
        cluster.voters[1].shutdown().await;
        cannot_write(&cluster.voters[0]).await;
    }
}

/// An observer that is linked to whom it can.
async fn cluster_observer(cluster: &Cluster) -> Network {
    let joined = Network::join_simulated(cluster.voters[0].ticket(), &cluster.net).await;
    let observer = joined.expect("a simulated observer joins");
    eventually("the observer is linked to two voters", || {
        observer
            .status()
            .voters
            .iter()
            .filter(|voter| voter.linked)
            .count()
            >= 2
    })
    .await;
    observer
}

#[tokio::test(start_paused = true)]
async fn two_voters_that_lost_their_disks_are_no_majority() {
    // What they lost may have been decided, so nobody decides.
    let mut cluster = Cluster::start(1, 3).await;
    let cells = writers(&cluster.voters, "decided");
    cells[1].write(1).await.unwrap();
    assert_eq!(agreed(&cells).await, 1);
    drop(cells);
    let rest = cluster.voters.split_off(1);
    for node in &rest {
        node.shutdown().await;
    }
    drop(rest);
    let b = start(&cluster.net, "b", &voter_list(3)).await;
    let c = start(&cluster.net, "c", &voter_list(3)).await;
    waits_for(&b, &["was bootstrapped with a, and"]).await;
    waits_for(&c, &["was bootstrapped with a, and"]).await;
    for node in [&b, &c, &cluster.voters[0]] {
        cannot_write_to(node, "decided").await;
    }
}

async fn cannot_write_to(node: &Network, id: &str) {
    let cell = Once::<u32>::writer(node, id);
    let written = cell.write(666).await;
    assert!(matches!(written, Err(Error::Offline(666))), "{written:?}");
    assert_ne!(cell.read(), Some(666));
}
