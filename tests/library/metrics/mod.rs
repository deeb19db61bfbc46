//! A node's metrics are the same in `status()` and in the `metrics` facade. A request above a limit
//! is refused and counted.

mod recorder;
mod versions;

use std::collections::BTreeSet;

use raft_once::admin::{GroupId, Metrics};
use raft_once::testing::SimNet;
use raft_once::{Claim, Limits, Network, NetworkError, Once, OnceWriter};
use recorder::MemoryRecorder;

use crate::support::simulated::*;

/// Starts a cluster of one voter.
async fn single_voter(net: &SimNet, limits: Limits) -> Network {
    let started = voter(net, "a").voters(voter_list(1)).limits(limits);
    started.start().await.expect("a simulated voter starts")
}

async fn join(net: &SimNet, voter: &Network) -> Network {
    let joined = Network::join_simulated(voter.ticket(), net).await;
    let observer = joined.expect("a simulated observer joins");
    eventually("the observer is connected", || {
        observer.status().is_connected
    })
    .await;
    observer
}

/// Asserts that the facade has recorded the values that `status()` reports.
fn assert_same(recorder: &MemoryRecorder, node: &str, metrics: &Metrics) {
    let m = metrics;
    let (won, lost, offline) = (m.claims_won, m.claims_lost, m.claims_offline);
    let (succeeded, failed, missed) = (
        m.job_executions_succeeded,
        m.job_executions_failed,
        m.job_executions_missed,
    );
    let outcome = |outcome| Some(("outcome", outcome));
    let (voter, observer) = (Some(("kind", "voter")), Some(("kind", "observer")));
    for (name, label, metric) in [
        ("proposals_total", None, m.proposals),
        ("proposals_committed_total", None, m.proposals_committed),
        ("proposals_unconfirmed_total", None, m.proposals_unconfirmed),
        ("proposals_of_others_total", None, m.proposals_of_others),
        ("claims_total", outcome("won"), won),
        ("claims_total", outcome("lost"), lost),
        ("claims_total", outcome("offline"), offline),
        ("job_executions_total", outcome("succeeded"), succeeded),
        ("job_executions_total", outcome("failed"), failed),
        ("job_executions_total", outcome("missed"), missed),
        ("commands_applied_total", None, m.commands_applied),
        ("decisions_total", None, m.decisions),
        ("leader_changes_total", None, m.leader_changes),
        ("updates_pushed_total", None, m.updates_pushed),
        ("links_made_total", voter, m.voter_links_made),
        ("links_made_total", observer, m.observer_links_made),
        ("links_lost_total", voter, m.voter_links_lost),
        ("links_lost_total", observer, m.observer_links_lost),
        ("links", voter, m.voter_links),
        ("links", observer, m.observer_links),
        ("subscriptions", None, m.subscriptions),
        ("store_queue_bytes", None, m.store_queue_bytes),
        ("store_syncs_total", None, m.store_syncs),
        ("store_sync_bytes", None, m.sync_bytes.sum),
    ] {
        let recorded = recorder
            .series(&format!("raft_once_{name}"), node, label)
            .sum();
        assert_eq!(recorded, metric as f64, "{name} {label:?} of {node}");
    }
}

fn total(nodes: &[Network], metric: impl Fn(&Metrics) -> u64) -> u64 {
    let metrics = nodes.iter().map(|node| metric(&node.status().metrics));
    metrics.sum()
}

