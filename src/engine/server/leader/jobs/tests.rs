//! Tests the leader's responses to job operators and workers.

use tokio::time::sleep;

use super::*;
use crate::engine::protocol::RequestBody;
use crate::engine::state_machine::job::{Action, BaseSpec, HttpCall, JobSpec, Tick};
use crate::engine::state_machine::task::{Failure, Policy};
use crate::limits::JobRules;
use crate::node::tests::tuned::{START_MS, TunedCluster};

const BACKOFF_MS: u64 = 30_000;

fn group() -> GroupId {
    GroupId::of_jobs("shop")
}

fn slot() -> Slot {
    Slot::Tick(Tick::from_unix_ms(START_MS + 1_000).unwrap())
}

fn call() -> Action {
    Action::Call(HttpCall {
        method: "POST".into(),
        url: "http://127.0.0.1/".into(),
        headers: Vec::new(),
        body: String::new(),
    })
}

fn spec(action: Action) -> Arc<JobSpec> {
    let spec = BaseSpec {
        schedule: "* * * * * *".into(),
        zone: "UTC".into(),
        after: Tick::from_unix_ms(START_MS).unwrap(),
        policy: Policy::at_least_once(),
        is_recurring: true,
        timeout_ms: 60_000,
        description: String::new(),
        action,
    };
    Arc::new(spec.into())
}

/// Builds a command from a sender that has seen the latest version.
fn command(job: JobId, id: u8, step: JobStep) -> Command {
    let op = Op::JobStep(job::JobCommand {
        job,
        id: ClaimId([id; 16]),
        by: "host".into(),
        read_version: Version::new(1_000),
        at_ms: 0,
        step,
    });
    Command { group: group(), op }
}

fn claim(job: JobId, attempt: u8) -> Command {
    let step = JobStep::Claim {
        slot: slot(),
        attempt: attempt.into(),
    };
    command(job, attempt, step)
}

async fn commit(voters: &TunedCluster, command: Command) -> Result<Option<JobId>, JobRefusal> {
    let response = voters.commit('a', command).await;
    let Response::Committed { reply, .. } = response else {
        panic!("{response:?}");
    };
    let JobReply {
        refusal: refused,
        job,
    } = *reply.job.unwrap();
    refused.map_or(Ok(job.map(|job| job.id)), Err)
}

/// Creates a job and claims its first attempt.
async fn running_job(voters: &TunedCluster) -> JobId {
    let create = command(JobId::NONE, 9, JobStep::Create(spec(call())));
    let job = commit(voters, create).await.unwrap().unwrap();
    commit(voters, claim(job, 1)).await.unwrap();
    job
}

/// Creates a job whose first attempt has failed and requested a long backoff.
async fn waiting_job(voters: &TunedCluster) -> JobId {
    let job = running_job(voters).await;
    let fail = JobStep::Fail {
        slot: slot(),
        failure: Failure::Exit(1),
        retry: Retry::After {
            delay_ms: BACKOFF_MS,
        },
    };
    commit(voters, command(job, 1, fail)).await.unwrap();
    job
}

