//! What single steps make of a job, and what must hold of all rows after each of them.

use std::collections::BTreeMap;

use super::super::record::{HISTORY_BYTES_MAX, HISTORY_MAX};
use super::super::table::{JOBS_BYTES_MAX, JOBS_MAX};
use super::super::*;
use crate::codec;
use crate::engine::state_machine::rows::{self, JOB, JOB_PAST, JOB_TOTALS, TASK_HISTORY};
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
    FirstSpec {
        schedule: "* * * * * *".into(),
        zone: "UTC".into(),
        after: tick(0),
        policy,
        is_recurring,
        timeout_ms: 30_000,
        description: String::new(),
        action: Action::Call(Call {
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
    Tick::of_utc(START_MS + n * 1_000).unwrap()
}

pub(super) fn slot(n: u64) -> Slot {
    Slot::Tick(tick(n))
}

pub(super) fn miss(n: u64) -> JobStep {
    JobStep::Skip(SkippedTicks {
        first: tick(n),
        last: tick(n),
        ticks: 1,
        why: Why::Late,
    })
}

pub(super) fn outcome(success: bool) -> Outcome {
    if success {
        Outcome::SUCCESS
    } else {
        Outcome::Failed(Failure::Error("HTTP 503".into()))
    }
}

/// A state, and commands on it one after another.
#[derive(Default)]
pub(super) struct Story {
    pub(super) state: State,
    pub(super) version: u64,
    pub(super) job: JobId,
}

impl Story {
    pub(super) fn with(spec: JobSpec) -> Self {
        let mut story = Self::default();
        let made = story.ask(1_000, JobStep::Create(spec.into()));
        story.job = made.job.unwrap().id;
        story
    }

    pub(super) fn command(&self, n: u64, step: JobStep) -> JobCommand {
        JobCommand {
            job: self.job,
            id: id(n),
            by: format!("node-{n}"),
            seen: Version::new(self.version),
            at_ms: START_MS,
            step,
        }
    }

    pub(super) fn put(&mut self, command: &JobCommand) -> JobReply {
        self.version += 1;
        let version = Version::new(self.version);
        let answer = apply(&mut self.state, namespace(), version, command).unwrap();
        check_state(&self.state, version);
        answer
    }

    pub(super) fn ask(&mut self, n: u64, step: JobStep) -> JobReply {
        self.put(&self.command(n, step))
    }

    pub(super) fn claim(&mut self, n: u64, slot: Slot, attempt: u32) -> Option<JobRefusal> {
        self.ask(n, JobStep::Claim { slot, attempt }).refused
    }

    pub(super) fn finish(&mut self, n: u64, slot: Slot, success: bool) -> Option<JobRefusal> {
        let outcome = outcome(success);
        self.ask(n, JobStep::Finish { slot, outcome }).refused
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
fn of_two_claims_of_a_tick_one_starts_and_a_retry_gets_the_same_answer() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    let claim = story.command(
        1,
        JobStep::Claim {
            slot: slot(5),
            attempt: 1,
        },
    );
    let first = story.put(&claim);
    assert_eq!(first.refused, None);
    assert_eq!(story.claim(2, slot(5), 1), Some(JobRefusal::Running));
    assert_eq!(story.put(&claim), first);
    assert_eq!(
        story.claim(2, slot(4), 1),
        Some(JobRefusal::Ended),
        "an earlier one"
    );
    assert_eq!(story.finish(2, slot(5), true), Some(JobRefusal::Superseded));
    assert_eq!(story.finish(1, slot(5), false), None);
    assert_eq!(
        story.finish(1, slot(5), true),
        None,
        "what was recorded stays"
    );
    assert_eq!(story.phase(slot(5)), ExecutionPhase::Failed);
    for attempt in 0..3 {
        assert_eq!(story.claim(3, slot(5), attempt), Some(JobRefusal::Ended));
    }
    assert_eq!(story.put(&claim).refused, Some(JobRefusal::Ended), "late");
}

#[test]
fn a_worker_that_died_holds_up_no_later_tick_and_may_still_say_how_it_ended() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    assert_eq!(story.claim(1, slot(1), 1), None);
    assert_eq!(
        story.ask(1, JobStep::Expire { slot: slot(1) }).refused,
        Some(JobRefusal::Running)
    );
    assert_eq!(story.claim(2, slot(2), 1), None);
    assert_eq!(story.phase(slot(1)), ExecutionPhase::Running);
    assert_eq!(story.finish(1, slot(1), true), None);
    assert_eq!(story.phase(slot(1)), ExecutionPhase::Succeeded);
}

#[test]
fn a_job_that_does_not_recur_has_one_tick_whatever_comes_of_it() {
    for success in [true, false] {
        let mut story = Story::with(spec(Policy::AtMostOnce, false));
        assert_eq!(story.claim(1, slot(1), 1), None);
        assert!(story.job().is_over);
        story.finish(1, slot(1), success);
        assert_eq!(story.claim(2, slot(2), 1), Some(JobRefusal::Ended));
    }
    let mut story = Story::with(spec(at_least_once(1), false));
    story.claim(1, slot(1), 1);
    story.finish(1, slot(1), false);
    assert_eq!(story.claim(2, slot(1), 2), None, "it is tried again");
    let mut story = Story::with(spec(Policy::AtMostOnce, false));
    assert_eq!(story.ask(1, miss(1)).refused, None);
    assert_eq!(story.claim(2, slot(2), 1), Some(JobRefusal::Ended));
}

#[test]
fn what_is_run_at_least_once_is_tried_again_and_is_one_tick_at_a_time() {
    let mut story = Story::with(spec(at_least_once(2), true));
    assert_eq!(story.claim(1, slot(1), 1), None);
    assert_eq!(story.claim(2, slot(2), 1), Some(JobRefusal::Running));
    assert_eq!(story.ask(2, miss(2)).refused, Some(JobRefusal::Running));
    assert_eq!(story.finish(1, slot(1), false), None);
    assert_eq!(story.phase(slot(1)), ExecutionPhase::Waiting);
    assert_eq!(
        story.claim(1, slot(1), 2),
        Some(JobRefusal::Superseded),
        "it has started once"
    );
    assert_eq!(
        story.claim(2, slot(1), 3),
        Some(JobRefusal::Ended),
        "not the next"
    );
    assert_eq!(story.claim(2, slot(1), 2), None);
    assert_eq!(
        story.ask(2, JobStep::Expire { slot: slot(1) }).refused,
        None
    );
    assert_eq!(
        story.finish(2, slot(1), true),
        None,
        "late, and nobody has gone on"
    );
    assert_eq!(story.phase(slot(1)), ExecutionPhase::Succeeded);
    assert_eq!(story.claim(3, slot(2), 1), None);
    for (claim, attempt) in [(3, 2), (4, 3)] {
        story.finish(claim, slot(2), false);
        assert_eq!(story.claim(claim + 1, slot(2), attempt), None);
    }
    story.ask(5, JobStep::Expire { slot: slot(2) });
    assert_eq!(story.phase(slot(2)), ExecutionPhase::Failed, "the last one");
    assert_eq!(
        story.finish(5, slot(2), true),
        Some(JobRefusal::Ended),
        "others were told"
    );
    assert_eq!(story.claim(6, slot(3), 1), None);
}

#[test]
fn nothing_is_started_of_a_paused_job_and_it_goes_on_with_later_ticks() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    let pause = story.command(90, JobStep::Pause);
    assert_eq!(story.put(&pause).refused, None);
    assert_eq!(story.put(&pause).refused, None, "again");
    assert_eq!(story.claim(1, slot(1), 1), Some(JobRefusal::Paused));
    assert_eq!(story.ask(1, miss(1)).refused, Some(JobRefusal::Paused));
    assert_eq!(
        story
            .ask(91, JobStep::ResumeFrom { after: tick(5) })
            .refused,
        None
    );
    assert_eq!(
        story.put(&pause).refused,
        None,
        "it was done, and is not done again"
    );
    assert!(!story.job().is_paused);
    assert_eq!(story.claim(1, slot(5), 1), Some(JobRefusal::Ended));
    assert_eq!(story.claim(1, slot(6), 1), None);
    story.ask(92, JobStep::ResumeFrom { after: tick(50) });
    assert_eq!(story.claim(2, slot(7), 1), None, "it was not paused");
}

#[test]
fn a_paused_job_tries_no_tick_again_but_what_was_asked_for() {
    let mut story = Story::with(spec(at_least_once(1), true));
    story.claim(1, slot(1), 1);
    story.finish(1, slot(1), false);
    story.ask(90, JobStep::Pause);
    assert_eq!(story.claim(2, slot(1), 2), Some(JobRefusal::Paused));
    let mut story = Story::with(spec(at_least_once(1), true));
    story.ask(90, JobStep::Pause);
    story.ask(91, JobStep::RunNow);
    let now = Slot::Now(Version::new(story.version));
    story.claim(1, now, 1);
    story.finish(1, now, false);
    assert_eq!(story.claim(2, now, 2), None);
}

#[test]
fn a_tick_begins_with_its_first_attempt() {
    let mut story = Story::with(spec(at_least_once(3), true));
    for attempt in [0, 2] {
        assert_eq!(story.claim(1, slot(1), attempt), Some(JobRefusal::Ended));
    }
    assert_eq!(story.claim(1, slot(1), 1), None);
}

#[test]
fn what_is_asked_for_is_run_once_and_belongs_to_no_tick() {
    let mut story = Story::with(spec(Policy::AtMostOnce, false));
    story.ask(90, JobStep::Pause);
    let ask = story.command(91, JobStep::RunNow);
    story.put(&ask);
    let now = Slot::Now(Version::new(story.version));
    assert_eq!(story.put(&ask).refused, None, "the same");
    assert_eq!(
        story.ask(92, JobStep::RunNow).refused,
        Some(JobRefusal::Running)
    );
    assert_eq!(
        story.claim(1, Slot::Now(Version::new(1)), 1),
        Some(JobRefusal::Ended)
    );
    assert_eq!(story.claim(1, now, 1), None);
    assert_eq!(story.claim(2, now, 1), Some(JobRefusal::Running));
    assert_eq!(story.put(&ask).refused, None, "it is so");
    story.finish(1, now, true);
    assert_eq!(story.claim(2, now, 1), Some(JobRefusal::Ended));
    story.ask(93, JobStep::ResumeFrom { after: tick(0) });
    assert_eq!(
        story.claim(3, slot(1), 1),
        None,
        "its own tick is still there"
    );
}

#[test]
fn what_was_asked_for_once_is_not_asked_for_again_whatever_others_did_since() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    let ask = story.command(91, JobStep::RunNow);
    story.put(&ask);
    let now = Slot::Now(Version::new(story.version));
    assert_eq!(story.claim(1, now, 1), None);
    story.ask(92, JobStep::Pause);
    // Its sender has looked again.
    let again = story.command(91, JobStep::RunNow);
    assert_eq!(story.put(&again).refused, None);
    assert_eq!(story.job().asked.map(|asked| asked.is_taken), Some(true));
    for n in 93..93 + OPERATIONS_MAX as u64 {
        story.ask(n, JobStep::Pause);
    }
    assert_eq!(
        story.put(&ask).refused,
        Some(JobRefusal::Changed),
        "forgotten"
    );
}

