//! Listing and watching all tasks of a namespace.

use std::time::Duration;

use crate::support::simulated::*;
use raft_once::Network;
use raft_once::task::{Claimed, Failure, Outcome, State, TaskChange, TaskError, Tasks, Watch};
use tokio::time::{Instant, sleep, timeout};

fn open(node: &Network) -> Tasks {
    Tasks::new(node, "tests")
}

fn failed(reason: &str) -> Outcome {
    Outcome::Failed(Failure::Error(reason.into()))
}

#[tokio::test(start_paused = true)]
async fn expired_task_is_not_listed() {
    let cluster = Cluster::start(14, 1).await;
    let tasks = open(&cluster.voters[0]);
    let reason = "x".repeat(512);
    // More tasks than the leader reads for one response.
    for n in 0..400 {
        let task = tasks.task(format!("{n:0200}")).ttl(Duration::ZERO);
        let Ok(Claimed::Here(attempt)) = task.claim().await else {
            panic!("the claim has no rival");
        };
        let finished = task.finish(attempt.claim(), failed(&reason)).await;
        assert_eq!(finished.unwrap().state, State::Failed);
    }
    tasks.task("last").create().await.unwrap();
    let (page, next) = tasks.page("", 1).await.unwrap();
    assert_eq!((page.len(), &*page[0].name, next), (1, "last", None));
    assert_eq!(tasks.list().await, Ok(page));
}

/// Returns the next change as text.
async fn next(watch: &mut Watch) -> String {
    let change = within("a change", STEP_TIMEOUT, watch.next()).await;
    match change
        .expect("the stream continues")
        .expect("the node is running")
    {
        TaskChange::Changed(status) => format!("{} {:?}", status.name, status.state),
        TaskChange::Removed(name) => format!("{name} removed"),
    }
}

#[tokio::test(start_paused = true)]
async fn watch_yields_the_current_state_and_then_the_changes() {
    let cluster = Cluster::start(11, 3).await;
    let nodes = cluster.with_observer().await;
    let tasks = open(&nodes[0]);
    tasks.task("a").create().await.unwrap();
    let ran = tasks.task("b").run(|_| async { Ok::<_, String>(1) }).await;
    assert!(ran.is_ok(), "{ran:?}");
    for node in &nodes {
        // A watch starts from the state that its node has applied.
        open(node).list().await.unwrap();
    }
    let mut watches: Vec<_> = nodes.iter().map(|node| open(node).watch()).collect();
    for watch in &mut watches {
        assert_eq!(next(watch).await, "a Pending");
        assert_eq!(next(watch).await, "b Succeeded");
    }
    let Ok(Claimed::Here(attempt)) = tasks.task("a").claim().await else {
        panic!("the claim has no rival");
    };
    for watch in &mut watches {
        assert_eq!(next(watch).await, "a Running");
    }
    let finished = tasks.task("a").finish(attempt.claim(), failed("no")).await;
    assert_eq!(finished.unwrap().state, State::Failed);
    for watch in &mut watches {
        assert_eq!(next(watch).await, "a Failed");
    }
    tasks.task("b").delete().await.unwrap();
    for watch in &mut watches {
        assert_eq!(next(watch).await, "b removed");
    }
    drop(watches.split_off(1));
    cluster.shutdown().await;
    assert!(matches!(
        watches[0].next().await,
        Some(Err(TaskError::NetworkDown))
    ));
    assert!(watches[0].next().await.is_none());
}

async fn finish_with_ttl(tasks: &Tasks, name: &str, ttl: Duration) {
    let task = tasks.task(name).ttl(ttl);
    let ran = task.run(|_| async { Ok::<_, String>(1) }).await;
    assert!(ran.is_ok(), "{ran:?}");
}

#[tokio::test(start_paused = true)]
async fn watch_reports_an_expiry_on_time_and_writes_nothing() {
    let cluster = Cluster::start(12, 3).await;
    for (number, node) in cluster.with_observer().await.iter().enumerate() {
        let tasks = Tasks::new(node, number.to_string());
        let started_at = Instant::now();
        finish_with_ttl(&tasks, "late", ms(9_000)).await;
        finish_with_ttl(&tasks, "soon", ms(4_000)).await;
        let version = tasks.version();

        let mut watch = tasks.watch();
        assert_eq!(next(&mut watch).await, "late Succeeded");
        assert_eq!(next(&mut watch).await, "soon Succeeded");
        for (change, ttl_ms) in [("soon removed", 4_000), ("late removed", 9_000)] {
            assert_eq!(next(&mut watch).await, change);
            let elapsed = started_at.elapsed();
            assert!(
                (ms(ttl_ms)..ms(ttl_ms + 1_500)).contains(&elapsed),
                "{elapsed:?}"
            );
        }
        assert_eq!(tasks.version(), version);

        // This removes the task's row, which is no news.
        assert_eq!(tasks.task("soon").status().await, Ok(None));
        assert!(timeout(STEP_TIMEOUT, watch.next()).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn task_that_was_reset_before_its_deadline_is_not_reported_as_expired() {
    let cluster = Cluster::start(13, 3).await;
    let tasks = open(&cluster.observer(0).await);
    finish_with_ttl(&tasks, "a", ms(4_000)).await;
    let mut watch = tasks.watch();
    assert_eq!(next(&mut watch).await, "a Succeeded");

    // The watch is not polled until the deadline that it knows has passed.
    open(&cluster.voters[0]).task("a").reset().await.unwrap();
    sleep(ms(5_000)).await;
    assert_eq!(next(&mut watch).await, "a Pending");
    assert!(timeout(STEP_TIMEOUT, watch.next()).await.is_err());
}
