//! Tests stopping and deleting jobs in simulated time. A claim without a worker behind it stands
//! for a worker that does not act on a stop request.

use tokio::time::{sleep, timeout};

use super::super::{ClaimResult, Execution, JobId, Jobs, Slot, State, Status, StopError, explain};
use super::cluster::{create, failed, jobs, start_cluster, tick};
use super::hanging::{HangingWorkers, SECOND, apply, every, status};
use crate::engine::state_machine::job::JobStep;
use crate::engine::state_machine::task::ClaimId;
use crate::node::tests::machines::{SimCluster, raft};

const CLAIM: ClaimId = ClaimId([1; 16]);

fn operator(cluster: &SimCluster) -> Jobs {
    jobs(cluster.node('a')).identity("alice")
}

#[track_caller]
fn assert_stopped(execution: &Execution) {
    let result = (
        execution.state,
        execution.error.as_deref(),
        execution.retries,
    );
    assert_eq!(result, (State::Failed, Some("stopped by alice"), 0));
}

/// Creates an at-least-once job, and claims its first tick.
async fn claimed_job(cluster: &SimCluster) -> JobId {
    let id = create(cluster.node('a'), "tests", "AT_LEAST_ONCE").await;
    let claim = jobs(cluster.node('b'))
        .job(id)
        .claim(CLAIM, tick(1), 1)
        .await;
    assert!(matches!(claim, Ok(ClaimResult::Won(..))), "{claim:?}");
    id
}

async fn send_heartbeats(jobs: &Jobs, id: JobId) -> ! {
    loop {
        jobs.job(id).renew(CLAIM, tick(1)).await.unwrap();
        sleep(SECOND).await;
    }
}

async fn assert_not_retried(jobs: &Jobs, id: JobId) {
    sleep(60 * SECOND).await;
    let retry = jobs.job(id).claim(ClaimId([2; 16]), tick(1), 2).await;
    assert!(matches!(retry, Ok(ClaimResult::Lost(_))), "{retry:?}");
    assert_stopped(&status(jobs, id).await.history()[0]);
}

