//! Which executions a job keeps in its row, and what others are told of them.

use super::super::record::{HISTORY_BYTES_MAX, HISTORY_MAX};
use super::super::*;
use super::model::{Story, miss, namespace, slot, spec};
use crate::engine::state_machine::inspect::{InspectedRow, inspect};
use crate::engine::state_machine::rows::{JOB, JOB_TOTALS, TASK_HISTORY};
use crate::engine::state_machine::task::Policy;

fn recurring() -> Story {
    Story::with(spec(Policy::AtMostOnce, true))
}

fn slots(job: &JobRow) -> Vec<Slot> {
    job.executions.iter().map(|one| one.slot).collect()
}

#[test]
fn executions_that_had_room_stay_until_they_have_ended() {
    // Their number is the bound, or their size.
    for worker in ["w".into(), "w".repeat(128)] {
        let (mut story, mut running) = (recurring(), 0);
        while running < 50 && story.job().has_room_for(&worker) {
            running += 1;
            let (slot, attempt) = (slot(running), 1);
            let mut claim = story.command(running, JobStep::Claim { slot, attempt });
            claim.by = worker.clone();
            assert_eq!(story.put(&claim).refused, None);
        }
        assert!(running > 1);
        assert_eq!(story.ask(99, miss(99)).refused, None);
        for n in 1..=running {
            let (slot, outcome) = (slot(n), Outcome::failed("x".repeat(ERROR_BYTES_MAX)));
            let finished = story.ask(n, JobStep::Finish { slot, outcome });
            assert_eq!(finished.refused, None, "{n} of {running}");
        }
    }
}

#[test]
fn latest_execution_stays_even_if_no_other_has_ended() {
    let (mut story, latest) = (recurring(), HISTORY_MAX as u64 + 1);
    for n in 1..latest {
        story.claim(n, slot(n), 1);
    }
    story.ask(latest, miss(latest));
    let mut job = JobRow::clone(&story.job());
    assert_eq!(slots(&job), (2..=latest).map(slot).collect::<Vec<_>>());
    job.executions.last_mut().unwrap().worker = "w".repeat(HISTORY_BYTES_MAX);
    job.trim();
    assert_eq!(slots(&job), [slot(latest)], "however large it is");
}

#[test]
fn workers_are_told_what_is_open_and_what_was_run_last() {
    let mut story = recurring();
    for n in 1..=3 {
        story.claim(n, slot(n), 1);
    }
    story.finish(1, slot(1), true);
    story.finish(3, slot(3), true);
    story.ask(4, miss(4));
    let changed = changes(&story.state, namespace(), Version::ZERO).unwrap();
    assert_eq!(slots(&changed.jobs[0]), [slot(2), slot(3)]);
}

#[test]
fn deleted_job_leaves_no_row_of_its_own() {
    let mut story = recurring();
    for n in 1..=2 * HISTORY_MAX as u64 {
        story.ask(n, miss(n));
    }
    story.ask(99, JobStep::Delete);
    let mut tables: Vec<u8> = story.state.keys().map(|key| key[0]).collect();
    tables.dedup();
    assert_eq!(tables, [TASK_HISTORY, JOB_TOTALS]);
}

#[test]
fn backup_takes_a_job_for_active_while_anything_of_it_may_run() {
    let is_active = |story: &Story| {
        let (key, value) = story.state.iter().find(|(key, _)| key[0] == JOB).unwrap();
        match inspect(key, value).unwrap() {
            InspectedRow::Job { is_active, .. } => is_active,
            other => panic!("{other:?}"),
        }
    };
    let mut story = recurring();
    assert!(is_active(&story));
    story.ask(90, JobStep::Pause);
    assert!(!is_active(&story));
    story.ask(91, JobStep::RunNow);
    assert!(is_active(&story), "it was asked for");
    let mut once = Story::with(spec(Policy::AtMostOnce, false));
    once.claim(1, slot(1), 1);
    assert!(is_active(&once), "it runs");
    once.finish(1, slot(1), true);
    assert!(!is_active(&once));
}
