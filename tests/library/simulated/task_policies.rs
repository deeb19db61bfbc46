//! An at-most-once caller starts no second attempt, whatever policy the task was created with.

use std::cell::Cell;

use raft_once::task::{Claimed, EnsureError, Ran, State, TaskError, Tasks};
use raft_once::testing::Cluster;
use tokio::time::sleep;

use crate::support::simulated::ms;

#[tokio::test(start_paused = true)]
async fn retry_of_a_failed_attempt_is_refused() {
    let cluster = Cluster::start(3).await.unwrap();
    let task = |n| Tasks::new(cluster.voter(n), "orders").task("charge");
    task(0).at_least_once().create().await.unwrap();

    let runs = Cell::new(0);
    let fail = async |_| {
        runs.set(runs.get() + 1);
        Err::<(), _>("declined")
    };
    let first = task(1).at_most_once().ensure(&fail).await;
    assert!(matches!(first, Err(EnsureError::Failed("declined"))));

    for caller in [task(2), task(2).at_most_once()] {
        let Err(TaskError::AlreadyStarted(status)) = caller.run(&fail).await else {
            panic!("a second attempt has started");
        };
        assert_eq!((status.state, status.attempt), (State::Pending, 1));
        let message = caller.ensure(&fail).await.unwrap_err().to_string();
        assert!(message.contains(".at_least_once()"), "{message}");
    }
    assert_eq!(runs.get(), 1);

    let retry = task(0).at_least_once();
    retry.ensure(async |_| Ok::<_, &str>(())).await.unwrap();
    let Ok(Ran::Elsewhere(ended)) = task(2).run(&fail).await else {
        panic!("an ended task returns its outcome");
    };
    assert_eq!(ended.state, State::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn takeover_of_a_silent_attempt_is_refused() {
    let cluster = Cluster::start(3).await.unwrap();
    let task = |n| Tasks::new(cluster.voter(n), "orders").task("charge");
    let claimed = task(0).at_least_once().claim().await;
    assert!(matches!(claimed, Ok(Claimed::Here(_))));
    assert!(matches!(task(1).claim().await, Ok(Claimed::Elsewhere(_))));

    sleep(ms(60_000)).await;
    assert!(matches!(
        task(1).claim().await,
        Err(TaskError::AlreadyStarted(_))
    ));
}
