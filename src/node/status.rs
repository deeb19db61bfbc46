//! Status snapshots of a node, and diagnostics for why it cannot write.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::Instant;

use super::health::VoterHealth;
use super::start::Node;
use super::{AdminError, Network};
use crate::engine::client::{FromResponse, ReadIndexResponse, View};
use crate::engine::node_state::RequestError;
use crate::engine::peer::Presence;
use crate::engine::protocol::RequestBody;
use crate::executor::boxed_in_runtime;
use crate::id::{GroupId, NodeId, Version};
use crate::limits::Limits;
use crate::metrics::Metrics;

/// The role of a node in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize)]
#[non_exhaustive]
pub enum Role {
    /// Stores the Raft log and votes.
    Voter,
    /// Forwards proposals to the voters and subscribes to cells.
    Observer,
}

/// A snapshot of a node's view of its cluster. Returned by
/// [`Network::status`](crate::Network::status).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct NetworkStatus {
    /// The name of the cluster.
    pub network: String,
    /// This node's ID.
    pub node_id: NodeId,
    /// This node's role.
    pub role: Role,
    /// The address that this node is bound to.
    pub local_addr: SocketAddr,
    /// Whether this voter reaches a quorum, or this observer reaches a voter. Writes cannot
    /// complete otherwise.
    pub is_connected: bool,
    /// What this node is waiting for before it can join the cluster, or an empty string.
    pub waiting_for: String,
    /// Why the node stopped by itself, for example because its disk failed or the cluster was
    /// replaced.
    pub failure: Option<String>,
    /// Why a voter last refused a request of this node, for example because its ticket was revoked.
    /// The call failed with `Offline`, but a retry fails again until the cause is fixed. Later
    /// successes do not clear this. A refused connection appears in [`VoterStatus::error`] instead.
    pub last_refusal: Option<String>,
    /// Set while this node makes calls faster than the cluster serves them: one has waited a second
    /// for admission, or was refused within the last ten seconds.
    pub overload: Option<String>,
    /// Whether the cluster has removed this voter. If so, it has stopped, and its data directory
    /// cannot start a voter again.
    pub removed: bool,
    /// The voters, ordered by name.
    pub voters: Vec<VoterStatus>,
    /// The number of connected observers.
    pub observers: usize,
    /// The Raft leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// This voter's current Raft term, or 0 on an observer.
    pub term: u64,
    /// The cells that are open on this node, ordered by group ID.
    pub cells: Vec<CellStatus>,
    /// This node's metrics since it started.
    pub metrics: Metrics,
    /// The limits that this node was started with.
    pub limits: Limits,
}

/// A voter, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct VoterStatus {
    /// The voter's name.
    pub name: String,
    /// Its ID, if this node is connected to it.
    pub node_id: Option<NodeId>,
    /// The address that this node dials.
    pub addr: String,
    /// Whether it has an authenticated connection to this node and has joined the cluster. Always
    /// true for this node itself.
    pub linked: bool,
    /// Why it is not connected.
    pub error: Option<String>,
    /// Its lag and latencies. A voter updates them every five seconds, an observer only in
    /// [`NetworkStatus::probe`]. `None` if it did not respond.
    pub health: Option<VoterHealth>,
}

/// A cell, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct CellStatus {
    /// The cell's group ID.
    pub group: GroupId,
    /// The highest version seen.
    pub version: Version,
    /// Whether this node has the decided value.
    pub decided: bool,
    /// Whether a handle to the cell is online. On an observer, a namespace of leases is online only
    /// once a handle has watched all of it.
    pub online: bool,
}

