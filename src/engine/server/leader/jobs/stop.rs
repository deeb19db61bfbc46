//! The leader's part of stopping a job: the steps for which there is no running worker. They run
//! before each claim and each lookup of the job, so they do not depend on the operator's client.
//!
//! Every step is idempotent and follows from the row alone, so a new leader can continue.

use super::{JobLeader, LeaderError};
use crate::engine::state_machine::job::{self, JobCommand, JobId, JobStep, Retry};
use crate::engine::state_machine::task::{self, ClaimId};
use crate::id::GroupId;

/// Deletes a job that is marked for deletion once nothing runs, or drops the pending retry of a
/// stopped execution.
pub(super) async fn complete(
    leader: &JobLeader<'_>,
    group: GroupId,
    id: JobId,
) -> Result<(), LeaderError> {
    let Some(job) = job::get(&leader.0.rows()?, group, id)? else {
        return Ok(());
    };

    let command = |request, by: &str, step| JobCommand {
        job: id,
        id: request,
        by: by.into(),
        read_version: job.operator_version,
        at_ms: 0,
        step,
    };

    if let Some(request) = job.delete_request() {
        if !job.is_running() {
            let by = requester(leader, group, request)?;
            leader
                .write(group, command(request, &by, JobStep::Delete))
                .await?;
        }
        return Ok(());
    }

    for execution in job.active_executions() {
        let Some(request) = job.stop_request(execution) else {
            continue;
        };

        let slot = execution.slot;

        // If the request already holds the execution, only the failure remains to be recorded.
        if execution.claim != request {
            // A running execution is ended by its worker, and a paused job would refuse the claim
            // of a tick.
            if execution.end.is_none() || job.is_paused_for(slot) {
                continue;
            }

            // A recorded failure cannot be amended, so claim the retry and fail that.
            let attempt = execution.attempt + 1;
            let claim = JobStep::Claim { slot, attempt };
            leader
                .write(group, command(request, &execution.worker, claim))
                .await?;
        }

        let fail = JobStep::Fail {
            slot,
            failure: job::stopped_by(&requester(leader, group, request)?),
            retry: Retry::Never,
        };
        leader
            .write(group, command(request, &execution.worker, fail))
            .await?;
    }
    Ok(())
}

/// Returns the name of the operator who made `request`, from the audit history.
fn requester(
    leader: &JobLeader<'_>,
    group: GroupId,
    request: ClaimId,
) -> Result<String, LeaderError> {
    let history = task::history(&leader.0.rows()?, group)?;
    Ok(job::requester(&history, request).into())
}
