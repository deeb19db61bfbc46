//! Tests of individual job steps, with a fixture that checks all row invariants after each command.

use std::collections::BTreeMap;

use super::super::record::{HISTORY_BYTES_MAX, HISTORY_MAX};
use super::super::table::{JOBS_BYTES_MAX, JOBS_MAX};
use super::super::*;
use crate::codec;
use crate::engine::state_machine::rows::{self, JOB, JOB_ARCHIVE, JOB_TOTALS, TASK_HISTORY};
use crate::engine::state_machine::task::{Failure, Policy};

pub(super) type State = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn namespace() -> GroupId {
    GroupId::of_jobs("test")
}

/// The leader's wall clock.
pub(super) const START_MS: u64 = 1_704_067_200_000;

pub(super) fn id(n: u64) -> ClaimId {
    ClaimId(u128::from(n).to_be_bytes())
}

pub(super) fn spec(policy: Policy, is_recurring: bool) -> JobSpec {
    BaseSpec {
        schedule: "* * * * * *".into(),
        zone: "UTC".into(),
        after: tick(0),
        policy,
        is_recurring,
        timeout_ms: 30_000,
        description: String::new(),
        action: Action::Call(HttpCall {
            method: "POST".into(),
            url: "https://example.com/".into(),
            headers: vec![],
            body: String::new(),
        }),
    }
    .into()
}

pub(super) fn at_least_once(retries_max: u32) -> Policy {
    Policy::AtLeastOnce {
        retries_max,
        backoff_first_ms: 1_000,
        backoff_max_ms: 300_000,
    }
}

pub(super) fn tick(n: u64) -> Tick {
    Tick::from_unix_ms(START_MS + n * 1_000).unwrap()
}

pub(super) fn slot(n: u64) -> Slot {
    Slot::Tick(tick(n))
}

pub(super) fn miss(n: u64) -> JobStep {
    JobStep::Skip(SkippedTicks {
        first: tick(n),
        last: tick(n),
        ticks: 1,
        reason: SkipReason::Late,
    })
}

pub(super) fn outcome(success: bool) -> Outcome {
    if success {
        Outcome::SUCCESS
    } else {
        Outcome::Failed(Failure::Error("HTTP 503".into()))
    }
}

/// A namespace to which commands are applied in sequence.
#[derive(Default)]
pub(super) struct JobFixture {
    pub(super) state: State,
    pub(super) version: u64,
    pub(super) job: JobId,
}

impl JobFixture {
    pub(super) fn with_job(spec: JobSpec) -> Self {
        let mut fixture = Self::default();
        let created = fixture.submit(1_000, JobStep::Create(spec.into()));
        fixture.job = created.job.unwrap().id;
        fixture
    }

    pub(super) fn command(&self, n: u64, step: JobStep) -> JobCommand {
        JobCommand {
            job: self.job,
            id: id(n),
            by: format!("node-{n}"),
            read_version: Version::new(self.version),
            at_ms: START_MS,
            step,
        }
    }

    pub(super) fn apply(&mut self, command: &JobCommand) -> JobReply {
        self.version += 1;
        let version = Version::new(self.version);
        let reply = apply(&mut self.state, namespace(), version, command).unwrap();
        check_state(&self.state, version);
        reply
    }

    pub(super) fn submit(&mut self, n: u64, step: JobStep) -> JobReply {
        self.apply(&self.command(n, step))
    }

    pub(super) fn claim(&mut self, n: u64, slot: Slot, attempt: u32) -> Option<JobRefusal> {
        self.submit(n, JobStep::Claim { slot, attempt }).refusal
    }

    pub(super) fn finish(&mut self, n: u64, slot: Slot, success: bool) -> Option<JobRefusal> {
        let outcome = outcome(success);
        self.submit(n, JobStep::Finish { slot, outcome }).refusal
    }

    pub(super) fn job(&self) -> Arc<JobRow> {
        get(&self.state, namespace(), self.job).unwrap().unwrap()
    }

    fn phase(&self, slot: Slot) -> ExecutionPhase {
        let job = self.job();
        job.phase(job.execution(slot).unwrap())
    }
}

