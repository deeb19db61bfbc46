//! Quotas and eviction in a full namespace.

use super::super::record::{ENDED_JOB_TTL_MS, HISTORY_BYTES_MAX, OVERHEAD_BYTES_MAX};
use super::super::table::{EVICTION_BATCH_SIZE, JOBS_BYTES_MAX, JOBS_MAX};
use super::super::*;
use super::model::{
    START_MS, State, at_least_once, check_state, id, namespace, outcome, slot, spec,
};
use crate::codec;
use crate::engine::state_machine::rows::{self, JOB, JOB_TOTALS};
use crate::engine::state_machine::task::Policy;

fn command(at_ms: u64, version: u64, job: u64, claim: u64, step: JobStep) -> JobCommand {
    JobCommand {
        job: JobId::from_version(Version::new(job)),
        id: id(claim),
        by: "w".into(),
        read_version: Version::new(version - 1),
        at_ms,
        step,
    }
}

fn apply_at(state: &mut State, version: u64, command: &JobCommand) -> JobReply {
    apply(state, namespace(), Version::new(version), command).unwrap()
}

/// Returns a job that was claimed at `START_MS`. `end` is whether it succeeded, or `None` if it is
/// still running.
fn claimed_job(spec: JobSpec, end: Option<bool>) -> JobRow {
    let (mut state, slot, attempt) = (State::new(), slot(1), 1);
    let create = command(START_MS, 1, 0, 1, JobStep::Create(spec.into()));
    apply_at(&mut state, 1, &create);
    let claim = command(START_MS, 2, 1, 1, JobStep::Claim { slot, attempt });
    let mut job = apply_at(&mut state, 2, &claim).job.unwrap();
    if let Some(success) = end {
        let outcome = outcome(success);
        let finish = command(START_MS, 3, 1, 1, JobStep::Finish { slot, outcome });
        job = apply_at(&mut state, 3, &finish).job.unwrap();
    }
    JobRow::clone(&job)
}

/// Returns a full namespace and its last version. Job 1 recurs; the others are one-time jobs whose
/// results `end` gives by job number.
fn full_namespace(policy: Policy, end: impl Fn(u64) -> Option<bool>) -> (State, u64) {
    let recurring = claimed_job(spec(policy, true), None);
    let ends = [None, Some(false), Some(true)];
    let once = ends.map(|end| (end, claimed_job(spec(policy, false), end)));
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
        (job.id, job.origin.id) = (JobId::from_version(Version::new(n)), id(n));
        job.operator_version = Version::new(n);
        job.changed = Version::new(JOBS_MAX + n);
        table::put(&mut state, namespace(), None, &job).unwrap();
    }
    (state, 2 * JOBS_MAX)
}

/// Creates one more job, and returns the IDs of the jobs evicted for it.
fn create(state: &mut State, version: u64, at_ms: u64) -> Result<Vec<u64>, JobRefusal> {
    let before = state.clone();
    let step = JobStep::Create(spec(Policy::AtMostOnce, false).into());
    let command = command(at_ms, version, 0, 1_000_000 + version, step);
    let reply = apply_at(state, version, &command);
    check_state(state, Version::new(version));
    if let Some(refusal) = reply.refusal {
        assert!(*state == before);
        return Err(refusal);
    }
    let removed = before
        .keys()
        .filter(|key| key[0] == JOB && !state.contains_key(*key));
    let id = |key: &Vec<u8>| u64::from_be_bytes(rows::key_suffix(key).try_into().unwrap());
    Ok(removed.map(id).collect())
}

#[test]
fn oldest_ended_jobs_are_evicted_and_live_jobs_stay() {
    // Every second job has ended, alternately with a failure and a success.
    let (mut state, last) =
        full_namespace(Policy::AtMostOnce, |n| (n % 2 == 0).then_some(n % 4 == 0));
    let evictable_ms = START_MS + ENDED_JOB_TTL_MS;
    let too_early = create(&mut state, last + 1, evictable_ms - 1);
    assert_eq!(
        too_early,
        Err(JobRefusal::Full),
        "their creators may still retry"
    );
    let removed = create(&mut state, last + 2, evictable_ms).unwrap();
    let oldest: Vec<u64> = (2..).step_by(2).take(EVICTION_BATCH_SIZE).collect();
    assert_eq!(removed, oldest);
    // The job fits now.
    assert_eq!(create(&mut state, last + 3, evictable_ms), Ok(vec![]));
}

#[test]
fn jobs_of_dead_workers_are_evicted_after_their_timeout() {
    let (mut state, last) = full_namespace(Policy::AtMostOnce, |_| None);
    let timeout_ms = spec(Policy::AtMostOnce, false).timeout_ms;
    let evictable_ms = START_MS + timeout_ms + ENDED_JOB_TTL_MS;
    let too_early = create(&mut state, last + 1, evictable_ms - 1);
    assert_eq!(too_early, Err(JobRefusal::Full));
    let removed = create(&mut state, last + 2, evictable_ms).unwrap();
    assert_eq!(removed, (2..).take(EVICTION_BATCH_SIZE).collect::<Vec<_>>());
}

