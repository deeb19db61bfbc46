//! Tests of split brain behind one voter list, and of a cluster that was replaced.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::{AdminError, Network};
use super::machines::{SimCluster, raft, settings};
use crate::engine::peer::Ticket;
use crate::once::{Error, Once};

/// Creates an application ticket that lists these voters.
fn ticket(names: &str) -> Ticket {
    settings(names).ticket().unwrap()
}

async fn join(cluster: &SimCluster, names: &str) -> Network {
    let joining = Network::join_simulated(ticket(names), &cluster.net);
    joining.await.unwrap()
}

/// Bootstraps each voter as a separate cluster, by listing only itself.
async fn bootstrap_separately(seed: u64, names: &str) -> SimCluster {
    let mut cluster = SimCluster::new(seed);
    for name in names.chars() {
        cluster.start(name, &name.to_string()).await;
        cluster.ready(name).await;
    }
    cluster
}

async fn wait_for_failure(node: &Network) -> String {
    let stopped = timeout(Duration::from_secs(30), node.stopped()).await;
    assert!(stopped.is_ok(), "{:#?}", node.status());
    node.status().failure.unwrap()
}

/// Each voter lists only itself, so only the observer's ticket can reveal the split brain.
#[tokio::test(start_paused = true)]
async fn observer_stops_on_separately_bootstrapped_voters() {
    for seed in 0..20 {
        let cluster = bootstrap_separately(seed, "abc").await;
        let delay = Duration::from_millis(seed);
        cluster.net.set_delay(delay, 10 * delay);
        let observer = join(&cluster, "abc").await;
        let reader = Once::<u64>::reader(&observer, "read");
        for name in "abc".chars() {
            cluster.write(name, "read", name as u64).await;
        }
        let result = Once::<u64>::writer(&observer, "cell").write(1).await;
        assert!(matches!(result, Err(Error::NetworkDown)), "{result:?}");
        let failure = wait_for_failure(&observer).await;
        assert!(failure.contains("belong to different"), "{failure}");
        assert_eq!(reader.read(), None);
        for node in cluster.nodes.values() {
            let cell = Once::<u64>::reader(node, "cell");
            assert_eq!(cell.read_linearizable().await, Ok(None), "seed {seed}");
        }
    }
}

