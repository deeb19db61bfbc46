//! `Task::retry_failed`: the next deployment retries a failed migration without an operator.

use std::cell::Cell;

use futures::future::join_all;
use raft_once::task::{EnsureError, State, TaskError, Tasks};
use raft_once::testing::Cluster;
use tokio::time::sleep;

use crate::support::simulated::ms;

/// Runs `ensure` on all voters, and returns how often the action ran and how many calls succeeded.
async fn deploy(cluster: &Cluster, retries: bool, result: Result<(), &str>) -> (u32, usize) {
    let runs = Cell::new(0);
    let replicas = cluster.voters().iter().map(async |node| {
        let task = Tasks::new(node, "shop").task("migrate");
        let task = if retries { task.retry_failed() } else { task };
        let migrate = async |_| {
            runs.set(runs.get() + 1);
            sleep(ms(1_000)).await;
            result
        };
        task.ensure(migrate).await.is_ok()
    });
    let succeeded = join_all(replicas)
        .await
        .into_iter()
        .filter(|ok| *ok)
        .count();
    (runs.get(), succeeded)
}

#[tokio::test(start_paused = true)]
async fn each_deployment_retries_once_until_the_migration_succeeds() {
    let cluster = Cluster::start(3).await.unwrap();
    assert_eq!(deploy(&cluster, true, Err("no database")).await, (1, 0));
    assert_eq!(deploy(&cluster, false, Ok(())).await, (0, 0));
    assert_eq!(deploy(&cluster, true, Err("no database")).await, (1, 0));
    assert_eq!(deploy(&cluster, true, Ok(())).await, (1, 3));
    assert_eq!(deploy(&cluster, true, Ok(())).await, (0, 3));
}

#[tokio::test(start_paused = true)]
async fn abandoned_task_is_not_retried() {
    let cluster = Cluster::start(3).await.unwrap();
    let task = Tasks::new(cluster.voter(0), "shop").task("migrate");
    task.claim().await.unwrap();
    assert_eq!(task.wait().await.unwrap().state, State::Abandoned);
    assert_eq!(deploy(&cluster, true, Ok(())).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn ticket_that_may_not_reset_is_denied() {
    let cluster = Cluster::start(1).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let task = Tasks::new(&observer, "shop").task("migrate").retry_failed();
    let fail = async |_| Err::<(), _>("no database");
    assert!(matches!(
        task.ensure(fail).await,
        Err(EnsureError::Failed(_))
    ));
    let retried = task.ensure(fail).await;
    assert!(matches!(
        retried,
        Err(EnsureError::Task(TaskError::Denied(_)))
    ));
}