#[test]
fn jobs_with_pending_retry_or_manual_run_are_not_evicted() {
    let later_ms = START_MS + 6 * 60 * 60 * 1_000;
    // Job 2 is running, job 3 has succeeded, and the later ones await a retry.
    let (state, last) = full_namespace(at_least_once(1), |n| (n > 2).then_some(n == 3));
    let mut with_manual_run = state.clone();
    let run_now = command(START_MS, last + 1, 3, 999_999, JobStep::RunNow);
    assert_eq!(
        apply_at(&mut with_manual_run, last + 1, &run_now).refusal,
        None
    );
    assert_eq!(
        create(&mut with_manual_run, last + 2, later_ms),
        Err(JobRefusal::Full)
    );
    let mut state = state;
    assert_eq!(create(&mut state, last + 1, later_ms), Ok(vec![3]));
}

/// Returns a namespace with job 1, which ended at `START_MS`, and totals that leave only
/// `free_bytes`.
fn nearly_full(free_bytes: u64) -> State {
    let mut state = State::new();
    let job = claimed_job(spec(Policy::AtMostOnce, false), Some(true));
    table::put(&mut state, namespace(), None, &job).unwrap();
    let mut totals = table::totals(&state, namespace()).unwrap();
    totals.bytes = JOBS_BYTES_MAX - free_bytes;
    state.insert(rows::key(JOB_TOTALS, namespace(), &[]), rows::pack(&totals));
    state
}

/// Returns a spec that is `bytes` larger than that of job 1.
fn larger(bytes: usize) -> Arc<JobSpec> {
    let mut spec = spec(Policy::AtMostOnce, false);
    spec.base.description = "d".repeat(bytes);
    spec.into()
}

#[test]
fn job_can_grow_only_within_quota() {
    for (bytes, refusal) in [(10, None), (11, Some(JobRefusal::Full))] {
        let change = command(START_MS, 4, 1, 2, JobStep::Change(larger(bytes)));
        assert_eq!(apply_at(&mut nearly_full(10), 4, &change).refusal, refusal);
    }
}

#[test]
fn ended_job_is_evicted_only_if_that_frees_enough() {
    for (bytes, refusal) in [(10, None), (11, Some(JobRefusal::Full))] {
        let (mut state, step) = (nearly_full(10), JobStep::Create(larger(bytes)));
        let create = command(START_MS + ENDED_JOB_TTL_MS, 4, 0, 2, step);
        assert_eq!(apply_at(&mut state, 4, &create).refusal, refusal);
        let ended = get(&state, namespace(), JobId::from_version(Version::new(1))).unwrap();
        assert_eq!(ended.is_some(), refusal.is_some());
    }
}

#[test]
fn ten_thousand_typical_jobs_fit_and_none_exceeds_its_reservation() {
    let mut state = State::new();
    let mut typical = spec(at_least_once(3), true);
    typical.base.description = "d".repeat(100);
    let mut last = None;
    for n in 1..=JOBS_MAX + 1 {
        let create = JobCommand {
            job: JobId::default(),
            id: id(n),
            by: "w".repeat(128),
            read_version: Version::new(n),
            at_ms: START_MS,
            step: JobStep::Create(typical.clone().into()),
        };
        let created = apply(&mut state, namespace(), Version::new(n), &create).unwrap();
        assert_eq!(created.refusal.is_some(), n > JOBS_MAX, "{n}");
        last = created.job.or(last);
    }
    let job = last.unwrap();
    // Grow the job to its largest possible size.
    let long = Outcome::Failed(Failure::Error("r".repeat(ERROR_BYTES_MAX)));
    let max_version = Version::new(u64::MAX);
    let execution = ExecutionRow {
        slot: Slot::Tick(Tick::from_unix_ms(4_000_000_000_000).unwrap()),
        attempt: u32::MAX,
        claim: id(1),
        worker: "w".repeat(128),
        at_ms: u64::MAX,
        version: max_version,
        end: Some(ExecutionEnd {
            duration_ms: u64::MAX,
            version: max_version,
            result: ExecutionResult::Ended(long),
        }),
    };
    let mut largest = JobRow {
        id: JobId::from_version(max_version),
        changed: max_version,
        operator_version: max_version,
        operations: vec![id(1); OPERATIONS_MAX],
        origin: JobOrigin {
            at_ms: u64::MAX,
            ..job.origin.clone()
        },
        manual_run: Some(RequestedRun {
            version: max_version,
            is_claimed: true,
        }),
        last_tick: Tick::from_unix_ms(4_000_000_000_000).unwrap(),
        executions: vec![execution; 20],
        ..JobRow::clone(&job)
    };
    assert!(!largest.trim().is_empty());
    assert!(!largest.executions.is_empty());
    assert!(codec::encode(0, &largest.executions[..1].to_vec()).len() <= HISTORY_BYTES_MAX);
    let bytes = codec::encode(0, &largest).len() - typical.bytes();
    assert!(bytes <= OVERHEAD_BYTES_MAX + HISTORY_BYTES_MAX, "{bytes}");
}
