//! Which nodes may join a cluster, why the others are refused, and when bootstrap completes.

use crate::support::simulated::*;
use raft_once::admin::Role;
use raft_once::testing::SimNet;
use raft_once::{Claim, Error, Network, NodeState, Once};
use tokio::time::Instant;

async fn start(net: &SimNet, name: &str, voters: &[(&str, String)]) -> Network {
    let started = voter(net, name)
        .voters(voters.iter().cloned())
        .start()
        .await;
    started.expect("a simulated voter starts")
}

/// Waits until the node's `waiting_for` contains all `phrases`.
async fn waits_for(node: &Network, phrases: &[&str]) {
    let mut text = String::new();
    let reported = async {
        while !phrases.iter().all(|phrase| text.contains(phrase)) {
            tokio::time::sleep(ms(50)).await;
            text = node.status().waiting_for;
        }
    };
    if tokio::time::timeout(STEP_TIMEOUT, reported).await.is_err() {
        panic!("the node should wait for {phrases:?}; it reports {text:?}");
    }
}

fn voter_error(node: &Network, name: &str) -> String {
    voter_status(node, name).error.unwrap_or_default()
}

async fn expect_voter_error(node: &Network, name: &str, phrase: &str) {
    let mut text = String::new();
    let reported = async {
        while !text.contains(phrase) {
            tokio::time::sleep(ms(50)).await;
            text = voter_error(node, name);
        }
    };
    if tokio::time::timeout(STEP_TIMEOUT, reported).await.is_err() {
        panic!("the error for {name} should contain {phrase:?}; it is {text:?}");
    }
    // The connection to a killed process times out a little later.
    eventually("the connection is closed", || {
        !voter_status(node, name).linked
    })
    .await;
}

async fn cannot_write(node: &Network) {
    let cell = Once::<u32>::writer(node, "cell");
    let started = Instant::now();
    let written = cell.write(666).await;
    match node.state() {
        NodeState::Refused { .. } => assert!(matches!(written, Err(Error::Refused(666, _)))),
        _ => assert!(matches!(written, Err(Error::Offline(666))), "{written:?}"),
    }
    assert!(started.elapsed() <= WRITE_TIMEOUT + ms(100));
    assert!(cell.is_none());
}

#[tokio::test(start_paused = true)]
async fn order_and_addresses_of_the_voter_list_may_differ() {
    let net = SimNet::new(1);
    let unused_addr = |port| format!("127.0.0.1:{port}");
    // Of two voters at least one knows where the other is; the own address may be wrong.
    let a = voter(&net, "a")
        .voters([
            ("c", addr(2).to_string()),
            ("a", unused_addr(8)),
            ("b", unused_addr(9)),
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
            ("c", unused_addr(9)),
            ("a", addr(0).to_string()),
        ],
    )
    .await;
    let c = start(
        &net,
        "c",
        &[
            ("a", unused_addr(9)),
            ("b", addr(1).to_string()),
            ("c", addr(2).to_string()),
        ],
    )
    .await;
    let cluster = Cluster {
        net,
        voters: vec![a, b, c],
    };
    cluster.all_connected().await;
    let ids = |node: &Network| -> Vec<_> {
        node.status()
            .voters
            .into_iter()
            .map(|voter| (voter.name, voter.node_id))
            .collect()
    };
    assert_eq!(ids(&cluster.voters[0]), ids(&cluster.voters[1]));
    assert_eq!(ids(&cluster.voters[0]), ids(&cluster.voters[2]));
    // Three claims have one winner, so there is no split brain.
    let cells = writers(&cluster.voters, "cell");
    let (x, y, z) = tokio::join!(cells[0].claim(0), cells[1].claim(1), cells[2].claim(2));
    let won = [x.unwrap(), y.unwrap(), z.unwrap()]
        .iter()
        .filter(|claim| claim.is_won())
        .count();
    assert_eq!(won, 1);
    agreed_value(&cells).await;
}

