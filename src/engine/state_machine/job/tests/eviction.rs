//! A full namespace: who makes room for a new job.

use super::super::record::{ENDED_KEPT_MS, FRAME_BYTES_MAX, HISTORY_BYTES_MAX};
use super::super::table::{JOBS_BYTES_MAX, JOBS_MAX, REMOVED_AT_ONCE};
use super::super::*;
use super::model::{
    START_MS, State, at_least_once, check_state, id, namespace, outcome, slot, spec,
};
use crate::codec;
use crate::engine::state_machine::rows::{self, JOB, JOB_TOTALS};
use crate::engine::state_machine::task::Policy;

fn command(at_ms: u64, version: u64, job: u64, claim: u64, step: JobStep) -> JobCommand {
    JobCommand {
        job: JobId::of(Version::new(job)),
        id: id(claim),
        by: "w".into(),
        seen: Version::new(version - 1),
        at_ms,
        step,
    }
}

fn put(state: &mut State, version: u64, command: &JobCommand) -> JobReply {
    apply(state, namespace(), Version::new(version), command).unwrap()
}

/// A job that was claimed at `START_MS`, and how that ended.
fn claimed(spec: JobSpec, end: Option<bool>) -> JobRow {
    let (mut state, slot, attempt) = (State::new(), slot(1), 1);
    let create = command(START_MS, 1, 0, 1, JobStep::Create(spec.into()));
    put(&mut state, 1, &create);
    let claim = command(START_MS, 2, 1, 1, JobStep::Claim { slot, attempt });
    let mut job = put(&mut state, 2, &claim).job.unwrap();
    if let Some(success) = end {
        let outcome = outcome(success);
        let finish = command(START_MS, 3, 1, 1, JobStep::Finish { slot, outcome });
        job = put(&mut state, 3, &finish).job.unwrap();
    }
    JobRow::clone(&job)
}

/// Job 1 recurs. The others were to run once; `end` says how each of them ended, by its number.
/// Also returns the last version.
fn full(policy: Policy, end: impl Fn(u64) -> Option<bool>) -> (State, u64) {
    let recurring = claimed(spec(policy, true), None);
    let ends = [None, Some(false), Some(true)];
    let once = ends.map(|end| (end, claimed(spec(policy, false), end)));
    let mut state = State::new();
    for n in 1..=JOBS_MAX {
        let mut job = match n {
            1 => recurring.clone(),
            _ => once
                .iter()
                .find(|(ended, _)| *ended == end(n))
                .unwrap()
                .1
                .clone(),
        };
        (job.id, job.made.id) = (JobId::of(Version::new(n)), id(n));
        job.operated = Version::new(n);
        job.changed = Version::new(JOBS_MAX + n);
        table::put(&mut state, namespace(), None, &job).unwrap();
    }
    (state, 2 * JOBS_MAX)
}

/// Creates one more job, and says which jobs were removed for it.
fn create(state: &mut State, version: u64, at_ms: u64) -> Result<Vec<u64>, JobRefusal> {
    let before = state.clone();
    let step = JobStep::Create(spec(Policy::AtMostOnce, false).into());
    let command = command(at_ms, version, 0, 1_000_000 + version, step);
    let answer = put(state, version, &command);
    check_state(state, Version::new(version));
    if let Some(refusal) = answer.refused {
        assert!(*state == before);
        return Err(refusal);
    }
    let removed = before
        .keys()
        .filter(|key| key[0] == JOB && !state.contains_key(*key));
    let id = |key: &Vec<u8>| u64::from_be_bytes(rows::rest_of(key).try_into().unwrap());
    Ok(removed.map(id).collect())
}

#[test]
fn the_oldest_ended_jobs_make_room_and_live_jobs_stay() {
    // Every second one has ended, well or not.
    let (mut state, last) = full(Policy::AtMostOnce, |n| (n % 2 == 0).then_some(n % 4 == 0));
    let kept_ms = START_MS + ENDED_KEPT_MS;
    let soon = create(&mut state, last + 1, kept_ms - 1);
    assert_eq!(soon, Err(JobRefusal::Full), "their creators may ask again");
    let removed = create(&mut state, last + 2, kept_ms).unwrap();
    let oldest: Vec<u64> = (2..).step_by(2).take(REMOVED_AT_ONCE).collect();
    assert_eq!(removed, oldest);
    // There is room now.
    assert_eq!(create(&mut state, last + 3, kept_ms), Ok(vec![]));
}

#[test]
fn jobs_whose_workers_died_make_room_when_their_timeout_is_over() {
    let (mut state, last) = full(Policy::AtMostOnce, |_| None);
    let timeout_ms = spec(Policy::AtMostOnce, false).timeout_ms;
    let over_ms = START_MS + timeout_ms + ENDED_KEPT_MS;
    let soon = create(&mut state, last + 1, over_ms - 1);
    assert_eq!(soon, Err(JobRefusal::Full));
    let removed = create(&mut state, last + 2, over_ms).unwrap();
    assert_eq!(removed, (2..).take(REMOVED_AT_ONCE).collect::<Vec<_>>());
}

