//! The openraft type configuration, and conversions to this crate's storage and wire types.
//!
//! openraft's own serialization is never used, so upgrading it cannot change a format or affect
//! another module.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fmt, io};

use openraft::alias::{
    CommittedLeaderIdOf, EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
    WriteResponderOf,
};
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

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
pub(super) type Responder = WriteResponderOf<Types>;
pub(super) type LogId = LogIdOf<Types>;
pub(super) type RaftVote = VoteOf<Types>;
pub(super) type StoredMembership = StoredMembershipOf<Types>;
pub(super) type SnapshotMeta = SnapshotMetaOf<Types>;
pub(super) type Snapshot = SnapshotOf<Types, SnapshotData>;

/// The first byte of an entry identifies its kind. A command starts with its format version, which
/// is at least 1.
const BLANK: u8 = 0;
const MEMBERSHIP: u8 = 255;
const MEMBERSHIP_VERSION: u8 = 1;

/// An encoded command. The proposing node encodes it once, and each voter decodes it to apply it.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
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

/// Implements serde's traits with the bytes of a type's own encoding.
///
/// openraft requires them if any crate in the build enables its feature `serde`. Nothing calls them.
macro_rules! impl_serde {
    ($($type:ty),+) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                codec::encode(SERDE_VERSION, self).serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let bytes = Vec::<u8>::deserialize(deserializer)?;
                codec::decode(SERDE_VERSION, &bytes).map_err(serde::de::Error::custom)
            }
        }
    )+};
}

const SERDE_VERSION: u8 = 1;

impl_serde!(Payload, Reply, Member);

/// The contents of a snapshot.
pub(crate) enum SnapshotData {
    /// A consistent view of the state, to be sent to a follower.
    Rows(Arc<StateReader>),
    /// The snapshot is on this voter's disk, either persisted locally or staged from received
    /// pages.
    OnDisk,
}

/// A cluster membership, and the position of the entry that established it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Members {
    pub(crate) at: Option<LogPosition>,
    /// One voter set, or two during joint consensus.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    /// All members, learners included.
    pub(crate) nodes: BTreeMap<NodeId, Member>,
}

impl Members {
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&node))
    }

    /// Returns whether `node` is a quorum by itself.
    pub(crate) fn is_sole_voter(&self, node: NodeId) -> bool {
        self.is_voter(node) && self.voters.iter().flatten().all(|voter| *voter == node)
    }

    /// Returns whether the nodes that match `includes` form a quorum. During joint consensus they
    /// must be a majority of both voter sets.
    pub(crate) fn is_quorum(&self, includes: impl Fn(&NodeId) -> bool) -> bool {
        let is_majority = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|id| includes(id)).count() > voters.len() / 2
        };
        !self.voters.is_empty() && self.voters.iter().all(is_majority)
    }

    /// Returns the voters, or the new voters during joint consensus.
    pub(crate) fn target_voters(&self) -> impl Iterator<Item = &Member> {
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

    /// Decodes the membership in a log entry. Returns `None` for other kinds of entries.
    pub(super) fn from_entry(entry: &LogEntry) -> Option<Self> {
        let members = codec::decode(MEMBERSHIP, &entry.payload).ok()?;
        let at = Some(entry.at);
        Some(Self { at, ..members })
    }

    fn from_openraft(at: Option<LogPosition>, membership: &Membership<u64, Member>) -> Self {
        let to_node_ids =
            |voters: &BTreeSet<u64>| voters.iter().map(|id| NodeId::from_u64(*id)).collect();
        let to_node = |(id, member): (&u64, &Member)| (NodeId::from_u64(*id), member.clone());
        let voter_sets = membership.get_joint_config().iter();
        Self {
            at,
            voters: voter_sets.map(to_node_ids).collect(),
            nodes: membership.nodes().map(to_node).collect(),
        }
    }

    fn to_openraft(&self) -> Membership<u64, Member> {
        let to_raw_ids = |voters: &BTreeSet<NodeId>| voters.iter().map(|id| id.as_u64()).collect();
        let nodes: BTreeMap<u64, Member> = self
            .nodes
            .iter()
            .map(|(id, member)| (id.as_u64(), member.clone()))
            .collect();

        if self.voters.is_empty() {
            Membership::default()
        } else {
            // This cannot fail: every voter of a logged membership is among its nodes.
            Membership::new(self.voters.iter().map(to_raw_ids).collect(), nodes).unwrap_or_default()
        }
    }
}