#[test]
fn only_one_claim_of_tick_wins_and_retry_gets_same_reply() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    let claim = fixture.command(
        1,
        JobStep::Claim {
            slot: slot(5),
            attempt: 1,
        },
    );
    let first = fixture.apply(&claim);
    assert_eq!(first.refusal, None);
    assert_eq!(fixture.claim(2, slot(5), 1), Some(JobRefusal::Running));
    assert_eq!(fixture.apply(&claim), first);
    assert_eq!(
        fixture.claim(2, slot(4), 1),
        Some(JobRefusal::Ended),
        "an earlier tick"
    );
    assert_eq!(
        fixture.finish(2, slot(5), true),
        Some(JobRefusal::Superseded)
    );
    assert_eq!(fixture.finish(1, slot(5), false), None);
    assert_eq!(
        fixture.finish(1, slot(5), true),
        None,
        "the first outcome is kept"
    );
    assert_eq!(fixture.phase(slot(5)), ExecutionPhase::Failed);
    for attempt in 0..3 {
        assert_eq!(fixture.claim(3, slot(5), attempt), Some(JobRefusal::Ended));
    }
    assert_eq!(
        fixture.apply(&claim).refusal,
        Some(JobRefusal::Ended),
        "a late duplicate"
    );
}

#[test]
fn unresponsive_worker_blocks_no_later_tick_and_may_report_late() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    assert_eq!(fixture.claim(1, slot(1), 1), None);
    assert_eq!(
        fixture.submit(1, JobStep::Expire { slot: slot(1) }).refusal,
        Some(JobRefusal::Running)
    );
    assert_eq!(fixture.claim(2, slot(2), 1), None);
    assert_eq!(fixture.phase(slot(1)), ExecutionPhase::Running);
    assert_eq!(fixture.finish(1, slot(1), true), None);
    assert_eq!(fixture.phase(slot(1)), ExecutionPhase::Succeeded);
}

#[test]
fn one_time_job_has_one_tick_regardless_of_outcome() {
    for success in [true, false] {
        let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, false));
        assert_eq!(fixture.claim(1, slot(1), 1), None);
        assert!(fixture.job().is_exhausted);
        fixture.finish(1, slot(1), success);
        assert_eq!(fixture.claim(2, slot(2), 1), Some(JobRefusal::Ended));
    }
    let mut fixture = JobFixture::with_job(spec(at_least_once(1), false));
    fixture.claim(1, slot(1), 1);
    fixture.finish(1, slot(1), false);
    assert_eq!(fixture.claim(2, slot(1), 2), None, "the tick is retried");
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, false));
    assert_eq!(fixture.submit(1, miss(1)).refusal, None);
    assert_eq!(fixture.claim(2, slot(2), 1), Some(JobRefusal::Ended));
}

#[test]
fn at_least_once_job_retries_and_runs_one_tick_at_a_time() {
    let mut fixture = JobFixture::with_job(spec(at_least_once(2), true));
    assert_eq!(fixture.claim(1, slot(1), 1), None);
    assert_eq!(fixture.claim(2, slot(2), 1), Some(JobRefusal::Running));
    assert_eq!(
        fixture.submit(2, miss(2)).refusal,
        Some(JobRefusal::Running)
    );
    assert_eq!(fixture.finish(1, slot(1), false), None);
    assert_eq!(fixture.phase(slot(1)), ExecutionPhase::Waiting);
    assert_eq!(
        fixture.claim(1, slot(1), 2),
        Some(JobRefusal::Superseded),
        "a claim starts only one attempt"
    );
    assert_eq!(
        fixture.claim(2, slot(1), 3),
        Some(JobRefusal::Ended),
        "not the next attempt number"
    );
    assert_eq!(fixture.claim(2, slot(1), 2), None);
    assert_eq!(
        fixture.submit(2, JobStep::Expire { slot: slot(1) }).refusal,
        None
    );
    assert_eq!(
        fixture.finish(2, slot(1), true),
        None,
        "late, but no retry has started"
    );
    assert_eq!(fixture.phase(slot(1)), ExecutionPhase::Succeeded);
    assert_eq!(fixture.claim(3, slot(2), 1), None);
    for (claim, attempt) in [(3, 2), (4, 3)] {
        fixture.finish(claim, slot(2), false);
        assert_eq!(fixture.claim(claim + 1, slot(2), attempt), None);
    }
    fixture.submit(5, JobStep::Expire { slot: slot(2) });
    assert_eq!(
        fixture.phase(slot(2)),
        ExecutionPhase::Failed,
        "no retries are left"
    );
    assert_eq!(
        fixture.finish(5, slot(2), true),
        Some(JobRefusal::Ended),
        "the failure is already final"
    );
    assert_eq!(fixture.claim(6, slot(3), 1), None);
}

