//! An admitted connection to another node.

pub(crate) mod handshake;
mod outages;
pub(crate) mod rebind;
pub(crate) mod registry;
mod split_brain_guard;
pub(crate) mod stream;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::auth::scope::{Permission, TicketScope};
use super::identity::Member;
use super::limits::{OBSERVER_REPLY_BYTES_MAX, allowance};
use super::refusal::Refusal;
use crate::codec::FRAME_BYTES_MAX;
use crate::engine::transport::{Budget, Connection, TransportError};
use crate::id::{NetworkId, NodeId};
use stream::{FrameStream, SYNCED_BYTES, SyncedRecords};

/// How long a ping may take. This limits the round trip between voters.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The last byte of the first frame says what the peer begins with it.
pub(super) mod kind {
    /// A hello, which a link never carries: it comes before.
    pub(crate) const HELLO: u8 = 0;
    /// A request for the peer's `Handler`, with one reply.
    pub(crate) const REQUEST: u8 = 1;
    /// The first frame of a long stream for the peer's `Handler`.
    pub(crate) const STREAM: u8 = 2;
    /// About a first start, with one reply.
    pub(crate) const QUESTION: u8 = 3;
    /// Do you live? Answered by an empty reply.
    pub(crate) const PING: u8 = 4;
}

/// Codes with which a connection is closed.
pub(super) mod code {
    pub(crate) const REPLACED: u32 = 1;
    pub(crate) const REFUSED: u32 = 2;
    pub(crate) const SHUTDOWN: u32 = 3;
    /// This node joined a network: what it said about itself is no longer true.
    pub(crate) const JOINED: u32 = 4;
}

/// The longest end of a frame: how far the log is synced, and the kind.
pub(super) const END_BYTES_MAX: usize = SYNCED_BYTES + 1;

/// A linked node, as it was when the link was made. When one of its ids changes, the link closes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// Drawn when its process started.
    pub(crate) start: u64,
    /// The network that it takes part in; `None`: it waits for one.
    pub(crate) network: Option<NetworkId>,
    /// The newest level that it understands.
    pub(crate) level: u32,
    /// A voter as a membership would name it now; `None`: an observer.
    pub(crate) voter: Option<Member>,
    /// That of the ticket of an observer. `None`: the node has the secret.
    pub(crate) scope: Option<TicketScope>,
}

impl Peer {
    pub(crate) fn is_voter(&self) -> bool {
        self.voter.is_some()
    }

    /// Its ticket allows it to revoke others.
    pub(super) fn is_operator(&self) -> bool {
        let may = |scope: &TicketScope| scope.allows_everywhere(Permission::Admin).is_ok();
        self.scope.as_ref().is_some_and(may)
    }

    /// Whether it may be linked in a network of this level. Observers may have any: they get no entries
    /// of the log.
    pub(super) fn check_level(&self, known: u32) -> Result<(), Refusal> {
        if !self.is_voter() || self.level >= known {
            return Ok(());
        }
        let (found, known) = (self.level as u8, known as u8);
        Err(Refusal::UnknownVersion { found, known })
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.voter.as_ref().map(|voter| &*voter.name)
    }
}

/// What a person calls the node.
impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.voter, &self.scope) {
            (Some(voter), _) => f.write_str(&voter.name),
            (None, Some(scope)) => write!(f, "observer {} ({})", self.id, scope.ticket_name()),
            (None, None) => write!(f, "observer {}", self.id),
        }
    }
}

/// Why a node could not be asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    #[error("there is no link to node {0}")]
    NoLink(NodeId),
    /// One of the two waits for its first start.
    #[error("node {0} takes no part in this network yet")]
    NoMember(NodeId),
    /// It may have been asked or not.
    #[error(transparent)]
    Link(#[from] TransportError),
}

pub(super) struct Link {
    pub(super) peer: Arc<Peer>,
    pub(super) connection: Arc<dyn Connection>,
    /// The node that dialed: of two links to one process the one dialed by the lower id stays.
    pub(super) dialer: NodeId,
    /// The network that this node said to take part in.
    pub(super) told: Option<NetworkId>,
    pub(super) synced: Arc<SyncedRecords>,
    /// What the peer may make this node hold.
    pub(super) budget: Arc<Budget>,
    /// One for each request of a program that may be under way. The other streams are for Raft:
    /// without votes, requests that wait for a leader would wait for ever.
    pub(super) requests: Semaphore,
}

impl Link {
    /// Both ends take part in one network. Without that they speak of nothing but a first start.
    /// An observer takes part in whatever network it meets.
    pub(super) fn is_within_network(&self, this_is_voter: bool) -> bool {
        // Nodes of two networks have no link.
        let peer_is_in = !self.peer.is_voter() || self.peer.network.is_some();
        let this_is_in = !this_is_voter || self.told.is_some();
        peer_is_in && this_is_in
    }

    /// The peer was admitted: it may do more than a stranger.
    pub(super) fn admit(&self) {
        self.connection.allow(allowance(self.peer.is_voter()));
    }

    /// Returns whether the process at the other end responds.
    pub(super) async fn ping(&self) -> bool {
        let response = timeout(PING_TIMEOUT, self.ask(kind::PING, Vec::new())).await;
        matches!(response, Ok(Ok(_)))
    }

    pub(super) async fn ask(
        &self,
        kind: u8,
        mut frame: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        self.synced.tell(&mut frame);
        frame.push(kind);
        let reply_bytes_max = if self.peer.is_voter() {
            FRAME_BYTES_MAX
        } else {
            OBSERVER_REPLY_BYTES_MAX
        };
        let reply = self
            .connection
            .request(frame, reply_bytes_max + SYNCED_BYTES);
        let mut reply = reply.await?;
        self.synced.hear(&mut reply)?;
        Ok(reply)
    }

    pub(super) async fn open(&self) -> Result<FrameStream, TransportError> {
        let mut stream = self.connection.open().await?;
        let mut first = Vec::with_capacity(END_BYTES_MAX);
        self.synced.tell(&mut first);
        first.push(kind::STREAM);
        stream.sender.send(first).await?;
        Ok(FrameStream::new(
            stream,
            self.synced.clone(),
            self.budget.clone(),
        ))
    }
}