async fn get(voters: &TunedCluster, job: JobId) -> ObservedJob {
    let (group, query) = (group(), JobsQuery::Get { job });
    match voters
        .request('a', RequestBody::Jobs { group, query })
        .await
    {
        Response::Jobs(JobsResponse::Job { observed, .. }) => *observed.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_claim_counts_as_heartbeat_and_attempt_expires_without_one() {
    let voters = TunedCluster::voters("a").await;
    let job = running_job(&voters).await;
    let age_secs = async || get(&voters, job).await.heartbeat_ages_ms[0].1 / 1_000;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(age_secs().await, 10);
    commit(&voters, claim(job, 1)).await.unwrap();
    assert_eq!(age_secs().await, 0, "it has repeated its claim");
    sleep(LIVENESS_TIMEOUT).await;
    let end = get(&voters, job).await.job.executions[0].end.clone();
    assert_eq!(end.map(|end| end.result), Some(ExecutionResult::Expired));
}

#[tokio::test(start_paused = true)]
async fn retry_waits_for_backoff_requested_by_failure() {
    let voters = TunedCluster::voters("a").await;
    let job = waiting_job(&voters).await;
    sleep(Duration::from_secs(10)).await;
    let wait_ms = BACKOFF_MS - 10_000;
    let retry_after = Response::Jobs(JobsResponse::RetryAfter { wait_ms });
    assert_eq!(voters.commit('a', claim(job, 2)).await, retry_after);
    sleep(Duration::from_millis(wait_ms)).await;
    assert_eq!(commit(&voters, claim(job, 2)).await, Ok(Some(job)));
}

/// The reasons are spelled out, because workers of other releases record them.
#[tokio::test(start_paused = true)]
async fn only_a_shutdown_shortens_the_backoff() {
    for (reason, wait_ms) in [
        ("the worker was shut down", 15_000),
        ("the worker was shut down: rolled back", 15_000),
        ("exit code 1: the worker was shut down", BACKOFF_MS),
    ] {
        let voters = TunedCluster::voters("a").await;
        let job = running_job(&voters).await;
        let fail = JobStep::Fail {
            slot: slot(),
            failure: Failure::Error(reason.into()),
            retry: Retry::After {
                delay_ms: BACKOFF_MS,
            },
        };
        commit(&voters, command(job, 1, fail)).await.unwrap();

        let retry_after = Response::Jobs(JobsResponse::RetryAfter { wait_ms });
        let response = voters.commit('a', claim(job, 2)).await;
        assert_eq!(response, retry_after, "{reason}");
    }
}

/// Another leader may have granted this very claim.
#[tokio::test(start_paused = true)]
async fn partitioned_leader_sends_no_retry_after() {
    let voters = TunedCluster::voters("abc").await;
    let job = waiting_job(&voters).await;
    let (leader, _) = voters.roles().await;
    voters.isolate(leader);
    let response = voters.commit(leader, claim(job, 2)).await;
    let is_inconclusive = matches!(
        response,
        Response::Indeterminate | Response::Redirect { .. }
    );
    assert!(is_inconclusive, "{response:?}");
}

/// A previous leader's response was lost, and the operator retries.
#[tokio::test(start_paused = true)]
async fn leader_that_forbids_commands_accepts_retries_of_applied_ones() {
    let rules = JobRules::new().all_commands();
    let mut voters = TunedCluster::with("a", |_, node| node.job_rules(rules.clone())).await;
    let runs = |program: &str| spec(Action::Command(vec![program.into()]));
    let create = |id| command(JobId::NONE, id, JobStep::Create(runs("old")));
    let job = commit(&voters, create(1)).await.unwrap().unwrap();
    let change = |id, program| command(job, id, JobStep::Change(runs(program)));
    commit(&voters, change(2, "new")).await.unwrap();
    voters.restart_sole_voter().await;
    for repeated in [create(1), change(2, "new")] {
        assert_eq!(commit(&voters, repeated).await, Ok(Some(job)));
    }
    for new in [create(3), change(4, "other")] {
        let refused = Err(JobRefusal::CommandsNotAllowed);
        assert_eq!(commit(&voters, new).await, refused);
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_failure_report_is_not_logged() {
    let voters = TunedCluster::voters("a").await;
    let job = waiting_job(&voters).await;
    let before = voters.committed('a').await;
    let report = command(job, 5, JobStep::ClaimFailureReport { slot: slot() });
    assert_eq!(commit(&voters, report).await, Err(JobRefusal::Ended));
    assert_eq!(voters.committed('a').await, before);
}

async fn notifications(voters: &TunedCluster, job: JobId) -> Option<NotificationPage> {
    let (group, query) = (group(), JobsQuery::Notifications { from: job, to: job });
    match voters
        .request('a', RequestBody::Jobs { group, query })
        .await
    {
        Response::Jobs(JobsResponse::Notifications(page)) => page,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn losing_and_early_claims_of_a_notification_are_not_logged() {
    let voters = TunedCluster::voters("a").await;
    let job = running_job(&voters).await;
    let fail = JobStep::Fail {
        slot: slot(),
        failure: Failure::Exit(1),
        retry: Retry::Never,
    };
    commit(&voters, command(job, 1, fail)).await.unwrap();
    let page = notifications(&voters, job).await.unwrap();
    let claim = |id, attempt| {
        let notify = job::NotifyCommand {
            kind: job::FailureKind::Failed,
            queued_version: page.queued[0].row.queued_version,
            step: NotifyStep::Claim { attempt },
        };
        command(job, id, JobStep::Notify(notify))
    };
    commit(&voters, claim(5, 1)).await.unwrap();
    let before = voters.committed('a').await;
    assert_eq!(commit(&voters, claim(6, 1)).await, Err(JobRefusal::Ended));
    let early = voters.commit('a', claim(6, 2)).await;
    let must_wait = matches!(early, Response::Jobs(JobsResponse::RetryAfter { .. }));
    assert!(must_wait, "{early:?}");
    assert_eq!(voters.committed('a').await, before);
}