#[tokio::test(start_paused = true)]
async fn voters_with_different_lists_do_not_bootstrap_and_report_why() {
    let net = SimNet::new(1);
    let abc = voter_list(3);
    let abd = [
        ("a", addr(0).to_string()),
        ("b", addr(1).to_string()),
        ("d", addr(3).to_string()),
    ];
    let a = start(&net, "a", &abc).await;
    let b = start(&net, "b", &abd).await;
    // A third voter with the list of `a` forms a majority, but bootstrap needs all voters.
    let c = start(&net, "c", &abc).await;
    // Each voter reports the list of the one that disagrees.
    waits_for(&a, &["b (was started with the voters a, b, d"]).await;
    waits_for(&b, &["a (was started with the voters a, b, c"]).await;
    waits_for(&c, &["b (was started with the voters a, b, d"]).await;
    for node in [&a, &b, &c] {
        assert!(!node.status().is_connected);
        cannot_write(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn subset_of_the_voters_does_not_bootstrap() {
    let net = SimNet::new(1);
    let a = start(&net, "a", &voter_list(3)).await;
    let b = start(&net, "b", &voter_list(5)).await;
    waits_for(&a, &["b (was started with the voters a, b, c, d, e"]).await;
    waits_for(&b, &["a (was started with the voters a, b, c;"]).await;
    cannot_write(&a).await;
}

#[tokio::test(start_paused = true)]
async fn voter_with_another_secret_is_refused_and_reports_why() {
    let cluster = Cluster::start(1, 3).await;
    cluster.voters[2].shutdown().await;
    let unauthenticated = voter(&cluster.net, "c")
        .secret("quite another secret, just as long")
        .voters(voter_list(3))
        .start()
        .await
        .unwrap();
    cannot_write(&unauthenticated).await;
    for name in ["a", "b"] {
        assert!(!voter_status(&unauthenticated, name).linked);
    }
    assert!(!cluster.voter_status(0, 2).linked && !cluster.voter_status(1, 2).linked);
    waits_for(&unauthenticated, &["a (", "b ("]).await;
    // The other voters continue.
    let cells = writers(&cluster.voters[..2], "cell");
    cells[0].write(1).await.unwrap();
    assert_eq!(agreed_value(&cells).await, 1);
    for name in ["a", "b"] {
        expect_voter_error(&unauthenticated, name, "secret").await;
    }
    expect_voter_error(&cluster.voters[0], "c", "secret").await;
}

#[tokio::test(start_paused = true)]
async fn observer_with_another_secret_is_refused_and_reports_why() {
    let cluster = Cluster::start(1, 3).await;
    let cell = Once::<u32>::writer(&cluster.voters[0], "cell");
    cell.write(1).await.unwrap();
    let unauthenticated = Network::builder("test")
        .voters(voter_list(3))
        .secret("quite another secret, just as long")
        .simulated(&cluster.net)
        .start()
        .await
        .unwrap();
    assert_eq!(unauthenticated.status().role, Role::Observer);
    cannot_write(&unauthenticated).await;
    assert!(
        cluster
            .voters
            .iter()
            .all(|voter| voter.status().observers == 0)
    );
    expect_voter_error(&unauthenticated, "a", "secret").await;
}

#[tokio::test(start_paused = true)]
async fn observer_can_join_with_the_secret_instead_of_a_ticket() {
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
    assert_eq!(agreed_value(&writers(&cluster.voters, "cell")).await, 1);
}

#[tokio::test(start_paused = true)]
async fn voter_that_is_not_a_member_is_excluded() {
    let cluster = Cluster::start(1, 3).await;
    let own = [
        ("d", addr(3).to_string()),
        ("a", addr(0).to_string()),
        ("b", addr(1).to_string()),
    ];
    let non_member = start(&cluster.net, "d", &own).await;
    waits_for(&non_member, &["a", "b", "the cluster was bootstrapped"]).await;
    cannot_write(&non_member).await;
    for voter in &cluster.voters {
        assert_eq!(voter.status().voters.len(), 3);
    }
    let cells = writers(&cluster.voters, "cell");
    cells[0].write(1).await.unwrap();
    assert_eq!(agreed_value(&cells).await, 1);
}

#[tokio::test(start_paused = true)]
async fn bootstrap_needs_every_voter_and_later_a_quorum_is_enough() {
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
        // A quorum is connected but must not decide, because the missing voter may belong to an
        // existing cluster.
        for voter in &voters {
            assert!(!voter.status().is_connected);
            cannot_write(voter).await;
        }
        voters.push(start(&net, &last, &voter_list(count)).await);
        let cluster = Cluster { net, voters };
        cluster.all_connected().await;
        let cells = writers(&cluster.voters, "before it leaves");
        cells[0].write(1).await.unwrap();
        assert_eq!(agreed_value(&cells).await, 1);

        // After bootstrap, a quorum is enough.
        cluster.voters[count - 1].shutdown().await;
        let rest = &cluster.voters[..count - 1];
        let cells = writers(rest, "after it has left");
        cells[1].write(2).await.unwrap();
        assert_eq!(agreed_value(&cells).await, 2);
        for voter in rest {
            let status = voter.status();
            assert!(status.is_connected && status.waiting_for.is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bootstrap_needs_only_the_connections_of_the_first_voter() {
    let net = SimNet::new(1);
    net.cut(addr(1), addr(2));
    let mut voters = Vec::new();
    for name in ["a", "b", "c"] {
        voters.push(start(&net, name, &voter_list(3)).await);
    }
    let cells = writers(&voters, "cell");
    all_online(&cells).await;
    cells[2].write(3).await.unwrap();
    assert_eq!(agreed_value(&cells).await, 3);
    let cluster = Cluster { net, voters };
    cluster.heal().await;
    cells[1].write(4).await.unwrap();
    assert_eq!(agreed_value(&cells).await, 3);
}

#[tokio::test(start_paused = true)]
async fn voter_that_lost_its_disk_is_excluded_and_reports_why() {
    for (wiped, is_graceful) in [(0, true), (1, false), (2, false)] {
        let mut cluster = Cluster::start(1, 3).await;
        let cells = writers(&cluster.voters, "decided");
        cells[0].write(1).await.unwrap();
        assert_eq!(agreed_value(&cells).await, 1);
        drop(cells);
        let old = cluster.voters.remove(wiped);
        if is_graceful {
            old.shutdown().await;
        } else {
            cluster.net.kill(addr(wiped));
            drop(old);
        }
        let name = NAMES[wiped];
        // It comes back with the same name, secret and address, and an empty store.
        let restarted = start(&cluster.net, name, &voter_list(3)).await;
        waits_for(&restarted, &["the cluster was bootstrapped", "empty"]).await;
        cannot_write(&restarted).await;

        // The other voters are a quorum and continue.
        for round in 0..3 {
            let cells = writers(&cluster.voters, &format!("round {round}"));
            cells[round % 2].write(5).await.unwrap();
            assert_eq!(agreed_value(&cells).await, 5);
            tokio::time::sleep(ms(10_000)).await;
            waits_for(&restarted, &["the cluster was bootstrapped", "empty"]).await;
        }
        assert_eq!(agreed_value(&writers(&cluster.voters, "decided")).await, 1);
        // An observer is not confused by it either.
        let observer = join_two_voters(&cluster).await;
        let cell = Once::<u32>::writer(&observer, "decided");
        cell.write(9).await.unwrap();
        assert_eq!(cell.read(), Some(1));
        // Another restart does not help.
        restarted.shutdown().await;
        let third = start(&cluster.net, name, &voter_list(3)).await;
        cannot_write(&third).await;
        // Without the wiped voter, one of three is left, which is not a quorum.
        cluster.voters[1].shutdown().await;
        cannot_write(&cluster.voters[0]).await;
    }
}

/// Starts an observer, and waits until it is connected to two voters.
async fn join_two_voters(cluster: &Cluster) -> Network {
    let joined = Network::join_simulated(cluster.voters[0].ticket(), &cluster.net).await;
    let observer = joined.expect("a simulated observer joins");
    eventually("the observer is connected to two voters", || {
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
async fn two_voters_that_lost_their_disks_are_not_a_quorum() {
    // The lost disks may have held a decision, so no voter may decide.
    let mut cluster = Cluster::start(1, 3).await;
    let cells = writers(&cluster.voters, "decided");
    cells[1].write(1).await.unwrap();
    assert_eq!(agreed_value(&cells).await, 1);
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
