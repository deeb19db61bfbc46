//! A link: an authenticated connection to another node.
//!
//! Every frame ends with the number of the sender's last fsynced log record, by which peers
//! recognize a restored disk (see `stream`). The first frame of a stream is additionally followed by
//! its `kind`.

pub(crate) mod checked;
pub(crate) mod handshake;
mod local;
mod outages;
mod permit;
pub(crate) mod rebind;
pub(crate) mod registry;
mod split_brain_guard;
pub(crate) mod stream;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SetOnce};
use tokio::time::{Instant, timeout};

use super::auth::scope::{Permission, TicketScope};
use super::identity::Member;
use super::limits::{OBSERVER_REPLY_BYTES_MAX, allowance};
use super::refusal::Refusal;
use crate::codec::FRAME_BYTES_MAX;
use crate::engine::state_machine::level::FLOOR;
use crate::engine::transport::{Budget, Connection, TransportError};
use crate::id::{NetworkId, NodeId};
use stream::{FrameStream, SYNCED_BYTES, SyncTracker};

/// How long a ping may take. This limits the round trip between voters.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Stream kinds, sent as the last byte of a stream's first frame.
pub(super) mod kind {
    /// The hello of the handshake. It precedes the link and is invalid on one.
    pub(crate) const HELLO: u8 = 0;
    /// A request for the peer's `Handler`, with one reply.
    pub(crate) const REQUEST: u8 = 1;
    /// The first frame of a long stream for the peer's `Handler`.
    pub(crate) const STREAM: u8 = 2;
    /// A request of the peer layer itself, with one reply: see `control`.
    pub(crate) const CONTROL: u8 = 3;
    /// A test for liveness, with an empty reply.
    pub(crate) const PING: u8 = 4;
}

/// Connection close codes. `Retirement::close_code` uses 5 and 6.
pub(super) mod code {
    pub(crate) const REPLACED: u32 = 1;
    pub(crate) const REFUSED: u32 = 2;
    pub(crate) const SHUTDOWN: u32 = 3;
    /// This node has joined a cluster, so its handshake information is stale.
    pub(crate) const JOINED: u32 = 4;
    /// The dialer remembers a later state of the acceptor's disk.
    pub(crate) const STALE_DISK: u32 = 7;
}

/// The largest frame trailer: the synced record number and the kind.
pub(super) const TRAILER_BYTES_MAX: usize = SYNCED_BYTES + 1;

/// A linked node as of its handshake. The link closes if its node ID or cluster ID changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// A random number drawn when the peer's process started.
    pub(crate) incarnation: u64,
    /// The peer's cluster, or `None` if it has not joined one.
    pub(crate) network: Option<NetworkId>,
    /// The highest feature level that the peer supports.
    pub(crate) level: u32,
    /// The peer's membership record, or `None` for an observer.
    pub(crate) voter: Option<Member>,
    /// The scope of the peer's ticket, or `None` if it has the secret.
    pub(crate) scope: Option<TicketScope>,
}

impl Peer {
    pub(crate) fn is_voter(&self) -> bool {
        self.voter.is_some()
    }

    /// Returns whether the peer has a cluster-wide admin ticket, which can revoke other tickets.
    pub(super) fn is_operator(&self) -> bool {
        let is_admin = |scope: &TicketScope| scope.allows_everywhere(Permission::Admin).is_ok();
        self.scope.as_ref().is_some_and(is_admin)
    }

    /// Checks that the peer supports the floor, and that a voter also supports `cluster_level`.
    /// Observers are exempt from that because they receive no log entries.
    pub(super) fn check_level(&self, cluster_level: u32) -> Result<(), Refusal> {
        let required = if self.is_voter() {
            cluster_level.max(FLOOR)
        } else {
            FLOOR
        };
        (self.level >= required).ok_or(Refusal::UnknownVersion {
            found: self.level as u8,
            supported: required as u8,
        })
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.voter.as_ref().map(|voter| &*voter.name)
    }
}

/// Formats the peer for logs and messages.
impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.voter, &self.scope) {
            (Some(voter), _) => f.write_str(&voter.name),
            (None, Some(scope)) => write!(f, "observer {} ({})", self.id, scope.ticket_name()),
            (None, None) => write!(f, "observer {}", self.id),
        }
    }
}