#[tokio::test(start_paused = true)]
async fn work_of_a_cluster_is_counted() {
    let recorder = MemoryRecorder::default();
    let recording = metrics::set_default_local_recorder(&recorder);
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let (voters, observer) = (&nodes[..3], &nodes[3]);
    let cells = writers(&nodes, "cell");
    all_online(&cells).await;
    assert!(matches!(cells[3].claim(1).await, Ok(Claim::Won(_))));
    agreed_value(&cells).await;
    assert!(matches!(cells[0].claim(2).await, Ok(Claim::Lost { .. })));
    let version = cells[3].write(3).await.unwrap();
    for cell in &cells {
        within("the last write", STEP_TIMEOUT, cell.when().reaches(version)).await;
    }

    // Each voter has applied the value and the later write, and decided once. Each has also applied
    // the first use of the observer's ticket and the raise to the floor.
    let (tickets, levels) = (3, 3);
    eventually("all have applied both", || {
        total(voters, |metrics| metrics.commands_applied) == 6 + tickets + levels
    })
    .await;
    assert_eq!(total(voters, |metrics| metrics.decisions), 3 + tickets);
    // The losing claim was never proposed, because its node knew the decision.
    assert_eq!(total(&nodes, |metrics| metrics.proposals), 2);
    assert_eq!(total(&nodes, |metrics| metrics.proposals_committed), 2);
    assert!(total(voters, |metrics| metrics.proposals_of_others) >= 2);
    assert_eq!(total(&nodes, |metrics| metrics.claims_won), 1);
    assert_eq!(total(&nodes, |metrics| metrics.claims_lost), 1);
    assert_eq!(total(voters, |metrics| metrics.voter_links), 6);
    assert_eq!(total(voters, |metrics| metrics.observer_links), 3);
    assert_eq!(observer.status().metrics.voter_links, 3);
    // Each voter has a subscription for its own handle, and one of them has the observer's.
    assert_eq!(total(voters, |metrics| metrics.subscriptions), 4);
    assert!(total(voters, |metrics| metrics.updates_pushed) > 0);

    let changes = |n: usize| voters[n].status().metrics.leader_changes;
    let (leader, before) = (voters[0].status().leader.unwrap(), [0, 1, 2].map(changes));
    assert!(before.iter().all(|changes| *changes >= 1), "{before:?}");
    let leader_index = voters.iter().position(|node| node.node_id() == leader);
    let leader_index = leader_index.expect("a voter leads");
    cluster.net.isolate(addr(leader_index));
    let followers = || (0..3).filter(|n| *n != leader_index);
    eventually("the others have a new leader", || {
        followers().all(|n| changes(n) > before[n])
    })
    .await;
    cluster.heal().await;
    assert!(total(voters, |metrics| metrics.voter_links_lost) >= 4);

    for (name, node) in NAMES.iter().zip(voters) {
        assert_same(&recorder, name, &node.status().metrics);
    }
    let metrics = observer.status().metrics;
    assert_same(&recorder, &observer.node_id().to_string(), &metrics);
    // A job has metrics only after it has run.
    let of_jobs = cfg!(feature = "full").then_some("raft_once_executions_by_job_total");
    assert_eq!(recorder.unmatched(), of_jobs.as_slice());

    // The gauges of a stopped node are zero.
    drop(cells);
    for node in &nodes {
        node.shutdown().await;
        let metrics = node.status().metrics;
        assert_eq!((metrics.voter_links, metrics.observer_links), (0, 0));
        assert_eq!(metrics.subscriptions, 0);
    }
    drop((nodes, cluster, recording));
    tokio::time::sleep(ms(1_000)).await;
    let gauges = ["links{", "subscriptions{", "store_queue_bytes{"];
    let gauges = gauges.map(|gauge| format!("raft_once_{gauge}"));
    let all = recorder.all();
    let is_gauge = |name: &str| gauges.iter().any(|gauge| name.starts_with(gauge));
    let left = all.iter().filter(|(name, _)| is_gauge(name));
    let left: Vec<_> = left.map(|(name, gauge)| (name, gauge.sum())).collect();
    assert_eq!(left.len(), 4 * 4);
    assert!(left.iter().all(|(_, sum)| *sum == 0.0), "{left:?}");
}

