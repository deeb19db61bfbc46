//! What single steps do to a task.

use super::super::fixture::*;
use super::super::record::{BACKOFF_MS_MAX, METADATA_BYTES_MAX, RETRIES_MAX};
use super::super::table::HISTORY_MAX;
use super::super::*;
use crate::engine::state_machine::rows::TASK_HISTORY;

#[test]
fn of_two_claims_one_starts_and_a_retry_gets_the_same_answer() {
    let mut story = Story::default();
    let first = story.claim(1, Policy::AtMostOnce);
    assert_eq!(first.refused, None);
    assert_eq!(
        story.claim(2, Policy::AtMostOnce).refused,
        Some(TaskRefusal::Running)
    );
    assert_eq!(story.claim(1, Policy::AtMostOnce), first);
    story.finish(1, false);
    let later = story.claim(2, Policy::AtMostOnce);
    assert_eq!(
        (later.refused, phase(&later)),
        (Some(TaskRefusal::Ended), Some(TaskPhase::Failed))
    );
}

#[test]
fn an_outcome_is_recorded_once_and_for_the_last_attempt_alone() {
    let mut story = Story::default();
    story.claim(1, Policy::AtMostOnce);
    assert_eq!(story.finish(2, true).refused, Some(TaskRefusal::Superseded));
    let first = story.finish(1, true);
    assert_eq!(phase(&first), Some(TaskPhase::Succeeded));
    assert_eq!(story.finish(1, false), first, "what was recorded stays");
    assert_eq!(story.ask(9, TaskStep::Reset).refused, None);
    assert_eq!(story.finish(1, true).refused, Some(TaskRefusal::Superseded));
    assert_eq!(story.ask(9, TaskStep::Delete).refused, None);
    assert_eq!(story.finish(1, true).refused, Some(TaskRefusal::Missing));
}

#[test]
fn a_dead_executor_is_replaced_only_where_it_may_be() {
    let mut story = Story::default();
    story.claim(1, Policy::AtMostOnce);
    assert_eq!(
        story.ask(1, TaskStep::Expire).refused,
        Some(TaskRefusal::Running)
    );
    story.ask(9, TaskStep::Delete);
    story.claim(2, policy(1));
    assert_eq!(
        story.ask(1, TaskStep::Expire).refused,
        Some(TaskRefusal::Superseded)
    );
    assert_eq!(
        phase(&story.ask(2, TaskStep::Expire)),
        Some(TaskPhase::Waiting)
    );
    let next = story.claim(3, policy(1));
    assert_eq!(next.task.unwrap().base.attempt.unwrap().number, 2);
    assert_eq!(story.finish(2, true).refused, Some(TaskRefusal::Superseded));
    assert_eq!(
        phase(&story.ask(3, TaskStep::Expire)),
        Some(TaskPhase::Failed),
        "the last one"
    );
    assert_eq!(story.claim(4, policy(1)).refused, Some(TaskRefusal::Ended));
}

#[test]
fn a_late_outcome_counts_while_nobody_has_gone_on() {
    let mut story = Story::default();
    story.claim(1, policy(3));
    story.ask(1, TaskStep::Expire);
    assert_eq!(phase(&story.finish(1, true)), Some(TaskPhase::Succeeded));
    assert_eq!(story.claim(2, policy(3)).refused, Some(TaskRefusal::Ended));
}

#[test]
fn a_resolved_task_keeps_what_the_operator_said() {
    let mut story = Story::default();
    assert_eq!(
        story.ask(9, TaskStep::Resolve(outcome(true))).refused,
        Some(TaskRefusal::Missing)
    );
    story.claim(1, Policy::AtMostOnce);
    let resolve = story.command(9, TaskStep::Resolve(outcome(false)));
    let resolved = story.put(&resolve);
    assert_eq!(phase(&resolved), Some(TaskPhase::Failed));
    assert_eq!(story.put(&resolve), resolved, "again");
    assert_eq!(story.finish(1, true).refused, Some(TaskRefusal::Ended));
    let history = story.history();
    assert_eq!((history.len(), history[0].by.as_str()), (1, "host-9"));
}

