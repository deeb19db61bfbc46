//! Sends failure notifications to the `onFailure` of the job, of its namespace or of this worker.
//!
//! The state machine queues them, and `dispatcher.rs` drains the queue.

use std::future::ready;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::engine::protocol::NotificationPage;
use crate::engine::state_machine::job::{Action, FailureKind, JobRow, JobStep};
use crate::id::Version;
use crate::job::action::call::ActionRunner;
use crate::job::client::{JobsClient, retry_while_offline};
use crate::job::delivery::{self, DeliveryError};
use crate::job::failure_report::{FailureReport, Incident};
use crate::job::{JobId, JobsError};
use crate::metrics::NodeMetrics;

/// How long a direct notification is retried. A graceful shutdown waits for it.
const DIRECT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The notification state that the tasks of one worker share.
pub(crate) struct Notifier {
    pub(crate) client: JobsClient,
    runner: ActionRunner,
    /// Signaled when the namespace changes, because a notification may have been queued.
    pub(crate) changed: Notify,
}

impl Notifier {
    pub(crate) fn new(client: JobsClient, runner: ActionRunner) -> Self {
        Self {
            client,
            runner,
            changed: Notify::new(),
        }
    }

    /// Returns whether this worker has a URL for jobs and namespaces without `onFailure`.
    pub(crate) fn has_fallback(&self) -> bool {
        self.runner.fallback().is_some()
    }

    /// Lists the queue.
    pub(crate) async fn queue(&self) -> Result<NotificationPage, JobsError> {
        self.client.notifications(JobId::ALL).await
    }

    /// Returns the current destination for a job's notifications.
    pub(crate) async fn destination(&self, job: JobId) -> Result<Option<Action>, JobsError> {
        let details = retry_while_offline(|| self.client.details(job)).await?;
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
        &self.client.network().client().metrics
    }

    /// Notifies of a failure that the cluster has not queued, and retries only in memory.
    pub(crate) async fn notify_directly(&self, job: &JobRow, incident: &Incident) {
        let Ok(Some(action)) = self.destination(job.id).await else {
            return;
        };
        if self.is_queued(job.id, incident.kind).await || !self.claim(job.id, incident).await {
            return;
        }

        let report = FailureReport::new(&self.client.namespace, job, incident);
        let deadline = Instant::now() + DIRECT_RETRY_TIMEOUT;
        self.send_until(deadline, job, &report, || ready(Some(action.clone())))
            .await;
    }

    /// Sends a report that the cluster has not queued, and retries until `deadline`. Each attempt
    /// goes to what `destination` returns, and `None` ends the attempts.
    pub(crate) async fn send_until<F: Future<Output = Option<Action>>>(
        &self,
        deadline: Instant,
        job: &JobRow,
        report: &FailureReport,
        destination: impl Fn() -> F,
    ) {
        for attempt in 1.. {
            let Some(action) = destination().await else {
                return;
            };
            let Err(error) = self.send(&action, report).await else {
                return;
            };

            let delay = delivery::backoff(attempt).max(error.retry_after);
            let is_retried = Instant::now() + delay < deadline;
            self.log_failure(job, &error, is_retried);
            if !is_retried {
                return;
            }

            sleep(delay).await;
        }
    }

    /// Returns whether the cluster's queue already covers this kind of failure of the job.
    async fn is_queued(&self, job: JobId, kind: FailureKind) -> bool {
        let queue = retry_while_offline(|| self.client.notifications(job..=job)).await;
        queue.is_ok_and(|page| page.queued.iter().any(|entry| entry.row.kind == kind))
    }

    /// Returns whether this worker wins the right to send the notification. It does not within the
    /// job's quiet period.
    async fn claim(&self, job: JobId, incident: &Incident) -> bool {
        let id = self.client.new_claim_id();
        let slot = incident.slot;
        let step = JobStep::ClaimFailureReport { slot };
        let command = self.client.command(job, id, Version::ZERO, step);

        let reply = retry_while_offline(|| self.client.commit(command.clone())).await;
        reply.is_ok_and(|reply| reply.refusal.is_none())
    }
}