#[tokio::test(start_paused = true)]
async fn stopped_execution_is_not_retried_and_the_schedule_continues() {
    let cluster = start_cluster(1).await;
    let (workers, jobs) = (HangingWorkers::start(&cluster), operator(&cluster));
    let id = apply(&jobs, every("1m", "AT_LEAST_ONCE")).await;
    sleep(65 * SECOND).await;
    let stopped = jobs.stop(id).await.unwrap();
    assert_eq!((stopped.len(), workers.running()), (1, 0));
    assert_stopped(&stopped[0]);
    let audit = jobs.history().await.unwrap();
    let stops: Vec<_> = audit.iter().filter(|entry| entry.is_stop).collect();
    assert_eq!((stops.len(), &*stops[0].by), (1, "alice"));
    sleep(40 * SECOND).await;
    assert_eq!(workers.started(), 1);
    // The request is still in the job's row, and must not stop the next tick.
    sleep(40 * SECOND).await;
    assert_eq!((workers.started(), workers.running()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn one_request_stops_the_executions_on_all_workers() {
    let cluster = start_cluster(2).await;
    let (workers, jobs) = (HangingWorkers::start(&cluster), operator(&cluster));
    let id = apply(&jobs, every("5s", "AT_MOST_ONCE")).await;
    sleep(47 * SECOND).await;
    jobs.pause(id).await.unwrap();
    let running = workers.running();
    assert!(running > 8, "{running}");
    let stopped = jobs.stop(id).await.unwrap();
    assert_eq!((stopped.len(), workers.running()), (running, 0));
    stopped.iter().for_each(assert_stopped);
    assert_eq!(jobs.stop(id).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn pending_retry_is_dropped() {
    for is_paused in [false, true] {
        let cluster = start_cluster(3).await;
        let (id, jobs) = (claimed_job(&cluster).await, operator(&cluster));
        let finish = jobs.job(id).finish(CLAIM, tick(1), failed().into()).await;
        assert!(finish.unwrap());
        if is_paused {
            jobs.pause(id).await.unwrap();
            assert_eq!(jobs.stop(id).await, Err(StopError::RetryPending));
            jobs.resume(id).await.unwrap();
        } else {
            assert_stopped(&jobs.stop(id).await.unwrap()[0]);
        }
        assert_not_retried(&jobs, id).await;
    }
}

#[tokio::test(start_paused = true)]
async fn requested_run_that_waits_for_a_retry_is_explained_and_starts_after_a_stop() {
    let cluster = start_cluster(10).await;
    let (id, jobs) = (claimed_job(&cluster).await, operator(&cluster));
    let explains = |job: &Status, text: &str| explain(job).concat().contains(text);
    assert!(!explains(&jobs.run_now(id).await.unwrap(), "retry"));

    let finish = jobs.job(id).finish(CLAIM, tick(1), failed().into()).await;
    assert!(finish.unwrap());
    let stop = format!("`once jobs stop {id}`");
    assert!(explains(&status(&jobs, id).await, &stop));

    // A stop cannot drop the retry of a paused job.
    let resume = format!("`once jobs resume {id}`");
    assert!(explains(&jobs.pause(id).await.unwrap(), &resume));
    jobs.resume(id).await.unwrap();

    jobs.stop(id).await.unwrap();
    assert!(!explains(&status(&jobs, id).await, "retry"));
    let workers = HangingWorkers::start(&cluster);
    sleep(SECOND).await;
    assert_eq!(workers.started(), 1);
    let last = status(&jobs, id).await.history().pop().unwrap();
    assert!(matches!(last.slot, Slot::Now(_)), "{last:?}");
}

#[tokio::test(start_paused = true)]
async fn execution_of_a_dead_worker_is_not_retried_even_if_the_operator_is_gone() {
    let cluster = start_cluster(4).await;
    let (id, jobs) = (claimed_job(&cluster).await, operator(&cluster));
    assert!(timeout(SECOND, jobs.stop(id)).await.is_err());
    assert_not_retried(&jobs, id).await;
}

#[tokio::test(start_paused = true)]
async fn worker_that_ignores_the_request_is_named_and_still_excludes_other_ticks() {
    let cluster = start_cluster(5).await;
    let (id, jobs) = (claimed_job(&cluster).await, operator(&cluster));
    let result = tokio::select! {
        result = jobs.stop(id) => result,
        _ = send_heartbeats(&jobs, id) => unreachable!(),
    };
    assert_eq!(result, Err(StopError::StillRunning { worker: "b".into() }));
    let next = jobs.job(id).claim(ClaimId([2; 16]), tick(2), 1).await;
    assert!(matches!(next, Ok(ClaimResult::Lost(_))), "{next:?}");
    let finish = jobs.job(id).finish(CLAIM, tick(1), failed().into()).await;
    assert!(finish.unwrap());
    assert_not_retried(&jobs, id).await;
}

#[tokio::test(start_paused = true)]
async fn deletion_does_not_wait_forever_for_a_worker_that_ignores_it() {
    let cluster = start_cluster(6).await;
    let (id, jobs) = (claimed_job(&cluster).await, operator(&cluster));
    tokio::select! {
        result = timeout(30 * SECOND, jobs.delete(id)) => result.unwrap().unwrap(),
        _ = send_heartbeats(&jobs, id) => unreachable!(),
    }
    assert_eq!(jobs.get(id).await, Ok(None));
}

/// A job that deletes itself is stopped while its request is waiting.
#[tokio::test(start_paused = true)]
async fn deletion_completes_without_its_caller() {
    let cluster = start_cluster(7).await;
    let (id, jobs) = (claimed_job(&cluster).await, operator(&cluster));
    assert!(timeout(SECOND, jobs.delete(id)).await.is_err());
    assert!(status(&jobs, id).await.is_paused());
    let finish = jobs.job(id).finish(CLAIM, tick(1), failed().into()).await;
    assert!(finish.unwrap());
    assert_eq!(jobs.get(id).await, Ok(None));
    assert_eq!(jobs.history().await.unwrap().pop().unwrap().by, "alice");
}

/// The job is deleted without having been stopped first.
#[tokio::test(start_paused = true)]
async fn worker_ends_the_execution_of_a_job_that_is_gone() {
    let cluster = start_cluster(8).await;
    let (workers, jobs) = (HangingWorkers::start(&cluster), operator(&cluster));
    let id = apply(&jobs, every("5s", "AT_LEAST_ONCE")).await;
    sleep(10 * SECOND).await;
    assert_eq!(workers.running(), 1);
    let deleted = jobs
        .client()
        .commit_with_retry(CLAIM, id, |_, _| Ok(JobStep::Delete));
    deleted.await.unwrap();
    sleep(4 * SECOND).await;
    assert_eq!(workers.running(), 0);
}

/// The operator polls the job until its worker has stopped.
#[tokio::test(start_paused = true)]
async fn lookup_logs_nothing_while_a_stopped_execution_still_runs() {
    let cluster = start_cluster(9).await;
    let (id, jobs) = (claimed_job(&cluster).await, operator(&cluster));
    assert!(timeout(SECOND, jobs.stop(id)).await.is_err());
    let leader = raft(cluster.node(cluster.leader().await)).unwrap();
    let committed = leader.read_index().await.unwrap();
    status(&jobs, id).await;
    assert_eq!(leader.read_index().await, Some(committed));
}
