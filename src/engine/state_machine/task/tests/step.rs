//! Tests of individual task steps.

use super::super::fixture::*;
use super::super::record::{BACKOFF_MS_MAX, METADATA_BYTES_MAX, RETRIES_MAX};
use super::super::table::HISTORY_MAX;
use super::super::*;
use crate::engine::state_machine::rows::TASK_HISTORY;

#[test]
fn only_one_claim_wins_and_retry_gets_same_reply() {
    let mut fixture = TaskFixture::default();
    let first = fixture.claim(1, Policy::AtMostOnce);
    assert_eq!(first.refusal, None);
    assert_eq!(
        fixture.claim(2, Policy::AtMostOnce).refusal,
        Some(TaskRefusal::Running)
    );
    assert_eq!(fixture.claim(1, Policy::AtMostOnce), first);
    fixture.finish(1, false);
    let later = fixture.claim(2, Policy::AtMostOnce);
    assert_eq!(
        (later.refusal, phase(&later)),
        (Some(TaskRefusal::Ended), Some(TaskPhase::Failed))
    );
}

#[test]
fn outcome_is_recorded_once_and_only_for_last_attempt() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);
    assert_eq!(
        fixture.finish(2, true).refusal,
        Some(TaskRefusal::Superseded)
    );
    let first = fixture.finish(1, true);
    assert_eq!(phase(&first), Some(TaskPhase::Succeeded));
    assert_eq!(fixture.finish(1, false), first, "the first outcome is kept");
    assert_eq!(fixture.submit(9, TaskStep::Reset).refusal, None);
    assert_eq!(
        fixture.finish(1, true).refusal,
        Some(TaskRefusal::Superseded)
    );
    assert_eq!(fixture.submit(9, TaskStep::Delete).refusal, None);
    assert_eq!(fixture.finish(1, true).refusal, Some(TaskRefusal::Missing));
}

#[test]
fn dead_executor_is_replaced_only_if_policy_allows() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);
    assert_eq!(
        fixture.submit(1, TaskStep::Expire).refusal,
        Some(TaskRefusal::Running)
    );
    fixture.submit(9, TaskStep::Delete);
    fixture.claim(2, policy(1));
    assert_eq!(
        fixture.submit(1, TaskStep::Expire).refusal,
        Some(TaskRefusal::Superseded)
    );
    assert_eq!(
        phase(&fixture.submit(2, TaskStep::Expire)),
        Some(TaskPhase::Waiting)
    );
    let next = fixture.claim(3, policy(1));
    assert_eq!(next.task.unwrap().base.attempt.unwrap().number, 2);
    assert_eq!(
        fixture.finish(2, true).refusal,
        Some(TaskRefusal::Superseded)
    );
    assert_eq!(
        phase(&fixture.submit(3, TaskStep::Expire)),
        Some(TaskPhase::Failed),
        "no retries are left"
    );
    assert_eq!(
        fixture.claim(4, policy(1)).refusal,
        Some(TaskRefusal::Ended)
    );
}

#[test]
fn late_outcome_counts_until_retry_starts() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, policy(3));
    fixture.submit(1, TaskStep::Expire);
    assert_eq!(phase(&fixture.finish(1, true)), Some(TaskPhase::Succeeded));
    assert_eq!(
        fixture.claim(2, policy(3)).refusal,
        Some(TaskRefusal::Ended)
    );
}

#[test]
fn resolved_task_keeps_operator_outcome() {
    let mut fixture = TaskFixture::default();
    assert_eq!(
        fixture.submit(9, TaskStep::Resolve(outcome(true))).refusal,
        Some(TaskRefusal::Missing)
    );
    fixture.claim(1, Policy::AtMostOnce);
    let resolve = fixture.command(9, TaskStep::Resolve(outcome(false)));
    let resolved = fixture.apply(&resolve);
    assert_eq!(phase(&resolved), Some(TaskPhase::Failed));
    assert_eq!(fixture.apply(&resolve), resolved, "a duplicate");
    assert_eq!(fixture.finish(1, true).refusal, Some(TaskRefusal::Ended));
    let history = fixture.history();
    assert_eq!((history.len(), history[0].by.as_str()), (1, "host-9"));
}

#[test]
fn resolve_requires_running_attempt_and_current_version() {
    let mut fixture = TaskFixture::default();
    let resolve = || TaskStep::Resolve(outcome(true));
    fixture.claim(1, policy(1));
    let late = fixture.command(7, resolve());
    fixture.finish(1, false);
    assert_eq!(
        fixture.submit(8, resolve()).refusal,
        Some(TaskRefusal::NotRunning)
    );
    fixture.claim(2, policy(1));
    assert_eq!(fixture.apply(&late).refusal, Some(TaskRefusal::Changed));
    assert_eq!(fixture.submit(8, resolve()).refusal, None);
    assert_eq!(
        fixture.submit(9, resolve()).refusal,
        Some(TaskRefusal::NotRunning)
    );
}