#[test]
fn paused_job_starts_nothing_and_resumes_with_later_ticks() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    let pause = fixture.command(90, JobStep::Pause);
    assert_eq!(fixture.apply(&pause).refusal, None);
    assert_eq!(fixture.apply(&pause).refusal, None, "a duplicate");
    assert_eq!(fixture.claim(1, slot(1), 1), Some(JobRefusal::Paused));
    assert_eq!(fixture.submit(1, miss(1)).refusal, Some(JobRefusal::Paused));
    assert_eq!(
        fixture
            .submit(91, JobStep::ResumeFrom { after: tick(5) })
            .refusal,
        None
    );
    assert_eq!(
        fixture.apply(&pause).refusal,
        None,
        "a late duplicate is not applied again"
    );
    assert!(!fixture.job().is_paused);
    assert_eq!(fixture.claim(1, slot(5), 1), Some(JobRefusal::Ended));
    assert_eq!(fixture.claim(1, slot(6), 1), None);
    fixture.submit(92, JobStep::ResumeFrom { after: tick(50) });
    assert_eq!(
        fixture.claim(2, slot(7), 1),
        None,
        "resuming an unpaused job skips no ticks"
    );
}

#[test]
fn paused_job_retries_manual_runs_but_not_ticks() {
    let mut fixture = JobFixture::with_job(spec(at_least_once(1), true));
    fixture.claim(1, slot(1), 1);
    fixture.finish(1, slot(1), false);
    fixture.submit(90, JobStep::Pause);
    assert_eq!(fixture.claim(2, slot(1), 2), Some(JobRefusal::Paused));
    let mut fixture = JobFixture::with_job(spec(at_least_once(1), true));
    fixture.submit(90, JobStep::Pause);
    fixture.submit(91, JobStep::RunNow);
    let now = Slot::Now(Version::new(fixture.version));
    fixture.claim(1, now, 1);
    fixture.finish(1, now, false);
    assert_eq!(fixture.claim(2, now, 2), None);
}

#[test]
fn first_claim_of_tick_must_be_attempt_one() {
    let mut fixture = JobFixture::with_job(spec(at_least_once(3), true));
    for attempt in [0, 2] {
        assert_eq!(fixture.claim(1, slot(1), attempt), Some(JobRefusal::Ended));
    }
    assert_eq!(fixture.claim(1, slot(1), 1), None);
}

#[test]
fn manual_run_executes_once_and_consumes_no_tick() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, false));
    fixture.submit(90, JobStep::Pause);
    let run_now = fixture.command(91, JobStep::RunNow);
    fixture.apply(&run_now);
    let now = Slot::Now(Version::new(fixture.version));
    assert_eq!(fixture.apply(&run_now).refusal, None, "a duplicate");
    assert_eq!(
        fixture.submit(92, JobStep::RunNow).refusal,
        Some(JobRefusal::Running)
    );
    assert_eq!(
        fixture.claim(1, Slot::Now(Version::new(1)), 1),
        Some(JobRefusal::Ended)
    );
    assert_eq!(fixture.claim(1, now, 1), None);
    assert_eq!(fixture.claim(2, now, 1), Some(JobRefusal::Running));
    assert_eq!(
        fixture.apply(&run_now).refusal,
        None,
        "a duplicate after the claim"
    );
    fixture.finish(1, now, true);
    assert_eq!(fixture.claim(2, now, 1), Some(JobRefusal::Ended));
    fixture.submit(93, JobStep::ResumeFrom { after: tick(0) });
    assert_eq!(
        fixture.claim(3, slot(1), 1),
        None,
        "the scheduled tick is still available"
    );
}

