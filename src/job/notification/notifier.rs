//! Sends failure notifications to the `onFailure` of the job, of its namespace or of this worker.
//!
//! From feature level 3, the state machine queues them and `dispatcher.rs` drains the queue. Below
//! that level, the worker that sees a failure notifies directly, and retries only in memory.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::engine::node_state::RequestError;
use crate::engine::protocol::NotificationPage;
use crate::engine::state_machine::job::{
    Action, FailureKind, JobRefusal, JobRow, JobStep, REPORT_INTERVAL_MS, failure_of,
};
use crate::id::Version;
use crate::job::action::call::ActionRunner;
use crate::job::client::{JobsClient, retry_while_offline};
use crate::job::delivery::{self, DeliveryError};
use crate::job::failure_report::{FailureReport, Incident};
use crate::job::{JobId, JobsError};
use crate::metrics::NodeMetrics;
use crate::sync::lock;

/// The minimum time between two notifications of the same kind for one job.
const QUIET_PERIOD: Duration = Duration::from_millis(REPORT_INTERVAL_MS);

/// How long a direct notification is retried. A graceful shutdown waits for it.
const DIRECT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The notification state that the tasks of one worker share.
pub(crate) struct Notifier {
    pub(crate) client: JobsClient,
    runner: ActionRunner,
    /// Signaled when the namespace changes, because a notification may have been queued.
    pub(crate) changed: Notify,
    /// Whether a listing has shown that the cluster has a notification queue.
    has_queue: AtomicBool,
    /// When each direct notification of the current quiet period was sent. It holds only those that
    /// the cluster did not record.
    sent_at: Mutex<BTreeMap<(JobId, FailureKind), Instant>>,
    #[cfg(test)]
    pub(crate) ignores_queue: bool,
}

impl Notifier {
    pub(crate) fn new(client: JobsClient, runner: ActionRunner) -> Self {
        Self {
            client,
            runner,
            changed: Notify::new(),
            has_queue: AtomicBool::new(false),
            sent_at: Mutex::default(),
            #[cfg(test)]
            ignores_queue: false,
        }
    }

    /// Returns whether every failure from now on is known to be queued.
    pub(crate) fn has_queue(&self) -> bool {
        self.has_queue.load(Ordering::Relaxed)
    }

    /// Returns whether this worker has a URL for jobs and namespaces without `onFailure`.
    pub(crate) fn has_fallback(&self) -> bool {
        self.runner.fallback().is_some()
    }

    /// Lists the queue, or returns `None` if the cluster has none yet.
    pub(crate) async fn queue(&self) -> Result<Option<NotificationPage>, RequestError> {
        let queue = self.client.notifications(JobId::ALL).await?;
        self.has_queue.fetch_or(queue.is_some(), Ordering::Relaxed);
        Ok(queue)
    }

    /// Returns the current destination for a job's notifications.
    pub(crate) async fn destination(&self, job: JobId) -> Result<Option<Action>, JobsError> {
        let details = retry_while_offline(|| async { Ok(self.client.details(job).await?) }).await?;
        let configured = details.on_failure.or(details.default_on_failure);
        Ok(configured.or_else(|| self.runner.fallback()))
    }

    /// Makes one delivery attempt.
    pub(crate) async fn send(
        &self,
        action: &Action,
        report: &FailureReport,
    ) -> Result<(), DeliveryError> {
        self.runner.notify(action, report).await?;
        self.metrics().job_notifications_delivered.increment();
        Ok(())
    }

    /// Logs and counts an attempt that failed.
    pub(crate) fn log_failure(&self, job: &JobRow, error: &DeliveryError, is_retried: bool) {
        let id = job.id;
        let name = job.spec.name();
        if is_retried {
            self.metrics().job_notifications_retried.increment();
            tracing::warn!(job = name, %error, "notification failed for job {id}, to be retried");
        } else {
            self.metrics().job_notifications_failed.increment();
            tracing::error!(job = name, %error, "notification failed for job {id}, given up");
        }
    }

