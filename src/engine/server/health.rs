//! A voter's report on its own lag, disk and connections.
//!
//! It involves neither the Raft core nor a leader, because it is needed most when those fail. It
//! needs no feature level either: every release responds to a frame with an unknown first byte
//! with an empty frame, and does nothing else. A longer report therefore gets a new first byte.

use std::time::Duration;

use tokio::time::timeout;

use super::Server;
use crate::codec::{Decode, Encode, versioned};
use crate::engine::storage::{DiskSpace, STALL_TIMEOUT};
use crate::sync::lock;

/// The first byte of the request and the report.
pub(super) const FRAME: u8 = 4;

/// The first byte of a [`DiskHealthRequest`] and its report.
pub(super) const DISK_FRAME: u8 = 6;

/// How long a probe waits for the voter to catch up, and for its disk. Lag is judged by time,
/// because a healthy follower of a busy cluster always lacks some entries.
pub(crate) const PROBE_TIMEOUT: Duration = STALL_TIMEOUT;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct HealthRequest {
    /// A committed index. A voter that has not applied it is behind.
    pub(crate) committed: u64,
    /// Whether to test the disk, and to wait for that test and for `committed`. Otherwise the
    /// response is immediate.
    pub(crate) probe: bool,
}

/// The report that a voter returns for a [`HealthRequest`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct HealthReport {
    /// The applied index when the request arrived, so that a probe's wait does not distort it.
    pub(crate) applied: u64,
    pub(crate) is_behind: bool,
    pub(crate) is_disk_stalled: bool,
    /// The duration of the last fsync, or of the running one if that is longer.
    pub(crate) fsync_us: Option<u64>,
    /// The round-trip time to the nearest quorum.
    pub(crate) round_trip_us: Option<u64>,
    /// The bytes of snapshot pages received plus the bytes of log fsynced. It grows while the voter
    /// catches up.
    pub(crate) received_bytes: u64,
}

versioned!(FRAME: HealthRequest, HealthReport);

/// Requests a [`DiskHealthReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DiskHealthRequest {
    pub(crate) base: HealthRequest,
    /// Whether to measure the disk now. Otherwise the measurement is up to a second old.
    pub(crate) measure: bool,
}

/// A [`HealthReport`] with the state of the data directory and of the clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DiskHealthReport {
    pub(crate) base: HealthReport,
    /// The time since the last verification of the state ended.
    pub(crate) verified_ms_ago: Option<u64>,
    pub(crate) is_state_corrupt: bool,
    /// How far the voter's clock is ahead of the median of a quorum.
    pub(crate) clock_skew_ms: Option<i64>,
    pub(crate) space: Option<DiskSpace>,
    pub(crate) is_data_dir_missing: bool,
}

versioned!(DISK_FRAME: DiskHealthRequest, DiskHealthReport);

pub(crate) async fn disk_health_report(
    server: &Server,
    request: DiskHealthRequest,
) -> DiskHealthReport {
    let space = match server.raft() {
        Some(raft) if request.measure => raft.measure_disk().await,
        raft => raft.and_then(|raft| raft.disk_space()),
    };

    let base = health_report(server, request.base).await;
    let voter = server.voter.get();
    let verification = voter.and_then(|voter| voter.raft.last_verification());

    DiskHealthReport {
        base,
        verified_ms_ago: verification.map(|last| last.at.elapsed().as_millis() as u64),
        is_state_corrupt: verification.is_some_and(|last| last.is_corrupt),
        clock_skew_ms: voter.and_then(|voter| voter.leader.clock.skew_ms()),
        space,
        is_data_dir_missing: server.metrics.data_dir_missing.get() > 0,
    }
}

pub(super) async fn health_report(server: &Server, request: HealthRequest) -> HealthReport {
    let applied = applied_index(server);
    let Some(raft) = server.raft() else {
        // The voter is still starting, for example replaying its log.
        return HealthReport {
            applied,
            is_behind: request.committed > 0,
            ..HealthReport::default()
        };
    };

    let mut has_failed_probe = false;
    if request.probe {
        let (_, synced) = tokio::join!(
            timeout(PROBE_TIMEOUT, raft.wait_until_applied(request.committed)),
            timeout(PROBE_TIMEOUT, raft.log.test_disk()),
        );
        has_failed_probe = synced != Ok(true);
    }

    let micros = |time: Duration| time.as_micros().try_into().unwrap_or(u64::MAX);
    HealthReport {
        applied,
        is_behind: applied_index(server) < request.committed,
        is_disk_stalled: has_failed_probe || raft.log.is_stalled(),
        fsync_us: raft.log.sync_time().map(micros),
        round_trip_us: lock(&server.round_trip).map(micros),
        received_bytes: server.state.received_bytes() + server.metrics.snapshot().sync_bytes.sum,
    }
}

/// Returns the applied index, or 0 if the storage has failed.
fn applied_index(server: &Server) -> u64 {
    let applied = server.state.applied().ok().and_then(|applied| applied.at);
    applied.map_or(0, |at| at.index)
}

/// Responds to either kind of health request, or with an empty frame if it is malformed.
pub(super) async fn handle_request(server: &Server, frame: &[u8]) -> Vec<u8> {
    if let Ok(request) = DiskHealthRequest::decode(frame) {
        return disk_health_report(server, request).await.encode();
    }

    let Ok(request) = HealthRequest::decode(frame) else {
        server.metrics.refused_malformed.increment();
        return Vec::new();
    };
    health_report(server, request).await.encode()
}
