//! The types of openraft as this crate uses them, and how they go into bytes. Nothing of openraft's
//! is encoded by its own means, so that another version of it is a change of this folder alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use openraft::alias::{
    CommittedLeaderIdOf, EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{EntryPayload, Membership};

use crate::codec::{self, Decode, Encode, MalformedError};
use crate::engine::peer::Member;
use crate::engine::state_machine::Reply;
use crate::engine::storage::{AppliedTo, LogEntry, LogPosition, StateReader, Vote};
use crate::id::NodeId;

openraft::declare_raft_types!(
    /// One leader per term, as in the Raft paper: a voter never votes twice in a term.
    pub(crate) Types:
        D = Payload,
        R = Reply,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = super::runtime::Runtime,
);

pub(super) type RaftEntry = EntryOf<Types>;
pub(super) type LogId = LogIdOf<Types>;
pub(super) type RaftVote = VoteOf<Types>;
pub(super) type StoredMembership = StoredMembershipOf<Types>;
pub(super) type SnapshotMeta = SnapshotMetaOf<Types>;
pub(super) type Snapshot = SnapshotOf<Types, SnapshotData>;

/// The first byte of an entry says what it is. A command begins with its format, from 1 on.
const BLANK: u8 = 0;
const MEMBERSHIP: u8 = 255;
const MEMBERSHIP_VERSION: u8 = 1;

/// An encoded command. It is encoded once, by the node that proposes it, and decoded where it is
/// applied.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Arc<[u8]>);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} B)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command of {} bytes", self.0.len())
    }
}

/// What a snapshot is made of.
pub(crate) enum SnapshotData {
    /// The state at one moment, to be sent to a follower.
    Rows(Arc<StateReader>),
    /// It is on this voter's disk: made durable here, or received in pages that were put aside.
    OnDisk,
}

/// The voters and learners, and the entry that made them so.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Members {
    pub(crate) at: Option<LogPosition>,
    /// One set of voters, or two while the membership changes.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    /// All members, learners included.
    pub(crate) nodes: BTreeMap<NodeId, Member>,
}

impl Members {
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&node))
    }

    /// Whether the nodes that `count` are a majority, during a change of both the old voters and
    /// the new ones.
    pub(crate) fn is_majority(&self, count: impl Fn(&NodeId) -> bool) -> bool {
        let is_majority = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|id| count(id)).count() > voters.len() / 2
        };
        !self.voters.is_empty() && self.voters.iter().all(is_majority)
    }

    /// The voters. During a change, these are the new voters.
    pub(crate) fn next_voters(&self) -> impl Iterator<Item = &Member> {
        let ids = self.voters.last().into_iter().flatten();
        ids.filter_map(|id| self.nodes.get(id))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(MEMBERSHIP_VERSION, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MalformedError> {
        match bytes {
            [] => Ok(Self::default()),
            bytes => codec::decode(MEMBERSHIP_VERSION, bytes),
        }
    }

    /// Those of a log entry, if it names any.
    pub(super) fn logged(entry: &LogEntry) -> Option<Self> {
        codec::decode(MEMBERSHIP, &entry.payload).ok()
    }

    fn of(at: Option<LogPosition>, membership: &Membership<u64, Member>) -> Self {
        let set = |voters: &BTreeSet<u64>| voters.iter().map(|id| NodeId::from_u64(*id)).collect();
        let node = |(id, member): (&u64, &Member)| (NodeId::from_u64(*id), member.clone());
        Self {
            at,
            voters: membership.get_joint_config().iter().map(set).collect(),
            nodes: membership.nodes().map(node).collect(),
        }
    }

    fn membership(&self) -> Membership<u64, Member> {
        let set = |voters: &BTreeSet<NodeId>| voters.iter().map(|id| id.as_u64()).collect();
        let nodes: BTreeMap<u64, Member> = self
            .nodes
            .iter()
            .map(|(id, member)| (id.as_u64(), member.clone()))
            .collect();
        if self.voters.is_empty() {
            Membership::default()
        } else {
            // Every voter of a membership that was logged is among its nodes.
            Membership::new(self.voters.iter().map(set).collect(), nodes).unwrap_or_default()
        }
    }
}

impl From<&StoredMembership> for Members {
    fn from(stored: &StoredMembership) -> Self {
        Self::of(stored.log_id().as_ref().map(position), stored.membership())
    }
}

impl From<&Members> for StoredMembership {
    fn from(members: &Members) -> Self {
        Self::new(members.at.map(log_id), members.membership())
    }
}

pub(super) fn position(id: &LogId) -> LogPosition {
    LogPosition {
        term: id.committed_leader_id().term,
        index: id.index(),
    }
}

pub(super) fn log_id(at: LogPosition) -> LogId {
    LogId::new(CommittedLeaderIdOf::<Types>::new(at.term), at.index)
}

pub(super) fn vote_of(vote: &RaftVote) -> Vote {
    Vote {
        term: vote.leader_id.term,
        node: NodeId::from_u64(vote.leader_id.voted_for),
        committed: vote.committed,
    }
}

pub(super) fn raft_vote(vote: Vote) -> RaftVote {
    RaftVote {
        leader_id: openraft::impls::leader_id_std::LeaderId {
            term: vote.term,
            voted_for: vote.node.as_u64(),
        },
        committed: vote.committed,
    }
}

pub(super) fn encode_entry(entry: &RaftEntry) -> LogEntry {
    let at = position(&entry.log_id);
    let payload = match &entry.payload {
        EntryPayload::Blank => Arc::from([BLANK]),
        EntryPayload::Normal(command) => command.0.clone(),
        EntryPayload::Membership(membership) => {
            let members = Members::of(None, membership);
            Arc::from(codec::encode(MEMBERSHIP, &members))
        }
    };
    LogEntry { at, payload }
}

pub(super) fn decode_entry(entry: LogEntry) -> Result<RaftEntry, MalformedError> {
    let payload = match entry.payload.first() {
        None => return Err(MalformedError::Empty),
        Some(&BLANK) => EntryPayload::Blank,
        Some(&MEMBERSHIP) => {
            let members: Members = codec::decode(MEMBERSHIP, &entry.payload)?;
            EntryPayload::Membership(members.membership())
        }
        Some(_) => EntryPayload::Normal(Payload(entry.payload)),
    };
    let log_id = log_id(entry.at);
    Ok(RaftEntry { log_id, payload })
}

/// The position of a state, as openraft wants it.
pub(super) fn meta_of(applied: &AppliedTo) -> Result<SnapshotMeta, MalformedError> {
    let members = Members::decode(&applied.membership)?;
    Ok(SnapshotMeta {
        last_log_id: applied.at.map(log_id),
        last_membership: (&members).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_is_more_than_half_of_the_old_voters_and_of_the_new_ones() {
        let is_majority = |sets: &[&[u64]], up: &[u64]| {
            let set = |ids: &&[u64]| ids.iter().map(|id| NodeId::from_u64(*id)).collect();
            let members = Members {
                voters: sets.iter().map(set).collect(),
                ..Members::default()
            };
            members.is_majority(|id| up.contains(&id.as_u64()))
        };
        assert!(is_majority(&[&[1, 2, 3, 4]], &[1, 2, 3]));
        assert!(!is_majority(&[&[1, 2, 3, 4]], &[1, 2, 5]));
        assert!(is_majority(&[&[1, 2, 3], &[3, 4, 5]], &[2, 3, 4]));
        assert!(!is_majority(&[&[1, 2, 3], &[3, 4, 5]], &[1, 2, 3]));
        assert!(!is_majority(&[], &[1]));
    }
}
