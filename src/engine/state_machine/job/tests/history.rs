//! Which executions stay in a job's row, and which ones workers and backups see.

use super::super::record::{HISTORY_BYTES_MAX, HISTORY_MAX};
use super::super::*;
use super::model::{JobFixture, miss, namespace, slot, spec};
use crate::engine::state_machine::inspect::{InspectedRow, inspect};
use crate::engine::state_machine::rows::{JOB, JOB_TOTALS, TASK_HISTORY};
use crate::engine::state_machine::task::Policy;

fn recurring() -> JobFixture {
    JobFixture::with_job(spec(Policy::AtMostOnce, true))
}

fn slots(job: &JobRow) -> Vec<Slot> {
    job.executions
        .iter()
        .map(|execution| execution.slot)
        .collect()
}

#[test]
fn admitted_executions_stay_in_row_until_they_end() {
    // The short name hits the count limit, and the long one hits the size limit.
    for worker in ["w".into(), "w".repeat(128)] {
        let (mut fixture, mut running) = (recurring(), 0);
        while running < 50 && fixture.job().has_room_for(&worker) {
            running += 1;
            let (slot, attempt) = (slot(running), 1);
            let mut claim = fixture.command(running, JobStep::Claim { slot, attempt });
            claim.by = worker.clone();
            assert_eq!(fixture.apply(&claim).refusal, None);
        }
        assert!(running > 1);
        assert_eq!(fixture.submit(99, miss(99)).refusal, None);
        for n in 1..=running {
            let (slot, outcome) = (slot(n), Outcome::failed("x".repeat(ERROR_BYTES_MAX)));
            let finished = fixture.submit(n, JobStep::Finish { slot, outcome });
            assert_eq!(finished.refusal, None, "{n} of {running}");
        }
    }
}

#[test]
fn latest_execution_stays_even_if_no_other_has_ended() {
    let (mut fixture, latest) = (recurring(), HISTORY_MAX as u64 + 1);
    for n in 1..latest {
        fixture.claim(n, slot(n), 1);
    }
    fixture.submit(latest, miss(latest));
    let mut job = JobRow::clone(&fixture.job());
    assert_eq!(slots(&job), (2..=latest).map(slot).collect::<Vec<_>>());
    job.executions.last_mut().unwrap().worker = "w".repeat(HISTORY_BYTES_MAX);
    job.trim();
    assert_eq!(slots(&job), [slot(latest)], "regardless of its size");
}

#[test]
fn changes_include_only_active_and_last_executions() {
    let mut fixture = recurring();
    for n in 1..=3 {
        fixture.claim(n, slot(n), 1);
    }
    fixture.finish(1, slot(1), true);
    fixture.finish(3, slot(3), true);
    fixture.submit(4, miss(4));
    let changed = changes(&fixture.state, namespace(), Version::ZERO).unwrap();
    assert_eq!(slots(&changed.jobs[0]), [slot(2), slot(3)]);
}

#[test]
fn deleted_job_leaves_no_rows() {
    let mut fixture = recurring();
    for n in 1..=2 * HISTORY_MAX as u64 {
        fixture.submit(n, miss(n));
    }
    fixture.submit(99, JobStep::Delete);
    let mut tables: Vec<u8> = fixture.state.keys().map(|key| key[0]).collect();
    tables.dedup();
    assert_eq!(tables, [TASK_HISTORY, JOB_TOTALS]);
}

#[test]
fn inspect_reports_job_active_while_it_may_run() {
    let is_active = |fixture: &JobFixture| {
        let (key, value) = fixture.state.iter().find(|(key, _)| key[0] == JOB).unwrap();
        match inspect(key, value).unwrap() {
            InspectedRow::Job { is_active, .. } => is_active,
            other => panic!("{other:?}"),
        }
    };
    let mut fixture = recurring();
    assert!(is_active(&fixture));
    fixture.submit(90, JobStep::Pause);
    assert!(!is_active(&fixture));
    fixture.submit(91, JobStep::RunNow);
    assert!(is_active(&fixture), "a manual run is pending");
    let mut once = JobFixture::with_job(spec(Policy::AtMostOnce, false));
    once.claim(1, slot(1), 1);
    assert!(is_active(&once), "an execution is running");
    once.finish(1, slot(1), true);
    assert!(!is_active(&once));
}
