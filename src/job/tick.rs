//! What workers do with a slot of a job: claim it, say that they are at it, and how it ended.

use std::sync::Arc;
use std::time::Duration;

use super::leader::{JobStepped, JobsLeader};
use super::outcome::EndedExecution;
use super::{JobId, JobsError, Slot};
use crate::engine::client::NoAnswer;
use crate::engine::protocol::{JobsAnswer, JobsQuery};
use crate::engine::state_machine::job::{
    self as machine, ExecutionRow, JobReply, JobRow, JobStep, SkippedTicks,
};
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::id::Version;

/// One job, for a worker.
#[derive(Clone)]
pub(crate) struct WorkerJob {
    leader: JobsLeader,
    id: JobId,
}

/// The answer to a claim.
#[derive(Debug)]
pub(crate) enum ClaimedTick {
    /// Run it, once, and say how it ended.
    Here(ExecutionRow, Arc<machine::JobRow>),
    /// It is not to be run here: somebody else has it, or it was taken, or the job was paused or
    /// is gone.
    Elsewhere(Option<Arc<machine::JobRow>>),
    /// The last attempt has failed, and the next may be claimed after this pause.
    RetryAfter(Duration),
}

impl WorkerJob {
    pub(super) fn new(leader: JobsLeader, id: JobId) -> Self {
        Self { leader, id }
    }

    /// Claims an attempt at a slot, the first being 1. A claim whose answer was lost is made again
    /// with its id, or not at all.
    pub(crate) async fn claim(
        &self,
        claim: ClaimId,
        slot: Slot,
        attempt: u32,
    ) -> Result<ClaimedTick, JobsError> {
        let step = JobStep::Claim { slot, attempt };
        let command = self.leader.command(self.id, claim, Version::ZERO, step);
        let answer = match self.leader.step(command).await? {
            JobStepped::NotYet { wait_ms } => {
                return Ok(ClaimedTick::RetryAfter(Duration::from_millis(wait_ms)));
            }
            JobStepped::Taken(answer) => answer,
        };
        let job = answer.job;
        let claimed = job.as_ref().filter(|_| answer.refused.is_none());
        let execution = claimed.and_then(|now| now.execution(slot).cloned());
        Ok(match (execution, job) {
            (Some(execution), Some(job)) => ClaimedTick::Here(execution, job),
            (_, job) => ClaimedTick::Elsewhere(job),
        })
    }

    /// Tells the leader that the worker with this claim is at work; `false` if the slot is not run
    /// under this claim any more.
    pub(crate) async fn renew(&self, claim: ClaimId, slot: Slot) -> Result<bool, JobsError> {
        let query = JobsQuery::Renew {
            job: self.id,
            slot,
            claim,
        };
        match self.leader.query(query).await? {
            JobsAnswer::Renewed(is_running) => Ok(is_running),
            _ => Err(JobsError::Offline),
        }
    }

    /// Records how the attempt with this claim ended: the first outcome stays, and to record one
    /// again is harmless. `false` if it was not recorded: others went on, or the job is gone.
    pub(crate) async fn finish(
        &self,
        claim: ClaimId,
        slot: Slot,
        ended: EndedExecution,
    ) -> Result<bool, JobsError> {
        let output = ended.output();
        let step = match (ended.recorded(), ended.retry) {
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
        let answer = self.step(claim, step).await?;
        Ok(answer.refused.is_none())
    }

    /// Records ticks that are not run. Returns how the job stands then, and whether this was
    /// recorded: another worker may have been faster.
    pub(super) async fn skip(
        &self,
        id: ClaimId,
        skipped: SkippedTicks,
    ) -> Result<(Option<Arc<machine::JobRow>>, bool), JobsError> {
        let answer = self.step(id, JobStep::Skip(skipped)).await?;
        Ok((answer.job, answer.refused.is_none()))
    }

    async fn step(&self, id: ClaimId, step: JobStep) -> Result<JobReply, NoAnswer> {
        let command = self.leader.command(self.id, id, Version::ZERO, step);
        self.leader.commit(command).await
    }
}

/// The key of a slot. All attempts at the slot have the same key. No other slot has this key, in
/// any job of any cluster.
pub(super) fn key(job: &JobRow, slot: Slot) -> String {
    let key = format!("{}-{}-{slot}", job.id, job.made.id);
    match (slot, &*job.spec.zone) {
        // A job that moves west has the same local times again.
        (Slot::Tick(_), zone) if zone != "UTC" => format!("{key}-{zone}"),
        _ => key,
    }
}