#[test]
fn only_the_running_attempt_that_the_operator_has_seen_is_resolved() {
    let mut story = Story::default();
    let resolve = || TaskStep::Resolve(outcome(true));
    story.claim(1, policy(1));
    let late = story.command(7, resolve());
    story.finish(1, false);
    assert_eq!(
        story.ask(8, resolve()).refused,
        Some(TaskRefusal::NotRunning)
    );
    story.claim(2, policy(1));
    assert_eq!(story.put(&late).refused, Some(TaskRefusal::Changed));
    assert_eq!(story.ask(8, resolve()).refused, None);
    assert_eq!(
        story.ask(9, resolve()).refused,
        Some(TaskRefusal::NotRunning)
    );
}

#[test]
fn a_claim_whose_attempt_has_failed_starts_no_other() {
    let mut story = Story::default();
    story.claim(1, policy(1));
    story.finish(1, false);
    assert_eq!(
        story.claim(1, policy(1)).refused,
        Some(TaskRefusal::Superseded)
    );
}

#[test]
fn a_copy_of_a_creation_gets_the_same_answer_and_another_creation_is_refused() {
    let mut story = Story::default();
    let create = || TaskStep::Create(TaskSpec::default());
    let created = story.ask(1, create());
    assert_eq!(story.ask(1, create()), created);
    assert_eq!(story.ask(2, create()).refused, Some(TaskRefusal::Exists));
}

#[test]
fn a_copy_of_what_an_operator_did_is_known_when_the_history_has_forgotten_it() {
    for step in [TaskStep::Reset, TaskStep::Resolve(outcome(true))] {
        let mut story = Story::default();
        story.claim(1, Policy::AtMostOnce);
        let command = story.command(9, step);
        let done = story.put(&command);
        assert_eq!(done.refused, None);
        story.state.retain(|key, _| key[0] != TASK_HISTORY);
        assert_eq!(story.put(&command), done);
    }
}

#[test]
fn commands_that_come_late_do_not_touch_what_they_were_not_meant_for() {
    let mut story = Story::default();
    let spec = TaskSpec::default();
    let claim = story.command(1, TaskStep::Claim(spec));
    let reset = {
        story.put(&claim);
        story.command(9, TaskStep::Reset)
    };
    story.put(&reset);
    // The next generation is not claimed by a claim of the one before, nor reset once more.
    assert_eq!(story.put(&claim).refused, Some(TaskRefusal::Changed));
    story.claim(2, Policy::AtMostOnce);
    assert_eq!(story.put(&reset).refused, None, "it is so");
    assert_eq!(story.task().unwrap().running(), Some(id(2)));
    let delete = story.command(9, TaskStep::Delete);
    story.finish(2, true);
    assert_eq!(story.put(&delete).refused, Some(TaskRefusal::Changed));
    story.ask(9, TaskStep::Delete);
    assert_eq!(story.put(&claim).refused, Some(TaskRefusal::Changed));
    assert_eq!(story.task(), None);
}

#[test]
fn a_copy_of_what_an_operator_did_does_not_do_it_to_the_next_generation() {
    let mut story = Story::default();
    let create = story.command(1, TaskStep::Create(TaskSpec::default()));
    story.put(&create);
    let delete = story.command(2, TaskStep::Delete);
    assert_eq!(story.put(&delete).refused, None);
    assert_eq!(story.put(&create).refused, Some(TaskRefusal::Superseded));
    assert_eq!(story.task(), None);
    story.claim(3, Policy::AtMostOnce);
    assert_eq!(story.put(&delete).refused, None, "it is done");
    // Nor does it if its sender looks again.
    let again = story.command(2, TaskStep::Delete);
    assert_eq!(story.put(&again).refused, None);
    assert_eq!(story.task().unwrap().running(), Some(id(3)));
    assert_eq!(story.history().len(), 1);
}

#[test]
fn only_what_has_ended_is_forgotten() {
    let mut story = Story::default();
    story.claim(1, Policy::AtMostOnce);
    story.now_ms = 1_000_000;
    assert_eq!(
        phase(&story.ask(9, TaskStep::Judge)),
        Some(TaskPhase::Running)
    );
    story.finish(1, true);
    story.now_ms += 99;
    assert_eq!(
        phase(&story.ask(9, TaskStep::Judge)),
        Some(TaskPhase::Succeeded)
    );
    story.now_ms += 1;
    assert_eq!(story.ask(9, TaskStep::Judge).task, None);
    let again = story.claim(2, Policy::AtMostOnce).task.unwrap();
    assert_eq!(
        again.generation,
        Version::new(story.version),
        "a new generation"
    );
}