    pub(crate) fn metrics(&self) -> &NodeMetrics {
        &self.client.subscription.network().client().metrics
    }

    /// Notifies of a failure that may have been recorded below feature level 3.
    pub(crate) async fn notify_directly(&self, job: &JobRow, incident: &Incident) {
        let Ok(Some(action)) = self.destination(job.id).await else {
            return;
        };
        if self.is_queued(job.id, incident.kind).await || !self.claim(job.id, incident).await {
            return;
        }

        let report = FailureReport::new(&self.client.namespace, job, incident);
        let deadline = Instant::now() + DIRECT_RETRY_TIMEOUT;
        for attempt in 1.. {
            let Err(error) = self.send(&action, &report).await else {
                return;
            };

            let delay = delivery::backoff(attempt).max(error.retry_after);
            let is_retried = Instant::now() + delay < deadline;
            self.log_failure(job, &error, is_retried);
            if !is_retried {
                break;
            }

            sleep(delay).await;
        }

        // The notification was not delivered, so it must not start a local quiet period.
        lock(&self.sent_at).remove(&(job.id, incident.kind));
    }

    /// Returns whether the cluster's queue already covers this kind of failure of the job.
    async fn is_queued(&self, job: JobId, kind: FailureKind) -> bool {
        #[cfg(test)]
        if self.ignores_queue {
            return false;
        }

        let queue =
            retry_while_offline(|| async { Ok(self.client.notifications(job..=job).await?) }).await;
        let Ok(Some(page)) = queue else {
            return false;
        };

        // A failure that is not in the queue may fall within the queue's quiet period. The step
        // `ClaimFailureReport` checks that later, but a missed tick does not use that step, so it
        // counts as covered whenever the cluster has a queue.
        kind == FailureKind::Missed || page.queued.iter().any(|entry| entry.row.kind == kind)
    }

    /// Returns whether this worker wins the right to send the notification.
    async fn claim(&self, job: JobId, incident: &Incident) -> bool {
        // Only the worker that ran a stopped execution sees the stop, so it has no competitor.
        if incident.is_stop() {
            return true;
        }

        // Let the cluster choose the sender. Feature level 2 has only one quiet period for each
        // job, which a missed tick must not start.
        if incident.kind != FailureKind::Missed && !self.client.has_level_1_voters() {
            let id = self.client.new_claim_id();
            let slot = incident.slot;
            let step = JobStep::ClaimFailureReport { slot };
            let command = self.client.command(job, id, Version::ZERO, step);
            let commit = || async { Ok(self.client.commit(command.clone()).await?) };
            match retry_while_offline(commit).await.map(|reply| reply.refusal) {
                Ok(Some(JobRefusal::NotFinalized)) => {}
                result => return result == Ok(None),
            }
        }

        // The cluster cannot arbitrate, so deduplicate locally. That works for a failure that only
        // one worker sees, but every worker sees an abandoned execution and would report it.
        if incident.kind == FailureKind::Abandoned {
            return false;
        }

        let mut sent_at = lock(&self.sent_at);
        sent_at.retain(|_, at| at.elapsed() < QUIET_PERIOD);
        let key = (job, incident.kind);
        let is_first = !sent_at.contains_key(&key);
        sent_at.entry(key).or_insert_with(Instant::now);
        is_first
    }
}

/// Returns the failures of this kind that were recorded after version `after` and time `since_ms`.
pub(crate) fn incidents(
    job: &JobRow,
    wanted: FailureKind,
    after: Version,
    since_ms: u64,
) -> Vec<Incident> {
    let incidents = job.executions.iter().filter_map(|execution| {
        let end = execution.end.as_ref()?;
        let (kind, reason) = failure_of(job, execution)?;

        let ended_ms = execution.at_ms.saturating_add(end.duration_ms);
        let is_new = end.version > after && ended_ms > since_ms;
        if kind != wanted || !is_new {
            return None;
        }

        Some(Incident {
            kind,
            slot: execution.slot,
            reason,
            worker: execution.worker.clone(),
        })
    });
    incidents.collect()
}
