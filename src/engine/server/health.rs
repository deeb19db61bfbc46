//! A voter's report on its own lag, disk and connections.
//!
//! It involves neither the Raft core nor a leader, because it is needed most when those fail. It
//! needs no feature level either: releases 0.1.0 and 0.1.1 respond to a frame with an unknown first
//! byte with an empty frame, and do nothing else.

use std::time::Duration;

use tokio::time::timeout;

use super::Server;
use crate::codec::{Decode, Encode, versioned};
use crate::engine::storage::STALL_TIMEOUT;
use crate::sync::lock;

/// The first byte of the request and the report.
pub(super) const FRAME: u8 = 4;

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

pub(crate) async fn health_report(server: &Server, request: HealthRequest) -> HealthReport {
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
            timeout(PROBE_TIMEOUT, raft.log.probe()),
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

pub(super) async fn handle_request(server: &Server, frame: &[u8]) -> Vec<u8> {
    let Ok(request) = HealthRequest::decode(frame) else {
        server.metrics.refused_malformed.increment();
        return Vec::new();
    };
    health_report(server, request).await.encode()
}
