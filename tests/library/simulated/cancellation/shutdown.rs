//! A shutdown that overlaps a task leaves a state that agrees with the caller's result.

use std::cell::Cell;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::*;
use raft_once::task::{EnsureError, State, TaskError};

#[tokio::test(start_paused = true)]
async fn short_action_runs_exactly_once_wherever_a_shutdown_begins() {
    for caller in CALLERS {
        for_each_point(async |point| {
            let fixture = Fixture::start(1, caller).await;
            let name = format!("{caller:?} at {point}");
            let (task, started) = (task(&fixture.node, &name), Cell::new(false));
            let mut ensuring = Box::pin(task.ensure(|_| async {
                started.set(true);
                sleep(ms(200)).await;
                Ok::<_, String>(())
            }));
            if advance(ensuring.as_mut(), point).await.is_some() {
                return true;
            }
            let ((), ensured) = tokio::join!(biased; fixture.node.shutdown(), ensuring);
            assert_eq!(ensured.is_ok(), started.get(), "{name}: {ensured:?}");
            let retried = ensure_promptly(&fixture.witness, &name).await;
            assert_eq!(retried, (!started.get()).then_some(1), "{name}");
            false
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn claim_dropped_just_before_a_shutdown_is_released() {
    for caller in CALLERS {
        for_each_point(async |point| {
            let fixture = Fixture::start(2, caller).await;
            let name = format!("{caller:?} at {point}");
            let claimed = drop_at(point, task(&fixture.node, &name).claim()).await;
            fixture.node.shutdown().await;
            if claimed.is_none() {
                assert_eq!(ensure_promptly(&fixture.witness, &name).await, Some(1));
            }
            claimed.is_some()
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn ensure_fails_if_its_action_outlives_the_node() {
    for caller in CALLERS {
        let fixture = Fixture::start(3, caller).await;
        let (migrate, started) = (task(&fixture.node, "migrate"), Notify::new());
        let ensuring = migrate.ensure(|_| async {
            started.notify_one();
            fixture.node.stopped().await;
            Ok::<_, String>(())
        });
        let stopping = async {
            started.notified().await;
            fixture.node.shutdown().await;
        };
        let both = async { tokio::join!(ensuring, stopping) };
        let (ensured, ()) = within("the shutdown ends", ms(30_000) + PROMPTLY, both).await;
        assert!(
            matches!(ensured, Err(EnsureError::Task(TaskError::NetworkDown))),
            "{caller:?}: {ensured:?}"
        );
        let status = task(&fixture.witness, "migrate").wait().await.unwrap();
        assert_eq!(status.state, State::Abandoned);
    }
}
