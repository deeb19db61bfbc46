//! What operators ask about the members, and what the leader answers.

use std::fmt;

use crate::codec::{AtMost, Decode, Encode};
use crate::engine::peer::voter_list::{VOTERS_MAX, VoterList};
use crate::id::NodeId;

/// What operators ask of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum MembersAsk {
    /// Who are the members?
    List,
    /// These are the voters from now on, by name and address.
    Set(AtMost<(String, String), VOTERS_MAX>),
    /// The disk of this voter is lost: the one that waits under its name takes its place.
    Replace(String),
    /// Which levels do the members understand? Voters of level 1 do not know this question, nor the
    /// next one.
    Levels,
    /// Raise the level of the network as far as all members understand it.
    RaiseLevel,
}

/// For the log of what operators have asked for.
impl fmt::Display for MembersAsk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::List => f.write_str("list the members"),
            Self::Set(voters) => {
                let list = voters.iter().map(|(name, addr)| format!("{name}={addr}"));
                write!(
                    f,
                    "set the voters to {:?}",
                    list.collect::<Vec<_>>().join(",")
                )
            }
            Self::Replace(name) => write!(f, "replace the voter {name:?}"),
            Self::Levels => f.write_str("list the levels"),
            Self::RaiseLevel => f.write_str("finalize the upgrade"),
        }
    }
}

impl MembersAsk {
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        match self {
            Self::Set(voters) => VoterList::new(voters.iter().cloned().collect())
                .map(drop)
                .map_err(|_| "the list of voters makes no sense"),
            Self::List | Self::Replace(_) | Self::Levels | Self::RaiseLevel => Ok(()),
        }
    }
}

/// What the voters of a network understand. See [`level`](crate::engine::state_machine::level).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Levels {
    pub(crate) network: u32,
    /// By name; `None` for a member that is not linked to the leader.
    pub(crate) members: Vec<(String, Option<u32>)>,
}

impl Levels {
    /// What all members understand. `None` while one of them is not linked.
    pub(crate) fn common(&self) -> Option<u32> {
        let levels: Option<Vec<u32>> = self.members.iter().map(|(_, level)| *level).collect();
        levels?.into_iter().min()
    }
}

/// What a member does in its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum MemberRole {
    /// The voter that leads.
    Leader,
    /// Any other voter.
    Voter,
    /// It gets the log, to become a voter once it has caught up.
    Learner,
    /// It runs with an empty disk and waits to be made a member.
    Guest,
}

/// A member, or a voter that waits to be one, as the leader sees it. See
/// [`Network::members`](crate::Network::members).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// The id of its data directory.
    pub node_id: NodeId,
    /// The address at which others look for it.
    pub addr: String,
    /// What it does.
    pub role: MemberRole,
    /// Why it takes no part, in words. `None`: it is up.
    pub error: Option<String>,
}
