//! Jobs with names that are changed in place, and the executions that they keep.

use super::super::archive::PAST_MAX;
use super::super::*;
use super::model::{Story, at_least_once, namespace, slot, spec, tick};
use crate::engine::state_machine::task::Policy;

fn named(name: &str) -> JobSpec {
    let mut spec = spec(Policy::AtMostOnce, true);
    spec.more.name = name.into();
    spec
}

fn id_of(story: &Story, name: &str) -> Option<JobId> {
    let job = super::super::named(&story.state, namespace(), name).unwrap();
    job.map(|job| job.id)
}

#[test]
fn name_belongs_to_one_job_until_it_is_deleted() {
    let mut story = Story::with(named("report"));
    assert_eq!(id_of(&story, "report"), Some(story.job));
    let second = || JobStep::Create(named("report").into());
    assert_eq!(story.ask(2, second()).refused, Some(JobRefusal::NameTaken));
    assert_eq!(story.ask(3, JobStep::Delete).refused, None);
    assert_eq!(id_of(&story, "report"), None);
    let made = story.ask(4, second()).job.unwrap();
    assert_eq!(id_of(&story, "report"), Some(made.id));
}

#[test]
fn changed_job_keeps_its_id_its_history_and_its_ticks() {
    let mut story = Story::with(named("report"));
    story.claim(1, slot(5), 1);
    story.finish(1, slot(5), true);
    let mut other = named("summary");
    other.base.description = "d".repeat(500);
    let change = story.command(2, JobStep::Change(other.clone().into()));
    let changed = story.put(&change).job.unwrap();
    assert_eq!((changed.id, changed.executions.len()), (story.job, 1));
    assert_eq!((&*changed.spec, changed.last), (&other, tick(5)));
    assert_eq!(story.put(&change).refused, None, "the same");
    assert_eq!(id_of(&story, "report"), None);
    assert_eq!(id_of(&story, "summary"), Some(story.job));
    let taken = story.ask(3, JobStep::Create(named("other").into()));
    assert_eq!(taken.refused, None);
    let rename = JobStep::Change(named("other").into());
    assert_eq!(story.ask(4, rename).refused, Some(JobRefusal::NameTaken));
}

#[test]
fn job_that_ran_once_runs_again_only_with_another_schedule() {
    let mut once = spec(Policy::AtMostOnce, false);
    let mut story = Story::with(once.clone());
    story.claim(1, slot(5), 1);
    story.finish(1, slot(5), true);
    once.base.description = "a word was wrong".into();
    story.ask(2, JobStep::Change(once.clone().into()));
    assert!(story.job().is_over);
    (once.base.schedule, once.base.after) = ("0 0 9 * * *".into(), tick(7));
    story.ask(3, JobStep::Change(once.into()));
    assert!(!story.job().is_over);
    assert_eq!(story.claim(4, slot(7), 1), Some(JobRefusal::Ended));
    assert_eq!(story.claim(4, slot(8), 1), None);
}

#[test]
fn kept_failures_are_not_retried_after_a_change_and_hold_up_no_tick() {
    let mut story = Story::with(spec(at_least_once(0), true));
    story.claim(1, slot(1), 1);
    story.ask(1, JobStep::Expire { slot: slot(1) });
    story.claim(2, slot(2), 1);
    story.finish(2, slot(2), false);
    story.ask(3, JobStep::KeepFailures);
    let kept = story.job();
    assert_eq!(story.ask(4, JobStep::KeepFailures).job, Some(kept), "again");
    let change = || JobStep::Change(spec(at_least_once(3), true).into());
    assert_eq!(story.ask(5, change()).refused, None);
    assert_eq!(story.job().open().next(), None);
    assert_eq!(story.claim(6, slot(3), 1), None);
    // What is still to be retried is retried.
    story.finish(6, slot(3), false);
    story.ask(7, JobStep::KeepFailures);
    assert_eq!(story.claim(8, slot(3), 2), None);
}

