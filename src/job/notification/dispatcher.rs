//! Drains the queue of failure notifications, with one task for each destination.
//!
//! Every worker runs a dispatcher. The claims in `state_machine/job/notifications.rs` decide which
//! one sends, so the queue and the rate limit survive the death of any worker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::notifier::Notifier;
use crate::engine::protocol::{JobsQuery, NotificationPage};
use crate::engine::state_machine::job::{
    Action, DeliveryResult, DestinationId, ERROR_BYTES_MAX, JobRow, JobStep, NotificationRow,
    NotifyCommand, NotifyStep, QueuedNotification, failure_of,
};
use crate::engine::state_machine::task::ClaimId;
use crate::id::Version;
use crate::job::JobsError;
use crate::job::client::{StepResponse, retry_while_offline};
use crate::job::delivery::{self, DeliveryError, SEND_INTERVAL};
use crate::job::failure_report::{FailureReport, Incident};
use crate::node::drain::Activity;

/// The delay between two listings of the queue. It grows with the queue to limit the load on the
/// leader.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
const LIST_INTERVAL_PER_ROW: Duration = Duration::from_millis(5);

/// How often a busy destination is checked, because its claim usually ends long before its timeout.
const BUSY_INTERVAL: Duration = Duration::from_secs(5);

/// How long a stopping worker waits for the leader before it leaves the queue to other workers.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The most destinations that one worker sends to concurrently.
const SENDERS_MAX: usize = 256;

/// How long a notification is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// How long an undelivered notification stays visible to operators.
const UNDELIVERED_TTL: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// How long a notification without a destination waits for a worker that has `--on-failure`.
const NO_DESTINATION_TTL: Duration = Duration::from_secs(10 * 60);

/// Sends notifications until `stop` is canceled, and then one more to each idle destination.
pub(crate) async fn run_dispatcher(notifier: Arc<Notifier>, stop: CancellationToken) {
    let network = notifier.client.network().clone();
    let state = network.state_cell();
    let mut dispatcher = Dispatcher {
        notifier,
        stop: stop.clone(),
        senders: JoinSet::new(),
        active: BTreeMap::new(),
    };

    // After the grace period, notifications are left to other workers, because the shutdown would
    // cut off a slow one.
    tokio::select! {
        biased;
        _ = state.wait_until(|current| current.has_grace_ended()) => {}
        _ = stop.run_until_cancelled(dispatcher.run()) => {}
    }

    // The executions that ended last may have queued notifications since the previous listing.
    if !state.get().has_grace_ended()
        && let Ok(Ok(queue)) = timeout(STOP_TIMEOUT, dispatcher.notifier.queue()).await
    {
        dispatcher.start_due(queue);
    }
    while dispatcher.senders.join_next().await.is_some() {}
}

struct Dispatcher {
    notifier: Arc<Notifier>,
    stop: CancellationToken,
    senders: JoinSet<()>,
    /// The sender of each destination that has one.
    active: BTreeMap<DestinationId, AbortHandle>,
}

impl Dispatcher {
    async fn run(&mut self) {
        loop {
            let (rows, next_due) = match self.notifier.queue().await {
                Ok(queue) => (queue.queued.len(), self.start_due(queue)),
                Err(_) => (0, Duration::ZERO),
            };

            // Always wait for the interval, and then until there may be something new to send.
            let interval = LIST_INTERVAL + LIST_INTERVAL_PER_ROW * rows as u32;
            sleep(interval).await;
            tokio::select! {
                () = self.notifier.changed.notified() => {}
                () = sleep(next_due.saturating_sub(interval)) => {}
                Some(_) = self.senders.join_next() => {}
            }
            while self.senders.try_join_next().is_some() {}
        }
    }

