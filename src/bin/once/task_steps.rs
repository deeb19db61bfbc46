//! Steps of a task that only the command takes: for `once run`, for manifests and for `kubectl`.

use std::time::{Duration, SystemTime};

use raft_once::internal::state_machine::task::{
    AttemptResult, REASON_BYTES_MAX, TaskMetadata, TaskRefusal, TaskSpec, TaskStep,
};
use raft_once::internal::task::TaskLink;
use raft_once::internal::task::steps::Steps;
use raft_once::task::{ClaimId, Outcome, Status, TaskError};
use raft_once::{Network, UpgradeError, Version};
use tokio::time::sleep;

/// The feature level of [`TaskStep::Update`].
const TTL_CHANGE_LEVEL: u32 = 3;

/// A new cluster raises its level shortly after its first election.
const LEVEL_POLLS_MAX: u32 = 20;
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) const TTL_NEEDS_UPGRADE: &str =
    "changing a TTL needs feature level 3: upgrade all voters, then run `once upgrade --finalize`";

pub(super) fn new_id() -> ClaimId {
    ClaimId(rand::random())
}

pub(super) fn ttl_of(spec: TaskSpec) -> Option<Duration> {
    spec.ttl_ms.map(Duration::from_millis)
}

/// Returns when a task that has ended expires.
pub(super) fn expires_at(status: &Status) -> Option<SystemTime> {
    let ended_at = status.ended_at.filter(|_| status.has_ended())?;
    ended_at.checked_add(status.ttl?)
}

/// Returns a warning if the TTL that a task is about to get has already passed.
pub(super) fn expiry_warning(desired: &Status, now: SystemTime) -> Option<String> {
    let name = &desired.name;
    (expires_at(desired)? <= now).then(|| {
        format!("{name} ended longer ago than its new TTL, so it expires now and can run again")
    })
}

/// Returns whether the cluster's feature level allows changing a TTL.
pub(super) async fn can_change_ttl(network: &Network) -> Result<bool, TaskError> {
    for _ in 0..LEVEL_POLLS_MAX {
        match network.upgrade_status().await {
            Ok(status) if status.level >= TTL_CHANGE_LEVEL => return Ok(true),
            Ok(status) if !status.outdated().is_empty() => break,
            Ok(_) => sleep(LEVEL_POLL_INTERVAL).await,
            Err(UpgradeError::NetworkDown) => return Err(TaskError::NetworkDown),
            Err(_) => return Err(TaskError::Offline),
        }
    }
    Ok(false)
}

pub(super) async fn create<L: TaskLink>(
    task: &Steps<L>,
    spec: TaskSpec,
    metadata: TaskMetadata,
) -> Result<Status, L::Error> {
    let step = if metadata == TaskMetadata::default() {
        TaskStep::Create(spec)
    } else {
        TaskStep::CreateWith(spec, metadata)
    };
    task.create(step).await
}

/// Gives a task the TTL, labels and annotations of `desired`. Returns `None` if it has changed since
/// `current` was read. In a cluster, check [`can_change_ttl`] before changing the TTL.
pub(super) async fn update<L: TaskLink>(
    task: &Steps<L>,
    current: &Status,
    desired: &Status,
) -> Result<Option<Status>, L::Error> {
    let metadata = desired.metadata.clone();
    let checked = metadata.check();
    checked.map_err(|why| TaskError::Invalid(why.into()))?;
    let step = if desired.ttl == current.ttl {
        TaskStep::SetMetadata(metadata)
    } else {
        TaskStep::Update(desired.ttl.map(|ttl| ttl.as_millis() as u64), metadata)
    };
    let answer = task.commit(new_id(), current.version, step).await?;
    match (answer.refused, answer.task) {
        (None, Some(row)) => Ok(Some(task.status_now(row))),
        (Some(TaskRefusal::Changed), _) => Ok(None),
        _ => Err(TaskError::Missing.into()),
    }
}

/// Deletes the task unless it has changed since version `seen`. Returns whether it is deleted.
pub(super) async fn delete_at<L: TaskLink>(
    task: &Steps<L>,
    seen: Version,
) -> Result<bool, L::Error> {
    let answer = task.commit(new_id(), seen, TaskStep::Delete).await?;
    Ok(answer.refused.is_none())
}

/// Gives back a claim under which nothing was started. Returns whether the task is as if nobody
/// had claimed it. A network that an old release can still go back to has recorded `outcome`.
pub(super) async fn release<L: TaskLink>(
    task: &Steps<L>,
    claim: ClaimId,
    outcome: Outcome,
) -> Result<bool, L::Error> {
    let step = TaskStep::Release(outcome.shortened(REASON_BYTES_MAX));
    let answer = task.commit(claim, Version::ZERO, step).await?;
    let last = answer.task.and_then(|row| row.base.attempt);
    let end = last
        .filter(|last| last.claim == claim)
        .and_then(|of_claim| of_claim.end);
    Ok(!end.is_some_and(|end| matches!(end.how, AttemptResult::Ended(_))))
}