impl NetworkStatus {
    /// Tests every connected voter, and returns the node's status with a fresh
    /// [`health`](VoterStatus::health) for each. Call it before stopping a voter.
    ///
    /// Each voter gets three seconds to apply what was committed before the call and to complete an
    /// fsync, so this detects a stalled disk even in an idle cluster.
    ///
    /// # Errors
    ///
    /// [`Offline`](AdminError::Offline) if no leader responds; the voters are tested nonetheless,
    /// so [`Network::status`] may show the cause. Also [`NetworkDown`](AdminError::NetworkDown).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe because it changes no data.
    pub async fn probe(network: &Network) -> Result<Self, AdminError> {
        let probe = async {
            // Request the leader's commit index, which each voter must reach.
            let deadline = Instant::now() + network.write_timeout();
            let response = network
                .client()
                .request(RequestBody::ReadIndex, deadline)
                .await;
            let committed = response
                .and_then(ReadIndexResponse::from_response)
                .map(|ReadIndexResponse(index)| index.as_u64());

            // Test the voters even if the leader did not respond.
            let index = committed.clone().unwrap_or(0);
            network.node.health.collect(index, true).await;
            committed
        };

        let probing = network.stop_token().run_until_cancelled(probe);
        let result = boxed_in_runtime(probing).await;
        result.unwrap_or(Err(RequestError::NetworkDown))?;
        Ok(network.status())
    }

    /// Returns the status with fresh health, without contacting the leader. With `probe`, also
    /// tests the disks.
    #[doc(hidden)]
    pub async fn refresh(network: &Network, probe: bool) -> Self {
        network.node.health.collect(0, probe).await;
        network.status()
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network")
            .field("cluster_name", &self.cluster_name())
            .field("node_id", &self.node_id())
            .field("local_addr", &self.local_addr())
            .finish_non_exhaustive()
    }
}

/// Implements [`NetworkStatus::is_connected`].
pub(super) fn is_connected(node: &Node) -> bool {
    // The server no longer updates its contact once the node has stopped.
    if node.state.get().has_stopped() {
        return false;
    }

    match &node.server {
        Some(server) => server.leader_contact().borrow().reaches_quorum,
        None => !node.links.linked_voters().is_empty(),
    }
}

pub(super) fn leader(node: &Node) -> Option<NodeId> {
    let raft = node.server.as_ref().and_then(|server| server.raft());
    let leader = raft.and_then(|raft| raft.status().borrow().leader);
    leader.or_else(|| node.client.last_known_leader())
}

pub(super) fn snapshot(node: &Node) -> NetworkStatus {
    let links = &node.links;
    let raft = node.server.as_ref().and_then(|server| server.raft());
    let is_removed = links.local.identity().borrow().is_removed;

    let diagnosis = node.state.diagnose();
    let health = node.health.latest();
    let voters = diagnosis.voters.into_iter().map(|voter| VoterStatus {
        name: voter.name,
        node_id: voter.node_id,
        addr: voter.addr,
        linked: voter.presence == Presence::Linked,
        error: voter.error,
        health: voter.node_id.and_then(|id| health.get(&id).copied()),
    });

    NetworkStatus {
        network: node.network.clone(),
        node_id: links.local.id(),
        role: match node.server {
            Some(_) => Role::Voter,
            None => Role::Observer,
        },
        local_addr: node.local_addr(),
        is_connected: is_connected(node),
        waiting_for: diagnosis.waiting_for,
        last_refusal: node.client.last_refusal(),
        overload: node.client.overload(),
        failure: node.state.get().failure().map(|reason| reason.to_string()),
        removed: is_removed,
        voters: voters.collect(),
        observers: links.peers().iter().filter(|peer| !peer.is_voter()).count(),
        leader: leader(node),
        term: raft.map_or(0, |raft| raft.status().borrow().term),
        cells: open_cells(node),
        metrics: node.metrics.snapshot(),
        limits: node.limits,
    }
}

/// Returns the status of each cell that this node has a handle to.
fn open_cells(node: &Node) -> Vec<CellStatus> {
    let status_of = |view: Arc<View>| CellStatus {
        group: view.key.group,
        version: view.version(),
        decided: view.record().is_some(),
        online: view.is_online(),
    };
    let views = node.client.views(|key| key.slot.is_empty());
    views.into_iter().map(status_of).collect()
}