#[test]
fn a_namespace_is_full_until_something_is_over() {
    let mut story = Story::default();
    let spec = TaskSpec {
        ttl_ms: Some(0),
        ..TaskSpec::default()
    };
    for n in 0..TASKS_MAX {
        let mut command = story.command(1, TaskStep::Claim(spec));
        command.task = format!("task {n}");
        // Checking all of them each time would take long.
        story.version += 1;
        let version = Version::new(story.version);
        apply(&mut story.state, namespace(), version, &command).unwrap();
    }
    assert_eq!(
        story.ask(2, TaskStep::Create(spec)).refused,
        Some(TaskRefusal::Full)
    );
    let mut finish = story.command(1, TaskStep::Finish(outcome(true)));
    finish.task = "task 7".into();
    story.put(&finish);
    assert_eq!(story.ask(2, TaskStep::Create(spec)).refused, None);
    let seventh = get(&story.state, namespace(), "task 7").unwrap();
    assert_eq!(seventh, None, "it made room");
    let totals = table::totals(&story.state, namespace()).unwrap();
    assert_eq!(totals.tasks, TASKS_MAX);
}

#[test]
fn only_the_newest_history_is_kept() {
    let mut story = Story::default();
    story.claim(1, Policy::AtMostOnce);
    for _ in 0..HISTORY_MAX + 9 {
        let mut reset = story.command(0, TaskStep::Reset);
        reset.id = ClaimId(u128::from(story.version).to_be_bytes());
        assert_eq!(story.put(&reset).refused, None);
    }
    let history = story.history();
    assert_eq!(history.len(), HISTORY_MAX);
    assert!(history.is_sorted_by_key(|entry| entry.version));
    assert_eq!(history.last().unwrap().version.as_u64(), story.version);
}

#[test]
fn tasks_are_read_in_pages_by_name_and_by_change() {
    let mut story = Story::default();
    for n in (0..2_500).rev() {
        let mut command = story.command(1, TaskStep::Claim(TaskSpec::default()));
        command.task = format!("task {n:04}");
        story.version += 1;
        let version = Version::new(story.version);
        apply(&mut story.state, namespace(), version, &command).unwrap();
    }
    let (mut names, mut next) = (vec![], Some(String::new()));
    while let Some(from) = next {
        let (tasks, later) = page(&story.state, namespace(), &from).unwrap();
        names.extend(tasks.into_iter().map(|(name, _)| name));
        next = later;
    }
    assert!(names.len() == 2_500 && names.is_sorted());
    let (mut seen, mut after) = (vec![], Version::new(100));
    while after < Version::new(story.version) {
        let changes = changes(&story.state, namespace(), after).unwrap();
        assert!(changes.upto > after);
        seen.extend(changes.tasks);
        after = changes.upto;
    }
    assert_eq!(seen.len(), 2_400);
    assert!(seen.is_sorted_by_key(|(_, task)| task.changed));
}

#[test]
fn metadata_are_kept_through_a_run_and_a_reset() {
    let mut story = Story::default();
    let metadata = |label: &str| TaskMetadata {
        labels: [("app".into(), label.into())].into(),
        ..TaskMetadata::default()
    };
    let kept = |story: &Story| story.task().map(|task| task.more.metadata.clone());
    let create = TaskStep::CreateWith(TaskSpec::default(), metadata("web"));
    assert_eq!(story.ask(1, create).refused, None);
    story.claim(2, Policy::AtMostOnce);
    let late = story.command(3, TaskStep::SetMetadata(metadata("db")));
    story.finish(2, true);
    assert_eq!(story.put(&late).refused, Some(TaskRefusal::Changed));
    assert_eq!(kept(&story), Some(metadata("web")));
    let set = story.command(4, TaskStep::SetMetadata(metadata("db")));
    let answer = story.put(&set);
    assert_eq!(story.put(&set), answer, "a copy changes nothing");
    story.ask(5, TaskStep::Reset);
    assert_eq!(kept(&story), Some(metadata("db")));
    assert_eq!(
        story.task().map(|task| task.phase()),
        Some(TaskPhase::Pending)
    );
}