#[test]
fn duplicate_run_now_is_ignored_after_other_operations() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    let run_now = fixture.command(91, JobStep::RunNow);
    fixture.apply(&run_now);
    let now = Slot::Now(Version::new(fixture.version));
    assert_eq!(fixture.claim(1, now, 1), None);
    fixture.submit(92, JobStep::Pause);
    // The sender retries with a fresh version.
    let retry = fixture.command(91, JobStep::RunNow);
    assert_eq!(fixture.apply(&retry).refusal, None);
    assert_eq!(
        fixture.job().manual_run.map(|run| run.is_claimed),
        Some(true)
    );
    for n in 93..93 + OPERATIONS_MAX as u64 {
        fixture.submit(n, JobStep::Pause);
    }
    assert_eq!(
        fixture.apply(&run_now).refusal,
        Some(JobRefusal::Changed),
        "the command ID has been evicted"
    );
}

#[test]
fn creation_is_refused_beyond_clock_skew_limit() {
    let at_ms = START_MS;
    let hour = 60 * 60 * 1_000;
    for (after_ms, refusal) in [
        (at_ms, None),
        (at_ms + 14 * hour, None),
        (at_ms - 12 * hour, None),
        (at_ms + AHEAD_MS_MAX, None),
        (at_ms - BEHIND_MS_MAX, None),
        (at_ms + 15 * hour, Some(JobRefusal::ClockSkew)),
        (at_ms - 13 * hour, Some(JobRefusal::ClockSkew)),
        (0, Some(JobRefusal::ClockSkew)),
    ] {
        let mut spec = spec(Policy::AtMostOnce, true);
        spec.base.after = Tick::from_unix_ms(after_ms).unwrap();
        let created = JobFixture::default().submit(1, JobStep::Create(spec.into()));
        assert_eq!(created.refusal, refusal, "{after_ms}");
    }
}

#[test]
fn creation_is_idempotent_and_ids_are_never_reused() {
    let mut fixture = JobFixture::default();
    let create = fixture.command(1, JobStep::Create(spec(Policy::AtMostOnce, true).into()));
    let first = fixture.apply(&create).job.unwrap();
    assert_eq!(fixture.apply(&create).job.unwrap(), first, "a duplicate");
    fixture.job = first.id;
    let delete = fixture.command(2, JobStep::Delete);
    assert_eq!(fixture.apply(&delete).refusal, None);
    assert_eq!(fixture.apply(&delete).refusal, None, "a duplicate");
    assert_eq!(
        fixture.apply(&create).refusal,
        Some(JobRefusal::Changed),
        "a late duplicate"
    );
    assert_eq!(fixture.finish(3, slot(1), true), Some(JobRefusal::Missing));
    let second = fixture.submit(4, JobStep::Create(spec(Policy::AtMostOnce, true).into()));
    assert!(second.job.unwrap().id > first.id);
}

#[test]
fn worker_with_clock_far_ahead_claims_no_ticks() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    let day = 24 * 60 * 60;
    assert_eq!(fixture.claim(1, slot(day), 1), Some(JobRefusal::ClockSkew));
    assert_eq!(
        fixture.submit(1, miss(day)).refusal,
        Some(JobRefusal::ClockSkew)
    );
    fixture.submit(2, JobStep::Pause);
    assert_eq!(
        fixture
            .submit(3, JobStep::ResumeFrom { after: tick(day) })
            .refusal,
        Some(JobRefusal::ClockSkew)
    );
    fixture.submit(4, JobStep::ResumeFrom { after: tick(0) });
    assert_eq!(
        fixture.claim(1, slot(14 * 60 * 60), 1),
        None,
        "the zone that is furthest ahead"
    );
}

