//! Tests workers whose node or whose voters shut down, in simulated time.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::super::action::call::ActionRunner;
use super::super::running::worker::run_worker;
use super::super::{JobId, Jobs, JobsError, State};
use super::cluster::{VOTERS, failed, jobs, start_cluster, tick};
use super::hanging::{HangingWorkers, SECOND, apply, every, status};
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::lease::Leases;

/// Returns a runner whose actions succeed after `duration`.
fn runner(duration: Duration) -> ActionRunner {
    ActionRunner::stub(Arc::new(move |_, _| {
        Box::pin(async move {
            sleep(duration).await;
            Outcome::Succeeded { code: 0 }
        })
    }))
}

async fn assert_interrupted(jobs: &Jobs, id: JobId) {
    let status = status(jobs, id).await;
    let last = &status.history()[0];
    let result = (last.state, last.error.as_deref());
    assert_eq!(result, (State::Failed, Some("the worker was shut down")));
}

#[tokio::test(start_paused = true)]
async fn job_that_outlasts_the_grace_period_is_recorded_and_reported_as_failed() {
    let cluster = start_cluster(1).await;
    let workers = HangingWorkers::start_on(&cluster, 0..1);
    let operator = jobs(cluster.node('b'));
    let id = apply(&operator, every("1m", "AT_MOST_ONCE")).await;
    sleep(65 * SECOND).await;
    assert_eq!(workers.running(), 1);

    let began = Instant::now();
    cluster.node('a').shutdown().await;
    assert!((30 * SECOND..31 * SECOND).contains(&began.elapsed()));

    assert_interrupted(&operator, id).await;
    assert!(workers.notifications("FAILED").is_empty());

    let next = HangingWorkers::start_on(&cluster, 1..2);
    sleep(5 * SECOND).await;
    assert_eq!(next.notifications("FAILED"), ["the worker was shut down"]);
}

/// The real failure comes after the shutdown's notification was delivered, or while it is queued.
#[tokio::test(start_paused = true)]
async fn shutdown_silences_no_later_failure() {
    for is_delivered_first in [true, false] {
        let cluster = start_cluster(4).await;
        let _first = HangingWorkers::start_on(&cluster, 0..1);
        let operator = jobs(cluster.node('b'));
        let id = apply(&operator, every("1m", "AT_MOST_ONCE")).await;
        sleep(65 * SECOND).await;
        cluster.node('a').shutdown().await;

        let mut next = None;
        if is_delivered_first {
            next = Some(HangingWorkers::start_on(&cluster, 1..2));
            sleep(5 * SECOND).await;
        }

        let (job, claim) = (operator.job(id), ClaimId([1; 16]));
        job.claim(claim, tick(60), 1).await.unwrap();
        assert!(job.finish(claim, tick(60), failed().into()).await.unwrap());

        let next = next.unwrap_or_else(|| HangingWorkers::start_on(&cluster, 1..2));
        sleep(5 * SECOND).await;
        let expected = ["the worker was shut down", "HTTP 503"];
        assert_eq!(next.notifications("FAILED"), expected);
    }
}

/// An immediate retry would start on the worker that a rollout stops next.
#[tokio::test(start_paused = true)]
async fn retry_after_a_shutdown_waits_no_longer_than_after_a_crash() {
    for (retry_delay, expected) in [("30m", 15 * SECOND), ("5s", 5 * SECOND)] {
        let cluster = start_cluster(5).await;
        let _first = HangingWorkers::start_on(&cluster, 0..1);
        let operator = jobs(cluster.node('b'));
        let mut job = every("1m", "AT_LEAST_ONCE");
        job["retryDelay"] = retry_delay.into();
        apply(&operator, job).await;
        sleep(65 * SECOND).await;

        let next = HangingWorkers::start_on(&cluster, 1..3);
        cluster.node('a').shutdown().await;
        sleep(expected - SECOND).await;
        assert_eq!(next.started(), 0, "{retry_delay}");
        sleep(3 * SECOND).await;
        assert_eq!(next.started(), 1, "{retry_delay}");
    }
}

/// The job would fail if its last attempt started on a worker that the rollout has yet to stop.
#[tokio::test(start_paused = true)]
async fn last_retry_keeps_its_delay_after_a_shutdown() {
    let cluster = start_cluster(5).await;
    let _first = HangingWorkers::start_on(&cluster, 0..1);
    let operator = jobs(cluster.node('b'));
    let mut job = every("1m", "AT_LEAST_ONCE");
    job["retryDelay"] = "40s".into();
    job["maxRetryCount"] = 1.into();
    apply(&operator, job).await;
    sleep(65 * SECOND).await;

    let next = HangingWorkers::start_on(&cluster, 1..3);
    cluster.node('a').shutdown().await;
    sleep(39 * SECOND).await;
    assert_eq!(next.started(), 0);
    sleep(3 * SECOND).await;
    assert_eq!(next.started(), 1);
}

#[tokio::test(start_paused = true)]
async fn worker_that_is_no_longer_polled_delays_the_shutdown_only_for_the_grace_period() {
    let cluster = start_cluster(2).await;
    let (node, operator) = (cluster.node('a'), jobs(cluster.node('b')));
    let id = apply(&operator, every("1m", "AT_MOST_ONCE")).await;
    let _share = Leases::new(node, "tests").share(0..1).await.unwrap();

    let own = jobs(node);
    let worker = run_worker(
        own.client(),
        runner(3_600 * SECOND),
        Instant::now(),
        pending(),
    );
    let mut worker = pin!(worker);
    assert!(timeout(65 * SECOND, &mut worker).await.is_err());
    timeout(31 * SECOND, node.shutdown()).await.unwrap();

    assert_interrupted(&operator, id).await;
    let holders = Leases::new(cluster.node('b'), "tests").holders().await;
    assert_eq!(holders.unwrap(), []);
    assert_eq!(worker.await, Err(JobsError::NetworkDown));
}

#[tokio::test(start_paused = true)]
async fn voters_stay_for_a_worker_that_stops_before_its_node() {
    let cluster = start_cluster(3).await;
    let own = jobs(cluster.node('a'));
    let id = apply(&own, every("1m", "AT_MOST_ONCE")).await;

    // The job has 15 s left, which is more than the voters give a node that is not stopping.
    let stop_at = async || sleep(65 * SECOND).await;
    let worker = run_worker(own.client(), runner(20 * SECOND), Instant::now(), stop_at());
    let others = VOTERS[1..].iter().map(async |name| {
        stop_at().await;
        cluster.node(*name).shutdown().await;
    });
    let checked = async {
        worker.await.unwrap();
        assert_eq!(status(&own, id).await.history()[0].state, State::Succeeded);
    };

    let all = async { tokio::join!(checked, join_all(others)) };
    timeout(90 * SECOND, all).await.unwrap();
}
