//! A call that is dropped before its action starts leaves the task to the next caller.

use std::cell::Cell;

use tokio::time::sleep;

use super::*;
use raft_once::task::{Claimed, Failure, Outcome, State, TaskError};

/// Interrupts `run` or `ensure`. Returns whether the call completed and whether the action ran.
async fn interrupt(task: &Task, point: usize, use_ensure: bool) -> (bool, bool) {
    let started = Cell::new(false);
    let action = |_| {
        assert!(!started.replace(true), "started twice");
        async { Ok::<_, String>(()) }
    };
    let completed = if use_ensure {
        let ensured = drop_at(point, task.ensure(action)).await;
        ensured.map(Result::unwrap).is_some()
    } else {
        let ran = drop_at(point, task.run(action)).await;
        ran.map(Result::unwrap).is_some()
    };
    (completed, started.get())
}

#[tokio::test(start_paused = true)]
async fn action_runs_exactly_once_wherever_run_or_ensure_is_dropped() {
    for caller in CALLERS {
        let fixture = Fixture::start(1, caller).await;
        for (use_ensure, is_created) in [(false, false), (true, false), (true, true)] {
            for_each_point(async |point| {
                let name = format!("{caller:?} {use_ensure} {is_created} at {point}");
                let task = task(&fixture.node, &name);
                if is_created {
                    task.create().await.unwrap();
                }
                let (completed, started) = interrupt(&task, point, use_ensure).await;
                // The retry races with the release.
                let retried = ensure_promptly(&fixture.node, &name).await;
                assert_eq!(retried, (!started).then_some(1), "{name}");
                assert_eq!(ensure_promptly(&fixture.witness, &name).await, None);
                completed
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_retry_does_not_use_up_an_attempt() {
    for caller in CALLERS {
        let fixture = Fixture::start(2, caller).await;
        for_each_point(async |point| {
            let name = format!("{caller:?} at {point}");
            let task = task(&fixture.node, &name).at_least_once();
            let Ok(Claimed::Here(first)) = task.claim().await else {
                panic!("{name} is new");
            };
            let failed = Outcome::Failed(Failure::Exit(1));
            task.finish(first.claim(), failed).await.unwrap();
            let (completed, started) = interrupt(&task, point, true).await;
            let retried = ensure_promptly(&fixture.witness, &name).await;
            assert_eq!(retried, (!started).then_some(2), "{name}");
            completed
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_claim_is_released_and_a_returned_one_is_kept() {
    for caller in CALLERS {
        let fixture = Fixture::start(3, caller).await;
        for_each_point(async |point| {
            let name = format!("{caller:?} at {point}");
            let claimed = drop_at(point, task(&fixture.node, &name).claim()).await;
            sleep(PROMPTLY).await;
            let status = task(&fixture.witness, &name).status().await.unwrap();
            let expected = claimed.as_ref().map(|_| State::Running);
            assert_eq!(status.map(|status| status.state), expected, "{name}");
            claimed.is_some()
        })
        .await;
    }
}

/// The first call may have started the action, so a dropped repetition must not free the task.
#[tokio::test(start_paused = true)]
async fn dropped_claim_as_keeps_the_claim_for_the_owner_of_the_id() {
    for caller in CALLERS {
        let fixture = Fixture::start(4, caller).await;
        for_each_point(async |point| {
            let name = format!("{caller:?} at {point}");
            let task = task(&fixture.node, &name);
            let id = Tasks::new(&fixture.node, "tests").new_claim_id();
            let completed = drop_at(point, task.claim_as(id)).await.is_some();
            let Ok(Claimed::Here(attempt)) = task.claim_as(id).await else {
                panic!("{name}: the retry lost its own claim");
            };
            drop_at(point, task.claim_as(id)).await;
            sleep(PROMPTLY).await;
            let status = task.status().await.unwrap().unwrap();
            let expected = (State::Running, Some(attempt.version()));
            assert_eq!((status.state, status.claimed), expected, "{name}");
            completed
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn claim_whose_id_is_returned_in_an_error_is_not_released() {
    let fixture = Fixture::start(5, Caller::Observer).await;
    let mut in_doubt = 0;
    for call in ["claim", "run", "ensure"] {
        for_each_point(async |point| {
            let name = format!("{call} at {point}");
            let task = task(&fixture.node, &name).wait_at_most(Duration::ZERO);
            let action = |_| async { Ok::<_, String>(()) };
            let mut calling = Box::pin(async {
                match call {
                    "claim" => task.claim().await.err(),
                    "run" => task.run(action).await.err(),
                    _ => match task.ensure(action).await {
                        Err(raft_once::task::EnsureError::Task(error)) => Some(error),
                        _ => None,
                    },
                }
            });
            if advance(calling.as_mut(), point).await.is_some() {
                return true;
            }
            fixture.cluster.net.isolate(fixture.node.local_addr());
            let error = calling.await;
            fixture.cluster.net.heal_all();

            // Retry before the node has reconnected. A later retry could follow a release, and
            // claim the task anew.
            if let Some(TaskError::InDoubt(id)) = error {
                in_doubt += 1;
                let claimed = loop {
                    match task.claim_as(id).await {
                        Err(TaskError::Offline(_) | TaskError::InDoubt(_)) => {}
                        result => break result,
                    }
                };
                assert!(matches!(claimed, Ok(Claimed::Here(_))), "{name}");

                sleep(PROMPTLY).await;
                assert_eq!(task.renew(id).await, Ok(true), "{name}");
            }

            fixture.cluster.heal().await;
            assert!(fixture.node.ready().await);
            false
        })
        .await;
    }
    assert!(in_doubt >= 3, "{in_doubt}");
}

#[tokio::test(start_paused = true)]
async fn claim_dropped_during_a_partition_is_released_after_it() {
    for caller in CALLERS {
        for_each_point(async |point| {
            let fixture = Fixture::start(6, caller).await;
            let name = format!("{caller:?} at {point}");
            let (task, started) = (task(&fixture.node, &name), Cell::new(false));
            let mut ensuring = Box::pin(task.ensure(|_| {
                started.set(true);
                async { Ok::<_, String>(()) }
            }));
            if advance(ensuring.as_mut(), point).await.is_some() {
                return true;
            }
            fixture.cluster.net.isolate(fixture.node.local_addr());
            // Longer than the write timeout, so that `ensure` is retrying a claim in doubt.
            let _ = tokio::time::timeout(WRITE_TIMEOUT + ms(700), ensuring).await;
            fixture.cluster.heal().await;
            sleep(PROMPTLY).await;
            let retried = ensure_promptly(&fixture.witness, &name).await;
            assert_eq!(retried, (!started.get()).then_some(1), "{name}");
            false
        })
        .await;
    }
}

/// One follower forwards the claim over a stalled connection, while the other forwards the release.
#[tokio::test(start_paused = true)]
async fn claim_that_reaches_the_leader_after_its_release_does_not_block_the_task() {
    let fixture = Fixture::start(7, Caller::Observer).await;
    let net = &fixture.cluster.net;
    let (observer, leader) = (fixture.node.local_addr(), fixture.leader.local_addr());
    net.cut(observer, leader);
    for stalled in (0..3).map(addr).filter(|voter| *voter != leader) {
        for_each_point(async |point| {
            // Lets the observer lose its connection to the leader, and restore the others.
            sleep(PROMPTLY).await;
            let name = format!("{stalled} at {point}");
            let task = task(&fixture.node, &name);
            let mut claiming = Box::pin(task.claim());
            if advance(claiming.as_mut(), point).await.is_some() {
                return true;
            }
            net.cut_one_way(stalled, leader);
            sleep(ms(10)).await;
            net.cut(observer, stalled);
            drop(claiming);
            // A connection that heals before its idle timeout delivers what it held back.
            sleep(IDLE_TIMEOUT - ms(200)).await;
            net.heal(stalled, leader);
            sleep(PROMPTLY).await;
            assert_eq!(task.status().await, Ok(None), "{name}");
            net.heal(observer, stalled);
            false
        })
        .await;
    }
}

/// A new cluster is below the floor for its first moments.
#[tokio::test(start_paused = true)]
async fn claim_dropped_right_after_bootstrap_is_released() {
    for voters in [1, 3] {
        for_each_point(async |point| {
            let net = raft_once::testing::SimNet::new(8);
            let mut nodes = Vec::new();
            for name in &NAMES[..voters] {
                let builder = voter(&net, name).voters(voter_list(voters));
                nodes.push(builder.start().await.unwrap());
            }
            let name = format!("{voters} voters at {point}");
            let (completed, started) = interrupt(&task(&nodes[0], &name), point, false).await;
            let retried = ensure_promptly(&nodes[0], &name).await;
            assert_eq!(retried, (!started).then_some(1), "{name}");
            completed
        })
        .await;
    }
}
