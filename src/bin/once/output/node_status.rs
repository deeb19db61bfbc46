//! The JSON representation of a node's status.

use std::time::Duration;

use raft_once::admin::NetworkStatus;
use serde::Serialize;
use utoipa::ToSchema;

/// A node's view of itself and the cluster.
#[derive(Serialize, ToSchema)]
#[schema(as = Status)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct StatusView {
    cluster: String,
    /// The namespace that the API uses by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    /// The version of `once`.
    version: &'static str,
    node_id: String,
    /// Whether this node reaches a quorum of the voters. An observer needs to reach only one voter.
    is_connected: bool,
    /// The name of the Raft leader, if known.
    leader: Option<String>,
    term: u64,
    /// What this node is waiting for before it can start.
    waiting_for: Option<String>,
    /// Why this node has stopped.
    failure: Option<String>,
    voters: Vec<VoterView>,
    observers: usize,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Voter)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct VoterView {
    name: String,
    node_id: Option<String>,
    address: String,
    linked: bool,
    /// Why the voter is not connected.
    error: Option<String>,
    /// Committed log entries that the voter has not applied. This and the following fields are null
    /// if unknown.
    lag: Option<u64>,
    /// Whether the voter lacks entries that were committed at least three seconds ago.
    behind: Option<bool>,
    /// The voter's round-trip time to the nearest quorum.
    round_trip_ms: Option<f64>,
    /// The duration of the voter's last log fsync, or of the one in progress if that is longer.
    fsync_ms: Option<f64>,
    /// Whether the voter's disk has failed to complete a write within three seconds.
    disk_stalled: Option<bool>,
    /// The time since the voter last verified its state on disk.
    state_verified_seconds_ago: Option<u64>,
    /// Whether that verification found corruption.
    state_corrupt: Option<bool>,
    /// How far the voter's clock is ahead of the median of a quorum; negative if it is behind.
    clock_skew_ms: Option<i64>,
    /// The bytes that the voter's disk has left for new data.
    disk_room_bytes: Option<u64>,
    /// Whether that is less than a third of the voter's data.
    disk_low: Option<bool>,
    /// Whether the voter's data directory was deleted or moved.
    data_dir_missing: Option<bool>,
}

impl StatusView {
    pub(crate) fn of(status: &NetworkStatus) -> Self {
        let voters = status.voters.iter().map(|voter| {
            let health = voter.health;
            let verified_ago = health.and_then(|it| it.state_verified_ago);
            let disk_room_bytes = health.and_then(|it| it.disk_room_bytes);

            VoterView {
                name: voter.name.clone(),
                node_id: voter.node_id.map(|id| id.to_string()),
                address: voter.addr.clone(),
                linked: voter.linked,
                error: voter.error.clone(),
                lag: health.map(|it| it.lag),
                behind: health.map(|it| it.is_behind),
                round_trip_ms: health.and_then(|it| it.round_trip).map(millis),
                fsync_ms: health.and_then(|it| it.fsync).map(millis),
                disk_stalled: health.map(|it| it.is_disk_stalled),
                state_verified_seconds_ago: verified_ago.map(|ago| ago.as_secs()),
                state_corrupt: verified_ago.and(health).map(|it| it.is_state_corrupt),
                clock_skew_ms: health.and_then(|it| it.clock_skew_ms),
                disk_room_bytes,
                disk_low: disk_room_bytes.and(health).map(|it| it.is_disk_low),
                data_dir_missing: health.map(|it| it.is_data_dir_missing),
            }
        });

        Self {
            cluster: status.network.clone(),
            namespace: None,
            version: env!("CARGO_PKG_VERSION"),
            node_id: status.node_id.to_string(),
            is_connected: status.is_connected,
            leader: leader(status).map(String::from),
            term: status.term,
            waiting_for: Some(status.waiting_for.clone()).filter(|names| !names.is_empty()),
            failure: status.failure.clone(),
            voters: voters.collect(),
            observers: status.observers,
        }
    }
}

/// Returns the name of the Raft leader, if known.
fn leader(status: &NetworkStatus) -> Option<&str> {
    let id = status.leader?;
    let leader = status
        .voters
        .iter()
        .find(|voter| voter.node_id == Some(id))?;
    Some(&leader.name)
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
