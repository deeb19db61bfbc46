//! A worker's alerts for blocked jobs: a gauge, a log line and one notification.
//!
//! The cluster queues notifications only for executions that have ended, so these are sent
//! directly. Every worker observes every job, and only the one that owns the blocking run sends. If
//! it dies, the run is abandoned, which is reported, or retried by a worker that then sends.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::blocked::{self, WORKERS_FULL};
use super::delivery::{self, SEND_INTERVAL};
use super::failure_report::FailureReport;
use super::notifier::Notifier;
use super::schedule::Schedule;
use super::{Slot, Tick};
use crate::engine::state_machine::job::{ExecutionResult, JobRow, REPORT_INTERVAL_MS};

/// Ends a job's retries before its next notification can start, which bounds their number.
const RETRY_TIMEOUT: Duration = Duration::from_millis(REPORT_INTERVAL_MS);

pub(super) struct Watchdog {
    notifier: Arc<Notifier>,
    deliveries: JoinSet<()>,
    /// The earliest time for the next notification's first attempt.
    next_send: Instant,
    /// This worker's share of the gauge.
    blocked_jobs: usize,
}

/// What a worker remembers about the blockages of one job.
#[derive(Default)]
pub(super) struct Blockage {
    /// The first tick that this worker had no capacity for since the job last started.
    pub(super) full_since: Option<Tick>,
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
    /// Returns the alert for `slot`, unless it is handled or follows another within the quiet
    /// period.
    fn open_alert(&mut self, slot: Slot, now_ms: u64) -> Option<&mut Alert> {
        self.latest.take_if(|alert| {
            alert.slot != slot && now_ms.abs_diff(alert.at_ms) >= REPORT_INTERVAL_MS
        });
        let alert = self.latest.get_or_insert(Alert {
            slot,
            at_ms: now_ms,
            is_handled: false,
        });
        (alert.slot == slot && !alert.is_handled).then_some(alert)
    }
}

impl Watchdog {
    pub(super) fn new(notifier: Arc<Notifier>) -> Self {
        Self {
            notifier,
            deliveries: JoinSet::new(),
            next_send: Instant::now(),
            blocked_jobs: 0,
        }
    }

    /// Returns whether the job is blocked, and reports that if it is this worker's turn.
    pub(super) fn check(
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
        // If the job became blocked between two attempts, the owner of the next one reports it.
        let has_witness = run.end.as_ref().is_none_or(|end| {
            end.result != ExecutionResult::Expired && run.at_ms + end.duration_ms >= at_ms
        });
        if has_witness && let Some(alert) = blockage.open_alert(run.slot, now_ms) {
            let is_own = run.worker == self.notifier.client.identity;
            alert.is_handled = is_own || run.end.is_some();
            if is_own {
                self.report(job, run.slot, &blocked::describe_run(job, run));
            }
        }
        true
    }

    fn check_capacity(
        &mut self,
        job: &Arc<JobRow>,
        schedule: &Schedule,
        blockage: &mut Blockage,
        now_ms: u64,
    ) -> bool {
        let is_scheduled = !job.is_paused && !job.is_exhausted;
        let Some(tick) = blockage.full_since.filter(|_| is_scheduled) else {
            return false;
        };
        // Once a tick is recorded as missed, the cluster queues a notification with this reason.
        // A single waiting tick has no owner, so each full worker sends, with the same key.
        if tick > job.last_tick
            && blocked::is_overdue(schedule, tick, now_ms)
            && let Some(alert) = blockage.open_alert(Slot::Tick(tick), now_ms)
        {
            alert.is_handled = true;
            self.report(job, Slot::Tick(tick), WORKERS_FULL);
        }
        blocked::blocked_at_ms(job, schedule, tick).is_some_and(|at_ms| at_ms <= now_ms)
    }

    pub(super) fn set_blocked_jobs(&mut self, count: usize) {
        // Workers of other namespaces share the gauge.
        let gauge = &self.notifier.metrics().jobs_blocked;
        gauge.add(count.saturating_sub(self.blocked_jobs));
        gauge.sub(self.blocked_jobs.saturating_sub(count));
        self.blocked_jobs = count;
    }

    fn report(&mut self, job: &Arc<JobRow>, slot: Slot, reason: &str) {
        tracing::warn!(job = job.spec.name(), "Job {} is blocked: {reason}", job.id);
        let client = &self.notifier.client;
        let report = FailureReport::blocked(&client.namespace, job, slot, reason, &client.identity);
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
    for attempt in 1.. {
        if notifier.client.is_deleted(job.id).await {
            return;
        }
        let Ok(Some(action)) = notifier.destination(job.id).await else {
            return;
        };
        let Err(error) = notifier.send(&action, &report).await else {
            return;
        };
        let delay = delivery::backoff(attempt).max(error.retry_after);
        let is_retried = Instant::now() + delay < deadline;
        notifier.log_failure(&job, &error, is_retried);
        if !is_retried {
            return;
        }
        sleep(delay).await;
    }
}