#[test]
fn failed_claim_cannot_start_another_attempt() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, policy(1));
    fixture.finish(1, false);
    assert_eq!(
        fixture.claim(1, policy(1)).refusal,
        Some(TaskRefusal::Superseded)
    );
}

#[test]
fn duplicate_create_gets_same_reply_and_other_create_is_refused() {
    let mut fixture = TaskFixture::default();
    let create = || TaskStep::Create(TaskSpec::default());
    let created = fixture.submit(1, create());
    assert_eq!(fixture.submit(1, create()), created);
    assert_eq!(
        fixture.submit(2, create()).refusal,
        Some(TaskRefusal::Exists)
    );
}

#[test]
fn duplicate_operator_step_is_detected_without_history() {
    for step in [TaskStep::Reset, TaskStep::Resolve(outcome(true))] {
        let mut fixture = TaskFixture::default();
        fixture.claim(1, Policy::AtMostOnce);
        let command = fixture.command(9, step);
        let reply = fixture.apply(&command);
        assert_eq!(reply.refusal, None);
        fixture.state.retain(|key, _| key[0] != TASK_HISTORY);
        assert_eq!(fixture.apply(&command), reply);
    }
}

#[test]
fn late_commands_do_not_affect_later_generations() {
    let mut fixture = TaskFixture::default();
    let spec = TaskSpec::default();
    let claim = fixture.command(1, TaskStep::Claim(spec));
    let reset = {
        fixture.apply(&claim);
        fixture.command(9, TaskStep::Reset)
    };
    fixture.apply(&reset);
    // Duplicates from the previous generation neither claim nor reset the new one.
    assert_eq!(fixture.apply(&claim).refusal, Some(TaskRefusal::Changed));
    fixture.claim(2, Policy::AtMostOnce);
    assert_eq!(fixture.apply(&reset).refusal, None, "a duplicate");
    assert_eq!(fixture.task().unwrap().running_claim(), Some(id(2)));
    let delete = fixture.command(9, TaskStep::Delete);
    fixture.finish(2, true);
    assert_eq!(fixture.apply(&delete).refusal, Some(TaskRefusal::Changed));
    fixture.submit(9, TaskStep::Delete);
    assert_eq!(fixture.apply(&claim).refusal, Some(TaskRefusal::Changed));
    assert_eq!(fixture.task(), None);
}

#[test]
fn duplicate_operator_step_does_not_affect_next_generation() {
    let mut fixture = TaskFixture::default();
    let create = fixture.command(1, TaskStep::Create(TaskSpec::default()));
    fixture.apply(&create);
    let delete = fixture.command(2, TaskStep::Delete);
    assert_eq!(fixture.apply(&delete).refusal, None);
    assert_eq!(
        fixture.apply(&create).refusal,
        Some(TaskRefusal::Superseded)
    );
    assert_eq!(fixture.task(), None);
    fixture.claim(3, Policy::AtMostOnce);
    assert_eq!(fixture.apply(&delete).refusal, None, "already applied");
    // A retry with a fresh version is also recognized.
    let retry = fixture.command(2, TaskStep::Delete);
    assert_eq!(fixture.apply(&retry).refusal, None);
    assert_eq!(fixture.task().unwrap().running_claim(), Some(id(3)));
    assert_eq!(fixture.history().len(), 1);
}

#[test]
fn only_ended_tasks_expire() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);
    fixture.now_ms = 1_000_000;
    assert_eq!(
        phase(&fixture.submit(9, TaskStep::RemoveIfExpired)),
        Some(TaskPhase::Running)
    );
    fixture.finish(1, true);
    fixture.now_ms += 99;
    assert_eq!(
        phase(&fixture.submit(9, TaskStep::RemoveIfExpired)),
        Some(TaskPhase::Succeeded)
    );
    fixture.now_ms += 1;
    assert_eq!(fixture.submit(9, TaskStep::RemoveIfExpired).task, None);
    let recreated = fixture.claim(2, Policy::AtMostOnce).task.unwrap();
    assert_eq!(
        recreated.generation,
        Version::new(fixture.version),
        "a new generation"
    );
}

