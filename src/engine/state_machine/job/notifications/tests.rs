//! The notification queue, driven by commands.

use std::collections::BTreeMap;

use super::*;
use crate::engine::state_machine::job::{
    self, BaseSpec, HttpCall, JobOptions, JobSpec, JobStep, SkipReason, SkippedTicks, Tick,
};
use crate::engine::state_machine::task::{Policy, history};
use crate::engine::state_machine::{self, Command, Op, level};

const NOW_MS: u64 = 1_704_067_200_000;
const COOLDOWN_MS: u64 = 1_000;

struct Namespace {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    version: u64,
    now_ms: u64,
    second: u8,
}

fn group() -> GroupId {
    GroupId::of_jobs("tests")
}

fn tick(second: u8) -> Tick {
    Tick::new(2024, 1, 1, 0, 0, second).unwrap()
}

fn id(number: u8) -> ClaimId {
    ClaimId([number; 16])
}

impl Namespace {
    fn at_level(level: u32) -> Self {
        let mut namespace = Self {
            rows: BTreeMap::new(),
            version: 0,
            now_ms: NOW_MS,
            second: 0,
        };
        namespace.raise(level);
        namespace
    }

    fn raise(&mut self, level: u32) {
        let (group, op) = (GroupId::NETWORK, Op::Level(level::Raise(level)));
        state_machine::apply(&mut self.rows, Version::ZERO, &Command { group, op }).unwrap();
    }

    fn new_id(&self) -> ClaimId {
        ClaimId(u128::from(self.version + 1).to_be_bytes())
    }

    fn apply(&mut self, job: JobId, id: ClaimId, step: JobStep) -> Option<JobRefusal> {
        self.version += 1;
        let command = JobCommand {
            job,
            id,
            by: "host".into(),
            read_version: Version::new(self.version - 1),
            at_ms: self.now_ms,
            step,
        };
        let reply = job::apply(
            &mut self.rows,
            group(),
            Version::new(self.version),
            &command,
        );
        reply.unwrap().refusal
    }

    fn create(&mut self, name: &str, url: &str) -> JobId {
        assert_eq!(
            self.apply(JobId::NONE, self.new_id(), creation(name, url)),
            None
        );
        JobId::from_version(Version::new(self.version))
    }

    fn fail(&mut self, job: JobId) -> Slot {
        self.second = self.second % 59 + 1;
        let (claim, slot) = (self.new_id(), Slot::Tick(tick(self.second)));
        let outcome = Outcome::failed("HTTP 500");
        for step in [
            JobStep::Claim { slot, attempt: 1 },
            JobStep::Finish { slot, outcome },
        ] {
            assert_eq!(self.apply(job, claim, step), None);
        }
        slot
    }

    fn miss(&mut self, job: JobId) {
        self.second += 1;
        let skip = JobStep::Skip(SkippedTicks {
            first: tick(self.second),
            last: tick(self.second),
            ticks: 1,
            reason: SkipReason::Overlap,
        });
        assert_eq!(self.apply(job, self.new_id(), skip), None);
    }

    fn queue(&self) -> Vec<NotificationRow> {
        let (mut from, to) = (Some(*JobId::ALL.start()), *JobId::ALL.end());
        let mut queue = Vec::new();
        while let Some(first) = from {
            let (page, next) = notifications(&self.rows, group(), first, to).unwrap();
            queue.extend(page.into_iter().map(|queued| queued.row));
            from = next;
        }
        queue
    }

    fn step(&mut self, row: &NotificationRow, claim: u8, step: NotifyStep) -> Option<JobRefusal> {
        let notify = NotifyCommand {
            kind: row.kind,
            queued_version: row.queued_version,
            step,
        };
        self.apply(row.job, id(claim), JobStep::Notify(notify))
    }

    fn claim(&mut self, row: &NotificationRow, claim: u8, attempt: u32) -> bool {
        self.step(row, claim, NotifyStep::Claim { attempt })
            .is_none()
    }

    fn settle(&mut self, row: &NotificationRow, claim: u8, result: DeliveryResult) {
        let cooldown_ms = COOLDOWN_MS;
        let refusal = self.step(
            row,
            claim,
            NotifyStep::Settle {
                result,
                cooldown_ms,
            },
        );
        assert_eq!(refusal, None);
    }

