//! Status snapshots of a node, and diagnostics for why it cannot write.

use std::fmt;
use std::net::SocketAddr;

use tokio::time::Instant;

use super::health::VoterHealth;
use super::start::Node;
use super::{MembersError, Network};
use crate::engine::client::{FromResponse, ReadIndexResponse, RequestError};
use crate::engine::peer::bootstrap::wait_reason::{
    QUORUM_LOSS_ADVICE, WaitReason, has_quorum_lost_data, is_bootstrapping, observer_wait_reason,
    unjoined_advice,
};
use crate::engine::peer::{Links, Peer};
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
    /// Whether the cluster has removed this voter. If so, it has stopped and its data can be
    /// deleted.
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
    /// [`NetworkStatus::probe`]. `None` if it did not respond, or runs release 0.1.0 or 0.1.1.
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
    /// A handle on it is online. On an observer, a namespace of leases is online only once a handle
    /// has watched all of it.
    pub online: bool,
    /// Other type names under which cells with the same store ID were decided. If there are any and
    /// this cell is undecided, a type was probably renamed or moved: see
    /// [`OnceConfig::type_name`](crate::OnceConfig::type_name).
    pub other_types: Vec<String>,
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
    /// [`Offline`](MembersError::Offline) if no leader responds; the voters are tested nonetheless,
    /// so [`Network::status`] may show the cause. Also [`NetworkDown`](MembersError::NetworkDown).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe because it changes no data.
    pub async fn probe(network: &Network) -> Result<Self, MembersError> {
        let probe = async {
            // The leader's index is needed because voters of older releases report none.
            let deadline = Instant::now() + network.write_timeout();
            let response = network
                .client()
                .request(RequestBody::ReadIndex, deadline)
                .await;
            let committed = response
                .and_then(ReadIndexResponse::from_response)
                .map(|ReadIndexResponse(index)| index.as_u64());
            network
                .node
                .health
                .collect(committed.unwrap_or(0), true)
                .await;
            committed
        };
        let probing = network.stop_token().run_until_cancelled(probe);
        let result = boxed_in_runtime(probing).await;
        result.unwrap_or(Err(RequestError::NetworkDown))?;
        Ok(network.status())
    }

    /// Returns the status with fresh health, without contacting the leader. With `probe`, also
    /// tests the disks.
    #[cfg(any(test, feature = "cli"))]
    #[doc(hidden)]
    pub async fn refresh(network: &Network, probe: bool) -> Self {
        network.node.health.collect(0, probe).await;
        network.status()
    }

    /// Explains why this node cannot write yet.
    #[doc(hidden)]
    pub fn reason(&self) -> String {
        match self.missing() {
            text if text.is_empty() => {
                self.with_delays("all voters are connected, but no leader has responded yet")
            }
            text => text,
        }
    }

    /// Appends to `symptom` the voters that are behind, or whose links or disks are slow.
    #[doc(hidden)]
    pub fn with_delays(&self, symptom: &str) -> String {
        let delays = self.voters.iter().filter_map(|voter| {
            let delays: Vec<_> = voter.health?.delays().collect();
            (!delays.is_empty()).then(|| format!("; {}: {}", voter.name, delays.join(", ")))
        });
        format!("{symptom}{}", delays.collect::<String>())
    }

    /// Describes what this node is waiting for, or else the voters that it cannot reach and why.
    #[doc(hidden)]
    pub fn missing(&self) -> String {
        if !self.waiting_for.is_empty() {
            return self.waiting_for.clone();
        }
        let missing = self.voters.iter().filter(|voter| !voter.linked);
        let missing = missing.map(|voter| match &voter.error {
            Some(error) => format!("{}: {error}", voter.name),
            None => format!("{}: not connected", voter.name),
        });
        missing.collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network")
            .field("name", &self.name())
            .field("node_id", &self.node_id())
            .field("local_addr", &self.local_addr())
            .finish_non_exhaustive()
    }
}

