//! A call that is dropped while its action runs records a failure immediately.

use tokio::sync::Notify;

use super::*;
use raft_once::task::{EnsureError, Failure, Outcome, State};

async fn drop_during_the_action(task: &Task) {
    let started = Notify::new();
    let action = |_| async {
        started.notify_one();
        std::future::pending::<Result<(), String>>().await
    };
    tokio::select! {
        ensured = task.ensure(action) => panic!("{ensured:?}"),
        () = started.notified() => {}
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_at_most_once_action_fails_and_is_not_started_again() {
    for caller in CALLERS {
        let fixture = Fixture::start(1, caller).await;
        drop_during_the_action(&task(&fixture.node, "charge")).await;
        let retry = task(&fixture.witness, "charge");
        let ensured = retry.ensure(|_| async { panic!("started twice") as Result<(), String> });
        let Err(EnsureError::Elsewhere(status)) = within("retry", PROMPTLY, ensured).await else {
            panic!("{caller:?}: the task did not fail");
        };
        assert_eq!(status.state, State::Failed);
        let Some(Outcome::Failed(Failure::Error(reason))) = status.outcome else {
            panic!("{status:?}");
        };
        assert!(reason.starts_with("cancelled while"), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_at_least_once_action_is_retried_after_its_backoff() {
    for caller in CALLERS {
        let fixture = Fixture::start(2, caller).await;
        drop_during_the_action(&task(&fixture.node, "sync").at_least_once()).await;
        assert_eq!(ensure_promptly(&fixture.witness, "sync").await, Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_is_recorded_by_a_shutdown_that_follows_immediately() {
    for caller in CALLERS {
        let fixture = Fixture::start(3, caller).await;
        drop_during_the_action(&task(&fixture.node, "charge")).await;
        fixture.node.shutdown().await;
        let status = task(&fixture.witness, "charge").status().await;
        assert_eq!(status.unwrap().unwrap().state, State::Failed, "{caller:?}");
    }
}