/// Uses a real disk, whose writer is a thread.
#[tokio::test]
async fn fsyncs_and_their_sizes_are_counted() {
    let recorder = MemoryRecorder::default();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let dir = tempfile::tempdir().unwrap();
    let start = async || {
        let node = Network::builder("test")
            .voters([("a", "127.0.0.1:0")])
            .name("a")
            .data_dir(dir.path());
        node.start().await.unwrap()
    };
    let node = start().await;
    for n in 0..10 {
        let cell = Once::<u32>::writer(&node, format!("cell {n}"));
        cell.write(n).await.unwrap();
    }
    assert_eq!(node.status().metrics.decisions, 10);
    node.shutdown().await;
    let metrics = node.status().metrics;
    assert!(metrics.store_syncs >= 10, "{metrics:?}");
    assert_eq!(metrics.store_queue_bytes, 0);
    let (records, bytes) = (&metrics.sync_records, &metrics.sync_bytes);
    let syncs = metrics.store_syncs;
    assert_eq!((records.count, bytes.count), (syncs, syncs));
    assert!(records.sum >= syncs && bytes.sum > records.sum);
    let in_buckets = records.buckets.iter().map(|(_, n)| n);
    assert_eq!(in_buckets.sum::<u64>(), syncs);
    assert_same(&recorder, "a", &metrics);
    let recorded = recorder.series("raft_once_store_sync_records", "a", None);
    let recorded = (recorded.count() as u64, recorded.sum());
    assert_eq!(recorded, (syncs, records.sum as f64));
    let seconds = recorder.series("raft_once_store_sync_seconds", "a", None);
    assert_eq!(
        (seconds.count() as u64, metrics.sync_us.count),
        (syncs, syncs)
    );
    // Each sample is rounded down to a microsecond.
    assert!((seconds.sum() * 1e6 - metrics.sync_us.sum as f64).abs() <= syncs as f64);
    drop(node);

    let restarted = start().await;
    assert_eq!(restarted.status().metrics.proposals, 0);
    restarted.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn observer_above_the_limit_connects_when_another_leaves() {
    let net = SimNet::new(1);
    let node = single_voter(&net, Limits::default().observer_links_max(1)).await;
    let first = join(&net, &node).await;
    let second = Network::join_simulated(node.ticket(), &net).await.unwrap();
    eventually("the second is refused", || {
        node.status().metrics.refused_observer_links > 1
    })
    .await;
    let metrics = node.status().metrics;
    let links = (metrics.observer_links, metrics.observer_links_made);
    assert_eq!(links, (1, 1));
    first.shutdown().await;
    eventually("the second is connected", || second.status().is_connected).await;
    let metrics = node.status().metrics;
    let links = (metrics.observer_links, metrics.observer_links_made);
    assert_eq!((links, metrics.observer_links_lost), ((1, 2), 1));
}

#[tokio::test(start_paused = true)]
async fn subscription_above_the_limit_starts_when_another_ends() {
    let net = SimNet::new(1);
    let node = single_voter(&net, Limits::default().subscriptions_per_observer_max(3)).await;
    let observer = join(&net, &node).await;
    let other = join(&net, &node).await;
    let mut cells: Vec<_> = (0..4)
        .map(|n| Once::<u32>::writer(&observer, format!("cell {n}")))
        .collect();
    let online = || -> BTreeSet<GroupId> {
        let cells = observer.status().cells.into_iter();
        cells
            .filter(|cell| cell.online)
            .map(|cell| cell.group)
            .collect()
    };
    eventually("one is refused", || {
        node.status().metrics.refused_subscriptions == 1 && online().len() == 3
    })
    .await;
    assert_eq!(node.status().metrics.subscriptions, 3);
    // The limit applies per observer, and affects only notifications.
    let elsewhere = Once::<u32>::reader(&other, "cell 0");
    within(
        "another observer subscribes",
        STEP_TIMEOUT,
        elsewhere.when().online(),
    )
    .await;
    for cell in &cells {
        cell.write(1).await.unwrap();
    }

    let subscribed = online();
    let is_subscribed = |cell: &OnceWriter<u32>| subscribed.contains(&cell.group_id());
    let dropped = cells.iter().position(is_subscribed);
    drop(cells.remove(dropped.expect("three are online")));
    eventually("the refused subscription is accepted", || {
        online().len() == 3 && online() != subscribed
    })
    .await;
    drop((cells, elsewhere));
    eventually("all have ended", || {
        node.status().metrics.subscriptions == 0
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn limit_out_of_its_range_fails_the_start() {
    let net = SimNet::new(1);
    let limits = Limits::default().disk_queue_bytes_max(7);
    let node = voter(&net, "a").voters(voter_list(1)).limits(limits);
    let error = node.start().await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "disk_queue_bytes_max is 7, but must be from 1048576 to 1073741824"
    );
    let is_named = |name| name == "disk_queue_bytes_max";
    assert!(matches!(error, NetworkError::Limit { name, .. } if is_named(name)));
}