#[test]
fn a_job_is_made_by_a_clock_that_is_near_the_leaders() {
    let at_ms = START_MS;
    let hour = 60 * 60 * 1_000;
    for (after_ms, refused) in [
        (at_ms, None),
        (at_ms + 14 * hour, None),
        (at_ms - 12 * hour, None),
        (at_ms + AHEAD_MS_MAX, None),
        (at_ms - BEHIND_MS_MAX, None),
        (at_ms + 15 * hour, Some(JobRefusal::Early)),
        (at_ms - 13 * hour, Some(JobRefusal::Early)),
        (0, Some(JobRefusal::Early)),
    ] {
        let mut spec = spec(Policy::AtMostOnce, true);
        spec.base.after = Tick::of_utc(after_ms).unwrap();
        let made = Story::default().ask(1, JobStep::Create(spec.into()));
        assert_eq!(made.refused, refused, "{after_ms}");
    }
}

#[test]
fn a_creation_is_once_and_an_id_never_comes_back() {
    let mut story = Story::default();
    let create = story.command(1, JobStep::Create(spec(Policy::AtMostOnce, true).into()));
    let first = story.put(&create).job.unwrap();
    assert_eq!(story.put(&create).job.unwrap(), first, "again");
    story.job = first.id;
    let delete = story.command(2, JobStep::Delete);
    assert_eq!(story.put(&delete).refused, None);
    assert_eq!(story.put(&delete).refused, None, "it is so");
    assert_eq!(
        story.put(&create).refused,
        Some(JobRefusal::Changed),
        "late"
    );
    assert_eq!(story.finish(3, slot(1), true), Some(JobRefusal::Missing));
    let second = story.ask(4, JobStep::Create(spec(Policy::AtMostOnce, true).into()));
    assert!(second.job.unwrap().id > first.id);
}

