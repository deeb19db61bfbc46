//! What a leader answers to operators and workers of jobs.

use tokio::time::sleep;

use super::*;
use crate::engine::protocol::Ask;
use crate::engine::state_machine::job::{Action, Call, FirstSpec, JobSpec, Tick};
use crate::engine::state_machine::task::{Failure, Policy};
use crate::limits::JobRules;
use crate::node::tests::tuned::{START_MS, Tuned};

const PAUSE_MS: u64 = 30_000;

fn group() -> GroupId {
    GroupId::of_jobs("shop")
}

fn slot() -> Slot {
    Slot::Tick(Tick::of_utc(START_MS + 1_000).unwrap())
}

fn call() -> Action {
    Action::Call(Call {
        method: "POST".into(),
        url: "http://127.0.0.1/".into(),
        headers: Vec::new(),
        body: String::new(),
    })
}

fn spec(action: Action) -> Arc<JobSpec> {
    let spec = FirstSpec {
        schedule: "* * * * * *".into(),
        zone: "UTC".into(),
        after: Tick::of_utc(START_MS).unwrap(),
        policy: Policy::at_least_once(),
        is_recurring: true,
        timeout_ms: 60_000,
        description: String::new(),
        action,
    };
    Arc::new(spec.into())
}

/// The sender has seen all that there is.
fn command(job: JobId, id: u8, step: JobStep) -> Command {
    let op = Op::JobStep(job::JobCommand {
        job,
        id: ClaimId([id; 16]),
        by: "host".into(),
        seen: Version::new(1_000),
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

async fn done(voters: &Tuned, command: Command) -> Result<Option<JobId>, JobRefusal> {
    let answer = voters.commit('a', command).await;
    let Response::Committed { reply, .. } = answer else {
        panic!("{answer:?}");
    };
    let JobReply { refused, job } = *reply.job.unwrap();
    refused.map_or(Ok(job.map(|job| job.id)), Err)
}

/// A job whose first attempt has just been claimed.
async fn running(voters: &Tuned) -> JobId {
    let create = command(JobId::NONE, 9, JobStep::Create(spec(call())));
    let job = done(voters, create).await.unwrap().unwrap();
    done(voters, claim(job, 1)).await.unwrap();
    job
}

/// The same, but the attempt has failed and asks for a long pause.
async fn waiting(voters: &Tuned) -> JobId {
    let job = running(voters).await;
    let fail = JobStep::Fail {
        slot: slot(),
        failure: Failure::Exit(1),
        retry: Retry::After { pause_ms: PAUSE_MS },
    };
    done(voters, command(job, 1, fail)).await.unwrap();
    job
}

async fn look(voters: &Tuned, job: JobId) -> JobSeen {
    let (group, query) = (group(), JobsQuery::Look { job });
    match voters.ask('a', Ask::Jobs { group, query }).await {
        Response::Jobs(JobsAnswer::Seen { seen, .. }) => *seen.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn worker_is_silent_since_its_last_claim_and_then_loses_its_attempt() {
    let voters = Tuned::voters("a").await;
    let job = running(&voters).await;
    let silent_seconds = async || look(&voters, job).await.silent_ms[0].1 / 1_000;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(silent_seconds().await, 10);
    done(&voters, claim(job, 1)).await.unwrap();
    assert_eq!(silent_seconds().await, 0, "it has repeated its claim");
    sleep(SILENT).await;
    let end = look(&voters, job).await.job.executions[0].end.clone();
    assert_eq!(end.map(|end| end.how), Some(ExecutionResult::Expired));
}

#[tokio::test(start_paused = true)]
async fn retry_waits_for_the_pause_that_the_failure_asked_for() {
    let voters = Tuned::voters("a").await;
    let job = waiting(&voters).await;
    sleep(Duration::from_secs(10)).await;
    let wait_ms = PAUSE_MS - 10_000;
    let not_yet = Response::Jobs(JobsAnswer::NotYet { wait_ms });
    assert_eq!(voters.commit('a', claim(job, 2)).await, not_yet);
    sleep(Duration::from_millis(wait_ms)).await;
    assert_eq!(done(&voters, claim(job, 2)).await, Ok(Some(job)));
}

/// Another leader may have granted this very claim.
#[tokio::test(start_paused = true)]
async fn leader_that_is_cut_off_tells_no_worker_to_wait() {
    let voters = Tuned::voters("abc").await;
    let job = waiting(&voters).await;
    let (leader, _) = voters.roles().await;
    voters.isolate(leader);
    let answer = voters.commit(leader, claim(job, 2)).await;
    let is_open = matches!(answer, Response::Unclear | Response::Elsewhere { .. });
    assert!(is_open, "{answer:?}");
}

/// The answer of an earlier leader was lost, and the operator asks again.
#[tokio::test(start_paused = true)]
async fn leader_that_allows_no_commands_refuses_only_what_is_not_done_yet() {
    let rules = JobRules::new().all_commands();
    let mut voters = Tuned::with("a", |_, node| node.job_rules(rules.clone())).await;
    let runs = |program: &str| spec(Action::Command(vec![program.into()]));
    let create = |id| command(JobId::NONE, id, JobStep::Create(runs("old")));
    let job = done(&voters, create(1)).await.unwrap().unwrap();
    let change = |id, program| command(job, id, JobStep::Change(runs(program)));
    done(&voters, change(2, "new")).await.unwrap();
    voters.restart_alone().await;
    for repeated in [create(1), change(2, "new")] {
        assert_eq!(done(&voters, repeated).await, Ok(Some(job)));
    }
    for new in [create(3), change(4, "other")] {
        let refused = Err(JobRefusal::CommandsNotAllowed);
        assert_eq!(done(&voters, new).await, refused);
    }
}

#[tokio::test(start_paused = true)]
async fn steps_that_an_older_release_cannot_read_wait_for_the_end_of_the_upgrade() {
    let voters = Tuned::not_finalized().await;
    let job = running(&voters).await;
    let steps = [
        JobStep::CreateWith(spec(call()), call().into()),
        JobStep::ChangeWith(spec(call()), None),
        JobStep::SetOnFailure(None),
        JobStep::TellFailure { slot: slot() },
        JobStep::Notify(job::NotifyCommand {
            kind: job::FailureKind::Failed,
            queued: Version::ZERO,
            step: NotifyStep::Claim { attempt: 1 },
        }),
    ];
    for step in steps.clone() {
        let answer = done(&voters, command(job, 5, step)).await;
        assert_eq!(answer, Err(JobRefusal::NotFinalized));
    }
    voters.node('a').finalize_upgrade().await.unwrap();
    for step in steps {
        let answer = done(&voters, command(job, 5, step)).await;
        assert_ne!(answer, Err(JobRefusal::NotFinalized));
    }
}

#[tokio::test(start_paused = true)]
async fn worker_that_is_not_to_tell_of_a_failure_leaves_nothing_in_the_log() {
    let voters = Tuned::voters("a").await;
    let job = waiting(&voters).await;
    let before = voters.committed('a').await;
    let tell = command(job, 5, JobStep::TellFailure { slot: slot() });
    assert_eq!(done(&voters, tell).await, Err(JobRefusal::Ended));
    assert_eq!(voters.committed('a').await, before);
}
