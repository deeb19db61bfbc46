//! `Task::ensure`: a program continues only if the task has succeeded.

use std::time::{Duration, SystemTime};

use crate::support::simulated::*;
use raft_once::task::{EnsureError, State, Task, TaskError, Tasks};
use raft_once::testing::SimNet;
use raft_once::{Network, TicketScope};

fn task(node: &Network, name: &str) -> Task {
    Tasks::new(node, "tests").task(name)
}

async fn ensure(node: &Network, name: &str, result: Result<(), &str>) -> Result<(), String> {
    let task = task(node, name);
    let ensured = within(
        "the call ends",
        STEP_TIMEOUT,
        task.ensure(|_| async { result }),
    )
    .await;
    ensured.map_err(|error| error.to_string())
}

/// Calls `ensure` with an action that must not start.
async fn ensure_without_start(node: &Network, name: &str) -> Result<(), EnsureError<String>> {
    let task = task(node, name).wait_at_most(ms(10));
    let ensured = task.ensure(|_| async { panic!("it was started") as Result<(), String> });
    within("the call ends", STEP_TIMEOUT, ensured).await
}

#[tokio::test(start_paused = true)]
async fn all_nodes_learn_whether_the_task_has_succeeded() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    assert_eq!(ensure(&nodes[0], "good", Ok(())).await, Ok(()));
    let error = ensure(&nodes[0], "bad", Err("no disk")).await.unwrap_err();
    assert_eq!(
        error,
        "the action failed (no disk): fix the cause, then reset the task"
    );
    for node in &nodes[1..] {
        ensure_without_start(node, "good").await.unwrap();
        match ensure_without_start(node, "bad").await {
            Err(EnsureError::Elsewhere(status)) => assert_eq!(status.name, "bad"),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_without_a_quorum_knows_what_had_succeeded() {
    let cluster = Cluster::start(2, 3).await;
    ensure(&cluster.voters[0], "good", Ok(())).await.unwrap();
    // After this read, the last voter has applied the outcome.
    let last = &cluster.voters[2];
    ensure_without_start(last, "good").await.unwrap();
    cluster.net.isolate(last.local_addr());
    ensure_without_start(last, "good").await.unwrap();
    match ensure_without_start(last, "never run").await {
        Err(EnsureError::Task(TaskError::Offline(_))) => {}
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn expired_success_does_not_count_without_a_quorum() {
    let cluster = Cluster::start(8, 3).await;
    let brief = task(&cluster.voters[0], "brief").ttl(Duration::ZERO);
    let ensured = brief.ensure(|_| async { Ok::<_, String>(()) }).await;
    ensured.unwrap();
    ensure(&cluster.voters[0], "later", Ok(())).await.unwrap();
    // After this read, the last voter has applied both outcomes.
    let last = &cluster.voters[2];
    ensure_without_start(last, "later").await.unwrap();
    cluster.net.isolate(last.local_addr());
    match ensure_without_start(last, "brief").await {
        Err(EnsureError::Task(TaskError::Offline(_))) => {}
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn first_replica_waits_for_voters_that_start_minutes_later() {
    let net = SimNet::new(4);
    let start = async |name: &str| {
        let builder = voter(&net, name).voters(voter_list(3)).in_memory();
        builder.start().await.expect("a voter starts")
    };
    let first = start("a").await;
    let ensured = ensure(&first, "migrate", Ok(()));
    let others = async {
        tokio::time::sleep(2 * STEP_TIMEOUT / 3).await;
        (start("b").await, start("c").await)
    };
    let (ensured, _others) = tokio::join!(ensured, others);
    assert_eq!(ensured, Ok(()));
}

/// The claimant is the Raft leader, and reads the task while it still reaches the other voters.
#[tokio::test(start_paused = true)]
async fn claim_in_doubt_is_retried_until_a_quorum_responds() {
    let cluster = Cluster::start(6, 3).await;
    for after in (12..24).map(ms) {
        let leader = cluster.leader().await;
        let is_leader = |voter: &Network| voter.node_id() == leader;
        let leader = cluster.voters.iter().position(is_leader).unwrap();
        let name = format!("cut after {after:?}");
        cluster.net.set_delay(ms(2), ms(2));
        let ensured = ensure(&cluster.voters[leader], &name, Ok(()));
        let cut = async {
            tokio::time::sleep(after).await;
            cluster.net.isolate(addr(leader));
            tokio::time::sleep(Duration::from_secs(20)).await;
            cluster.heal().await;
        };
        assert_eq!(tokio::join!(ensured, cut).0, Ok(()), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn outcome_is_recorded_after_an_outage_of_minutes() {
    let cluster = Cluster::start(7, 3).await;
    let migrate = task(&cluster.voters[0], "migrate");
    let migrated = migrate.ensure(|_| async {
        cluster.net.isolate(addr(0));
        Ok::<_, String>(())
    });
    migrated.await.unwrap();
    cluster.heal().await;
    let elsewhere = task(&cluster.voters[1], "migrate");
    let recorded = async {
        // Until then the task shows as abandoned.
        while elsewhere.status().await.unwrap().unwrap().state != State::Succeeded {
            tokio::time::sleep(ms(100)).await;
        }
    };
    within("the outcome is recorded", STEP_TIMEOUT, recorded).await;
}

#[tokio::test(start_paused = true)]
async fn node_with_an_expired_ticket_does_not_wait() {
    let cluster = Cluster::start(5, 3).await;
    let expired = TicketScope::run().expires_at(SystemTime::UNIX_EPOCH);
    let ticket = cluster.voters[0].ticket_for(expired).unwrap();
    let node = Network::join_simulated(ticket, &cluster.net).await.unwrap();
    let error = ensure(&node, "migrate", Ok(())).await.unwrap_err();
    assert!(error.contains("the ticket has expired"), "{error}");
}

/// In real time: simulated time does not wait for the real disk.
#[tokio::test]
async fn voter_that_starts_in_an_outage_knows_what_had_succeeded() {
    let (net, dir) = (SimNet::new(3), tempfile::tempdir().unwrap());
    let start = async |name: &str| {
        let builder = voter(&net, name).voters(voter_list(3));
        let builder = builder.data_dir(dir.path().join(name));
        builder.start().await.expect("a voter starts")
    };
    let mut voters = Vec::new();
    for name in &NAMES[..3] {
        voters.push(start(name).await);
    }
    for voter in &voters {
        assert!(within("the voter is ready", STEP_TIMEOUT, voter.ready()).await);
        assert!(voter.can_write());
        ensure(voter, "good", Ok(())).await.unwrap();
    }
    for voter in &voters {
        voter.shutdown().await;
    }
    let alone = start("b").await;
    assert!(!alone.can_write());
    ensure_without_start(&alone, "good").await.unwrap();
    alone.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn failed_action_is_retried_after_an_outage() {
    let cluster = Cluster::start(9, 3).await;
    let task = task(&cluster.voters[0], "migrate").at_least_once();
    let mut attempts = 0;
    let ensured = task.ensure(|_| {
        attempts += 1;
        let is_first = attempts == 1;
        let net = cluster.net.clone();
        async move {
            if is_first {
                tokio::spawn(async move {
                    // The failure is recorded, and the next attempt is not due.
                    tokio::time::sleep(ms(100)).await;
                    net.isolate(addr(0));
                    tokio::time::sleep(Duration::from_secs(60)).await;
                    net.heal_all();
                });
                return Err("the database is not up yet");
            }
            Ok(())
        }
    });
    within("the action succeeds", 4 * STEP_TIMEOUT, ensured)
        .await
        .unwrap();
    assert_eq!(attempts, 2);
}

#[tokio::test(start_paused = true)]
async fn error_of_the_action_is_returned_when_the_wait_for_a_retry_is_over() {
    let cluster = Cluster::start(10, 3).await;
    let task = task(&cluster.voters[0], "migrate").at_least_once();
    let task = task.wait_at_most(Duration::from_secs(3));
    let ensured = task.ensure(|_| async { Err::<(), _>("it always fails") });
    let ensured = within("the call ends", STEP_TIMEOUT, ensured).await;
    assert!(
        matches!(ensured, Err(EnsureError::Failed(_))),
        "{ensured:?}"
    );
}

/// A service opens its tasks while bootstrap still waits for the other voters.
#[tokio::test(start_paused = true)]
async fn task_that_is_opened_at_the_start_runs_in_the_name_of_the_voter() {
    let net = SimNet::new(1);
    let start = async |name| {
        voter(&net, name)
            .voters(voter_list(3))
            .start()
            .await
            .unwrap()
    };
    let first = start("a").await;
    let early = task(&first, "early");
    let _others = [start("b").await, start("c").await];
    let ensured = early.ensure(|_| async { Ok::<_, String>(()) });
    within("the call ends", STEP_TIMEOUT, ensured)
        .await
        .unwrap();
    let status = early.status().await.unwrap().unwrap();
    assert_eq!(status.executor.as_deref(), Some("a"));
}