impl From<&StoredMembership> for Members {
    fn from(stored: &StoredMembership) -> Self {
        Self::from_openraft(stored.log_id().as_ref().map(position), stored.membership())
    }
}

impl From<&Members> for StoredMembership {
    fn from(members: &Members) -> Self {
        Self::new(members.at.map(log_id), members.to_openraft())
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

pub(super) fn from_raft_vote(vote: &RaftVote) -> Vote {
    Vote {
        term: vote.leader_id.term,
        node: NodeId::from_u64(vote.leader_id.voted_for),
        committed: vote.committed,
    }
}

pub(super) fn to_raft_vote(vote: Vote) -> RaftVote {
    RaftVote {
        leader_id: openraft::impls::leader_id_std::LeaderId {
            term: vote.term,
            voted_for: vote.node.as_u64(),
        },
        committed: vote.committed,
    }
}

/// Returns whether an encoded entry holds a command.
pub(super) fn is_command(payload: &[u8]) -> bool {
    !matches!(payload.first(), None | Some(&BLANK | &MEMBERSHIP))
}

pub(super) fn encode_entry(entry: &RaftEntry) -> LogEntry {
    let at = position(&entry.log_id);
    let payload = match &entry.payload {
        EntryPayload::Blank => Arc::from([BLANK]),
        EntryPayload::Normal(command) => command.0.clone(),
        EntryPayload::Membership(membership) => {
            let members = Members::from_openraft(None, membership);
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
            EntryPayload::Membership(members.to_openraft())
        }
        Some(_) => EntryPayload::Normal(Payload(entry.payload)),
    };

    let log_id = log_id(entry.at);
    Ok(RaftEntry { log_id, payload })
}

/// Converts the state's applied position to openraft's snapshot metadata.
pub(super) fn snapshot_meta(applied: &AppliedTo) -> io::Result<SnapshotMeta> {
    let members = Members::decode(&applied.membership).map_err(io::Error::other)?;
    Ok(SnapshotMeta {
        last_log_id: applied.at.map(log_id),
        last_membership: (&members).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_majority_of_both_old_and_new_voters() {
        let is_quorum = |sets: &[&[u64]], up: &[u64]| {
            let set = |ids: &&[u64]| ids.iter().map(|id| NodeId::from_u64(*id)).collect();
            let members = Members {
                voters: sets.iter().map(set).collect(),
                ..Members::default()
            };
            members.is_quorum(|id| up.contains(&id.as_u64()))
        };
        assert!(is_quorum(&[&[1, 2, 3, 4]], &[1, 2, 3]));
        assert!(!is_quorum(&[&[1, 2, 3, 4]], &[1, 2, 5]));
        assert!(is_quorum(&[&[1, 2, 3], &[3, 4, 5]], &[2, 3, 4]));
        assert!(!is_quorum(&[&[1, 2, 3], &[3, 4, 5]], &[1, 2, 3]));
        assert!(!is_quorum(&[], &[1]));
    }

    #[test]
    fn blank_and_membership_entries_are_not_commands() {
        let holds_command = |payload| {
            let log_id = log_id(LogPosition { term: 1, index: 1 });
            is_command(&encode_entry(&RaftEntry { log_id, payload }).payload)
        };
        assert!(holds_command(EntryPayload::Normal(Payload([1, 7].into()))));
        assert!(!holds_command(EntryPayload::Blank));
        let membership = Membership::default();
        assert!(!holds_command(EntryPayload::Membership(membership)));
    }
}
