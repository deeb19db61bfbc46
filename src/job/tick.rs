//! The worker's protocol for one slot of a job (a scheduled tick or a manual run): claim it, send
//! heartbeats, and record the outcome.

use std::sync::Arc;
use std::time::Duration;

use super::client::{JobsClient, StepResponse};
use super::outcome::ActionResult;
use super::{JobId, JobsError, Slot};
use crate::engine::protocol::{JobsQuery, JobsResponse};
use crate::engine::state_machine::job::{ExecutionRow, JobReply, JobRow, JobStep, SkippedTicks};
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::id::Version;

/// A worker's handle to one job.
#[derive(Clone)]
pub(crate) struct WorkerJob {
    pub(super) client: JobsClient,
    pub(super) id: JobId,
}

/// The result of a claim.
#[derive(Debug)]
pub(crate) enum ClaimResult {
    /// The caller owns the attempt, and must run it once and record its outcome.
    Won(ExecutionRow, Arc<JobRow>),
    /// The caller must not run it: the slot is owned or finished, or the job was paused or deleted.
    Lost(Option<Arc<JobRow>>),
    /// The last attempt failed, and the next one may be claimed after this delay.
    RetryAfter(Duration),
}

impl WorkerJob {
    /// Claims an attempt at a slot. Attempts count from 1. If the response is lost, retry only with
    /// the same `claim` ID.
    pub(crate) async fn claim(
        &self,
        claim: ClaimId,
        slot: Slot,
        attempt: u32,
    ) -> Result<ClaimResult, JobsError> {
        let step = JobStep::Claim { slot, attempt };
        let command = self.client.command(self.id, claim, Version::ZERO, step);
        let reply = match self.client.propose(command).await? {
            StepResponse::NotYet { wait_ms } => {
                return Ok(ClaimResult::RetryAfter(Duration::from_millis(wait_ms)));
            }
            StepResponse::Committed(reply) => reply,
        };

        Ok(match reply.job {
            Some(job)
                if reply.refusal.is_none()
                    && let Some(execution) = job.execution(slot).cloned() =>
            {
                ClaimResult::Won(execution, job)
            }
            job => ClaimResult::Lost(job),
        })
    }

    /// Sends a heartbeat for a claim. Returns `false` if the claim no longer owns the slot.
    pub(crate) async fn renew(&self, claim: ClaimId, slot: Slot) -> Result<bool, JobsError> {
        let query = JobsQuery::Renew {
            job: self.id,
            slot,
            claim,
        };
        match self.client.query(query).await? {
            JobsResponse::Renewed(is_running) => Ok(is_running),
            _ => Err(JobsError::NO_RESPONSE),
        }
    }

    /// Records the outcome of a claimed attempt. The call is idempotent, and the first outcome
    /// wins. Returns `false` if nothing was recorded, because the attempt was superseded or the job
    /// was deleted.
    pub(crate) async fn finish(
        &self,
        claim: ClaimId,
        slot: Slot,
        result: ActionResult,
    ) -> Result<bool, JobsError> {
        let output = result.recorded_output();
        let step = match (result.recorded_outcome(), result.retry) {
            (Outcome::Succeeded { code }, _) if !output.is_empty() => {
                JobStep::Succeed { slot, code, output }
            }
            (Outcome::Failed(failure), Some(retry)) => JobStep::Fail {
                slot,
                failure,
                retry,
            },
            (outcome, _) => JobStep::Finish { slot, outcome },
        };

        let reply = self.step(claim, step).await?;
        Ok(reply.refusal.is_none())
    }

    /// Records ticks that will not run. Returns the job's current row and whether this call
    /// recorded them, since another worker may have been first.
    pub(super) async fn skip(
        &self,
        id: ClaimId,
        skipped: SkippedTicks,
    ) -> Result<(Option<Arc<JobRow>>, bool), JobsError> {
        let reply = self.step(id, JobStep::Skip(skipped)).await?;
        Ok((reply.job, reply.refusal.is_none()))
    }

    async fn step(&self, id: ClaimId, step: JobStep) -> Result<JobReply, JobsError> {
        let command = self.client.command(self.id, id, Version::ZERO, step);
        self.client.commit(command).await
    }
}

/// Returns the idempotency key of a slot. All attempts at the slot share it, and it is unique
/// across jobs and clusters.
pub(super) fn idempotency_key(job: &JobRow, slot: Slot) -> String {
    let key = format!("{}-{}-{slot}", job.id, job.origin.id);
    match (slot, &*job.spec.zone) {
        // Include the zone, because a job that moves west repeats local times.
        (Slot::Tick(_), zone) if zone != "UTC" => format!("{key}-{zone}"),
        _ => key,
    }
}
