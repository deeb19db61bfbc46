//! Task operations that only the CLI needs: for `once run`, manifests and `kubectl`.

use std::time::{Duration, SystemTime};

use raft_once::internal::state_machine::task::{
    AttemptResult, REASON_BYTES_MAX, TaskMetadata, TaskRefusal, TaskSpec, TaskStep,
};
use raft_once::internal::task::TaskService;
use raft_once::internal::task::client::TaskClient;
use raft_once::task::{ClaimId, Outcome, Status, TaskError};
use raft_once::{Network, UpgradeError, Version};
use tokio::time::sleep;

/// The feature level of [`TaskStep::Update`].
const TTL_CHANGE_LEVEL: u32 = 3;

/// How often the feature level is polled, because a new cluster raises it only shortly after its
/// first election.
const LEVEL_POLLS_MAX: u32 = 20;
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) const TTL_NEEDS_UPGRADE: &str =
    "changing a TTL needs feature level 3: upgrade all voters, then run `once upgrade --finalize`";

pub(super) fn new_claim_id() -> ClaimId {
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

/// Returns a warning if a task would expire immediately under its new TTL.
pub(super) fn expiry_warning(desired: &Status, now: SystemTime) -> Option<String> {
    let name = &desired.name;
    (expires_at(desired)? <= now).then(|| {
        format!("{name} has already outlived its new TTL, so it expires now and can run again")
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

pub(super) async fn create<L: TaskService>(
    task: &TaskClient<L>,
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

/// Gives a task the TTL, labels and annotations of `desired`. Returns `None` if it has changed
/// since `current` was read. In a cluster, check [`can_change_ttl`] before changing the TTL.
pub(super) async fn update<L: TaskService>(
    task: &TaskClient<L>,
    current: &Status,
    desired: &Status,
) -> Result<Option<Status>, L::Error> {
    let metadata = desired.metadata.clone();
    let checked = metadata.check();
    checked.map_err(|reason| TaskError::Invalid(reason.into()))?;
    let step = if desired.ttl == current.ttl {
        TaskStep::SetMetadata(metadata)
    } else {
        TaskStep::Update(desired.ttl.map(|ttl| ttl.as_millis() as u64), metadata)
    };
    let reply = task.commit(new_claim_id(), current.version, step).await?;
    match (reply.refusal, reply.task) {
        (None, Some(row)) => Ok(Some(task.status_after_commit(row))),
        (Some(TaskRefusal::Changed), _) => Ok(None),
        _ => Err(TaskError::Missing.into()),
    }
}

/// Deletes the task unless it has changed since `expected_version`. Returns whether it was deleted.
pub(super) async fn delete_if_unchanged<L: TaskService>(
    task: &TaskClient<L>,
    expected_version: Version,
) -> Result<bool, L::Error> {
    let reply = task
        .commit(new_claim_id(), expected_version, TaskStep::Delete)
        .await?;
    Ok(reply.refusal.is_none())
}

/// Releases a claim whose command never started. Returns whether the task is claimable again. A
/// cluster that can still roll back to an old release records `outcome` instead.
pub(super) async fn release<L: TaskService>(
    task: &TaskClient<L>,
    claim: ClaimId,
    outcome: Outcome,
) -> Result<bool, L::Error> {
    let step = TaskStep::Release(outcome.truncated(REASON_BYTES_MAX));
    let reply = task.commit(claim, Version::ZERO, step).await?;
    let last_attempt = reply.task.and_then(|row| row.base.attempt);
    let end = last_attempt
        .filter(|last| last.claim == claim)
        .and_then(|attempt| attempt.end);
    Ok(!end.is_some_and(|end| matches!(end.result, AttemptResult::Ended(_))))
}
