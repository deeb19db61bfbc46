//! Tests the scheduling policy against the real state machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use super::*;
use crate::engine::state_machine::job::{self, ExecutionResult, JobCommand, JobId, JobStep};
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome};
use crate::id::{GroupId, Version};
use crate::job::document;

const NOON_MS: u64 = 1_704_110_400_000;
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

fn group() -> GroupId {
    GroupId::of_jobs("tests")
}

/// One job in an in-memory state machine, which stands in for the cluster.
struct Fixture {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    schedule: Schedule,
    version: u64,
    id: JobId,
    /// When the worker started.
    started_ms: u64,
}

impl Fixture {
    /// Creates the job one second before noon. `extra_fields` is appended to its JSON.
    fn new(schedule: &str, kind: &str, extra_fields: &str) -> Self {
        let json = format!(
            r#"{{"schedule": "{schedule}", "api": "http://x/", "type": "{kind}"{extra_fields}}}"#
        );
        let now = Timestamp::from_millisecond((NOON_MS - SECOND) as i64).unwrap();
        let spec = document::JobDocument::parse(&json, now, None).unwrap().spec;
        let zone = jiff::tz::TimeZone::get(&spec.zone).unwrap();
        let mut fixture = Self {
            rows: BTreeMap::new(),
            schedule: Schedule::parse(&spec.schedule, zone).unwrap(),
            version: 0,
            id: JobId::from_version(Version::new(1)),
            started_ms: 0,
        };
        fixture.apply(0, NOON_MS, JobStep::Create(spec.into()));
        fixture
    }

    fn recurring(schedule: &str, kind: &str) -> Self {
        Self::new(schedule, kind, r#", "isRecurring": true"#)
    }

    fn apply(&mut self, n: u8, at_ms: u64, step: JobStep) -> bool {
        self.version += 1;
        let command = JobCommand {
            job: self.id,
            id: ClaimId([n; 16]),
            by: format!("node {n}"),
            read_version: Version::new(self.version),
            at_ms,
            step,
        };
        let version = Version::new(self.version);
        let reply = job::apply(&mut self.rows, group(), version, &command);
        reply.unwrap().refusal.is_none()
    }

    fn job(&self) -> Arc<JobRow> {
        job::get(&self.rows, group(), self.id).unwrap().unwrap()
    }

    fn plan(&self, now_ms: u64) -> Plan {
        let clock = LeaderClock {
            now_ms,
            started_ms: self.started_ms,
            jitter_ms: 0,
        };
        plan(&self.job(), &self.schedule, clock)
    }

    fn claim(&mut self, n: u8, now_ms: u64) -> Slot {
        let Plan::Claim(slot, attempt) = self.plan(now_ms) else {
            panic!("{:?}", self.plan(now_ms));
        };
        assert!(self.apply(n, now_ms, JobStep::Claim { slot, attempt }));
        slot
    }

    /// Performs every step that is due at `now_ms`, and returns the slots that ran.
    fn run_due(&mut self, now_ms: u64) -> Vec<String> {
        let mut slots = Vec::new();
        loop {
            match self.plan(now_ms) {
                Plan::Claim(..) => {
                    let n = (self.version % 90) as u8 + 1;
                    let slot = self.claim(n, now_ms);
                    slots.push(slot.to_string());
                    let outcome = Outcome::SUCCESS;
                    assert!(self.apply(n, now_ms, JobStep::Finish { slot, outcome }));
                }
                Plan::Skip(skipped) => assert!(self.apply(99, now_ms, JobStep::Skip(skipped))),
                _ => return slots,
            }
        }
    }

    /// Returns the tick count and reason of each skip record.
    fn skipped(&self) -> Vec<(u32, SkipReason)> {
        let job = self.job();
        let ends = job
            .executions
            .iter()
            .filter_map(|execution| execution.end.as_ref());
        ends.filter_map(|end| match end.result {
            ExecutionResult::Skipped { ticks, reason } => Some((ticks, reason)),
            _ => None,
        })
        .collect()
    }
}

#[test]
fn due_tick_runs_and_next_one_is_awaited() {
    let mut fixture = Fixture::recurring("0 0 12 * * MON-FRI", "AT_MOST_ONCE");
    assert_eq!(fixture.plan(NOON_MS - 1), Plan::WaitUntil(NOON_MS));
    // A Monday, and a Tuesday.
    assert_eq!(fixture.run_due(NOON_MS), ["2024-01-01T12:00:00"]);
    assert_eq!(fixture.plan(NOON_MS), Plan::WaitUntil(NOON_MS + DAY));
    assert_eq!(
        fixture.run_due(NOON_MS + DAY + 5_000),
        ["2024-01-02T12:00:00"]
    );
    assert_eq!(fixture.skipped(), []);
}

#[test]
fn non_recurring_job_runs_once() {
    let mut fixture = Fixture::new("0 0 12 * * *", "AT_MOST_ONCE", "");
    assert_eq!(fixture.run_due(NOON_MS).len(), 1);
    assert_eq!(fixture.plan(NOON_MS + 10 * DAY), Plan::Idle);
}

#[test]
fn tick_without_worker_is_missed_after_its_deadline() {
    for extra_fields in ["", r#", "isRecurring": true"#] {
        let mut fixture = Fixture::new("0 0 12 * * *", "AT_MOST_ONCE", extra_fields);
        fixture.started_ms = NOON_MS + SECOND;
        // A worker that was running at noon may still start it.
        let deadline_ms = NOON_MS + DEFAULT_START_WITHIN_MS;
        assert_eq!(fixture.plan(deadline_ms), Plan::WaitUntil(deadline_ms + 1));
        assert!(fixture.run_due(deadline_ms + 1).is_empty());
        assert_eq!(fixture.skipped(), [(1, SkipReason::Late)]);
    }
}

#[test]
fn tick_during_worker_startup_runs() {
    let mut fixture = Fixture::new("0 0 12 * * *", "AT_MOST_ONCE", "");
    fixture.started_ms = NOON_MS + STARTUP_GRACE_MS;
    assert_eq!(fixture.run_due(fixture.started_ms), ["2024-01-01T12:00:00"]);
}

#[test]
fn late_ticks_are_coalesced_into_the_latest() {
    // The worker was stopped for 45 seconds.
    for kind in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
        let mut fixture = Fixture::recurring("* * * * * *", kind);
        assert_eq!(fixture.run_due(NOON_MS), ["2024-01-01T12:00:00"]);
        assert_eq!(
            fixture.run_due(NOON_MS + 45 * SECOND),
            ["2024-01-01T12:00:45"]
        );
        assert_eq!(fixture.skipped(), [(44, SkipReason::Late)]);
    }
}

