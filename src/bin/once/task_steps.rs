//! Helpers for tasks that `once run`, manifests and `kubectl` share: claim IDs and TTLs.

use std::time::{Duration, SystemTime};

use raft_once::internal::TaskSpec;
use raft_once::task::{ClaimId, Status, TaskError};
use raft_once::{Network, UpgradeError};
use tokio::time::sleep;

/// The feature level from which a task's TTL can change.
const TTL_CHANGE_LEVEL: u32 = 3;

/// The feature level is polled up to this many times, because a new cluster raises it only shortly
/// after its first election.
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

/// Returns when a task expires, or `None` if it has not ended or has no TTL.
pub(super) fn expires_at(status: &Status) -> Option<SystemTime> {
    if !status.has_ended() {
        return None;
    }
    status.ended_at?.checked_add(status.ttl?)
}

/// Returns a warning if a task would expire immediately under its new TTL.
pub(super) fn expiry_warning(desired: &Status, now: SystemTime) -> Option<String> {
    if expires_at(desired)? > now {
        return None;
    }

    let name = &desired.name;
    Some(format!(
        "{name} has already outlived its new TTL, so it expires now and can run again"
    ))
}

/// Returns whether the cluster's feature level allows changing a TTL.
pub(super) async fn can_change_ttl(network: &Network) -> Result<bool, TaskError> {
    for _ in 0..LEVEL_POLLS_MAX {
        match network.upgrade_status().await {
            Ok(status) if status.level >= TTL_CHANGE_LEVEL => return Ok(true),
            // Waiting is pointless while a voter runs an older release.
            Ok(status) if !status.outdated().is_empty() => break,
            Ok(_) => sleep(LEVEL_POLL_INTERVAL).await,
            Err(UpgradeError::NetworkDown) => return Err(TaskError::NetworkDown),
            Err(_) => return Err(TaskError::Offline),
        }
    }
    Ok(false)
}