#[test]
fn changed_ttl_counts_from_the_end_and_a_late_copy_changes_nothing() {
    let mut story = Story::default();
    let update = |ttl_ms| TaskStep::Update(ttl_ms, TaskMetadata::default());
    assert!(update(None).needs_admin());
    story.claim(1, Policy::AtMostOnce);
    let stale = story.command(2, update(Some(1)));
    story.finish(1, true);
    assert_eq!(story.put(&stale).refused, Some(TaskRefusal::Changed));

    story.now_ms = 50;
    let longer = story.command(3, update(Some(500)));
    let reply = story.put(&longer);
    assert_eq!(story.task().unwrap().over_at_ms(), Some(500));
    assert_eq!(story.put(&longer), reply);
    story.ask(4, update(None));
    assert_eq!(story.put(&longer).refused, Some(TaskRefusal::Changed));

    story.now_ms = 1_000;
    let claimed = story.claim(5, Policy::AtMostOnce);
    assert_eq!(claimed.refused, Some(TaskRefusal::Ended));
    story.ask(6, update(Some(1_000)));
    assert_eq!(story.ask(7, TaskStep::Judge).task, None);
}

#[test]
fn metadata_have_a_bound() {
    let mut story = Story::default();
    for (bytes, is_good) in [(METADATA_BYTES_MAX, true), (METADATA_BYTES_MAX + 1, false)] {
        let annotations = [("a".into(), "x".repeat(bytes - 1))].into();
        let metadata = TaskMetadata {
            annotations,
            ..TaskMetadata::default()
        };
        let step = TaskStep::SetMetadata(metadata);
        assert_eq!(story.command(1, step).check().is_ok(), is_good);
    }
    assert_eq!(
        story
            .ask(1, TaskStep::SetMetadata(TaskMetadata::default()))
            .refused,
        Some(TaskRefusal::Missing)
    );
}

#[test]
fn retries_pauses_and_reasons_have_bounds() {
    let is_taken = |step| Story::default().command(1, step).check().is_ok();
    let claim = |retries_max, backoff_max_ms| {
        let policy = Policy::AtLeastOnce {
            retries_max,
            backoff_first_ms: 1,
            backoff_max_ms,
        };
        TaskStep::Claim(TaskSpec {
            policy,
            ttl_ms: None,
        })
    };
    assert!(is_taken(claim(RETRIES_MAX, BACKOFF_MS_MAX)));
    assert!(!is_taken(claim(RETRIES_MAX + 1, BACKOFF_MS_MAX)));
    assert!(!is_taken(claim(RETRIES_MAX, BACKOFF_MS_MAX + 1)));
    let fail = |bytes| TaskStep::Finish(Outcome::failed("x".repeat(bytes)));
    assert!(is_taken(fail(REASON_BYTES_MAX)));
    assert!(!is_taken(fail(REASON_BYTES_MAX + 1)));
}

#[test]
fn claim_that_is_given_back_leaves_the_task_as_it_was() {
    let mut story = Story::default();
    let release = || TaskStep::Release(outcome(false));
    let claim = story.command(1, TaskStep::Claim(TaskSpec::default()));
    story.put(&claim);
    assert_eq!(
        story.ask(2, release()).task.map(|task| task.phase()),
        Some(TaskPhase::Running)
    );
    assert_eq!(story.ask(1, release()).task, None, "the claim had made it");
    assert_eq!(
        story.put(&claim).refused,
        Some(TaskRefusal::Changed),
        "a late copy"
    );
    assert_eq!(phase(&story.claim(3, policy(1))), Some(TaskPhase::Running));
    story.finish(3, false);
    story.claim(4, policy(1));
    let given_back = story.ask(4, release());
    assert_eq!(phase(&given_back), Some(TaskPhase::Waiting));
    assert_eq!(story.ask(4, release()), given_back);
    let next = story
        .claim(5, policy(1))
        .task
        .unwrap()
        .base
        .attempt
        .unwrap();
    assert_eq!((next.number, next.claim), (2, id(5)), "it did not count");
    let ended = story.finish(5, true);
    assert_eq!(story.ask(5, release()), ended, "what has run stays");
}

#[test]
fn created_task_waits_again_after_its_claim_was_given_back() {
    let mut story = Story::default();
    story.ask(1, TaskStep::Create(TaskSpec::default()));
    story.claim(2, Policy::AtMostOnce);
    let given_back = story.ask(2, TaskStep::Release(outcome(false)));
    assert_eq!(phase(&given_back), Some(TaskPhase::Pending));
    assert_eq!(
        phase(&story.claim(3, Policy::AtMostOnce)),
        Some(TaskPhase::Running)
    );
}
