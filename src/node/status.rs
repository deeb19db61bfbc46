//! What a node can say about itself.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::health::VoterHealth;
use super::start::Node;
use super::{MembersError, Network};
use crate::engine::client::{FromResponse, NoAnswer, ReadIndexResponse};
use crate::engine::peer::bootstrap::{
    MOST_LOST, Waiting, guest_remedy, have_most_lost, is_bootstrapping, seen_by_observer,
};
use crate::engine::peer::{Links, Peer};
use crate::engine::protocol::Ask;
use crate::executor::{boxed_in_runtime, timeout};
use crate::id::{GroupId, NodeId, Version};
use crate::limits::Limits;
use crate::metrics::Metrics;

/// How long a node that is not ready waits before it says what it waits for.
const SAY_AFTER: Duration = Duration::from_secs(1);

/// What a node does on its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize)]
#[non_exhaustive]
pub enum Role {
    /// It keeps logs and decides.
    Voter,
    /// It forwards proposals and follows cells.
    Observer,
}

/// A node's view of its network at one moment. See [`Network::status`](crate::Network::status).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct NetworkStatus {
    /// The network's name.
    pub network: String,
    /// This node.
    pub node_id: NodeId,
    /// What this node does.
    pub role: Role,
    /// The address it is bound to.
    pub local_addr: SocketAddr,
    /// This node reaches a majority of the voters. An observer reaches at least one voter. Only
    /// then can writes finish.
    pub is_connected: bool,
    /// What this node waits for before it can take part, as text. Empty: nothing.
    pub waiting_for: String,
    /// Why the node stopped by itself: its disk failed, say, or the network was replaced.
    pub failure: Option<String>,
    /// Why a voter last refused a request of this node, for example because its ticket was revoked.
    /// The call failed with `Offline`, but a retry fails again until the cause is fixed. Later
    /// successes do not clear this. A refused connection appears in [`VoterStatus::error`] instead.
    pub last_refusal: Option<String>,
    /// The network has removed this voter: it has stopped, and its data is of no more use.
    pub removed: bool,
    /// The voters, in order of their names.
    pub voters: Vec<VoterStatus>,
    /// Linked observers.
    pub observers: usize,
    /// The leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// The Raft term that this voter is in; 0 on an observer.
    pub term: u64,
    /// The cells in use here, in order of group id.
    pub cells: Vec<CellStatus>,
    /// What this node has counted since it started.
    pub metrics: Metrics,
    /// The limits that it was started with.
    pub limits: Limits,
}

/// A voter, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct VoterStatus {
    /// Its name.
    pub name: String,
    /// Its id, if this node has met it.
    pub node_id: Option<NodeId>,
    /// The address at which this node looks for it.
    pub addr: String,
    /// An admitted link to it is up, and it takes part in the network; true for this node itself.
    pub linked: bool,
    /// Why it is not linked, in words.
    pub error: Option<String>,
    /// Its lag and latencies. A voter updates them every five seconds, an observer only in
    /// [`NetworkStatus::probe`]. `None` if it did not respond, or runs release 0.1.0 or 0.1.1.
    pub health: Option<VoterHealth>,
}