    /// Starts a sender for each idle destination with work, and returns the time until more work is
    /// due.
    fn start_due(&mut self, mut queue: NotificationPage) -> Duration {
        self.active.retain(|_, sender| !sender.is_finished());
        queue.queued.sort_by_key(|entry| entry.row.queued_version);

        let mut due = BTreeMap::<DestinationId, Vec<DueNotification>>::new();
        let mut next_due = Duration::MAX;
        for QueuedNotification { row, destination } in queue.queued {
            let age = Duration::from_millis(queue.now_ms.abs_diff(row.queued_at_ms));
            let has_destination = destination.is_some() || self.notifier.has_fallback();

            // A notification cannot be sent if it has no destination or the workers have given up
            // on it. It then stays queued until its TTL ends, and is discarded.
            let retry = if has_destination { row.retry } else { None };
            let wait = match retry {
                Some(retry) => Duration::from_millis(retry.remaining_ms(queue.now_ms)),
                None if row.attempts == 0 => NO_DESTINATION_TTL.saturating_sub(age),
                None => UNDELIVERED_TTL.saturating_sub(age),
            };
            if !wait.is_zero() {
                next_due = next_due.min(wait);
                continue;
            }

            due.entry(destination).or_default().push(DueNotification {
                row,
                is_expired: retry.is_none(),
                retry_until: Instant::now() + RETRY_TIMEOUT.saturating_sub(age),
            });
        }

        for (destination, notifications) in due {
            if self.active.len() < SENDERS_MAX && !self.active.contains_key(&destination) {
                let sender = DestinationSender {
                    notifier: self.notifier.clone(),
                    stop: self.stop.clone(),
                };
                let handle = self.senders.spawn(sender.run(notifications));
                self.active.insert(destination, handle);
            }
        }

        next_due
    }
}

struct DueNotification {
    row: NotificationRow,
    /// Whether to discard the notification instead of sending it.
    is_expired: bool,
    retry_until: Instant,
}

enum NotificationClaim {
    Won(ClaimId, Action, Arc<JobRow>),
    /// The destination is busy for at most this long.
    Busy(Duration),
    /// Another worker has handled the notification, or it no longer has a destination.
    Gone,
}

/// Sends the notifications of one destination, oldest first.
struct DestinationSender {
    notifier: Arc<Notifier>,
    stop: CancellationToken,
}

impl DestinationSender {
    async fn run(self, notifications: Vec<DueNotification>) {
        for due in notifications {
            let claim = tokio::select! {
                claim = self.claim(&due) => claim,
                () = self.wait_for_stop_timeout() => return,
            };
            let (delay, is_busy) = match claim {
                Ok(NotificationClaim::Won(id, action, job)) => {
                    let drain = self.notifier.client.network().drain();
                    let _sending = drain.track_until_grace_ends(Activity::Execution);
                    (self.attempt(&due, id, &action, &job).await, false)
                }
                Ok(NotificationClaim::Busy(wait)) => (wait, true),
                Ok(NotificationClaim::Gone) => (Duration::ZERO, false),
                Err(_) => return,
            };

            let delay_elapsed = sleep(delay.min(BUSY_INTERVAL));
            let is_stopping = self.stop.run_until_cancelled(delay_elapsed).await.is_none();
            if is_stopping || is_busy {
                return;
            }
        }
    }

    async fn wait_for_stop_timeout(&self) {
        self.stop.cancelled().await;
        sleep(STOP_TIMEOUT).await;
    }

    /// Claims the notification, or discards it if it has expired.
    async fn claim(&self, due: &DueNotification) -> Result<NotificationClaim, JobsError> {
        let id = self.notifier.client.new_claim_id();
        let attempts = due.row.attempts;
        if due.is_expired {
            let discard = NotifyStep::Discard { attempts };
            self.commit(&due.row, id, discard).await?;
            return Ok(NotificationClaim::Gone);
        }

        loop {
            let Some(action) = self.notifier.destination(due.row.job).await? else {
                return Ok(NotificationClaim::Gone);
            };

            let attempt = attempts.saturating_add(1);
            let claim = NotifyStep::Claim { attempt };
            let wait = match self.commit(&due.row, id, claim).await? {
                StepResponse::NotYet { wait_ms } => Duration::from_millis(wait_ms),
                StepResponse::Committed(reply) => {
                    return Ok(match (reply.refusal, reply.job) {
                        (None, Some(job)) => NotificationClaim::Won(id, action, job),
                        _ => NotificationClaim::Gone,
                    });
                }
            };

            // Wait out the normal send interval here. Giving up would leave the destination idle
            // until the next listing.
            if wait > SEND_INTERVAL {
                return Ok(NotificationClaim::Busy(wait));
            }
            sleep(wait).await;
        }
    }