#[test]
fn all_ticks_run_after_short_stall() {
    let mut fixture = Fixture::recurring("* * * * * *", "AT_MOST_ONCE");
    assert_eq!(fixture.run_due(NOON_MS).len(), 1);
    assert_eq!(fixture.run_due(NOON_MS + CATCH_UP_WINDOW_MS).len(), 5);
    assert_eq!(fixture.skipped(), []);
}

#[test]
fn many_missed_ticks_share_one_record() {
    let mut fixture = Fixture::recurring("* * * * * *", "AT_MOST_ONCE");
    fixture.started_ms = NOON_MS + 30 * DAY;
    let now_ms = fixture.started_ms + SECOND;
    assert_eq!(fixture.run_due(now_ms), ["2024-01-31T12:00:01"]);
    assert_eq!(fixture.skipped(), [(SKIPPED_COUNT_MAX, SkipReason::Late)]);
}

#[test]
fn at_least_once_job_runs_its_latest_missed_tick() {
    let mut fixture = Fixture::recurring("0 0 12 * * *", "AT_LEAST_ONCE");
    fixture.started_ms = NOON_MS + 3 * DAY + HOUR;
    assert_eq!(fixture.run_due(fixture.started_ms), ["2024-01-04T12:00:00"]);
    assert_eq!(fixture.skipped(), [(3, SkipReason::Late)]);
    assert_eq!(
        fixture.plan(fixture.started_ms),
        Plan::WaitUntil(NOON_MS + 4 * DAY)
    );
}

#[test]
fn start_within_bounds_lateness() {
    let extra_fields = r#", "isRecurring": true, "startWithin": "2h""#;
    for kind in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
        for (late_ms, runs) in [(2 * HOUR, 1), (2 * HOUR + 1, 0)] {
            let mut fixture = Fixture::new("0 0 12 * * *", kind, extra_fields);
            fixture.started_ms = NOON_MS + late_ms;
            assert_eq!(
                fixture.run_due(NOON_MS + late_ms).len(),
                runs,
                "{kind}, {late_ms}"
            );
            assert_eq!(fixture.skipped().len(), 1 - runs);
        }
    }
}

