//! What a worker decides to do, played on the real state machine.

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

/// A job, and what workers do about it; its rows are the whole cluster.
struct Story {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    schedule: Schedule,
    version: u64,
    id: JobId,
    /// Since when the worker has been there.
    since_ms: u64,
}

impl Story {
    /// The job is made a second before noon. `more` has further fields.
    fn new(schedule: &str, kind: &str, more: &str) -> Self {
        let json =
            format!(r#"{{"schedule": "{schedule}", "api": "http://x/", "type": "{kind}"{more}}}"#);
        let now = Timestamp::from_millisecond((NOON_MS - SECOND) as i64).unwrap();
        let spec = document::JobDocument::read(&json, now, None).unwrap().spec;
        let zone = jiff::tz::TimeZone::get(&spec.zone).unwrap();
        let mut story = Self {
            rows: BTreeMap::new(),
            schedule: Schedule::parse(&spec.schedule, zone).unwrap(),
            version: 0,
            id: JobId::of(Version::new(1)),
            since_ms: 0,
        };
        story.put(0, NOON_MS, JobStep::Create(spec.into()));
        story
    }

    fn recurring(schedule: &str, kind: &str) -> Self {
        Self::new(schedule, kind, r#", "isRecurring": true"#)
    }

    fn put(&mut self, n: u8, at_ms: u64, step: JobStep) -> bool {
        self.version += 1;
        let command = JobCommand {
            job: self.id,
            id: ClaimId([n; 16]),
            by: format!("node {n}"),
            seen: Version::new(self.version),
            at_ms,
            step,
        };
        let version = Version::new(self.version);
        let answer = job::apply(&mut self.rows, group(), version, &command);
        answer.unwrap().refused.is_none()
    }

    fn job(&self) -> Arc<JobRow> {
        job::get(&self.rows, group(), self.id).unwrap().unwrap()
    }

    fn plan(&self, now_ms: u64) -> Plan {
        let clock = LeaderClock {
            now_ms,
            since_ms: self.since_ms,
            delay_ms: 0,
        };
        plan(&self.job(), &self.schedule, clock)
    }

    fn claim(&mut self, n: u8, now_ms: u64) -> Slot {
        let Plan::Claim(slot, attempt) = self.plan(now_ms) else {
            panic!("{:?}", self.plan(now_ms));
        };
        assert!(self.put(n, now_ms, JobStep::Claim { slot, attempt }));
        slot
    }

    /// Does all that there is to do at a time; what was called.
    fn act(&mut self, now_ms: u64) -> Vec<String> {
        let mut called = Vec::new();
        loop {
            match self.plan(now_ms) {
                Plan::Claim(..) => {
                    let n = (self.version % 90) as u8 + 1;
                    let slot = self.claim(n, now_ms);
                    called.push(slot.to_string());
                    let outcome = Outcome::SUCCESS;
                    assert!(self.put(n, now_ms, JobStep::Finish { slot, outcome }));
                }
                Plan::Skip(skipped) => assert!(self.put(99, now_ms, JobStep::Skip(skipped))),
                _ => return called,
            }
        }
    }

    /// Which ticks were not run: how many in each record, and why.
    fn skipped(&self) -> Vec<(u32, Why)> {
        let job = self.job();
        let ends = job.executions.iter().filter_map(|one| one.end.as_ref());
        ends.filter_map(|end| match end.how {
            ExecutionResult::Skipped { ticks, why } => Some((ticks, why)),
            _ => None,
        })
        .collect()
    }
}

#[test]
fn a_tick_is_run_when_it_is_due_and_the_next_one_is_waited_for() {
    let mut story = Story::recurring("0 0 12 * * MON-FRI", "AT_MOST_ONCE");
    assert_eq!(story.plan(NOON_MS - 1), Plan::At(NOON_MS));
    // A Monday, and a Tuesday.
    assert_eq!(story.act(NOON_MS), ["2024-01-01T12:00:00"]);
    assert_eq!(story.plan(NOON_MS), Plan::At(NOON_MS + DAY));
    assert_eq!(story.act(NOON_MS + DAY + 5_000), ["2024-01-02T12:00:00"]);
    assert_eq!(story.skipped(), []);
}

#[test]
fn what_does_not_recur_is_run_once() {
    let mut story = Story::new("0 0 12 * * *", "AT_MOST_ONCE", "");
    assert_eq!(story.act(NOON_MS).len(), 1);
    assert_eq!(story.plan(NOON_MS + 10 * DAY), Plan::Nothing);
}

#[test]
fn tick_without_a_worker_is_missed_once_no_worker_can_start_it_any_more() {
    for more in ["", r#", "isRecurring": true"#] {
        let mut story = Story::new("0 0 12 * * *", "AT_MOST_ONCE", more);
        story.since_ms = NOON_MS + SECOND;
        // A worker that was there may be about to start it.
        let over_ms = NOON_MS + LATE_MS_MAX;
        assert_eq!(story.plan(over_ms), Plan::At(over_ms + 1));
        assert!(story.act(over_ms + 1).is_empty());
        assert_eq!(story.skipped(), [(1, Why::Late)]);
    }
}

#[test]
fn tick_that_comes_while_the_worker_starts_is_run() {
    let mut story = Story::new("0 0 12 * * *", "AT_MOST_ONCE", "");
    story.since_ms = NOON_MS + STARTING_MS;
    assert_eq!(story.act(story.since_ms), ["2024-01-01T12:00:00"]);
}

#[test]
fn of_late_ticks_the_last_one_runs_and_the_rest_is_missed() {
    // The worker was stopped for 45 seconds.
    for kind in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
        let mut story = Story::recurring("* * * * * *", kind);
        assert_eq!(story.act(NOON_MS), ["2024-01-01T12:00:00"]);
        assert_eq!(story.act(NOON_MS + 45 * SECOND), ["2024-01-01T12:00:45"]);
        assert_eq!(story.skipped(), [(44, Why::Late)]);
    }
}

#[test]
fn ticks_of_a_short_pause_all_run() {
    let mut story = Story::recurring("* * * * * *", "AT_MOST_ONCE");
    assert_eq!(story.act(NOON_MS).len(), 1);
    assert_eq!(story.act(NOON_MS + IN_TURN_MS).len(), 5);
    assert_eq!(story.skipped(), []);
}

#[test]
fn very_many_missed_ticks_are_one_record() {
    let mut story = Story::recurring("* * * * * *", "AT_MOST_ONCE");
    story.since_ms = NOON_MS + 30 * DAY;
    let now_ms = story.since_ms + SECOND;
    assert_eq!(story.act(now_ms), ["2024-01-31T12:00:01"]);
    assert_eq!(story.skipped(), [(COUNTED_MAX, Why::Late)]);
}

#[test]
fn job_that_runs_at_least_once_makes_up_for_its_last_missed_tick() {
    let mut story = Story::recurring("0 0 12 * * *", "AT_LEAST_ONCE");
    story.since_ms = NOON_MS + 3 * DAY + HOUR;
    assert_eq!(story.act(story.since_ms), ["2024-01-04T12:00:00"]);
    assert_eq!(story.skipped(), [(3, Why::Late)]);
    assert_eq!(story.plan(story.since_ms), Plan::At(NOON_MS + 4 * DAY));
}

#[test]
fn start_within_lets_a_tick_be_late_and_no_later() {
    let more = r#", "isRecurring": true, "startWithin": "2h""#;
    for kind in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
        for (late_ms, runs) in [(2 * HOUR, 1), (2 * HOUR + 1, 0)] {
            let mut story = Story::new("0 0 12 * * *", kind, more);
            story.since_ms = NOON_MS + late_ms;
            assert_eq!(
                story.act(NOON_MS + late_ms).len(),
                runs,
                "{kind}, {late_ms}"
            );
            assert_eq!(story.skipped().len(), 1 - runs);
        }
    }
}