#[test]
fn a_worker_whose_clock_is_years_ahead_takes_no_ticks() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    let day = 24 * 60 * 60;
    assert_eq!(story.claim(1, slot(day), 1), Some(JobRefusal::Early));
    assert_eq!(story.ask(1, miss(day)).refused, Some(JobRefusal::Early));
    story.ask(2, JobStep::Pause);
    assert_eq!(
        story
            .ask(3, JobStep::ResumeFrom { after: tick(day) })
            .refused,
        Some(JobRefusal::Early)
    );
    story.ask(4, JobStep::ResumeFrom { after: tick(0) });
    assert_eq!(
        story.claim(1, slot(14 * 60 * 60), 1),
        None,
        "the zone that is furthest ahead"
    );
}

#[test]
fn the_history_of_a_job_is_bounded_and_keeps_what_is_open_for_longer() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    story.claim(500, slot(1), 1);
    for n in 2..40 {
        story.claim(n, slot(n), 1);
        let outcome = Outcome::Failed(Failure::Error("x".repeat(256)));
        story.ask(
            n,
            JobStep::Finish {
                slot: slot(n),
                outcome,
            },
        );
        assert!(story.job().executions.len() <= 5);
        assert_eq!(story.phase(slot(1)), ExecutionPhase::Running);
    }
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    for n in 1..60 {
        story.claim(n, slot(n), 1);
    }
    let count = story.job().executions.len();
    assert!(count > 8 && count <= HISTORY_MAX, "{count}");
    assert_eq!(
        story.finish(1, slot(1), true),
        Some(JobRefusal::Missing),
        "it was forgotten"
    );
    assert_eq!(
        story.claim(99, slot(1), 1),
        Some(JobRefusal::Ended),
        "and does not come back"
    );
}

