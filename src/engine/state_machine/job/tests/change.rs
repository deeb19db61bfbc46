//! Job names, in-place changes and execution history.

use super::super::archive::RING_CAPACITY;
use super::super::*;
use super::model::{JobFixture, at_least_once, namespace, slot, spec, tick};
use crate::engine::state_machine::task::Policy;

fn named(name: &str) -> JobSpec {
    let mut spec = spec(Policy::AtMostOnce, true);
    spec.extension.name = name.into();
    spec
}

fn id_by_name(fixture: &JobFixture, name: &str) -> Option<JobId> {
    let job = super::super::get_by_name(&fixture.state, namespace(), name).unwrap();
    job.map(|job| job.id)
}

#[test]
fn name_belongs_to_one_job_until_it_is_deleted() {
    let mut fixture = JobFixture::with_job(named("report"));
    assert_eq!(id_by_name(&fixture, "report"), Some(fixture.job));
    let second = || JobStep::Create(named("report").into());
    assert_eq!(
        fixture.submit(2, second()).refusal,
        Some(JobRefusal::NameTaken)
    );
    assert_eq!(fixture.submit(3, JobStep::Delete).refusal, None);
    assert_eq!(id_by_name(&fixture, "report"), None);
    let created = fixture.submit(4, second()).job.unwrap();
    assert_eq!(id_by_name(&fixture, "report"), Some(created.id));
}

#[test]
fn changed_job_keeps_id_history_and_ticks() {
    let mut fixture = JobFixture::with_job(named("report"));
    fixture.claim(1, slot(5), 1);
    fixture.finish(1, slot(5), true);
    let mut other = named("summary");
    other.base.description = "d".repeat(500);
    let change = fixture.command(2, JobStep::Change(other.clone().into()));
    let changed = fixture.apply(&change).job.unwrap();
    assert_eq!((changed.id, changed.executions.len()), (fixture.job, 1));
    assert_eq!((&*changed.spec, changed.last_tick), (&other, tick(5)));
    assert_eq!(fixture.apply(&change).refusal, None, "a duplicate");
    assert_eq!(id_by_name(&fixture, "report"), None);
    assert_eq!(id_by_name(&fixture, "summary"), Some(fixture.job));
    let created = fixture.submit(3, JobStep::Create(named("other").into()));
    assert_eq!(created.refusal, None);
    let rename = JobStep::Change(named("other").into());
    assert_eq!(
        fixture.submit(4, rename).refusal,
        Some(JobRefusal::NameTaken)
    );
}

#[test]
fn one_time_job_runs_again_only_with_new_schedule() {
    let mut once = spec(Policy::AtMostOnce, false);
    let mut fixture = JobFixture::with_job(once.clone());
    fixture.claim(1, slot(5), 1);
    fixture.finish(1, slot(5), true);
    once.base.description = "a word was wrong".into();
    fixture.submit(2, JobStep::Change(once.clone().into()));
    assert!(fixture.job().is_exhausted);
    (once.base.schedule, once.base.after) = ("0 0 9 * * *".into(), tick(7));
    fixture.submit(3, JobStep::Change(once.into()));
    assert!(!fixture.job().is_exhausted);
    assert_eq!(fixture.claim(4, slot(7), 1), Some(JobRefusal::Ended));
    assert_eq!(fixture.claim(4, slot(8), 1), None);
}

#[test]
fn finalized_failures_are_not_retried_and_block_no_tick() {
    let mut fixture = JobFixture::with_job(spec(at_least_once(0), true));
    fixture.claim(1, slot(1), 1);
    fixture.submit(1, JobStep::Expire { slot: slot(1) });
    fixture.claim(2, slot(2), 1);
    fixture.finish(2, slot(2), false);
    fixture.submit(3, JobStep::FinalizeFailures);
    let finalized = fixture.job();
    assert_eq!(
        fixture.submit(4, JobStep::FinalizeFailures).job,
        Some(finalized),
        "idempotent"
    );
    let change = || JobStep::Change(spec(at_least_once(3), true).into());
    assert_eq!(fixture.submit(5, change()).refusal, None);
    assert_eq!(fixture.job().active_executions().next(), None);
    assert_eq!(fixture.claim(6, slot(3), 1), None);
    // An execution that is still awaiting a retry is unaffected.
    fixture.finish(6, slot(3), false);
    fixture.submit(7, JobStep::FinalizeFailures);
    assert_eq!(fixture.claim(8, slot(3), 2), None);
}