/// Why a request to a node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    #[error("not connected to node {0}")]
    NoLink(NodeId),
    /// One of the two nodes has not joined the cluster.
    #[error("node {0} has not joined this cluster yet")]
    NotJoined(NodeId),
    /// The request may or may not have been delivered.
    #[error(transparent)]
    Transport(#[from] TransportError),
}

/// An admitted connection, with the peer's identity and resource limits.
pub(super) struct Link {
    pub(super) peer: Arc<Peer>,
    pub(super) connection: Arc<dyn Connection>,
    /// The node that dialed. Of two links to the same process, the one dialed by the lower ID is
    /// kept.
    pub(super) dialer: NodeId,
    /// The cluster ID that this node advertised in the handshake.
    pub(super) advertised_network: Option<NetworkId>,
    pub(super) opened_at: Instant,

    pub(super) sync_tracker: Arc<SyncTracker>,
    /// Set once the link may carry requests and streams: see `rollback::vetting`.
    pub(super) vetted: SetOnce<()>,

    /// Bounds the memory that the peer can consume on this node.
    pub(super) budget: Arc<Budget>,
    /// Limits concurrent client requests, reserving the other streams for Raft. Otherwise requests
    /// that wait for a leader could block the votes needed to elect one.
    pub(super) client_permits: Semaphore,
    /// Further permits that only heartbeats may take.
    pub(super) heartbeat_permits: Semaphore,
}

impl Link {
    /// Returns whether both ends have joined the cluster. Until they have, the link carries only
    /// control requests and pings. An observer always counts as joined.
    pub(super) fn are_both_joined(&self, local_is_voter: bool) -> bool {
        // The IDs need no comparison, because the handshake refuses nodes of different clusters.
        let peer_has_joined = !self.peer.is_voter() || self.peer.network.is_some();
        let local_has_joined = !local_is_voter || self.advertised_network.is_some();
        peer_has_joined && local_has_joined
    }

    /// Returns whether both ends are voters of the cluster. Only such a link is vetted.
    pub(super) fn is_between_voters(&self) -> bool {
        // The tracker is active only if both ends are voters and this one has joined.
        self.sync_tracker.is_tracking() && self.peer.network.is_some()
    }

    /// Raises the connection's flow-control limits from those of an unauthenticated peer.
    pub(super) fn raise_limits(&self) {
        self.connection
            .set_allowance(allowance(self.peer.is_voter()));
    }

    /// Returns whether the process at the other end responds.
    pub(super) async fn ping(&self) -> bool {
        self.ping_within(PING_TIMEOUT).await
    }

    pub(super) async fn ping_within(&self, limit: Duration) -> bool {
        let response = timeout(limit, self.request(kind::PING, Vec::new())).await;
        matches!(response, Ok(Ok(_)))
    }

    /// Sends one request of the given `kind` and waits for its reply.
    pub(super) async fn request(
        &self,
        kind: u8,
        mut frame: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        self.sync_tracker.append_trailer(&mut frame);
        frame.push(kind);

        let reply_bytes_max = if self.peer.is_voter() {
            FRAME_BYTES_MAX
        } else {
            OBSERVER_REPLY_BYTES_MAX
        };
        let exchange = (self.connection).request(frame, reply_bytes_max + SYNCED_BYTES);
        let mut reply = exchange.await?;

        self.sync_tracker.strip_trailer(&mut reply)?;
        Ok(reply)
    }

    /// Opens a long-lived stream. Its first frame is empty apart from the trailer.
    pub(super) async fn open(&self) -> Result<FrameStream, TransportError> {
        let mut stream = self.connection.open().await?;

        let mut first_frame = Vec::with_capacity(TRAILER_BYTES_MAX);
        self.sync_tracker.append_trailer(&mut first_frame);
        first_frame.push(kind::STREAM);
        stream.sender.send(first_frame).await?;

        Ok(FrameStream::new(
            stream,
            self.sync_tracker.clone(),
            self.budget.clone(),
        ))
    }
}