/// The other two voters still form a working cluster.
#[tokio::test(start_paused = true)]
async fn separately_bootstrapped_voter_serves_no_observer() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.lose_disk('c');
    cluster.start('c', "c").await;
    cluster.ready('c').await;
    let mut successes = 0;
    for value in 0..20 {
        let observer = join(&cluster, "abc").await;
        let cell = Once::<u64>::writer(&observer, "cell");
        successes += u32::from(cell.write(value).await.is_ok());
        observer.shutdown().await;
    }
    assert!((1..20).contains(&successes), "{successes}");
    let cell = Once::<u64>::reader(&cluster.nodes[&'c'], "cell");
    assert_eq!(cell.read_linearizable().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn observer_of_one_voter_works_while_others_of_its_ticket_are_down_or_new() {
    let mut cluster = bootstrap_separately(1, "a").await;
    let started_at = Instant::now();
    let observer = join(&cluster, "abc").await;
    let cell = Once::<u64>::writer(&observer, "down");
    assert!(cell.write(1).await.is_ok());
    assert!(started_at.elapsed() < Duration::from_secs(5));
    for name in "bc".chars() {
        cluster.start(name, "abc").await;
    }
    let started_at = Instant::now();
    let observer = join(&cluster, "abc").await;
    let cell = Once::<u64>::writer(&observer, "new");
    assert!(cell.write(1).await.is_ok());
    assert!(started_at.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn write_to_a_single_voter_waits_for_the_discovery_timeout() {
    let cluster = bootstrap_separately(1, "a").await;
    let delay = Duration::from_millis(5);
    cluster.net.set_delay(delay, delay);
    let observer = join(&cluster, "abc").await;
    let write_within = async |seconds: u64| {
        let cell = Once::<u64>::writer(&observer, "cell");
        let result = timeout(Duration::from_secs(seconds), cell.write(seconds)).await;
        result.is_ok_and(|result| result.is_ok())
    };
    let result = tokio::join!(biased; write_within(2), write_within(4));
    assert_eq!(result, (false, true));
}

/// This happens if a backup is restored on each machine, for example.
#[tokio::test(start_paused = true)]
async fn split_brain_voters_do_not_lead_until_one_cluster_remains() {
    let mut cluster = bootstrap_separately(1, "abc").await;
    for name in "abc".chars() {
        cluster.write(name, "cell", name as u64).await;
        cluster.kill(name);
    }
    for name in "abc".chars() {
        cluster.start(name, "abc").await;
    }
    sleep(Duration::from_secs(30)).await;
    for node in cluster.nodes.values() {
        let status = node.status();
        assert!(raft(node).is_none() && !status.is_connected, "{status:#?}");
        let reason = node.diagnose().reason();
        assert!(reason.contains("belong to another cluster: "), "{reason}");
    }
    let observer = join(&cluster, "abc").await;
    let refusal = timeout(Duration::from_secs(30), observer.wait_until_accepted()).await;
    let refusal = refusal.unwrap().unwrap();
    assert!(
        refusal.contains("a, b") || refusal.contains(", c"),
        "{refusal}"
    );

    for name in "bc".chars() {
        cluster.lose_disk(name);
    }
    // While they are down, they may still have their data.
    sleep(Duration::from_secs(30)).await;
    assert!(raft(&cluster.nodes[&'a']).is_none());
    for name in "bc".chars() {
        cluster.start(name, "abc").await;
    }
    cluster.ready('a').await;
    cluster.set_voters("abc").await.unwrap();
    cluster.ready('c').await;
    assert_eq!(cluster.write('c', "cell", 1).await, 'a' as u64);
    assert!(observer.ready().await);
}

/// A backup was restored on one machine, and the others start with their old disks.
#[tokio::test(start_paused = true)]
async fn restored_voter_stops_when_old_cluster_returns() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('b', "cell", 1).await;
    "abc".chars().for_each(|name| cluster.kill(name));
    cluster.disks.remove(&'a');
    cluster.start('a', "a").await;
    cluster.ready('a').await;
    cluster.kill('a');
    let restored = cluster.start('a', "abc").await;
    cluster.ready('a').await;
    // It cannot reach the others, but they reach it.
    cluster.start('b', "abc").await;
    let failure = wait_for_failure(&restored).await;
    assert!(
        failure.contains("belong to another cluster: b;"),
        "{failure}"
    );
    cluster.start('c', "abc").await;
    cluster.kill('a');
    let restored = cluster.start('a', "abc").await;
    cluster.ready('c').await;
    for value in 2..12 {
        let observer = join(&cluster, "abc").await;
        let cell = Once::<u64>::writer(&observer, "cell");
        cell.write(value).await.unwrap();
        assert_eq!(cell.read(), Some(1));
        observer.shutdown().await;
    }
    assert!(raft(&restored).is_none());
}

/// One machine has started a new cluster, and one voter of the old cluster returns.
#[tokio::test(start_paused = true)]
async fn single_voter_provides_no_value_while_another_cluster_is_in_reach() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('c', "cell", 1).await;
    sleep(Duration::from_secs(30)).await;
    "abc".chars().for_each(|name| cluster.kill(name));

    cluster.disks.remove(&'a');
    cluster.start('a', "a").await;
    cluster.ready('a').await;
    cluster.write('a', "cell", 2).await;
    cluster.start('c', "abc").await;

    // Each observer joins the cluster that it reaches first.
    for _ in 0..10 {
        let observer = join(&cluster, "abc").await;
        let cell = Once::<u64>::writer(&observer, "cell");
        let read = cell.read_linearizable().await;
        assert!(read.is_err(), "{read:?}");
        observer.shutdown().await;
    }

    cluster.kill('a');
    let observer = join(&cluster, "abc").await;
    let cell = Once::<u64>::writer(&observer, "cell");
    assert_eq!(cell.read_linearizable().await.unwrap(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn observer_stops_when_its_network_was_replaced() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let observer = join(&cluster, "abc").await;
    assert!(observer.ready().await);
    for name in "abc".chars() {
        cluster.lose_disk(name);
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(observer.status().failure, None);
    for name in "abc".chars() {
        cluster.start(name, "abc").await;
    }
    let failure = wait_for_failure(&observer).await;
    assert!(
        failure.contains("restored or bootstrapped again"),
        "{failure}"
    );
    assert!(join(&cluster, "abc").await.ready().await);
}

#[tokio::test(start_paused = true)]
async fn quorum_loss_advice_points_to_disaster_recovery() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    let observer = join(&cluster, "abc").await;
    assert!(observer.ready().await);
    for name in "bc".chars() {
        cluster.lose_disk(name);
        cluster.start(name, "abc").await;
    }
    sleep(Duration::from_secs(10)).await;
    for node in cluster.nodes.values().chain([&observer]) {
        let status = node.status();
        assert!(
            node.diagnose().reason().contains("#disaster-recovery"),
            "{status:#?}"
        );
        let mut errors = status
            .voters
            .iter()
            .filter_map(|voter| voter.error.as_ref());
        assert!(!errors.any(|error| error.contains("once members replace")));
    }
    let started_at = Instant::now();
    let result = cluster.nodes[&'a'].replace_voter("b").await;
    assert_eq!(result, Err(AdminError::MostLost));
    assert!(started_at.elapsed() < Duration::from_secs(2));
}