/// What must hold of all rows after any command.
pub(super) fn check_state(state: &State, version: Version) {
    let mut again = State::new();
    for (key, value) in state {
        if key[0] == JOB {
            let job: JobRow = rows::unpack(value).unwrap();
            assert_eq!(check_job(&job, version), Ok(()), "{job:?}");
            table::put(&mut again, namespace(), None, &job).unwrap();
        }
    }
    let totals = table::totals(state, namespace()).unwrap();
    let counted = table::totals(&again, namespace()).unwrap();
    assert_eq!((totals.jobs, totals.bytes), (counted.jobs, counted.bytes));
    assert!(totals.jobs <= JOBS_MAX && totals.bytes <= JOBS_BYTES_MAX);
    assert!(totals.removed <= version);
    // The other tables are made of the jobs.
    let made = |state: &State| {
        let mut made = state.clone();
        made.retain(|key, _| ![JOB_TOTALS, JOB_PAST, TASK_HISTORY].contains(&key[0]));
        made
    };
    assert_eq!(made(state), made(&again));
}

/// Why a log up to `version` cannot have made this job.
fn check_job(job: &JobRow, version: Version) -> Result<(), &'static str> {
    let made = job.id.as_u64();
    if made > job.operated.as_u64() || job.operated > job.changed || job.changed > version {
        return Err("a job is beyond what is applied");
    }
    if job.operations.is_empty() || job.operations.len() > OPERATIONS_MAX {
        return Err("a job knows more or less than the last that was done to it");
    }
    if !job.last.is_sound() || job.last < job.spec.after {
        return Err("a job has taken no tick that there is");
    }
    if job.asked.is_some_and(|asked| asked.version > job.operated) {
        return Err("a job was asked for beyond what is applied");
    }
    let history = codec::encode(0, &job.executions);
    if job.executions.len() > HISTORY_MAX || history.len() > HISTORY_BYTES_MAX {
        return Err("a job has more history than is kept");
    }
    if job.spec.runs_alone() && job.open().any(|open| Some(open) != job.executions.last()) {
        return Err("a job runs twice at a time");
    }
    let mut executions = job.executions.iter();
    executions.try_for_each(|execution| check_execution(job, execution))
}

fn check_execution(job: &JobRow, execution: &ExecutionRow) -> Result<(), &'static str> {
    if execution.version > execution.changed() || execution.changed() > job.changed {
        return Err("an execution is beyond what is applied");
    }
    let is_missed = job.phase(execution) == ExecutionPhase::Missed;
    if execution.attempt > job.retries() + 1 || (execution.attempt == 0) != is_missed {
        return Err("an execution was started too often");
    }
    match execution.slot {
        Slot::Tick(tick) if !tick.is_sound() => Err("an execution is of no tick"),
        Slot::Now(asked) if asked >= execution.version => Err("an execution was not asked for"),
        _ => Ok(()),
    }
}
