//! Tests the reports of jobs whose ticks cannot start, in simulated time.

use serde_json::json;
use tokio::time::sleep;

use super::super::State;
use super::cluster::{jobs, start_cluster};
use super::hanging::{HangingWorkers, SECOND, apply, every, status};
use crate::node::tests::machines::SimCluster;

fn blocked_gauge(cluster: &SimCluster) -> u64 {
    cluster.node('a').status().metrics.jobs_blocked
}

#[tokio::test(start_paused = true)]
async fn run_that_holds_up_three_ticks_is_reported_once_until_it_ends() {
    let skips = json!({"schedule": "@every 20s", "isRecurring": false,
        "type": "AT_MOST_ONCE", "overlap": "skip"});
    for document in [every("20s", "AT_LEAST_ONCE"), skips] {
        let cluster = start_cluster(1).await;
        let (workers, jobs) = (HangingWorkers::start(&cluster), jobs(cluster.node('a')));
        let id = apply(&jobs, document).await;
        // The run starts at 20 s, and holds up the ticks at 40, 60 and 80 s.
        sleep(70 * SECOND).await;
        let job = status(&jobs, id).await;
        assert!(job.is_busy() && !job.is_blocked() && job.note().is_none());
        assert_eq!(
            (
                blocked_gauge(&cluster),
                workers.notifications("BLOCKED").len()
            ),
            (0, 0)
        );

        sleep(15 * SECOND).await;
        let job = status(&jobs, id).await;
        assert!(job.is_blocked() && job.note().unwrap().contains("`once jobs stop job`"));
        assert_eq!(
            (
                blocked_gauge(&cluster),
                workers.notifications("BLOCKED").len()
            ),
            (1, 1)
        );

        jobs.stop(id).await.unwrap();
        sleep(5 * SECOND).await;
        assert!(!status(&jobs, id).await.is_blocked() && blocked_gauge(&cluster) == 0);
        // The next run hangs too, within the quiet period.
        sleep(90 * SECOND).await;
        assert_eq!(
            (
                blocked_gauge(&cluster),
                workers.notifications("BLOCKED").len()
            ),
            (1, 1)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retried_run_is_reported_once_and_is_the_reason_for_its_missed_ticks() {
    // The third tick comes due during an attempt, or between two.
    for (timeout, retry_delay) in [("20s", "1s"), ("2s", "8s")] {
        let cluster = start_cluster(2).await;
        let (workers, jobs) = (HangingWorkers::start(&cluster), jobs(cluster.node('a')));
        let mut document = every("5s", "AT_LEAST_ONCE");
        document["timeout"] = timeout.into();
        document["retryDelay"] = retry_delay.into();
        let id = apply(&jobs, document).await;
        sleep(100 * SECOND).await;
        assert_eq!(workers.notifications("BLOCKED").len(), 1, "{timeout}");
        let history = status(&jobs, id).await.history();
        let error = history[1].error.as_ref().unwrap();
        assert!(error.starts_with("the job was still running"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn ticks_that_wait_for_full_workers_are_reported_with_that_reason() {
    // One worker reaches its own limit for the job, and three reach the limit of the job's row.
    for worker_count in [1, 3] {
        let cluster = start_cluster(3).await;
        let workers = HangingWorkers::start_on(&cluster, 0..worker_count);
        let jobs = jobs(cluster.node('a'));
        let id = apply(&jobs, every("5s", "AT_MOST_ONCE")).await;
        sleep(122 * SECOND).await;
        let job = status(&jobs, id).await;
        assert!(
            job.note().unwrap().contains("every worker is full"),
            "{job:?}"
        );
        let last = job.history().pop().unwrap();
        assert_eq!(
            (last.state, last.error.unwrap().as_str()),
            (State::Missed, "every worker was full")
        );
        assert_eq!(blocked_gauge(&cluster), 1);
        let expected = ["ticks missed: 1, because every worker was full"];
        assert_eq!(workers.notifications("MISSED"), expected);
        assert_eq!(workers.notifications("BLOCKED").len(), 0);

        jobs.stop(id).await.unwrap();
        sleep(5 * SECOND).await;
        assert!(!status(&jobs, id).await.is_blocked() && blocked_gauge(&cluster) == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn outage_counts_each_missed_tick_and_is_not_blamed_on_the_next_run() {
    let cluster = start_cluster(4).await;
    let jobs = jobs(cluster.node('a'));
    let id = apply(&jobs, every("20s", "AT_LEAST_ONCE")).await;
    sleep(110 * SECOND).await;
    jobs.run_now(id).await.unwrap();
    let workers = HangingWorkers::start_on(&cluster, 0..1);
    sleep(5 * SECOND).await;
    assert!(workers.running() == 1 && !status(&jobs, id).await.is_blocked());
    jobs.stop(id).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node('a').status().metrics.job_executions_missed, 4);
    let expected = ["ticks missed: 4, because no worker was there in time"];
    assert_eq!(workers.notifications("MISSED"), expected);
}
