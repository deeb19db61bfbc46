//! A worker's alerts for blocked jobs: a gauge, a log line and one notification.
//!
//! The cluster queues notifications only for executions that have ended, so these are sent
//! directly. Every worker observes every job, but only the owner of the blocking run sends the
//! notification. If that worker dies, the run is either abandoned, which is reported as a failure,
//! or retried by another worker, which then sends the notification.
//!
//! A job that is blocked because every worker is full has no such owner. Its first missed tick is
//! reported instead, and if no tick is missed within the hour, each worker sends the notification,
//! all with the same idempotency key.
//!
//! A worker that restarts can send one notification for the run that it had when it was killed,
//! although that run has ended.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::notifier::Notifier;
use crate::engine::state_machine::job::{ExecutionResult, JobRow, REPORT_INTERVAL_MS};
use crate::job::blocked::{self, WORKERS_FULL};
use crate::job::delivery::SEND_INTERVAL;
use crate::job::failure_report::FailureReport;
use crate::job::schedule::Schedule;
use crate::job::{Slot, Tick};

/// How long a notification is retried. Its retries end before the job's next notification can
/// start, which bounds the number of deliveries in progress.
const RETRY_TIMEOUT: Duration = Duration::from_millis(REPORT_INTERVAL_MS);

pub(crate) struct Watchdog {
    notifier: Arc<Notifier>,
    deliveries: JoinSet<()>,
    /// The earliest time for the next notification's first attempt.
    next_send: Instant,
    /// This worker's share of the gauge.
    blocked_jobs: usize,
}

/// What a worker remembers about the blockages of one job.
#[derive(Default)]
pub(crate) struct Blockage {
    /// The first tick that this worker had no capacity for since the job last started.
    pub(crate) full_since: Option<Tick>,
    /// The most recent alert for this job.
    latest: Option<Alert>,
}

struct Alert {
    /// The blocking run, or the tick that waits for capacity.
    slot: Slot,
    at_ms: u64,
    /// Whether this worker or another has taken on the notification.
    is_handled: bool,
}

impl Blockage {
    /// Returns the alert for `slot`, unless it has been handled or an alert for another slot is
    /// still within its quiet period.
    fn open_alert(&mut self, slot: Slot, now_ms: u64) -> Option<&mut Alert> {
        let is_outdated = |alert: &mut Alert| {
            alert.slot != slot && now_ms.abs_diff(alert.at_ms) >= REPORT_INTERVAL_MS
        };
        self.latest.take_if(is_outdated);

        let alert = self.latest.get_or_insert(Alert {
            slot,
            at_ms: now_ms,
            is_handled: false,
        });
        (alert.slot == slot && !alert.is_handled).then_some(alert)
    }
}

impl Watchdog {
    pub(crate) fn new(notifier: Arc<Notifier>) -> Self {
        Self {
            notifier,
            deliveries: JoinSet::new(),
            next_send: Instant::now(),
            blocked_jobs: 0,
        }
    }

    /// Returns whether the job is blocked, and reports that if it is this worker's turn.
    pub(crate) fn check(
        &mut self,
        job: &Arc<JobRow>,
        schedule: &Schedule,
        blockage: &mut Blockage,
        now_ms: u64,
    ) -> bool {
        let Some((run, at_ms)) = blocked::blocking_run(job, schedule, now_ms) else {
            return self.check_capacity(job, schedule, blockage, now_ms);
        };
        if now_ms < at_ms {
            return false;
        }

        // The owner of an attempt reports the blockage if the attempt is still running, or was
        // running when the job became blocked and did not expire. If the job became blocked between
        // two attempts, the owner of the next one reports it.
        let has_reporter = run.end.as_ref().is_none_or(|end| {
            end.result != ExecutionResult::Expired && run.at_ms + end.duration_ms >= at_ms
        });
        if has_reporter && let Some(alert) = blockage.open_alert(run.slot, now_ms) {
            // While another worker's attempt is running, the alert stays open, because that worker
            // may die and this one may take over the retry.
            let is_own = run.worker == self.notifier.client.identity;
            alert.is_handled = is_own || run.end.is_some();
            if is_own {
                self.report(job, run.slot, &blocked::describe_run(job, run));
            }
        }

        true
    }

    /// Returns whether the job is blocked because this worker has no capacity for its ticks, and
    /// reports a tick that is overdue.
    fn check_capacity(
        &mut self,
        job: &Arc<JobRow>,
        schedule: &Schedule,
        blockage: &mut Blockage,
        now_ms: u64,
    ) -> bool {
        if job.is_paused || job.is_exhausted {
            return false;
        }
        let Some(tick) = blockage.full_since else {
            return false;
        };

        // If the tick has been recorded as missed, the cluster has queued a notification with this
        // reason. A tick that is still waiting has no owner, so every full worker reports it, with
        // the same idempotency key.
        let is_waiting = tick > job.last_tick;
        if is_waiting
            && blocked::is_overdue(schedule, tick, now_ms)
            && let Some(alert) = blockage.open_alert(Slot::Tick(tick), now_ms)
        {
            alert.is_handled = true;
            self.report(job, Slot::Tick(tick), WORKERS_FULL);
        }

        blocked::blocked_at_ms(job, schedule, tick).is_some_and(|at_ms| at_ms <= now_ms)
    }

    pub(crate) fn set_blocked_jobs(&mut self, count: usize) {
        // Workers of other namespaces share the gauge, so apply only the difference.
        let gauge = &self.notifier.metrics().jobs_blocked;
        gauge.add(count.saturating_sub(self.blocked_jobs));
        gauge.sub(self.blocked_jobs.saturating_sub(count));
        self.blocked_jobs = count;
    }

    fn report(&mut self, job: &Arc<JobRow>, slot: Slot, reason: &str) {
        tracing::warn!(job = job.spec.name(), "Job {} is blocked: {reason}", job.id);

        let client = &self.notifier.client;
        let report = FailureReport::with_status(
            "blocked",
            &client.namespace,
            job,
            slot,
            reason,
            &client.identity,
        );

        let send_at = self.next_send.max(Instant::now());
        self.next_send = send_at + SEND_INTERVAL;

        while self.deliveries.try_join_next().is_some() {}
        let delivery = deliver(self.notifier.clone(), job.clone(), report, send_at);
        self.deliveries.spawn(delivery);
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.set_blocked_jobs(0);
    }
}

async fn deliver(notifier: Arc<Notifier>, job: Arc<JobRow>, report: FailureReport, at: Instant) {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    sleep_until(at).await;

    let destination = || async {
        if notifier.client.is_deleted(job.id).await {
            return None;
        }
        notifier.destination(job.id).await.ok()?
    };
    notifier
        .send_until(deadline, &job, &report, destination)
        .await;
}
