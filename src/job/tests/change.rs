//! Tests changing, pausing and resuming jobs.

use std::time::Duration;

use super::super::{Applied, ClaimResult, JobsError, Slot, State};
use super::cluster::{create, failed, jobs, lagging_observer, start_cluster, tick};
use crate::engine::state_machine::job::{JobRefusal, JobStep};
use crate::engine::state_machine::task::{ClaimId, Outcome};

/// Returns the document of a job that is due once, at `tick(1)`.
fn single(api: &str) -> String {
    let at = tick(1);
    format!(r#"{{"schedule": "{at}", "api": "{api}", "type": "AT_LEAST_ONCE"}}"#)
}

/// Every deployment applies the same files again.
#[tokio::test(start_paused = true)]
async fn reapplying_expired_document_changes_nothing() {
    let cluster = start_cluster(10).await;
    let handle = jobs(cluster.node('a'));
    let due = handle.client().now() + Duration::from_secs(60);
    let due = due.strftime("%Y-%m-%dT%H:%M:%S");
    let action = r#""api": "https://example.com/", "type": "AT_MOST_ONCE""#;
    let json = format!(r#"{{"schedule": "{due}", {action}}}"#);
    let applied = handle.apply("report", &json).await;
    assert_eq!(applied.unwrap().1, Applied::Created);
    let created = handle.create_once("key", &json).await.unwrap();
    tokio::time::sleep(Duration::from_secs(120)).await;
    let applied = handle.apply("report", &json).await;
    assert_eq!(applied.unwrap().1, Applied::Unchanged);
    // The response was lost, so the client retries.
    let retried = handle.create_once("key", &json).await.unwrap();
    assert_eq!(retried.id(), created.id());
    match handle.apply("another", &json).await {
        Err(JobsError::Invalid(error)) => assert_eq!(error.field, "schedule"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn unclaimed_job_can_be_changed_after_its_only_tick() {
    let cluster = start_cluster(12).await;
    let handle = jobs(cluster.node('a'));
    let old = handle.apply("job", &single("https://example.com/")).await;
    assert_eq!(old.unwrap().1, Applied::Created);
    tokio::time::sleep(Duration::from_secs(90)).await;
    let new = single("https://example.com/new");
    let (job, applied) = handle.apply("job", &new).await.unwrap();
    assert_eq!(applied, Applied::Changed);
    let worker = handle.job(job.id());
    let claim = worker.claim(ClaimId([1; 16]), tick(1), 1).await;
    assert!(matches!(claim, Ok(ClaimResult::Won(..))), "{claim:?}");
    // Changing it to another time in the past is still refused.
    let other = new.replace(&tick(1).to_string(), &tick(2).to_string());
    match handle.apply("job", &other).await {
        Err(JobsError::Invalid(error)) => assert_eq!(error.field, "schedule"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn old_failures_are_not_retried_when_job_gains_retries() {
    let cluster = start_cluster(16).await;
    let handle = jobs(cluster.node('a'));
    let json = |kind: &str| {
        let action = r#""api": "https://example.com/", "isRecurring": true"#;
        format!(r#"{{"schedule": "* * * * * *", "type": "{kind}", {action}}}"#)
    };
    let (job, _) = handle.apply("job", &json("AT_MOST_ONCE")).await.unwrap();
    let worker = handle.job(job.id());
    // More executions than the job's row holds.
    for n in 1..=20 {
        let claim = ClaimId([n; 16]);
        let claimed = worker.claim(claim, tick(n.into()), 1).await;
        assert!(matches!(claimed, Ok(ClaimResult::Won(..))), "{claimed:?}");
        let finish = worker.finish(claim, tick(n.into()), failed().into());
        assert!(finish.await.unwrap(), "{n}");
    }
    let changed = handle.apply("job", &json("AT_LEAST_ONCE")).await;
    assert_eq!(changed.unwrap().1, Applied::Changed);
    let executions = handle.executions(job.id(), None, 100).await.unwrap();
    let failures = executions
        .iter()
        .filter(|execution| execution.state == State::Failed);
    assert_eq!(
        (executions.len(), failures.count()),
        (20, 20),
        "{executions:?}"
    );
    let next = worker.claim(ClaimId([21; 16]), tick(21), 1).await;
    assert!(matches!(next, Ok(ClaimResult::Won(..))), "{next:?}");
}

#[tokio::test(start_paused = true)]
async fn job_paused_over_its_only_tick_has_note() {
    let cluster = start_cluster(15).await;
    let handle = jobs(cluster.node('a'));
    let json = single("https://example.com/");
    let id = handle.create(&json).await.unwrap().id();
    handle.pause(id).await.unwrap();
    tokio::time::sleep(Duration::from_secs(90)).await;
    let resumed = handle.resume(id).await.unwrap();
    let note = resumed.note().unwrap_or_default();
    assert!(note.contains("its only time has passed"), "{note}");
}

#[tokio::test(start_paused = true)]
async fn past_ticks_are_not_due_when_creator_clock_lags() {
    let cluster = start_cluster(13).await;
    let operator = lagging_observer(&cluster, 300_000).await;
    tokio::time::sleep(Duration::from_secs(90)).await;
    let id = create(&operator, "tests", "AT_MOST_ONCE").await;
    let worker = jobs(cluster.node('a')).job(id);
    let claim = worker.claim(ClaimId([1; 16]), tick(1), 1).await;
    assert!(matches!(claim, Ok(ClaimResult::Lost(_))), "{claim:?}");
    let json = single("https://example.com/");
    match jobs(&operator).create(&json).await {
        Err(JobsError::Invalid(error)) => assert_eq!(error.field, "schedule"),
        other => panic!("{other:?}"),
    }
}

/// The job would continue after the open tick, which is five hours later in the new zone.
#[tokio::test(start_paused = true)]
async fn running_job_cannot_move_to_western_zone() {
    let cluster = start_cluster(41).await;
    let jobs = jobs(cluster.node('a'));
    let json = |zone: &str| {
        format!(
            r#"{{"schedule": "* * * * * *", "api": "https://example.com/", "type": "AT_MOST_ONCE", "isRecurring": true, "timezone": "{zone}"}}"#
        )
    };
    let (status, _) = jobs.apply("job", &json("UTC")).await.unwrap();
    let job = jobs.job(status.id());
    let claim = ClaimId([1; 16]);
    assert!(matches!(
        job.claim(claim, tick(1), 1).await,
        Ok(ClaimResult::Won(..))
    ));
    match jobs.apply("job", &json("America/New_York")).await {
        Err(JobsError::Invalid(error)) => assert_eq!(error.field, "timezone"),
        other => panic!("{other:?}"),
    }
    job.finish(claim, tick(1), Outcome::SUCCESS.into())
        .await
        .unwrap();
    jobs.apply("job", &json("America/New_York")).await.unwrap();
}

/// A tick was claimed and finished after the operator read the job.
#[tokio::test(start_paused = true)]
async fn stale_resume_does_not_rerun_last_tick() {
    let cluster = start_cluster(42).await;
    let node = cluster.node('a');
    let id = create(node, "tests", "AT_MOST_ONCE").await;
    let (jobs, claim) = (jobs(node), ClaimId([1; 16]));
    let job = jobs.job(id);
    let base_version = jobs.get(id).await.unwrap().unwrap().version();
    assert!(matches!(
        job.claim(claim, tick(1), 1).await,
        Ok(ClaimResult::Won(..))
    ));
    job.finish(claim, tick(1), Outcome::SUCCESS.into())
        .await
        .unwrap();
    let Slot::Tick(after) = tick(0) else {
        unreachable!()
    };
    let step = JobStep::ResumeFrom { after };
    let stale_command = jobs
        .client()
        .command(id, ClaimId([2; 16]), base_version, step);
    let refused = jobs.client().commit(stale_command).await.unwrap().refusal;
    assert_eq!(refused, Some(JobRefusal::Changed));
}
