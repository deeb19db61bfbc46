//! Calls that wait cost nothing for each other's changes, and little during an outage.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::FutureExt;
use futures::future::BoxFuture;
use raft_once::lease::Leases;
use raft_once::task::{Outcome, State, Tasks};
use raft_once::testing::Cluster;
use raft_once::{Network, Once};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::logs::CapturedLogs;
use crate::support::simulated::ms;

const WAITERS: u64 = 50;

/// Spawns `call`, and counts how often it is polled.
fn spawn_counted<T: Send + 'static>(
    calls: &mut JoinSet<T>,
    polls: &Arc<AtomicU64>,
    mut call: BoxFuture<'static, T>,
) {
    let polls = polls.clone();
    calls.spawn(poll_fn(move |context| {
        polls.fetch_add(1, Relaxed);
        call.poll_unpin(context)
    }));
}

#[tokio::test(start_paused = true)]
async fn change_of_a_task_wakes_only_its_own_waiters() {
    let cluster = Cluster::start(3).await.unwrap();
    let executor = Tasks::new(cluster.voter(0), "tests");
    for node in [cluster.voter(1), &cluster.observer().await.unwrap()] {
        let (tasks, mut waiters, polls) =
            (Tasks::new(node, "tests"), JoinSet::new(), Arc::default());
        let name = |number| format!("{number} of {}", node.node_id());
        let claim = executor.new_claim_id();
        for number in 0..WAITERS {
            let task = tasks.task(name(number));
            // Half wait for a running task, and half for one that does not exist yet.
            let call = if number % 2 == 0 {
                executor.task(name(number)).claim_as(claim).await.unwrap();
                async move {
                    task.ensure(async |_| Err::<(), _>("it ran twice"))
                        .await
                        .is_ok()
                }
                .boxed()
            } else {
                async move { task.wait().await.unwrap().state == State::Succeeded }.boxed()
            };
            spawn_counted(&mut waiters, &polls, call);
        }
        sleep(ms(500)).await;
        let before = polls.load(Relaxed);
        executor.task(name(WAITERS)).create().await.unwrap();
        sleep(ms(500)).await;
        assert_eq!(polls.load(Relaxed), before);

        for number in 0..WAITERS {
            let task = executor.task(name(number));
            task.claim_as(claim).await.unwrap();
            task.finish(claim, Outcome::SUCCESS).await.unwrap();
            let finished = timeout(ms(50), waiters.join_next()).await;
            assert!(finished.unwrap().unwrap().unwrap());
        }
    }
}

fn waiting_call(node: &Network, number: u64) -> BoxFuture<'static, bool> {
    let (node, name) = (node.clone(), number.to_string());
    let call = async move {
        match number % 3 {
            0 => {
                let cell = Once::<u8>::writer(&node, name);
                cell.get_or_init_exclusive(async || 1).await.is_ok()
            }
            1 => Leases::new(&node, "tests").acquire(name).await.is_ok(),
            _ => {
                let task = Tasks::new(&node, "tests").task(name);
                task.ensure(async |_| Ok::<_, Infallible>(())).await.is_ok()
            }
        }
    };
    call.boxed()
}

#[tokio::test(start_paused = true)]
async fn calls_without_a_quorum_share_one_log_line_and_succeed_afterward() {
    const CALLS: u64 = 1_500;
    let logs = CapturedLogs::start("raft_once=warn");
    let mut cluster = Cluster::start(3).await.unwrap();
    let node = cluster.voter(0).clone();
    cluster.kill(1);
    cluster.kill(2);
    sleep(ms(30_000)).await;
    let (mut calls, polls) = (JoinSet::new(), Arc::default());
    (0..CALLS).for_each(|number| spawn_counted(&mut calls, &polls, waiting_call(&node, number)));
    sleep(ms(10_000)).await;
    let before = polls.load(Relaxed);
    sleep(ms(20_000)).await;
    let polls_per_second = (polls.load(Relaxed) - before) / 20;
    assert!(polls_per_second < CALLS / 2, "{polls_per_second}");
    let lines = logs.lines_with("cannot write yet");
    assert!((1..=3).contains(&lines.len()), "{lines:#?}");

    cluster.restart(1).await.unwrap();
    let results = timeout(ms(10_000), calls.join_all()).await.unwrap();
    assert!(results.iter().all(|has_succeeded| *has_succeeded));
    assert_eq!(logs.lines_with("can write now").len(), 1);
}
