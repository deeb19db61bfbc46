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

use super::call::Caller;
use super::delivery::{self, DeliveryError};
use super::failure_report::{FailureReport, Incident};
use super::leader::{JobsLeader, until_known};
use super::{JobId, JobsError};
use crate::engine::client::NoAnswer;
use crate::engine::protocol::NotificationPage;
use crate::engine::state_machine::job::{
    Action, FailureKind, JobRefusal, JobRow, JobStep, TOLD_PAUSE_MS, failure_of,
};
use crate::id::Version;
use crate::metrics::Counts;
use crate::sync::lock;

const QUIET_PERIOD: Duration = Duration::from_millis(TOLD_PAUSE_MS);

/// How long a direct notification is retried. A graceful shutdown waits for it.
const DIRECT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// What the tasks of one worker share to send notifications.
pub(super) struct Notifier {
    pub(super) leader: JobsLeader,
    caller: Caller,
    /// Signaled when the namespace changes, because a notification may have been queued.
    pub(super) changed: Notify,
    has_queue: AtomicBool,
    /// The direct notifications of the last quiet period that the cluster has not recorded.
    sent: Mutex<BTreeMap<(JobId, FailureKind), Instant>>,
    #[cfg(test)]
    pub(super) ignores_queue: bool,
}

impl Notifier {
    pub(super) fn new(leader: JobsLeader, caller: Caller) -> Self {
        Self {
            leader,
            caller,
            changed: Notify::new(),
            has_queue: AtomicBool::new(false),
            sent: Mutex::default(),
            #[cfg(test)]
            ignores_queue: false,
        }
    }

    /// Returns whether every failure from now on is known to be queued.
    pub(super) fn has_queue(&self) -> bool {
        self.has_queue.load(Ordering::Relaxed)
    }

    /// Returns whether this worker has a URL for jobs and namespaces without `onFailure`.
    pub(super) fn has_fallback(&self) -> bool {
        self.caller.fallback().is_some()
    }

    /// Lists the queue, or returns `None` if the cluster has none yet.
    pub(super) async fn queue(&self) -> Result<Option<NotificationPage>, NoAnswer> {
        let queue = self.leader.notifications(JobId::ALL).await?;
        self.has_queue.fetch_or(queue.is_some(), Ordering::Relaxed);
        Ok(queue)
    }

    /// Returns where the notifications of a job go now.
    pub(super) async fn destination(&self, job: JobId) -> Result<Option<Action>, JobsError> {
        let more = until_known(|| async { Ok(self.leader.more(job).await?) }).await?;
        let configured = more.on_failure.or(more.of_all);
        Ok(configured.or_else(|| self.caller.fallback()))
    }

    /// Makes one attempt.
    pub(super) async fn send(
        &self,
        action: &Action,
        job: &JobRow,
        incident: &Incident,
    ) -> Result<(), DeliveryError> {
        let report = FailureReport::new(&self.leader.namespace, job, incident);
        self.caller.notify(action, &report).await?;
        self.counts().job_notifications_delivered.one();
        Ok(())
    }

    /// Logs and counts an attempt that failed.
    pub(super) fn log_failure(&self, job: &JobRow, error: &DeliveryError, is_retried: bool) {
        let (id, name) = (job.id, job.spec.name());
        if is_retried {
            self.counts().job_notifications_retried.one();
            tracing::warn!(job = name, %error, "notification failed for job {id}, to be retried");
        } else {
            self.counts().job_notifications_failed.one();
            tracing::error!(job = name, %error, "notification failed for job {id}, given up");
        }
    }

    fn counts(&self) -> &Counts {
        &self.leader.hold.network().client().counts
    }

    /// Notifies of a failure that may have been recorded below feature level 3.
    pub(super) async fn notify_directly(&self, job: &JobRow, incident: &Incident) {
        let Ok(Some(action)) = self.destination(job.id).await else {
            return;
        };
        if self.is_queued(job.id, incident.kind).await || !self.claim(job.id, incident).await {
            return;
        }
        let deadline = Instant::now() + DIRECT_RETRY_TIMEOUT;
        for attempt in 1.. {
            let Err(error) = self.send(&action, job, incident).await else {
                return;
            };
            let pause = delivery::backoff(attempt).max(error.retry_after());
            let is_retried = error.is_safe_to_retry() && Instant::now() + pause < deadline;
            self.log_failure(job, &error, is_retried);
            if !is_retried {
                break;
            }
            sleep(pause).await;
        }
        lock(&self.sent).remove(&(job.id, incident.kind));
    }

    async fn is_queued(&self, job: JobId, kind: FailureKind) -> bool {
        #[cfg(test)]
        if self.ignores_queue {
            return false;
        }
        let queue = until_known(|| async { Ok(self.leader.notifications(job..=job).await?) }).await;
        // `TellFailure` respects the queue's quiet period, but a missed tick does not use that step.
        let has_it = |page: NotificationPage| page.queued.iter().any(|one| one.row.kind == kind);
        queue
            .ok()
            .flatten()
            .is_some_and(|page| kind == FailureKind::Missed || has_it(page))
    }

    /// Returns whether this worker sends the notification, and no other one.
    async fn claim(&self, job: JobId, incident: &Incident) -> bool {
        // Level 2 has one quiet period for each job, which a missed tick must not start.
        if incident.kind != FailureKind::Missed && !self.leader.has_old_voters() {
            let id = self.leader.new_claim_id();
            let slot = incident.slot;
            let step = JobStep::TellFailure { slot };
            let command = self.leader.command(job, id, Version::ZERO, step);
            let commit = || async { Ok(self.leader.commit(command.clone()).await?) };
            match until_known(commit).await.map(|reply| reply.refused) {
                Ok(Some(JobRefusal::NotFinalized)) => {}
                refused => return refused == Ok(None),
            }
        }
        // All workers learn of an abandoned execution, whereas the other kinds have one witness.
        if incident.kind == FailureKind::Abandoned {
            return false;
        }
        let mut sent = lock(&self.sent);
        sent.retain(|_, at| at.elapsed() < QUIET_PERIOD);
        let is_first = !sent.contains_key(&(job, incident.kind));
        sent.entry((job, incident.kind))
            .or_insert_with(Instant::now);
        is_first
    }
}

/// Returns the executions that have failed since a version and a time because their worker died.
pub(super) fn abandoned(job: &JobRow, seen: Version, since_ms: u64) -> Vec<Incident> {
    let incidents = job.executions.iter().filter_map(|execution| {
        let end = execution.end.as_ref()?;
        let (kind, reason) = failure_of(job, execution)?;
        let ended_ms = execution.at_ms.saturating_add(end.took_ms);
        let is_new = end.version > seen && ended_ms > since_ms;
        (kind == FailureKind::Abandoned && is_new).then(|| Incident {
            kind,
            slot: execution.slot,
            reason,
            worker: execution.worker.clone(),
        })
    });
    incidents.collect()
}
