//! Wire messages for membership and feature level requests.

use std::fmt;

use crate::codec::{AtMost, Decode, Encode};
use crate::engine::peer::reported_fault::ReportedFault;
use crate::engine::peer::voter_list::{VOTERS_MAX, VoterList};
use crate::id::NodeId;

/// An operator's request to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum MembersRequest {
    /// Lists the members.
    List,
    /// Changes the voter set to these names and addresses.
    Set(AtMost<(String, String), VOTERS_MAX>),
    /// Replaces a voter that lost its disk with the unjoined voter of the same name.
    Replace(String),
    /// Lists the feature level that each member supports.
    Levels,
    /// Raises the cluster's feature level to the highest that all members support.
    RaiseLevel,
}

/// Formats the request for the audit log.
impl fmt::Display for MembersRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::List => f.write_str("list the members"),
            Self::Set(voters) => {
                let list: Vec<_> = voters
                    .iter()
                    .map(|(name, addr)| format!("{name}={addr}"))
                    .collect();
                write!(f, "set the voters to {:?}", list.join(","))
            }
            Self::Replace(name) => write!(f, "replace the voter {name:?}"),
            Self::Levels => f.write_str("list the levels"),
            Self::RaiseLevel => f.write_str("finalize the upgrade"),
        }
    }
}

impl MembersRequest {
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        match self {
            Self::Set(voters) => match VoterList::new(voters.iter().cloned().collect()) {
                Ok(_) => Ok(()),
                Err(_) => Err("the voter list is invalid"),
            },
            Self::List | Self::Replace(_) | Self::Levels | Self::RaiseLevel => Ok(()),
        }
    }
}

/// The feature levels of a cluster and of its members. See
/// [`level`](crate::engine::state_machine::level).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Levels {
    /// The feature level that the cluster has committed.
    pub(crate) network: u32,
    /// Each member's name and level, which is `None` if the member is not connected to the leader.
    pub(crate) members: Vec<(String, Option<u32>)>,
}

impl Levels {
    /// Returns the highest level that all members support, or `None` if one of them is not
    /// connected.
    pub(crate) fn common(&self) -> Option<u32> {
        // `None` sorts before every level.
        self.members.iter().map(|(_, level)| *level).min()?
    }
}

/// The role of a member in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum MemberRole {
    /// The Raft leader.
    Leader,
    /// A voter other than the leader.
    Voter,
    /// A member that replicates the log and becomes a voter once it has caught up.
    Learner,
    /// A voter that was started with an empty disk and has not been added to the cluster yet.
    Guest,
}

/// The leader's view of a member, or of a voter that is waiting to become one. See
/// [`Network::members`](crate::Network::members).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's name.
    pub name: String,
    /// The node ID, which identifies the member's data directory.
    pub node_id: NodeId,
    /// The address at which other nodes connect to the member.
    pub addr: String,
    /// The member's role.
    pub role: MemberRole,
    /// A human-readable reason why the member is unavailable, or `None` if it is up.
    pub error: Option<String>,
}

impl MemberStatus {
    #[doc(hidden)]
    pub fn fault(&self) -> Option<ReportedFault> {
        self.error.as_deref().map(ReportedFault::parse)
    }
}