/// A cell, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct CellStatus {
    /// The cell's group.
    pub group: GroupId,
    /// The highest version seen.
    pub version: Version,
    /// Its value is decided and known here.
    pub decided: bool,
    /// A handle on it is online. On an observer, a namespace of leases is online only once a handle
    /// has watched all of it.
    pub online: bool,
    /// The other type names under which cells of the same store id were decided. If there are any
    /// and this cell is not decided, a type was probably renamed or moved: see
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
    /// Cancel safe: this changes no data.
    pub async fn probe(network: &Network) -> Result<Self, MembersError> {
        let probe = async {
            // The leader's index is needed because voters of older releases report none.
            let deadline = Instant::now() + network.write_timeout();
            let response = network.client().ask(Ask::ReadIndex, deadline).await;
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
        let probed = network.down().run_until_cancelled(probe);
        let probed = boxed_in_runtime(probed).await;
        probed.unwrap_or(Err(NoAnswer::NetworkDown))?;
        Ok(network.status())
    }

    /// Returns the status with fresh health, without asking a leader. With `probe`, the disks are
    /// tested.
    #[cfg(any(test, feature = "cli"))]
    #[doc(hidden)]
    pub async fn refresh(network: &Network, probe: bool) -> Self {
        network.node.health.collect(0, probe).await;
        network.status()
    }

    /// Why this node cannot write yet, in words.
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

    /// Who or what is missing, in words: the voters that this node does not reach, and why.
    #[doc(hidden)]
    pub fn missing(&self) -> String {
        if !self.waiting_for.is_empty() {
            return self.waiting_for.clone();
        }
        let missing = self.voters.iter().filter(|voter| !voter.linked);
        let missing = missing.map(|voter| match &voter.error {
            Some(error) => format!("{}: {error}", voter.name),
            None => format!("{}: not linked", voter.name),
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
fn why_not_joined(links: &Links, peer: &Peer, name: &str) -> String {
    if is_bootstrapping(links, peer) {
        "it is still joining the cluster".into()
    } else if have_most_lost(links) {
        "its data directory is empty".into()
    } else {
        format!("its data directory is empty; {}", guest_remedy(name))
    }
}

pub(super) fn of(node: &Node) -> NetworkStatus {
    let links = &node.links;
    let raft = node.server.as_ref().and_then(|server| server.raft());
    let raft = raft
        .map(|raft| raft.status().borrow().clone())
        .unwrap_or_default();
    let touch = node.server.as_ref().map(|server| *server.touch().borrow());
    let own = links.identity().borrow().clone();
    let have_most_lost = have_most_lost(links);
    let health = node.health.latest();
    let mut contacts = links.voters();
    // While the secret changes, a voter is there with each of its keys.
    contacts.sort_by(|one, other| one.name.cmp(&other.name));
    contacts.dedup_by(|one, other| one.name == other.name);
    let voters = contacts.into_iter().map(|contact| {
        let is_own = contact.name == own.name;
        let peer = links.peer_named(&contact.name);
        let is_guest = own.network.is_some() && peer.as_ref().is_some_and(|p| p.network.is_none());
        let trouble = links.trouble_with(&contact.name);
        let node_id = is_own.then_some(own.id);
        let node_id = node_id.or(peer.as_ref().map(|peer| peer.id));
        VoterStatus {
            node_id,
            health: node_id.and_then(|id| health.get(&id).copied()),
            linked: is_own || (peer.is_some() && !is_guest),
            error: match peer.filter(|_| is_guest) {
                Some(peer) => Some(why_not_joined(links, &peer, &contact.name)),
                None => trouble.map(|trouble| trouble.to_string()),
            },
            name: contact.name,
            addr: contact.addr,
        }
    });
    let mut cells = Vec::new();
    node.client.for_each_view(|view| {
        if view.place.slot.is_empty() {
            cells.push(CellStatus {
                group: view.place.group,
                version: view.version(),
                decided: view.record().is_some(),
                online: view.is_online(),
                other_types: view.other_types().to_vec(),
            });
        }
    });
    let waiting = match node.server {
        Some(_) => node.waiting.borrow().clone(),
        None => seen_by_observer(links),
    };
    NetworkStatus {
        network: node.network.clone(),
        node_id: links.me(),
        role: match node.server {
            Some(_) => Role::Voter,
            None => Role::Observer,
        },
        local_addr: node.local_addr(),
        is_connected: match touch {
            Some(touch) => touch.is_connected,
            None => !links.linked_voters().is_empty(),
        },
        waiting_for: match waiting {
            Waiting::Nothing if have_most_lost => MOST_LOST.into(),
            Waiting::Nothing => String::new(),
            waiting => waiting.to_string(),
        },
        last_refusal: node.client.last_refusal(),
        failure: node.failure(),
        removed: own.is_removed,
        voters: voters.collect(),
        observers: links.peers().iter().filter(|peer| !peer.is_voter()).count(),
        leader: raft.leader.or_else(|| node.client.known_leader()),
        term: raft.term,
        cells,
        metrics: node.counts.metrics(),
        limits: node.limits,
    }
}

/// Waits until a node can write, and says what it waits for.
pub(super) async fn until_ready(network: &Network) -> bool {
    let can_write = network.node.until_writable();
    tokio::pin!(can_write);
    let mut said = String::new();
    loop {
        if let Ok(is_ready) = timeout(SAY_AFTER, &mut can_write).await {
            // Else the last line of the log would tell of a problem that is over.
            if is_ready && !said.is_empty() {
                tracing::warn!("this node can write now");
            }
            return is_ready;
        }
        let status = network.status();
        let reason = status.reason();
        // A voter that waits for its network says so itself.
        let is_said = status.role == Role::Voter && !status.waiting_for.is_empty();
        if !is_said && reason != said {
            tracing::warn!(reason, "this node cannot write yet");
            said = reason;
        }
    }
}