#[test]
fn namespace_is_full_until_task_expires() {
    let mut fixture = TaskFixture::default();
    let spec = TaskSpec {
        ttl_ms: Some(0),
        ..TaskSpec::default()
    };
    for n in 0..TASKS_MAX {
        let mut command = fixture.command(1, TaskStep::Claim(spec));
        command.task = format!("task {n}");
        // Bypass the fixture, whose invariant check would make this loop quadratic.
        fixture.version += 1;
        let version = Version::new(fixture.version);
        apply(&mut fixture.state, namespace(), version, &command).unwrap();
    }
    assert_eq!(
        fixture.submit(2, TaskStep::Create(spec)).refusal,
        Some(TaskRefusal::Full)
    );
    let mut finish = fixture.command(1, TaskStep::Finish(outcome(true)));
    finish.task = "task 7".into();
    fixture.apply(&finish);
    let create = fixture.command(2, TaskStep::Create(spec));
    let affected = super::super::affected_by(&fixture.state, namespace(), &create);
    assert_eq!(affected.unwrap(), ["t", "task 7"]);
    assert_eq!(fixture.apply(&create).refusal, None);
    let seventh = get(&fixture.state, namespace(), "task 7").unwrap();
    assert_eq!(seventh, None, "the expired task was removed");
    let totals = table::totals(&fixture.state, namespace()).unwrap();
    assert_eq!(totals.tasks, TASKS_MAX);
}

#[test]
fn history_keeps_only_newest_entries() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);
    for _ in 0..HISTORY_MAX + 9 {
        let mut reset = fixture.command(0, TaskStep::Reset);
        reset.id = ClaimId(u128::from(fixture.version).to_be_bytes());
        assert_eq!(fixture.apply(&reset).refusal, None);
    }
    let history = fixture.history();
    assert_eq!(history.len(), HISTORY_MAX);
    assert!(history.is_sorted_by_key(|entry| entry.version));
    assert_eq!(history.last().unwrap().version.as_u64(), fixture.version);
}

#[test]
fn tasks_are_read_in_pages_by_name_and_by_change() {
    let mut fixture = TaskFixture::default();
    for n in (0..2_500).rev() {
        let mut command = fixture.command(1, TaskStep::Claim(TaskSpec::default()));
        command.task = format!("task {n:04}");
        fixture.version += 1;
        let version = Version::new(fixture.version);
        apply(&mut fixture.state, namespace(), version, &command).unwrap();
    }
    let (mut names, mut next) = (vec![], Some(String::new()));
    while let Some(from) = next {
        let (tasks, cursor) = page(&fixture.state, namespace(), &from, usize::MAX).unwrap();
        names.extend(tasks.into_iter().map(|(name, _)| name));
        next = cursor;
    }
    assert!(names.len() == 2_500 && names.is_sorted());
    let (mut changed, mut after) = (vec![], Version::new(100));
    while after < Version::new(fixture.version) {
        let changes = changes(&fixture.state, namespace(), after).unwrap();
        assert!(changes.upto > after);
        changed.extend(changes.tasks);
        after = changes.upto;
    }
    assert_eq!(changed.len(), 2_400);
    assert!(changed.is_sorted_by_key(|(_, task)| task.changed));
}

#[test]
fn metadata_survives_run_and_reset() {
    let mut fixture = TaskFixture::default();
    let metadata = |label: &str| TaskMetadata {
        labels: [("app".into(), label.into())].into(),
        ..TaskMetadata::default()
    };
    let stored = |fixture: &TaskFixture| fixture.task().map(|task| task.extension.metadata.clone());
    let create = TaskStep::CreateWith(TaskSpec::default(), metadata("web"));
    assert_eq!(fixture.submit(1, create).refusal, None);
    fixture.claim(2, Policy::AtMostOnce);
    let late = fixture.command(3, TaskStep::SetMetadata(metadata("db")));
    fixture.finish(2, true);
    assert_eq!(fixture.apply(&late).refusal, Some(TaskRefusal::Changed));
    assert_eq!(stored(&fixture), Some(metadata("web")));
    let set = fixture.command(4, TaskStep::SetMetadata(metadata("db")));
    let reply = fixture.apply(&set);
    assert_eq!(fixture.apply(&set), reply, "a duplicate changes nothing");
    fixture.submit(5, TaskStep::Reset);
    assert_eq!(stored(&fixture), Some(metadata("db")));
    assert_eq!(
        fixture.task().map(|task| task.phase()),
        Some(TaskPhase::Pending)
    );
}

#[test]
fn updated_ttl_counts_from_end_and_late_duplicate_is_refused() {
    let mut fixture = TaskFixture::default();
    let update = |ttl_ms| TaskStep::Update(ttl_ms, TaskMetadata::default());
    assert!(update(None).needs_admin());
    fixture.claim(1, Policy::AtMostOnce);
    let stale = fixture.command(2, update(Some(1)));
    fixture.finish(1, true);
    assert_eq!(fixture.apply(&stale).refusal, Some(TaskRefusal::Changed));

    fixture.now_ms = 50;
    let longer = fixture.command(3, update(Some(500)));
    let reply = fixture.apply(&longer);
    assert_eq!(fixture.task().unwrap().expires_at_ms(), Some(500));
    assert_eq!(fixture.apply(&longer), reply);
    fixture.submit(4, update(None));
    assert_eq!(fixture.apply(&longer).refusal, Some(TaskRefusal::Changed));

    fixture.now_ms = 1_000;
    let claimed = fixture.claim(5, Policy::AtMostOnce);
    assert_eq!(claimed.refusal, Some(TaskRefusal::Ended));
    fixture.submit(6, update(Some(1_000)));
    assert_eq!(fixture.submit(7, TaskStep::RemoveIfExpired).task, None);
}

