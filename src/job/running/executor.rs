//! Performs a worker's steps on one job: claims a slot, runs it while sending heartbeats, records
//! missed ticks, or has the leader check another worker's liveness.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::heartbeat::LeaderTime;
use crate::engine::node_state::State;
use crate::engine::server::{HEARTBEAT_INTERVAL_MS, LIVENESS_TIMEOUT_MS};
use crate::engine::state_machine::job::{
    ExecutionRow, JobRow, Retry, SHUTDOWN_REASON, SkippedTicks, requester, stopped_by,
};
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::job::Slot;
use crate::job::action::call::ActionRunner;
use crate::job::action::output_log::OutputLog;
use crate::job::client::{JobsClient, retry_while_offline};
use crate::job::document::{AT_LEAST_ONCE, AT_MOST_ONCE};
use crate::job::outcome::ActionResult;
use crate::job::tick::{ClaimResult, WorkerJob, idempotency_key};
use crate::metrics::{Counter, NodeMetrics};
use crate::node::drain::Activity;

/// How long after its start deadline a claim may be confirmed and still run.
const CLAIM_GRACE_MS: u64 = 10_000;

/// A step that a worker performs on a job.
pub(crate) enum WorkerStep {
    Claim(ExecutionClaim),
    /// Records missed ticks under this command ID.
    Skip(ClaimId, SkippedTicks),
    /// Has the leader check the liveness of the worker that runs the job. The job must be evaluated
    /// again within this duration.
    CheckLiveness(Duration),
}

/// A claim on one attempt at a slot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExecutionClaim {
    pub(crate) id: ClaimId,
    pub(crate) slot: Slot,
    pub(crate) attempt: u32,
    /// The start deadline, in Unix milliseconds.
    pub(crate) start_by_ms: u64,
}

/// The result of a step.
pub(crate) enum StepOutcome {
    /// The job's current row, or `None` if it was deleted.
    Job(Option<Arc<JobRow>>),
    /// This worker won the claim and must run the attempt.
    Claimed {
        id: ClaimId,
        execution: ExecutionRow,
        job: Arc<JobRow>,
    },
    /// Evaluate the job again after this delay.
    RetryAfter(Duration),
    /// The node is shutting down, or the request failed permanently.
    Down,
}

/// Performs a worker's steps on one job.
#[derive(Clone)]
pub(crate) struct Executor {
    pub(crate) client: JobsClient,
    pub(crate) runner: ActionRunner,
    pub(crate) job: Arc<JobRow>,
    pub(crate) time: LeaderTime,
    /// Canceled when the worker exits without waiting for its executions to finish.
    pub(crate) exiting: CancellationToken,
}

impl Executor {
    pub(crate) async fn run(&self, step: WorkerStep) -> StepOutcome {
        match step {
            WorkerStep::Claim(claim) => self.claim(claim).await,
            WorkerStep::Skip(id, skipped) => self.skip(id, skipped).await,
            // The query makes the leader expire overdue attempts. The worker sees the result in the
            // change feed.
            WorkerStep::CheckLiveness(_) if self.client.is_deleted(self.job.id).await => {
                StepOutcome::Job(None)
            }
            WorkerStep::CheckLiveness(max_delay) => StepOutcome::RetryAfter(
                max_delay.min(Duration::from_millis(LIVENESS_TIMEOUT_MS / 3)),
            ),
        }
    }

    fn job_handle(&self) -> WorkerJob {
        WorkerJob {
            client: self.client.clone(),
            id: self.job.id,
        }
    }

    async fn skip(&self, id: ClaimId, skipped: SkippedTicks) -> StepOutcome {
        let job = self.job_handle();
        let Ok((row, is_recorded)) = retry_while_offline(|| job.skip(id, skipped)).await else {
            return StepOutcome::Down;
        };
        if !is_recorded {
            return StepOutcome::Job(row);
        }

        let SkippedTicks { ticks, last, .. } = skipped;
        self.count(|metrics| &metrics.job_executions_missed, "missed", ticks);
        tracing::warn!(
            job = self.job.spec.name(),
            "Job {} ({}) missed {last}, not run; ticks missed: {ticks}",
            self.job.id,
            job_type(&self.job)
        );

        StepOutcome::Job(row)
    }

