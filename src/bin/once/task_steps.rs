//! Helpers for tasks that `once run`, manifests and `kubectl` share: claim IDs and TTLs.

use std::time::{Duration, SystemTime};

use raft_once::internal::TaskSpec;
use raft_once::task::{ClaimId, Status};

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