    fn deliver(&mut self, row: &NotificationRow) {
        assert!(self.claim(row, 99, row.attempts + 1));
        self.settle(row, 99, DeliveryResult::Delivered);
        self.now_ms += COOLDOWN_MS;
    }
}

fn creation(name: &str, url: &str) -> JobStep {
    let base = BaseSpec {
        schedule: "* * * * * *".into(),
        zone: "UTC".into(),
        after: tick(0),
        policy: Policy::AtMostOnce,
        is_recurring: true,
        timeout_ms: 30_000,
        description: String::new(),
        action: Action::Command(vec!["true".into()]),
    };
    let more = JobOptions {
        name: name.into(),
        ..JobOptions::default()
    };
    let webhook = Action::Call(HttpCall {
        method: "POST".into(),
        url: url.into(),
        headers: Vec::new(),
        body: String::new(),
    });
    JobStep::CreateWith(
        JobSpec {
            base,
            extension: more,
        }
        .into(),
        webhook.into(),
    )
}

/// Returns a namespace with one job that has failed, and its notification.
fn failed() -> (Namespace, NotificationRow) {
    let mut namespace = Namespace::at_level(QUEUE_LEVEL);
    let job = namespace.create("a", "http://chat/");
    namespace.fail(job);
    let row = namespace.queue().remove(0);
    (namespace, row)
}

fn retry(after_ms: u64) -> DeliveryResult {
    let error = "HTTP 503".into();
    DeliveryResult::Retry { error, after_ms }
}

#[test]
fn only_delivery_starts_quiet_period() {
    let (mut namespace, first) = failed();
    assert!(namespace.claim(&first, 1, 1));
    let error = "HTTP 500".into();
    namespace.settle(&first, 1, DeliveryResult::GiveUp { error });
    namespace.now_ms += COOLDOWN_MS;
    assert!(!namespace.claim(&first, 2, 2));

    let slot = namespace.fail(first.job);
    let second = namespace.queue().remove(0);
    assert_eq!(
        (second.slot, second.error.as_deref()),
        (slot, Some("HTTP 500"))
    );
    namespace.deliver(&second);
    namespace.fail(first.job);
    assert_eq!(namespace.queue(), []);
    namespace.now_ms += REPORT_INTERVAL_MS;
    namespace.fail(first.job);
    assert_eq!(namespace.queue().len(), 1);
}

#[test]
fn missed_tick_does_not_suppress_a_failure() {
    let mut namespace = Namespace::at_level(QUEUE_LEVEL);
    let job = namespace.create("a", "http://chat/");
    namespace.miss(job);
    namespace.deliver(&namespace.queue()[0]);
    namespace.miss(job);
    let slot = namespace.fail(job);
    namespace.fail(job);
    let queued: Vec<_> = namespace
        .queue()
        .iter()
        .map(|row| (row.kind, row.slot))
        .collect();
    assert_eq!(queued, [(FailureKind::Failed, slot)]);
}

#[test]
fn dead_workers_claim_expires_and_its_late_commands_are_ignored() {
    let (mut namespace, row) = failed();
    assert!(namespace.claim(&row, 1, 1));
    assert!(namespace.claim(&row, 1, 1), "the response was lost");
    namespace.now_ms += CLAIM_TIMEOUT_MS - 1;
    assert!(!namespace.claim(&row, 2, 2));
    namespace.now_ms += 1;
    assert!(namespace.claim(&row, 2, 2));

    let before = namespace.rows.clone();
    assert!(!namespace.claim(&row, 1, 1));
    namespace.settle(&row, 1, retry(0));
    let discard = NotifyStep::Discard { attempts: 1 };
    assert_eq!(namespace.step(&row, 1, discard), Some(JobRefusal::Changed));
    assert_eq!(namespace.rows, before);

    namespace.settle(&row, 2, retry(5_000));
    namespace.now_ms += 4_999;
    assert!(!namespace.claim(&row, 2, 2), "a late duplicate");
    assert!(!namespace.claim(&row, 3, 3), "the backoff");
    namespace.now_ms += 1;
    assert!(namespace.claim(&row, 3, 3));
}