    /// Sends the notification, records the result, and returns how long the destination is busy.
    async fn attempt(
        &self,
        due: &DueNotification,
        id: ClaimId,
        action: &Action,
        job: &JobRow,
    ) -> Duration {
        let row = &due.row;
        let attempts = row.attempts.saturating_add(1);
        let incident = Incident {
            kind: row.kind,
            slot: row.slot,
            reason: row.reason.clone(),
            worker: row.worker.clone(),
        };
        let report = FailureReport::new(&self.notifier.client.namespace, job, &incident);

        let (result, busy_for) = match self.notifier.send(action, &report).await {
            Ok(()) => (DeliveryResult::Delivered, SEND_INTERVAL),
            Err(error) => {
                let is_retried = Instant::now() < due.retry_until;
                self.notifier.log_failure(job, &error, is_retried);
                let result = failure_result(&error, is_retried, attempts);
                (result, error.retry_after.max(SEND_INTERVAL))
            }
        };

        // The notification of a stop must not start the quiet period, which would suppress real
        // failures. Settling a delivery starts that period unless the notification is gone, so
        // discard it first.
        let is_delivered_stop = result == DeliveryResult::Delivered && incident.is_stop();
        if is_delivered_stop {
            let discard_id = self.notifier.client.new_claim_id();
            let _ = self
                .commit(row, discard_id, NotifyStep::Discard { attempts })
                .await;
        }

        let cooldown_ms = busy_for.as_millis() as u64;
        let settle = NotifyStep::Settle {
            result,
            cooldown_ms,
        };
        // This fails only if the node shuts down, in which case the claim expires.
        let _ = self.commit(row, id, settle).await;

        if is_delivered_stop {
            self.report_suppressed_failure(row).await;
        }

        busy_for
    }

    /// Reports a real failure that happened while the notification of a stop was pending. The
    /// cluster did not queue it, because a job has at most one notification of each kind.
    async fn report_suppressed_failure(&self, stop: &NotificationRow) {
        let client = &self.notifier.client;
        let lookup = || client.status(JobsQuery::Get { job: stop.job });
        let Ok(Some(status)) = retry_while_offline(lookup).await else {
            return;
        };

        let job = status.row();
        let failure = job.executions.iter().find_map(|execution| {
            let (kind, reason) = failure_of(job, execution)?;
            let incident = Incident {
                kind,
                slot: execution.slot,
                reason,
                worker: execution.worker.clone(),
            };
            let is_suppressed = kind == stop.kind && execution.changed() > stop.queued_version;
            (is_suppressed && !incident.is_stop()).then_some(incident)
        });
        if let Some(failure) = failure {
            sleep(SEND_INTERVAL).await;
            self.notifier.notify_directly(job, &failure).await;
        }
    }

    async fn commit(
        &self,
        row: &NotificationRow,
        id: ClaimId,
        step: NotifyStep,
    ) -> Result<StepResponse, JobsError> {
        let client = &self.notifier.client;
        let step = JobStep::Notify(NotifyCommand {
            kind: row.kind,
            queued_version: row.queued_version,
            step,
        });

        let command = client.command(row.job, id, Version::ZERO, step);
        retry_while_offline(|| client.propose(command.clone())).await
    }
}

fn failure_result(cause: &DeliveryError, is_retried: bool, attempt: u32) -> DeliveryResult {
    let mut error = cause.to_string();
    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));

    if is_retried {
        let after_ms = delivery::backoff(attempt).as_millis() as u64;
        DeliveryResult::Retry { error, after_ms }
    } else {
        DeliveryResult::GiveUp { error }
    }
}