#[test]
fn jobs_that_are_to_be_tried_again_or_were_asked_for_make_no_room() {
    let later_ms = START_MS + 6 * 60 * 60 * 1_000;
    // The attempt of the first runs, the second has ended well, the others have failed and are
    // retried.
    let (state, last) = full(at_least_once(1), |n| (n > 2).then_some(n == 3));
    let mut asked = state.clone();
    let ask = command(START_MS, last + 1, 3, 999_999, JobStep::RunNow);
    assert_eq!(put(&mut asked, last + 1, &ask).refused, None);
    assert_eq!(
        create(&mut asked, last + 2, later_ms),
        Err(JobRefusal::Full)
    );
    let mut state = state;
    assert_eq!(create(&mut state, last + 1, later_ms), Ok(vec![3]));
}

/// Job 1, which has ended at `START_MS`. Others are said to take all bytes but these.
fn nearly_full(free_bytes: u64) -> State {
    let mut state = State::new();
    let job = claimed(spec(Policy::AtMostOnce, false), Some(true));
    table::put(&mut state, namespace(), None, &job).unwrap();
    let mut totals = table::totals(&state, namespace()).unwrap();
    totals.bytes = JOBS_BYTES_MAX - free_bytes;
    state.insert(rows::key(JOB_TOTALS, namespace(), &[]), rows::pack(&totals));
    state
}

/// So much larger than job 1.
fn larger(bytes: usize) -> Arc<JobSpec> {
    let mut spec = spec(Policy::AtMostOnce, false);
    spec.base.description = "d".repeat(bytes);
    spec.into()
}

#[test]
fn a_job_grows_only_into_bytes_that_are_free() {
    for (bytes, refused) in [(10, None), (11, Some(JobRefusal::Full))] {
        let change = command(START_MS, 4, 1, 2, JobStep::Change(larger(bytes)));
        assert_eq!(put(&mut nearly_full(10), 4, &change).refused, refused);
    }
}

#[test]
fn an_ended_job_is_removed_only_if_that_frees_enough_bytes() {
    for (bytes, refused) in [(10, None), (11, Some(JobRefusal::Full))] {
        let (mut state, step) = (nearly_full(10), JobStep::Create(larger(bytes)));
        let create = command(START_MS + ENDED_KEPT_MS, 4, 0, 2, step);
        assert_eq!(put(&mut state, 4, &create).refused, refused);
        let ended = get(&state, namespace(), JobId::of(Version::new(1))).unwrap();
        assert_eq!(ended.is_some(), refused.is_some());
    }
}

#[test]
fn ten_thousand_usual_jobs_have_room_and_none_takes_more_than_it_is_counted_for() {
    let mut state = State::new();
    let mut usual = spec(at_least_once(3), true);
    usual.base.description = "d".repeat(100);
    let mut last = None;
    for n in 1..=JOBS_MAX + 1 {
        let create = JobCommand {
            job: JobId::default(),
            id: id(n),
            by: "w".repeat(128),
            seen: Version::new(n),
            at_ms: START_MS,
            step: JobStep::Create(usual.clone().into()),
        };
        let created = apply(&mut state, namespace(), Version::new(n), &create).unwrap();
        assert_eq!(created.refused.is_some(), n > JOBS_MAX, "{n}");
        last = created.job.or(last);
    }
    let job = last.unwrap();
    // As large as it can become.
    let long = Outcome::Failed(Failure::Error("r".repeat(ERROR_BYTES_MAX)));
    let far = Version::new(u64::MAX);
    let execution = ExecutionRow {
        slot: Slot::Tick(Tick::of_utc(4_000_000_000_000).unwrap()),
        attempt: u32::MAX,
        claim: id(1),
        worker: "w".repeat(128),
        at_ms: u64::MAX,
        version: far,
        end: Some(ExecutionEnd {
            took_ms: u64::MAX,
            version: far,
            how: ExecutionResult::Ended(long),
        }),
    };
    let mut largest = JobRow {
        id: JobId::of(far),
        changed: far,
        operated: far,
        operations: vec![id(1); OPERATIONS_MAX],
        made: JobOrigin {
            at_ms: u64::MAX,
            ..job.made.clone()
        },
        asked: Some(RequestedRun {
            version: far,
            is_taken: true,
        }),
        last: Tick::of_utc(4_000_000_000_000).unwrap(),
        executions: vec![execution; 20],
        ..JobRow::clone(&job)
    };
    assert!(!largest.trim().is_empty());
    assert!(!largest.executions.is_empty());
    assert!(codec::encode(0, &largest.executions[..1].to_vec()).len() <= HISTORY_BYTES_MAX);
    let bytes = codec::encode(0, &largest).len() - usual.bytes();
    assert!(bytes <= FRAME_BYTES_MAX + HISTORY_BYTES_MAX, "{bytes}");
}