#[test]
fn destination_gets_one_request_at_a_time_and_does_not_delay_others() {
    let (mut namespace, first) = failed();
    for (name, url) in [("b", "http://chat/"), ("c", "http://pager/")] {
        let job = namespace.create(name, url);
        namespace.fail(job);
    }
    let [_, same, other] = &namespace.queue()[..] else {
        panic!("three jobs have failed");
    };
    assert!(namespace.claim(&first, 1, 1));
    assert!(!namespace.claim(same, 2, 1));
    assert!(namespace.claim(other, 3, 1));
    namespace.settle(&first, 1, DeliveryResult::Delivered);
    namespace.now_ms += COOLDOWN_MS - 1;
    assert!(!namespace.claim(same, 2, 1));
    namespace.now_ms += 1;
    assert!(namespace.claim(same, 2, 1));
}

#[test]
fn old_release_worker_neither_duplicates_nor_loses_notification() {
    let claim_report = |namespace: &mut Namespace, row: &NotificationRow| {
        let step = JobStep::ClaimFailureReport { slot: row.slot };
        namespace.apply(row.job, id(7), step).is_none()
    };
    let (mut old_first, row) = failed();
    assert!(claim_report(&mut old_first, &row));
    assert!(!old_first.claim(&row, 1, 1));

    let (mut new_first, _) = failed();
    assert!(new_first.claim(&row, 1, 1));
    assert!(!claim_report(&mut new_first, &row));
    new_first.settle(&row, 1, DeliveryResult::Delivered);
    assert!(!claim_report(&mut new_first, &row));
}

#[test]
fn nothing_is_queued_below_level_3_and_the_failure_can_still_be_sent_directly() {
    let mut namespace = Namespace::at_level(2);
    let job = namespace.create("a", "http://chat/");
    let slot = namespace.fail(job);
    namespace.raise(QUEUE_LEVEL);
    assert_eq!(namespace.queue(), []);
    assert_eq!(
        namespace.apply(job, id(7), JobStep::ClaimFailureReport { slot }),
        None
    );
}

#[test]
fn pages_list_each_notification_once() {
    let (mut namespace, _) = failed();
    for number in 0..600 {
        let job = namespace.create(&format!("job-{number}"), "http://chat/");
        namespace.second = 0;
        namespace.miss(job);
        namespace.fail(job);
    }
    let queue = namespace.queue();
    assert_eq!(queue.len(), 1_201);
    assert!(queue.is_sorted_by(|a, b| (a.job, a.kind) < (b.job, b.kind)));
}

#[test]
fn deleted_job_leaves_only_its_name_in_the_history() {
    let mut namespace = Namespace::at_level(2);
    let job = namespace.create("backup", "http://chat/");
    namespace.raise(QUEUE_LEVEL);
    namespace.miss(job);
    namespace.deliver(&namespace.queue()[0]);
    namespace.fail(job);
    assert_eq!(namespace.apply(job, id(7), JobStep::Delete), None);
    let is_notification_row = |key: &Vec<u8>| [JOB_NOTIFICATION, JOB_QUIET].contains(&key[0]);
    assert!(!namespace.rows.keys().any(is_notification_row));
    let entries = history(&namespace.rows, group()).unwrap();
    let names: Vec<_> = entries.iter().map(|entry| &*entry.task).collect();
    assert_eq!(names, ["backup", "backup"]);
}

#[test]
fn only_the_next_attempt_can_be_claimed_after_the_backoff() {
    let (mut namespace, row) = failed();
    assert!(namespace.claim(&row, 1, 1));
    namespace.settle(&row, 1, retry(5_000));
    namespace.now_ms += 5_000;
    assert!(!namespace.claim(&row, 1, 1), "a late duplicate");
    assert!(!namespace.claim(&row, 3, 3));
    assert!(namespace.claim(&row, 2, 2));
}

#[test]
fn discarded_notification_is_removed_and_suppresses_no_later_one() {
    let (mut namespace, row) = failed();
    let discard = NotifyStep::Discard { attempts: 0 };
    assert_eq!(namespace.step(&row, 1, discard), None);
    assert_eq!(namespace.queue(), []);
    namespace.fail(row.job);
    assert_eq!(namespace.queue().len(), 1);
}

#[test]
fn old_release_worker_reports_a_later_failure_while_an_earlier_one_is_undelivered() {
    let (mut namespace, row) = failed();
    assert!(namespace.claim(&row, 1, 1));
    namespace.settle(&row, 1, retry(5_000));
    let slot = namespace.fail(row.job);
    let report = JobStep::ClaimFailureReport { slot };
    assert_eq!(namespace.apply(row.job, id(7), report), None);
}
