//! What voters say to each other about Raft.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::Unreachable;
use tokio::time::timeout;

use super::types::Types;
use crate::codec::{Decode, Encode, versioned};
use crate::engine::peer::Links;
use crate::engine::storage::{LogPosition, Vote, WantedPage};
use crate::id::NodeId;

/// The first byte of all of them: what it is about, and its format.
pub(crate) const FRAME: u8 = 1;

/// To one voter, answered by a [`RaftResponse`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum RaftRequest {
    Vote {
        vote: Vote,
        last: Option<LogPosition>,
        /// The leader has asked for this election.
        transfer: bool,
        /// Would you vote for me? Nothing is written for it.
        pre_vote: bool,
    },
    Transfer {
        from: Vote,
        to: NodeId,
        last: Option<LogPosition>,
    },
    /// What does your state lack?
    Wanted,
    /// Rows of the leader's state, to be put aside.
    Page(Vec<u8>),
    /// All pages were sent: they are the state up to here.
    Install {
        vote: Vote,
        at: LogPosition,
        membership: Vec<u8>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum RaftResponse {
    Vote {
        vote: Vote,
        granted: bool,
        last: Option<LogPosition>,
    },
    Transferred(bool),
    /// What the state of this voter lacks now.
    Wanted(WantedPage),
    Installed {
        vote: Vote,
    },
    /// Not now. The sender tries again.
    Unavailable,
}

/// The first frame of a long stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum StreamKind {
    /// Log entries from a leader: [`Append`] and [`Appended`] follow.
    Appends,
    /// A node that follows places. What follows is known above.
    Watch,
    /// A node that wants a backup.
    Backup,
    /// Small commands of another node. Voters of level 1 do not know it.
    Requests,
}

/// One message on the stream of appends to a follower.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Append {
    pub(crate) vote: Vote,
    pub(crate) prev: Option<LogPosition>,
    pub(crate) committed: Option<LogPosition>,
    pub(crate) entries: Vec<(LogPosition, Arc<[u8]>)>,
}

/// The answers come in the order of the messages.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Appended {
    /// All up to here is on the follower's disk.
    UpTo(Option<LogPosition>),
    /// The follower lacks the entry before these, or has another one in its place.
    Conflict,
    HigherVote(Vote),
}

versioned!(FRAME: RaftRequest, RaftResponse, StreamKind, Append, Appended);

pub(super) fn unreachable(reason: impl std::fmt::Display) -> Unreachable<Types> {
    Unreachable::from_string(reason.to_string())
}

/// Asks another voter one question.
pub(super) async fn ask(
    links: &Links,
    to: NodeId,
    request: &RaftRequest,
    within: Duration,
) -> Result<RaftResponse, String> {
    let call = links.call(to, request.encode());
    let frame = timeout(within, call)
        .await
        .map_err(|_| "no answer in time".to_string())?;
    let frame = frame.map_err(|error| error.to_string())?;
    RaftResponse::decode(&frame).map_err(|error| error.to_string())
}