#[test]
fn last_hundred_executions_are_archived() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    for n in 1..=300 {
        assert_eq!(fixture.claim(n, slot(n), 1), None);
        assert_eq!(fixture.finish(n, slot(n), n % 2 == 0), None);
    }
    let recent = fixture.job().executions.clone();
    let before = recent[0].version;
    let archived = archived_executions(&fixture.state, namespace(), fixture.job, before).unwrap();
    assert_eq!(archived.len() as u64, RING_CAPACITY);
    let slots: Vec<Slot> = recent
        .iter()
        .rev()
        .chain(&archived)
        .map(|execution| execution.slot)
        .collect();
    let expected: Vec<Slot> = (1..=300).rev().take(slots.len()).map(slot).collect();
    assert_eq!(slots, expected);
    let older = super::super::archived_executions(
        &fixture.state,
        namespace(),
        fixture.job,
        archived[9].version,
    )
    .unwrap();
    assert_eq!(older, archived[10..]);
    // Deleting the job deletes its archive.
    fixture.submit(999, JobStep::Delete);
    let remaining =
        super::super::archived_executions(&fixture.state, namespace(), fixture.job, before)
            .unwrap();
    assert_eq!(remaining, []);
}

#[test]
fn resume_rewinds_ticks_claimed_by_fast_clock_unless_running() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    for n in [50, 60, 70] {
        fixture.claim(n, slot(n), 1);
    }
    fixture.finish(50, slot(50), true);
    fixture.finish(70, slot(70), true);
    let resume = |after| JobStep::ResumeFrom { after: tick(after) };
    fixture.submit(90, resume(5));
    assert_eq!(
        fixture.job().last_tick,
        tick(60),
        "tick 60 is still running"
    );
    fixture.finish(60, slot(60), true);
    fixture.submit(91, resume(5));
    assert_eq!(fixture.job().last_tick, tick(5));
    assert_eq!(
        fixture.claim(1, slot(50), 1),
        None,
        "the tick can be claimed again"
    );
}

#[test]
fn abandoned_execution_unblocks_exclusive_job() {
    let mut exclusive = spec(Policy::AtMostOnce, true);
    exclusive.extension.overlap = Overlap::Forbid;
    let mut fixture = JobFixture::with_job(exclusive);
    assert_eq!(fixture.claim(1, slot(1), 1), None);
    assert_eq!(fixture.claim(2, slot(2), 1), Some(JobRefusal::Running));
    let abandon = JobStep::Abandon { slot: slot(1) };
    assert_eq!(fixture.submit(1, abandon.clone()).refusal, None);
    assert_eq!(fixture.claim(2, slot(2), 1), None);
    // An at-least-once execution expires instead, and cannot be abandoned.
    let mut fixture = JobFixture::with_job(spec(at_least_once(1), true));
    assert_eq!(fixture.claim(1, slot(1), 1), None);
    assert_eq!(
        fixture.submit(1, abandon).refusal,
        Some(JobRefusal::Running)
    );
}

#[test]
fn skip_is_refused_if_any_tick_has_run() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    let skip = |first, last| {
        JobStep::Skip(SkippedTicks {
            first: tick(first),
            last: tick(last),
            ticks: (last - first + 1) as u32,
            reason: SkipReason::Late,
        })
    };
    fixture.claim(1, slot(3), 1);
    assert_eq!(
        fixture.submit(2, skip(2, 9)).refusal,
        Some(JobRefusal::Ended)
    );
    assert_eq!(fixture.submit(3, skip(4, 9)).refusal, None);
    assert_eq!(fixture.claim(4, slot(9), 1), Some(JobRefusal::Ended));
    assert_eq!(fixture.claim(4, slot(10), 1), None);
}

#[test]
fn duplicate_change_succeeds_even_if_name_is_now_taken() {
    let mut fixture = JobFixture::with_job(named("first"));
    let change = fixture.command(1, JobStep::Change(named("second").into()));
    fixture.apply(&change);
    fixture.submit(2, JobStep::Change(named("third").into()));
    fixture.submit(3, JobStep::Create(named("second").into()));
    assert_eq!(fixture.apply(&change).refusal, None);
    assert_eq!(id_by_name(&fixture, "third"), Some(fixture.job));
}

#[test]
fn delete_with_stale_version_is_refused() {
    let mut fixture = JobFixture::with_job(named("report"));
    let delete = fixture.command(1, JobStep::Delete);
    fixture.submit(2, JobStep::Change(named("summary").into()));
    assert_eq!(fixture.apply(&delete).refusal, Some(JobRefusal::Changed));
    assert_eq!(id_by_name(&fixture, "summary"), Some(fixture.job));
}
