//! Jobs that are changed, paused and resumed.

use std::time::Duration;

use super::super::cluster::JobCluster;
use super::super::{Applied, ClaimedTick, JobsError, Slot, State};
use super::cluster::{create, failed, jobs, tick};
use crate::engine::state_machine::job::{JobRefusal, JobStep};
use crate::engine::state_machine::task::{ClaimId, Outcome};

/// A document of a job that is due once, at `tick(1)`.
fn single(api: &str) -> String {
    let at = tick(1);
    format!(r#"{{"schedule": "{at}", "api": "{api}", "type": "AT_LEAST_ONCE"}}"#)
}

/// Each deployment applies the same files again.
#[tokio::test(start_paused = true)]
async fn document_of_a_job_that_is_over_changes_nothing() {
    let cluster = JobCluster::start(10).await;
    let there = jobs(cluster.node(0));
    let due = there.leader().now() + Duration::from_secs(60);
    let due = due.strftime("%Y-%m-%dT%H:%M:%S");
    let action = r#""api": "https://example.com/", "type": "AT_MOST_ONCE""#;
    let json = format!(r#"{{"schedule": "{due}", {action}}}"#);
    let applied = there.apply("report", &json).await;
    assert_eq!(applied.unwrap().1, Applied::Created);
    let once = there.create_once("key", &json).await.unwrap();
    tokio::time::sleep(Duration::from_secs(120)).await;
    let applied = there.apply("report", &json).await;
    assert_eq!(applied.unwrap().1, Applied::Unchanged);
    // The answer was lost, and the program asks again.
    let again = there.create_once("key", &json).await.unwrap();
    assert_eq!(again.id(), once.id());
    match there.apply("another", &json).await {
        Err(JobsError::Refused(error)) => assert_eq!(error.field, "schedule"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_waits_for_a_worker_can_be_changed_after_its_only_time() {
    let cluster = JobCluster::start(12).await;
    let there = jobs(cluster.node(0));
    let old = there.apply("job", &single("https://example.com/")).await;
    assert_eq!(old.unwrap().1, Applied::Created);
    tokio::time::sleep(Duration::from_secs(90)).await;
    let new = single("https://example.com/new");
    let (job, applied) = there.apply("job", &new).await.unwrap();
    assert_eq!(applied, Applied::Changed);
    let worker = there.job(job.id());
    let claim = worker.claim(ClaimId([1; 16]), tick(1), 1).await;
    assert!(matches!(claim, Ok(ClaimedTick::Here(..))), "{claim:?}");
    // But not to another time that is over.
    let other = new.replace(&tick(1).to_string(), &tick(2).to_string());
    match there.apply("job", &other).await {
        Err(JobsError::Refused(error)) => assert_eq!(error.field, "schedule"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn old_failures_are_not_retried_when_a_job_gets_retries() {
    let cluster = JobCluster::start(16).await;
    let there = jobs(cluster.node(0));
    let json = |kind: &str| {
        let action = r#""api": "https://example.com/", "isRecurring": true"#;
        format!(r#"{{"schedule": "* * * * * *", "type": "{kind}", {action}}}"#)
    };
    let (job, _) = there.apply("job", &json("AT_MOST_ONCE")).await.unwrap();
    let worker = there.job(job.id());
    // More than the job itself has room for.
    for n in 1..=20 {
        let claim = ClaimId([n; 16]);
        let claimed = worker.claim(claim, tick(n.into()), 1).await;
        assert!(matches!(claimed, Ok(ClaimedTick::Here(..))), "{claimed:?}");
        let ended = worker.finish(claim, tick(n.into()), failed().into());
        assert!(ended.await.unwrap(), "{n}");
    }
    let changed = there.apply("job", &json("AT_LEAST_ONCE")).await;
    assert_eq!(changed.unwrap().1, Applied::Changed);
    let all = there.executions(job.id(), None, 100).await.unwrap();
    let failures = all.iter().filter(|one| one.state == State::Failed);
    assert_eq!((all.len(), failures.count()), (20, 20), "{all:?}");
    let next = worker.claim(ClaimId([21; 16]), tick(21), 1).await;
    assert!(matches!(next, Ok(ClaimedTick::Here(..))), "{next:?}");
}

#[tokio::test(start_paused = true)]
async fn job_that_was_paused_at_its_only_time_says_so() {
    let cluster = JobCluster::start(15).await;
    let there = jobs(cluster.node(0));
    let json = single("https://example.com/");
    let id = there.create(&json).await.unwrap().id();
    there.pause(id).await.unwrap();
    tokio::time::sleep(Duration::from_secs(90)).await;
    let resumed = there.resume(id).await.unwrap();
    let note = resumed.note().unwrap_or_default();
    assert!(note.contains("its only time has passed"), "{note}");
}

#[tokio::test(start_paused = true)]
async fn past_ticks_are_not_due_if_the_creator_has_a_slow_clock() {
    let cluster = JobCluster::start(13).await;
    let operator = cluster.observer(300_000).await;
    tokio::time::sleep(Duration::from_secs(90)).await;
    let id = create(&operator, "tests", "AT_MOST_ONCE").await;
    let worker = jobs(cluster.node(0)).job(id);
    let claim = worker.claim(ClaimId([1; 16]), tick(1), 1).await;
    assert!(matches!(claim, Ok(ClaimedTick::Elsewhere(_))), "{claim:?}");
    let json = single("https://example.com/");
    match jobs(&operator).create(&json).await {
        Err(JobsError::Refused(error)) => assert_eq!(error.field, "schedule"),
        other => panic!("{other:?}"),
    }
}

/// It would go on after the tick that is open: five hours later.
#[tokio::test(start_paused = true)]
async fn zone_of_a_running_job_is_not_set_to_one_further_west() {
    let cluster = JobCluster::start(41).await;
    let jobs = jobs(cluster.node(0));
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
        Ok(ClaimedTick::Here(..))
    ));
    match jobs.apply("job", &json("America/New_York")).await {
        Err(JobsError::Refused(error)) => assert_eq!(error.field, "timezone"),
        other => panic!("{other:?}"),
    }
    job.finish(claim, tick(1), Outcome::SUCCESS.into())
        .await
        .unwrap();
    jobs.apply("job", &json("America/New_York")).await.unwrap();
}

/// A tick was claimed and has ended since the operator looked.
#[tokio::test(start_paused = true)]
async fn operator_who_has_not_seen_the_last_tick_does_not_run_it_again() {
    let cluster = JobCluster::start(42).await;
    let node = cluster.node(0);
    let id = create(node, "tests", "AT_MOST_ONCE").await;
    let (jobs, claim) = (jobs(node), ClaimId([1; 16]));
    let job = jobs.job(id);
    let seen = jobs.get(id).await.unwrap().unwrap().version();
    assert!(matches!(
        job.claim(claim, tick(1), 1).await,
        Ok(ClaimedTick::Here(..))
    ));
    job.finish(claim, tick(1), Outcome::SUCCESS.into())
        .await
        .unwrap();
    let Slot::Tick(after) = tick(0) else {
        unreachable!()
    };
    let step = JobStep::ResumeFrom { after };
    let late = jobs.leader().command(id, ClaimId([2; 16]), seen, step);
    let refused = jobs.leader().commit(late).await.unwrap().refused;
    assert_eq!(refused, Some(JobRefusal::Changed));
}
