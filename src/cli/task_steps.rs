//! Steps of a task that only the command takes: for `once run`, for manifests and for `kubectl`.

use crate::id::Version;
use crate::state_machine::task::{
    AttemptResult, REASON_BYTES_MAX, TaskMetadata, TaskRefusal, TaskSpec, TaskStep,
};
use crate::task::steps::Steps;
use crate::task::{ClaimId, Outcome, Status, TaskError, TaskLink};

pub(super) fn new_id() -> ClaimId {
    ClaimId(rand::random())
}

/// What the task was created with.
pub(super) fn spec_of(status: &Status) -> TaskSpec {
    TaskSpec {
        policy: status.policy,
        ttl_ms: status.ttl.map(|ttl| ttl.as_millis() as u64),
    }
}

pub(super) async fn create(
    task: &Steps<impl TaskLink>,
    spec: TaskSpec,
    metadata: TaskMetadata,
) -> Result<Status, TaskError> {
    let step = if metadata == TaskMetadata::default() {
        TaskStep::Create(spec)
    } else {
        TaskStep::CreateWith(spec, metadata)
    };
    task.create(step).await
}

/// Replaces labels and annotations. `None`: the task has changed since version `seen`.
pub(super) async fn set_metadata(
    task: &Steps<impl TaskLink>,
    metadata: TaskMetadata,
    seen: Version,
) -> Result<Option<Status>, TaskError> {
    let checked = metadata.check();
    checked.map_err(|why| TaskError::Invalid(why.into()))?;
    let step = TaskStep::SetMetadata(metadata);
    let answer = task.commit(new_id(), seen, step).await?;
    match (answer.refused, answer.task) {
        (None, Some(row)) => Ok(Some(task.status_now(row))),
        (Some(TaskRefusal::Changed), _) => Ok(None),
        _ => Err(TaskError::Missing),
    }
}

/// Deletes the task unless it has changed since version `seen`. Returns whether it is deleted.
pub(super) async fn delete_at(
    task: &Steps<impl TaskLink>,
    seen: Version,
) -> Result<bool, TaskError> {
    let answer = task.commit(new_id(), seen, TaskStep::Delete).await?;
    Ok(answer.refused.is_none())
}

/// Gives back a claim under which nothing was started. Returns whether the task is as if nobody
/// had claimed it. A network that an old release can still go back to has recorded `outcome`.
pub(super) async fn release(
    task: &Steps<impl TaskLink>,
    claim: ClaimId,
    outcome: Outcome,
) -> Result<bool, TaskError> {
    let step = TaskStep::Release(outcome.shortened(REASON_BYTES_MAX));
    let answer = task.commit(claim, Version::ZERO, step).await?;
    let last = answer.task.and_then(|row| row.base.attempt);
    let end = last
        .filter(|last| last.claim == claim)
        .and_then(|of_claim| of_claim.end);
    Ok(!end.is_some_and(|end| matches!(end.how, AttemptResult::Ended(_))))
}