#[test]
fn history_is_bounded_and_evicts_ended_executions_first() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    fixture.claim(500, slot(1), 1);
    for n in 2..40 {
        fixture.claim(n, slot(n), 1);
        let outcome = Outcome::Failed(Failure::Error("x".repeat(256)));
        fixture.submit(
            n,
            JobStep::Finish {
                slot: slot(n),
                outcome,
            },
        );
        assert!(fixture.job().executions.len() <= 5);
        assert_eq!(fixture.phase(slot(1)), ExecutionPhase::Running);
    }
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    for n in 1..60 {
        fixture.claim(n, slot(n), 1);
    }
    let count = fixture.job().executions.len();
    assert!(count > 8 && count <= HISTORY_MAX, "{count}");
    assert_eq!(
        fixture.finish(1, slot(1), true),
        Some(JobRefusal::Missing),
        "the execution was evicted"
    );
    assert_eq!(
        fixture.claim(99, slot(1), 1),
        Some(JobRefusal::Ended),
        "an evicted tick cannot be claimed again"
    );
}

/// Asserts the invariants that hold for all rows after any command.
pub(super) fn check_state(state: &State, version: Version) {
    let mut rebuilt = State::new();
    for (key, value) in state {
        if key[0] == JOB {
            let job: JobRow = rows::unpack(value).unwrap();
            assert_eq!(check_job(&job, version), Ok(()), "{job:?}");
            table::put(&mut rebuilt, namespace(), None, &job).unwrap();
        }
    }
    let totals = table::totals(state, namespace()).unwrap();
    let counted = table::totals(&rebuilt, namespace()).unwrap();
    assert_eq!((totals.jobs, totals.bytes), (counted.jobs, counted.bytes));
    assert!(totals.jobs <= JOBS_MAX && totals.bytes <= JOBS_BYTES_MAX);
    assert!(totals.removed <= version);
    // The indexes must equal those rebuilt from the jobs alone.
    let derived_rows = |state: &State| {
        let mut derived = state.clone();
        derived.retain(|key, _| ![JOB_TOTALS, JOB_ARCHIVE, TASK_HISTORY].contains(&key[0]));
        derived
    };
    assert_eq!(derived_rows(state), derived_rows(&rebuilt));
}

/// Checks that a log up to `version` could have produced this job.
fn check_job(job: &JobRow, version: Version) -> Result<(), &'static str> {
    let created_at = job.id.as_u64();
    if created_at > job.operator_version.as_u64()
        || job.operator_version > job.changed
        || job.changed > version
    {
        return Err("the job's versions are out of order");
    }
    if job.operations.is_empty() || job.operations.len() > OPERATIONS_MAX {
        return Err("the job has too few or too many operator command IDs");
    }
    if !job.last_tick.is_valid() || job.last_tick < job.spec.after {
        return Err("the job's last tick is invalid");
    }
    if job
        .manual_run
        .is_some_and(|run| run.version > job.operator_version)
    {
        return Err("the manual run is newer than the last operator command");
    }
    let history = codec::encode(0, &job.executions);
    if job.executions.len() > HISTORY_MAX || history.len() > HISTORY_BYTES_MAX {
        return Err("the job's history exceeds its limits");
    }
    if job.spec.is_exclusive()
        && job
            .active_executions()
            .any(|active| Some(active) != job.executions.last())
    {
        return Err("an exclusive job has overlapping executions");
    }
    let mut executions = job.executions.iter();
    executions.try_for_each(|execution| check_execution(job, execution))
}

fn check_execution(job: &JobRow, execution: &ExecutionRow) -> Result<(), &'static str> {
    if execution.version > execution.changed() || execution.changed() > job.changed {
        return Err("the execution's versions are out of order");
    }
    let is_missed = job.phase(execution) == ExecutionPhase::Missed;
    if execution.attempt > job.retries() + 1 || (execution.attempt == 0) != is_missed {
        return Err("the execution's attempt number is invalid");
    }
    match execution.slot {
        Slot::Tick(tick) if !tick.is_valid() => Err("the execution's tick is invalid"),
        Slot::Now(requested_at) if requested_at >= execution.version => {
            Err("the manual run started before it was requested")
        }
        _ => Ok(()),
    }
}