#[test]
fn overlapping_tick_follows_overlap_policy() {
    let noon = "2024-01-01T12:00:00";
    for (overlap, during, later) in [
        ("allow", vec!["2024-01-01T12:01:00"], vec![]),
        ("forbid", vec![], vec!["2024-01-01T12:01:00"]),
        ("skip", vec![], vec![]),
    ] {
        let extra_fields = format!(r#", "isRecurring": true, "overlap": "{overlap}""#);
        let mut fixture = Fixture::new("0 * * * * *", "AT_MOST_ONCE", &extra_fields);
        let slot = fixture.claim(1, NOON_MS);
        assert_eq!(slot.to_string(), noon);
        assert_eq!(fixture.run_due(NOON_MS + MINUTE), during, "{overlap}");
        let (outcome, end_ms) = (Outcome::SUCCESS, NOON_MS + 90 * SECOND);
        assert!(fixture.apply(1, end_ms, JobStep::Finish { slot, outcome }));
        assert_eq!(fixture.run_due(end_ms), later, "{overlap}");
        let skipped = if overlap == "skip" { 1 } else { 0 };
        assert_eq!(fixture.skipped(), vec![(1, SkipReason::Overlap); skipped]);
        assert_eq!(fixture.run_due(NOON_MS + 2 * MINUTE).len(), 1, "{overlap}");
    }
}

#[test]
fn tick_waiting_for_long_execution_is_not_late() {
    let extra_fields = r#", "isRecurring": true, "overlap": "forbid""#;
    for (late_ms, runs) in [(MINUTE, 1), (MINUTE + 1, 0)] {
        let mut fixture = Fixture::new("0 0 * * * *", "AT_MOST_ONCE", extra_fields);
        let slot = fixture.claim(1, NOON_MS);
        let end_ms = NOON_MS + HOUR + 10 * MINUTE;
        assert!(fixture.run_due(end_ms - SECOND).is_empty());
        let outcome = Outcome::SUCCESS;
        assert!(fixture.apply(1, end_ms, JobStep::Finish { slot, outcome }));
        assert_eq!(fixture.run_due(end_ms + late_ms).len(), runs);
        assert_eq!(fixture.skipped().len(), 1 - runs);
    }
}

#[test]
fn ticks_blocked_by_long_execution_are_recorded_as_overlap() {
    let end_ms = NOON_MS + 5 * MINUTE + 40 * SECOND;
    for (extra_fields, runs, skipped) in [("", 1, 4), (r#", "startWithin": "30s""#, 0, 5)] {
        let extra_fields = format!(r#", "isRecurring": true{extra_fields}"#);
        let mut fixture = Fixture::new("0 * * * * *", "AT_LEAST_ONCE", &extra_fields);
        let slot = fixture.claim(1, NOON_MS);
        let outcome = Outcome::SUCCESS;
        assert!(fixture.apply(1, end_ms, JobStep::Finish { slot, outcome }));
        assert_eq!(fixture.run_due(end_ms).len(), runs);
        assert_eq!(fixture.skipped(), [(skipped, SkipReason::Overlap)]);
    }
}

#[test]
fn tick_during_manual_run_is_skipped() {
    let extra_fields = r#", "isRecurring": true, "overlap": "skip""#;
    let mut fixture = Fixture::new("0 * * * * *", "AT_MOST_ONCE", extra_fields);
    assert_eq!(fixture.run_due(NOON_MS).len(), 1);
    assert!(fixture.apply(98, NOON_MS + 50 * SECOND, JobStep::RunNow));
    let slot = fixture.claim(1, NOON_MS + 50 * SECOND);
    let (outcome, end_ms) = (Outcome::SUCCESS, NOON_MS + 80 * SECOND);
    assert!(fixture.apply(1, end_ms, JobStep::Finish { slot, outcome }));
    assert!(fixture.run_due(end_ms).is_empty());
    assert_eq!(fixture.skipped(), [(1, SkipReason::Overlap)]);
}

#[test]
fn resume_restarts_from_now_after_clock_was_ahead() {
    let mut fixture = Fixture::recurring("0 * * * * *", "AT_MOST_ONCE");
    for minute in 0..=10 {
        assert_eq!(fixture.run_due(NOON_MS + minute * MINUTE).len(), 1);
    }
    // The clock is corrected. No tick runs twice, so nothing happens for ten minutes.
    assert_eq!(
        fixture.plan(NOON_MS),
        Plan::WaitUntil(NOON_MS + 11 * MINUTE)
    );
    let after = Tick::from_unix_ms(NOON_MS).unwrap();
    assert!(fixture.apply(98, NOON_MS, JobStep::ResumeFrom { after }));
    assert_eq!(fixture.plan(NOON_MS), Plan::WaitUntil(NOON_MS + MINUTE));
    assert_eq!(fixture.run_due(NOON_MS + MINUTE), ["2024-01-01T12:01:00"]);
    // Executions under the skewed clock remain in the history.
    let archived =
        job::archived_executions(&fixture.rows, group(), fixture.id, Version::new(u64::MAX))
            .unwrap();
    assert_eq!(archived.len() + fixture.job().executions.len(), 12);
}

#[test]
fn running_attempt_is_monitored_and_expired_one_is_retried() {
    let mut fixture = Fixture::recurring("0 0 12 * * *", "AT_LEAST_ONCE");
    let slot = fixture.claim(1, NOON_MS);
    assert_eq!(fixture.plan(NOON_MS + 2 * DAY), Plan::CheckLiveness);
    assert!(fixture.apply(1, NOON_MS, JobStep::Expire { slot }));
    assert_eq!(fixture.plan(NOON_MS), Plan::Claim(slot, 2));
    fixture.apply(9, NOON_MS, JobStep::Pause);
    assert_eq!(fixture.plan(NOON_MS), Plan::Idle);
}

#[test]
fn permanent_failure_is_not_retried() {
    let mut fixture = Fixture::recurring("0 0 12 * * *", "AT_LEAST_ONCE");
    let slot = fixture.claim(1, NOON_MS);
    let failure = Failure::Error("HTTP 404 Not Found".into());
    let retry = job::Retry::Never;
    let fail = JobStep::Fail {
        slot,
        failure,
        retry,
    };
    assert!(fixture.apply(1, NOON_MS, fail));
    assert_eq!(fixture.plan(NOON_MS), Plan::WaitUntil(NOON_MS + DAY));
    let job = fixture.job();
    assert_eq!(job.phase(&job.executions[0]), ExecutionPhase::Failed);
}

#[test]
fn worker_of_non_recurring_job_is_monitored() {
    let mut fixture = Fixture::new("0 0 12 * * *", "AT_MOST_ONCE", "");
    let slot = fixture.claim(1, NOON_MS);
    assert_eq!(fixture.plan(NOON_MS), Plan::CheckLiveness);
    assert!(fixture.apply(1, NOON_MS, JobStep::Abandon { slot }));
    assert_eq!(fixture.plan(NOON_MS), Plan::Idle);
    // The worker was unresponsive but alive, so its late outcome counts.
    let outcome = Outcome::SUCCESS;
    assert!(fixture.apply(1, NOON_MS, JobStep::Finish { slot, outcome }));
    let job = fixture.job();
    assert_eq!(job.phase(&job.executions[0]), ExecutionPhase::Succeeded);
}

#[test]
fn tick_blocks_its_job_after_waiting_for_an_hour() {
    use crate::job::blocked::{blocking_run, is_starved};
    let mut fixture = Fixture::recurring("0 0 12 * * *", "AT_LEAST_ONCE");
    let starved_at = |now_ms| is_starved(&fixture.job(), &fixture.schedule, now_ms);
    assert!(!starved_at(NOON_MS + HOUR - 1) && starved_at(NOON_MS + HOUR));
    // A worker that was up would have recorded the first of two due ticks as missed.
    assert!(!starved_at(NOON_MS + DAY));
    fixture.claim(1, NOON_MS);
    let blocked_at_ms = |fixture: &Fixture| {
        blocking_run(&fixture.job(), &fixture.schedule, 0).map(|(_, at_ms)| at_ms)
    };
    assert_eq!(blocked_at_ms(&fixture), Some(NOON_MS + DAY + HOUR));
    assert!(fixture.apply(9, NOON_MS, JobStep::Pause));
    assert_eq!(blocked_at_ms(&fixture), None);
}