#[test]
fn metadata_size_is_bounded() {
    let mut fixture = TaskFixture::default();
    for (bytes, expected) in [(METADATA_BYTES_MAX, true), (METADATA_BYTES_MAX + 1, false)] {
        let annotations = [("a".into(), "x".repeat(bytes - 1))].into();
        let metadata = TaskMetadata {
            annotations,
            ..TaskMetadata::default()
        };
        let step = TaskStep::SetMetadata(metadata);
        assert_eq!(fixture.command(1, step).check().is_ok(), expected);
    }
    assert_eq!(
        fixture
            .submit(1, TaskStep::SetMetadata(TaskMetadata::default()))
            .refusal,
        Some(TaskRefusal::Missing)
    );
}

#[test]
fn retries_backoff_and_reason_are_bounded() {
    let is_valid = |step| TaskFixture::default().command(1, step).check().is_ok();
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
    assert!(is_valid(claim(RETRIES_MAX, BACKOFF_MS_MAX)));
    assert!(!is_valid(claim(RETRIES_MAX + 1, BACKOFF_MS_MAX)));
    assert!(!is_valid(claim(RETRIES_MAX, BACKOFF_MS_MAX + 1)));
    let fail = |bytes| TaskStep::Finish(Outcome::failed("x".repeat(bytes)));
    assert!(is_valid(fail(REASON_BYTES_MAX)));
    assert!(!is_valid(fail(REASON_BYTES_MAX + 1)));
}

#[test]
fn released_claim_restores_previous_state() {
    let mut fixture = TaskFixture::default();
    let release = || TaskStep::Release(outcome(false));
    let claim = fixture.command(1, TaskStep::Claim(TaskSpec::default()));
    fixture.apply(&claim);
    assert_eq!(
        fixture.submit(2, release()).task.map(|task| task.phase()),
        Some(TaskPhase::Running)
    );
    assert_eq!(
        fixture.submit(1, release()).task,
        None,
        "the claim had created the task"
    );
    assert_eq!(
        fixture.apply(&claim).refusal,
        Some(TaskRefusal::Changed),
        "a late duplicate"
    );
    assert_eq!(
        phase(&fixture.claim(3, policy(1))),
        Some(TaskPhase::Running)
    );
    fixture.finish(3, false);
    fixture.claim(4, policy(1));
    let released = fixture.submit(4, release());
    assert_eq!(phase(&released), Some(TaskPhase::Waiting));
    assert_eq!(fixture.submit(4, release()), released);
    let next = fixture
        .claim(5, policy(1))
        .task
        .unwrap()
        .base
        .attempt
        .unwrap();
    assert_eq!(
        (next.number, next.claim),
        (2, id(5)),
        "the released attempt does not count"
    );
    let ended = fixture.finish(5, true);
    assert_eq!(
        fixture.submit(5, release()),
        ended,
        "a finished attempt cannot be released"
    );
}

#[test]
fn created_task_is_pending_again_after_release() {
    let mut fixture = TaskFixture::default();
    fixture.submit(1, TaskStep::Create(TaskSpec::default()));
    fixture.claim(2, Policy::AtMostOnce);
    let released = fixture.submit(2, TaskStep::Release(outcome(false)));
    assert_eq!(phase(&released), Some(TaskPhase::Pending));
    assert_eq!(
        phase(&fixture.claim(3, Policy::AtMostOnce)),
        Some(TaskPhase::Running)
    );
}

#[test]
fn watched_version_advances_with_each_change_including_removal() {
    let watched = |fixture: &TaskFixture| changed_at(&fixture.state, namespace(), "t").unwrap();
    let mut fixture = TaskFixture {
        version: 5,
        ..TaskFixture::default()
    };
    let mut versions = vec![watched(&fixture)];
    fixture.claim(1, Policy::AtMostOnce);
    versions.push(watched(&fixture));
    fixture.finish(1, true);
    versions.push(watched(&fixture));
    fixture.now_ms += 100;
    assert_eq!(fixture.submit(9, TaskStep::RemoveIfExpired).task, None);
    versions.push(watched(&fixture));
    assert!(versions.is_sorted_by(|a, b| a < b), "{versions:?}");
}
