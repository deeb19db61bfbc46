//! The wire format of Raft RPCs between voters.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::Unreachable;
use tokio::time::timeout;

use super::types::Types;
use crate::codec::{AtMost, Decode, Encode, versioned};
use crate::engine::peer::Links;
use crate::engine::storage::{LogPosition, PageRequest, Vote};
use crate::id::NodeId;

/// The first byte of every Raft message. It identifies the protocol and its version.
pub(crate) const FRAME: u8 = 1;

/// A unary Raft RPC. The receiver returns a `RaftResponse`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum RaftRequest {
    Vote {
        vote: Vote,
        last: Option<LogPosition>,
        /// The leader requested this election to transfer its leadership.
        transfer: bool,
        /// A PreVote, which the receiver does not persist.
        pre_vote: bool,
    },
    Transfer {
        from: Vote,
        to: NodeId,
        last: Option<LogPosition>,
    },
    /// Queries which snapshot page the follower needs next.
    NextPage,
    /// An encoded snapshot page for the follower to stage.
    Page(Vec<u8>),
    /// Installs the staged pages as the state up to `at`.
    Install {
        vote: Vote,
        at: LogPosition,
        membership: Vec<u8>,
    },
    /// Requests a description of the log from this index on. A follower sends it to each new leader
    /// or candidate to detect histories that a restored disk has made diverge: see `history`.
    Tail { from: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum RaftResponse {
    Vote {
        vote: Vote,
        granted: bool,
        last: Option<LogPosition>,
    },
    Transferred(bool),
    /// The snapshot page that this voter needs next.
    NextPage(PageRequest),
    Installed {
        vote: Vote,
    },
    /// The request cannot be served now. The sender retries.
    Unavailable,
    Tail(LogTail),
}

/// The most entries that one `LogTail` describes.
pub(super) const TAIL_ENTRIES_MAX: usize = 256;

/// A part of a voter's log, for comparison with another's.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LogTail {
    /// The voter's term, if it is the leader. A log that ends before the requester's committed
    /// index proves a divergence only if its voter still leads.
    pub(crate) leads_term: Option<u64>,
    pub(crate) last: Option<LogPosition>,
    /// The entries that are not purged, each with the CRC-32 of its command.
    pub(crate) checksums: AtMost<(LogPosition, u32), TAIL_ENTRIES_MAX>,
}

/// The first frame of a long-lived stream, which selects its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum StreamKind {
    /// Log replication: `Append` requests and `Appended` responses.
    Appends,
    /// A watch stream. The server layer defines its frames.
    Watch,
    /// A backup download.
    Backup,
    /// Batched small commands from another node.
    Requests,
}

/// An AppendEntries request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Append {
    pub(crate) vote: Vote,
    pub(crate) prev: Option<LogPosition>,
    pub(crate) committed: Option<LogPosition>,
    pub(crate) entries: Vec<(LogPosition, Arc<[u8]>)>,
}

/// An AppendEntries response. Responses arrive in request order.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Appended {
    /// The follower's log matches and is durable up to this position.
    UpTo(Option<LogPosition>),
    /// The follower's log does not contain `prev`.
    Conflict,
    HigherVote(Vote),
}

versioned!(FRAME: RaftRequest, RaftResponse, StreamKind, Append, Appended);

pub(super) fn unreachable(reason: impl std::fmt::Display) -> Unreachable<Types> {
    Unreachable::from_string(reason.to_string())
}

/// Sends one request to another voter and waits for its response.
pub(super) async fn send_request(
    links: &Links,
    to: NodeId,
    request: &RaftRequest,
    rpc_timeout: Duration,
) -> Result<RaftResponse, String> {
    let call = links.call(to, request.encode());
    let frame = timeout(rpc_timeout, call)
        .await
        .map_err(|_| "no answer in time".to_string())?;
    let frame = frame.map_err(|error| error.to_string())?;
    RaftResponse::decode(&frame).map_err(|error| error.to_string())
}
