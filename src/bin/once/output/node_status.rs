//! The status of a node, as JSON.

use std::time::Duration;

use raft_once::NetworkStatus;
use serde::Serialize;
use utoipa::ToSchema;

/// What a node says about itself and the cluster.
#[derive(Serialize, ToSchema)]
#[schema(as = Status)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct StatusView {
    cluster: String,
    /// The namespace of the API, if no other one is named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    /// Of `once`.
    version: &'static str,
    node_id: String,
    /// A majority of the voters answers.
    is_connected: bool,
    /// The name of the voter that leads, if this node knows it.
    leader: Option<String>,
    term: u64,
    /// What a start waits for.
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
    /// Why it is not linked.
    error: Option<String>,
    /// Committed log entries that it has not applied. This and the following are null if unknown.
    lag: Option<u64>,
    /// It lacks entries that were committed at least three seconds ago.
    behind: Option<bool>,
    /// Its round-trip time to the nearest quorum.
    round_trip_ms: Option<f64>,
    /// The duration of its last log fsync, or of the running one if that is longer.
    fsync_ms: Option<f64>,
    /// Its disk has not completed a write within three seconds.
    disk_stalled: Option<bool>,
}

impl StatusView {
    pub(crate) fn of(status: &NetworkStatus) -> Self {
        let voters = status.voters.iter().map(|voter| VoterView {
            name: voter.name.clone(),
            node_id: voter.node_id.map(|id| id.to_string()),
            address: voter.addr.clone(),
            linked: voter.linked,
            error: voter.error.clone(),
            lag: voter.health.map(|health| health.lag),
            behind: voter.health.map(|health| health.is_behind),
            round_trip_ms: voter
                .health
                .and_then(|health| health.round_trip)
                .map(millis),
            fsync_ms: voter.health.and_then(|health| health.fsync).map(millis),
            disk_stalled: voter.health.map(|health| health.is_disk_stalled),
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

/// The name of the voter that leads, if this node knows it.
pub(crate) fn leader(status: &NetworkStatus) -> Option<&str> {
    let id = status.leader?;
    let mut voters = status.voters.iter();
    let leader = voters.find(|voter| voter.node_id == Some(id))?;
    Some(&leader.name)
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