    async fn claim(&self, claim: ExecutionClaim) -> StepOutcome {
        let job = self.job_handle();
        let ExecutionClaim { id, slot, .. } = claim;

        // If a response is lost, retry with the same claim ID. The next response shows who owns the
        // slot.
        match retry_while_offline(|| job.claim(id, slot, claim.attempt)).await {
            Ok(ClaimResult::Won(execution, job)) => {
                // If the machine was suspended while the claim was pending, the extrapolated time
                // would hide how late the claim is.
                let clock = self.client.network().clock();
                let time = if self.time.is_valid(clock) {
                    self.time
                } else {
                    // This cannot be denied, because the claim needed the same permission.
                    LeaderTime::fetch(&self.client).await.unwrap_or(self.time)
                };

                let late_ms = time.now_ms().saturating_sub(claim.start_by_ms);
                if late_ms > CLAIM_GRACE_MS {
                    self.fail_late_claim(claim, late_ms, job).await
                } else {
                    StepOutcome::Claimed { id, execution, job }
                }
            }
            Ok(ClaimResult::RetryAfter(delay)) => StepOutcome::RetryAfter(delay),
            Ok(ClaimResult::Lost(job)) => StepOutcome::Job(job),
            Err(_) => StepOutcome::Down,
        }
    }

    /// Records an attempt as failed without running it, because its claim was confirmed too long
    /// after the start deadline.
    async fn fail_late_claim(
        &self,
        claim: ExecutionClaim,
        late_ms: u64,
        row: Arc<JobRow>,
    ) -> StepOutcome {
        let late_s = late_ms / 1_000;
        let mut result = ActionResult::failed(format!(
            "claimed {late_s} s too late, not run: no quorum responded in time"
        ));

        let job = self.job_handle();
        let slot = claim.slot;
        if matches!(slot, Slot::Tick(_)) {
            // A retry would be even later.
            result.retry = Some(Retry::Never);
        }

        let recorded = retry_while_offline(|| job.finish(claim.id, slot, result.clone())).await;
        if recorded.is_err() {
            return StepOutcome::Down;
        }

        self.count(|metrics| &metrics.job_executions_missed, "missed", 1);
        let id = self.job.id;
        let kind = job_type(&self.job);
        tracing::error!(
            job = self.job.spec.name(),
            "Job {id} ({kind}) was claimed {late_s} s too late for {slot}, not run"
        );

        StepOutcome::Job(Some(row))
    }

    /// Runs a claimed attempt while sending heartbeats, and records its outcome. `rows` has the
    /// job's latest row.
    pub(crate) async fn execute(
        &self,
        id: ClaimId,
        execution: &ExecutionRow,
        rows: watch::Receiver<Arc<JobRow>>,
    ) {
        let spec = &self.job.spec;
        let slot = execution.slot;
        let key = idempotency_key(&self.job, slot);
        let job = self.job_handle();

        // A shutdown waits for the outcome, and for the action even while nothing commits.
        let network = self.client.network();
        let _recording = network.drain().track(Activity::Cleanup);
        let result = {
            let _running = network.drain().track(Activity::Execution);

            let deleted = CancellationToken::new();
            let interrupt = async {
                let grace_ended = network.state_cell().wait_until(State::has_grace_ended);
                tokio::select! {
                    Some(stopped) = self.wait_for_stop(execution, rows.clone()) => stopped,
                    () = deleted.cancelled() => {
                        ActionResult::failed("the job was deleted").without_retry()
                    }
                    _ = self.exiting.run_until_cancelled(grace_ended) => {
                        ActionResult::failed(SHUTDOWN_REASON)
                    }
                }
            };

            let log = Some(OutputLog::new(self.job.name_or_id(), slot));
            let running = self
                .runner
                .run(spec, &key, execution.attempt, log, interrupt);
            let running = AssertUnwindSafe(running).catch_unwind();

            let heartbeats = async {
                loop {
                    sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS)).await;
                    // If the claim has lost the slot only because the attempt has expired, the
                    // action continues, because its outcome may still count.
                    if job.renew(id, slot).await == Ok(false)
                        && self.client.is_deleted(self.job.id).await
                    {
                        deleted.cancel();
                    }
                }
            };