/// Explains a voter that is connected but not part of the cluster.
fn describe_unjoined(links: &Links, peer: &Peer, name: &str) -> String {
    if is_bootstrapping(links, peer) {
        "it is still joining the cluster".into()
    } else if has_quorum_lost_data(links) {
        "its data directory is empty".into()
    } else {
        format!("its data directory is empty; {}", unjoined_advice(name))
    }
}

pub(super) fn snapshot(node: &Node) -> NetworkStatus {
    NetworkStatus {
        cells: open_cells(node),
        ..snapshot_without_cells(node)
    }
}

/// Unlike `snapshot`, this takes constant time and never waits for the disk.
pub(super) fn snapshot_without_cells(node: &Node) -> NetworkStatus {
    let links = &node.links;
    let raft = node.server.as_ref().and_then(|server| server.raft());
    let raft_status = raft
        .map(|raft| raft.status().borrow().clone())
        .unwrap_or_default();
    let leader_contact = node
        .server
        .as_ref()
        .map(|server| *server.leader_contact().borrow());
    let identity = links.local.identity().borrow().clone();
    let has_lost_quorum = has_quorum_lost_data(links);
    let health = node.health.latest();
    let mut contacts = links.voters();
    // During a secret rotation, each voter is listed once per key.
    contacts.sort_by(|left, right| left.name.cmp(&right.name));
    contacts.dedup_by(|left, right| left.name == right.name);
    let voters = contacts.into_iter().map(|contact| {
        let is_local = contact.name == identity.name;
        let peer = links.peer_named(&contact.name);
        let is_unjoined =
            identity.network.is_some() && peer.as_ref().is_some_and(|p| p.network.is_none());
        let link_error = links.link_error(&contact.name);
        let local_id = is_local.then_some(identity.id);
        let node_id = local_id.or(peer.as_ref().map(|peer| peer.id));
        VoterStatus {
            node_id,
            health: node_id.and_then(|id| health.get(&id).copied()),
            linked: is_local || (peer.is_some() && !is_unjoined),
            error: match peer.filter(|_| is_unjoined) {
                Some(peer) => Some(describe_unjoined(links, &peer, &contact.name)),
                None => link_error.map(|link_error| link_error.to_string()),
            },
            name: contact.name,
            addr: contact.addr,
        }
    });
    let wait_reason = match node.server {
        Some(_) => node.wait_tx.borrow().clone(),
        None => observer_wait_reason(links),
    };
    NetworkStatus {
        network: node.network.clone(),
        node_id: links.local.id(),
        role: match node.server {
            Some(_) => Role::Voter,
            None => Role::Observer,
        },
        local_addr: node.local_addr(),
        is_connected: match leader_contact {
            Some(contact) => contact.is_connected,
            None => !links.linked_voters().is_empty(),
        },
        waiting_for: match wait_reason {
            WaitReason::Nothing if has_lost_quorum => QUORUM_LOSS_ADVICE.into(),
            WaitReason::Nothing => String::new(),
            reason => reason.to_string(),
        },
        last_refusal: node.client.last_refusal(),
        overload: node.client.overload(),
        failure: node.failure(),
        removed: identity.is_removed,
        voters: voters.collect(),
        observers: links.peers().iter().filter(|peer| !peer.is_voter()).count(),
        leader: raft_status
            .leader
            .or_else(|| node.client.last_known_leader()),
        term: raft_status.term,
        cells: Vec::new(),
        metrics: node.metrics.snapshot(),
        limits: node.limits,
    }
}

/// Returns the status of each cell that this node has a handle to.
fn open_cells(node: &Node) -> Vec<CellStatus> {
    let mut cells = Vec::new();
    node.client.for_each_view(|view| {
        if view.key.slot.is_empty() {
            cells.push(CellStatus {
                group: view.key.group,
                version: view.version(),
                decided: view.record().is_some(),
                online: view.is_online(),
                other_types: view.other_types().to_vec(),
            });
        }
    });
    cells
}