#[test]
fn tick_during_an_execution_runs_beside_it_or_waits_or_is_skipped() {
    let noon = "2024-01-01T12:00:00";
    for (overlap, during, later) in [
        ("allow", vec!["2024-01-01T12:01:00"], vec![]),
        ("forbid", vec![], vec!["2024-01-01T12:01:00"]),
        ("skip", vec![], vec![]),
    ] {
        let more = format!(r#", "isRecurring": true, "overlap": "{overlap}""#);
        let mut story = Story::new("0 * * * * *", "AT_MOST_ONCE", &more);
        let slot = story.claim(1, NOON_MS);
        assert_eq!(slot.to_string(), noon);
        assert_eq!(story.act(NOON_MS + MINUTE), during, "{overlap}");
        let (outcome, end_ms) = (Outcome::SUCCESS, NOON_MS + 90 * SECOND);
        assert!(story.put(1, end_ms, JobStep::Finish { slot, outcome }));
        assert_eq!(story.act(end_ms), later, "{overlap}");
        let skipped = if overlap == "skip" { 1 } else { 0 };
        assert_eq!(story.skipped(), vec![(1, Why::Overlap); skipped]);
        assert_eq!(story.act(NOON_MS + 2 * MINUTE).len(), 1, "{overlap}");
    }
}

#[test]
fn tick_that_waits_for_a_long_execution_is_not_late() {
    let more = r#", "isRecurring": true, "overlap": "forbid""#;
    for (late_ms, runs) in [(MINUTE, 1), (MINUTE + 1, 0)] {
        let mut story = Story::new("0 0 * * * *", "AT_MOST_ONCE", more);
        let slot = story.claim(1, NOON_MS);
        let end_ms = NOON_MS + HOUR + 10 * MINUTE;
        assert!(story.act(end_ms - SECOND).is_empty());
        let outcome = Outcome::SUCCESS;
        assert!(story.put(1, end_ms, JobStep::Finish { slot, outcome }));
        assert_eq!(story.act(end_ms + late_ms).len(), runs);
        assert_eq!(story.skipped().len(), 1 - runs);
    }
}

#[test]
fn ticks_that_a_long_execution_has_held_up_are_told_as_such() {
    let end_ms = NOON_MS + 5 * MINUTE + 40 * SECOND;
    for (more, runs, skipped) in [("", 1, 4), (r#", "startWithin": "30s""#, 0, 5)] {
        let more = format!(r#", "isRecurring": true{more}"#);
        let mut story = Story::new("0 * * * * *", "AT_LEAST_ONCE", &more);
        let slot = story.claim(1, NOON_MS);
        let outcome = Outcome::SUCCESS;
        assert!(story.put(1, end_ms, JobStep::Finish { slot, outcome }));
        assert_eq!(story.act(end_ms).len(), runs);
        assert_eq!(story.skipped(), [(skipped, Why::Overlap)]);
    }
}

#[test]
fn tick_during_a_run_that_somebody_asked_for_is_skipped() {
    let more = r#", "isRecurring": true, "overlap": "skip""#;
    let mut story = Story::new("0 * * * * *", "AT_MOST_ONCE", more);
    assert_eq!(story.act(NOON_MS).len(), 1);
    assert!(story.put(98, NOON_MS + 50 * SECOND, JobStep::RunNow));
    let slot = story.claim(1, NOON_MS + 50 * SECOND);
    let (outcome, end_ms) = (Outcome::SUCCESS, NOON_MS + 80 * SECOND);
    assert!(story.put(1, end_ms, JobStep::Finish { slot, outcome }));
    assert!(story.act(end_ms).is_empty());
    assert_eq!(story.skipped(), [(1, Why::Overlap)]);
}

#[test]
fn resume_goes_on_from_now_after_a_clock_was_ahead() {
    let mut story = Story::recurring("0 * * * * *", "AT_MOST_ONCE");
    for minute in 0..=10 {
        assert_eq!(story.act(NOON_MS + minute * MINUTE).len(), 1);
    }
    // The clock is set right. No tick runs twice, so nothing happens for ten minutes.
    assert_eq!(story.plan(NOON_MS), Plan::At(NOON_MS + 11 * MINUTE));
    let after = Tick::of_utc(NOON_MS).unwrap();
    assert!(story.put(98, NOON_MS, JobStep::ResumeFrom { after }));
    assert_eq!(story.plan(NOON_MS), Plan::At(NOON_MS + MINUTE));
    assert_eq!(story.act(NOON_MS + MINUTE), ["2024-01-01T12:01:00"]);
    // What ran by the wrong clock is still in the history.
    let all = job::past(&story.rows, group(), story.id, Version::new(u64::MAX)).unwrap();
    assert_eq!(all.len() + story.job().executions.len(), 12);
}

#[test]
fn an_attempt_that_failed_is_followed_by_the_next_and_a_running_one_is_looked_after() {
    let mut story = Story::recurring("0 0 12 * * *", "AT_LEAST_ONCE");
    let slot = story.claim(1, NOON_MS);
    assert_eq!(story.plan(NOON_MS + 2 * DAY), Plan::Look);
    assert!(story.put(1, NOON_MS, JobStep::Expire { slot }));
    assert_eq!(story.plan(NOON_MS), Plan::Claim(slot, 2));
    story.put(9, NOON_MS, JobStep::Pause);
    assert_eq!(story.plan(NOON_MS), Plan::Nothing);
}

#[test]
fn failure_that_would_come_again_is_not_retried() {
    let mut story = Story::recurring("0 0 12 * * *", "AT_LEAST_ONCE");
    let slot = story.claim(1, NOON_MS);
    let failure = Failure::Error("HTTP 404 Not Found".into());
    let retry = job::Retry::Never;
    let fail = JobStep::Fail {
        slot,
        failure,
        retry,
    };
    assert!(story.put(1, NOON_MS, fail));
    assert_eq!(story.plan(NOON_MS), Plan::At(NOON_MS + DAY));
    let job = story.job();
    assert_eq!(job.phase(&job.executions[0]), ExecutionPhase::Failed);
}

#[test]
fn worker_of_a_job_that_runs_once_is_looked_after() {
    let mut story = Story::new("0 0 12 * * *", "AT_MOST_ONCE", "");
    let slot = story.claim(1, NOON_MS);
    assert_eq!(story.plan(NOON_MS), Plan::Look);
    assert!(story.put(1, NOON_MS, JobStep::Abandon { slot }));
    assert_eq!(story.plan(NOON_MS), Plan::Nothing);
    // It was silent, and alive.
    let outcome = Outcome::SUCCESS;
    assert!(story.put(1, NOON_MS, JobStep::Finish { slot, outcome }));
    let job = story.job();
    assert_eq!(job.phase(&job.executions[0]), ExecutionPhase::Succeeded);
}