#[test]
fn at_least_the_last_hundred_executions_are_kept() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    for n in 1..=300 {
        assert_eq!(story.claim(n, slot(n), 1), None);
        assert_eq!(story.finish(n, slot(n), n % 2 == 0), None);
    }
    let recent = story.job().executions.clone();
    let before = recent[0].version;
    let past = past(&story.state, namespace(), story.job, before).unwrap();
    assert_eq!(past.len() as u64, PAST_MAX);
    let slots: Vec<Slot> = recent
        .iter()
        .rev()
        .chain(&past)
        .map(|one| one.slot)
        .collect();
    let expected: Vec<Slot> = (1..=300).rev().take(slots.len()).map(slot).collect();
    assert_eq!(slots, expected);
    let older = super::super::past(&story.state, namespace(), story.job, past[9].version).unwrap();
    assert_eq!(older, past[10..]);
    // They go with the job.
    story.ask(999, JobStep::Delete);
    let left = super::super::past(&story.state, namespace(), story.job, before).unwrap();
    assert_eq!(left, []);
}

#[test]
fn resume_frees_the_ticks_that_a_wrong_clock_has_taken_except_a_running_one() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    for n in [50, 60, 70] {
        story.claim(n, slot(n), 1);
    }
    story.finish(50, slot(50), true);
    story.finish(70, slot(70), true);
    let resume = |after| JobStep::ResumeFrom { after: tick(after) };
    story.ask(90, resume(5));
    assert_eq!(story.job().last, tick(60), "it runs");
    story.finish(60, slot(60), true);
    story.ask(91, resume(5));
    assert_eq!(story.job().last, tick(5));
    assert_eq!(story.claim(1, slot(50), 1), None, "once more");
}

#[test]
fn silent_worker_of_a_job_that_runs_alone_makes_room_for_the_next_tick() {
    let mut alone = spec(Policy::AtMostOnce, true);
    alone.more.overlap = Overlap::Forbid;
    let mut story = Story::with(alone);
    assert_eq!(story.claim(1, slot(1), 1), None);
    assert_eq!(story.claim(2, slot(2), 1), Some(JobRefusal::Running));
    let abandon = JobStep::Abandon { slot: slot(1) };
    assert_eq!(story.ask(1, abandon.clone()).refused, None);
    assert_eq!(story.claim(2, slot(2), 1), None);
    // A job that runs at least once is tried again instead.
    let mut story = Story::with(spec(at_least_once(1), true));
    assert_eq!(story.claim(1, slot(1), 1), None);
    assert_eq!(story.ask(1, abandon).refused, Some(JobRefusal::Running));
}

#[test]
fn skipped_ticks_are_refused_if_one_of_them_has_run() {
    let mut story = Story::with(spec(Policy::AtMostOnce, true));
    let skip = |first, last| {
        JobStep::Skip(SkippedTicks {
            first: tick(first),
            last: tick(last),
            ticks: (last - first + 1) as u32,
            why: Why::Late,
        })
    };
    story.claim(1, slot(3), 1);
    assert_eq!(story.ask(2, skip(2, 9)).refused, Some(JobRefusal::Ended));
    assert_eq!(story.ask(3, skip(4, 9)).refused, None);
    assert_eq!(story.claim(4, slot(9), 1), Some(JobRefusal::Ended));
    assert_eq!(story.claim(4, slot(10), 1), None);
}

#[test]
fn copy_of_a_change_is_done_even_if_another_job_has_the_name_by_now() {
    let mut story = Story::with(named("first"));
    let change = story.command(1, JobStep::Change(named("second").into()));
    story.put(&change);
    story.ask(2, JobStep::Change(named("third").into()));
    story.ask(3, JobStep::Create(named("second").into()));
    assert_eq!(story.put(&change).refused, None);
    assert_eq!(id_of(&story, "third"), Some(story.job));
}

#[test]
fn job_is_not_deleted_by_an_operator_who_has_not_seen_its_last_change() {
    let mut story = Story::with(named("report"));
    let delete = story.command(1, JobStep::Delete);
    story.ask(2, JobStep::Change(named("summary").into()));
    assert_eq!(story.put(&delete).refused, Some(JobRefusal::Changed));
    assert_eq!(id_of(&story, "summary"), Some(story.job));
}