            tokio::select! {
                result = running => {
                    result.unwrap_or_else(|_| ActionResult::failed("the worker panicked"))
                }
                never = heartbeats => never,
            }
        };

        self.log_result(execution, &result);

        // Retry until the leader responds or the node shuts down.
        let _ = retry_while_offline(|| job.finish(id, slot, result.clone())).await;

        if rows.borrow().delete_request().is_some() {
            // The lookup makes the leader complete the deletion, in case its requester has exited.
            self.client.is_deleted(self.job.id).await;
        }
    }

    /// Waits until an operator requests a stop of the execution, and returns its result.
    async fn wait_for_stop(
        &self,
        execution: &ExecutionRow,
        mut rows: watch::Receiver<Arc<JobRow>>,
    ) -> Option<ActionResult> {
        let is_requested = |job: &Arc<JobRow>| job.stop_request(execution).is_some();
        let request = rows
            .wait_for(is_requested)
            .await
            .ok()?
            .stop_request(execution)?;

        // If no leader responds, stop the action anyway, without the requester's name.
        let history = self.client.history().await.unwrap_or_default();
        let failure = stopped_by(requester(&history, request));
        Some(ActionResult::from(Outcome::Failed(failure)).without_retry())
    }

    pub(crate) fn log_result(&self, execution: &ExecutionRow, result: &ActionResult) {
        let id = self.job.id;
        let kind = job_type(&self.job);
        let name = self.job.spec.name();

        let outcome_word = if result.outcome.is_success() {
            self.count(|metrics| &metrics.job_executions_succeeded, "succeeded", 1);
            tracing::info!(job = name, "Job {id} ({kind}) succeeded");
            "executed"
        } else {
            self.count(|metrics| &metrics.job_executions_failed, "failed", 1);
            let attempt = execution.attempt;
            let reason = result.reason();
            if !self.job.is_at_least_once() {
                tracing::error!(
                    error = %reason,
                    job = name,
                    "Job {id} ({kind}) failed, no retry attempted"
                );
            } else if attempt > self.job.retries() || result.retry == Some(Retry::Never) {
                tracing::error!(
                    job = name,
                    "Job {id} ({kind}) failed, attempt {attempt}, given up: {reason}"
                );
            } else {
                tracing::warn!(
                    job = name,
                    "Job {id} ({kind}) failed, attempt {attempt}, to be retried: {reason}"
                );
            }
            "failed"
        };

        if !self.job.spec.is_recurring && matches!(execution.slot, Slot::Tick(_)) {
            tracing::info!("Non-recurring job {id} {outcome_word}, schedule deleted");
        }
    }

    /// Adds `amount` to the node's counter that `total` selects, and to the job's own counter.
    fn count(&self, total: impl Fn(&NodeMetrics) -> &Counter, outcome: &'static str, amount: u32) {
        let metrics = &self.client.network().client().metrics;
        total(metrics).add(amount.into());

        let group = self.client.group();
        let job = self.job.id.as_u64();
        metrics.by_job.add(group, job, outcome, amount.into());
    }
}

fn job_type(job: &JobRow) -> &'static str {
    if job.is_at_least_once() {
        AT_LEAST_ONCE
    } else {
        AT_MOST_ONCE
    }
}
