//! Diagnoses why a voter cannot join or lead its cluster, with advice for the operator.
//!
//! An incomplete bootstrap, a lost disk, quorum loss and split brain each need a different remedy.
//! The functions here distinguish them by what connected peers advertise, without sending a
//! request.

use std::collections::BTreeSet;
use std::fmt;

use crate::engine::peer::advice::{ALL_EMPTY_ADVICE, KEEP_DATA_ADVICE, RECOVERY_ADVICE};
use crate::engine::peer::guard::{ConfiguredBy, Consent};
use crate::engine::peer::link::Peer;
use crate::engine::peer::link::registry::Links;
use crate::engine::peer::missing::{MissingReason, format_missing, unlinked_voters};
use crate::engine::peer::voter_list::DEFAULT_NETWORK;
use crate::id::NodeId;

/// What keeps a voter from joining or leading its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WaitReason {
    #[default]
    #[error("nothing")]
    Nothing,
    /// Bootstrap is blocked by these voters.
    #[error(
        "every voter must be reachable to bootstrap; missing: {}",
        format_missing(_0)
    )]
    MissingVoters(Vec<(String, MissingReason)>),
    /// This voter is empty and must not bootstrap. No voter that it reaches has a cluster, but one
    /// of the `unreached` may.
    #[error(
        "this voter has no data, and starts no cluster by itself. {}{first_start}",
        guarded_advice(unreached)
    )]
    Guarded {
        unreached: Vec<(String, MissingReason)>,
        first_start: FirstStart,
    },
    /// A guarded voter has told this observer that all voters are empty.
    #[error("no voter has data: {ALL_EMPTY_ADVICE}")]
    AllEmpty,
    /// This voter has an empty disk, but the voters in `members` already form a cluster.
    #[error(
        "the cluster was bootstrapped with {}, and this voter's data directory is empty; \
         {}{consent}",
        members.join(", "),
        unjoined_advice(name)
    )]
    Unjoined {
        name: String,
        members: Vec<String>,
        consent: Consent,
    },
    /// The voters in `members` already form a cluster, but a quorum of the configured voters,
    /// including this one, have empty disks.
    #[error(
        "the cluster was bootstrapped with {}, and the data directories of most voters are \
         empty; if they are new, run `once members set`; otherwise {RECOVERY_ADVICE}",
        members.join(", ")
    )]
    QuorumUnjoined { members: Vec<String> },
    /// This voter is the only member of its cluster, and these configured voters belong to another.
    #[error(
        "split brain: this voter is alone in its cluster and will not lead, because these \
         configured voters belong to another cluster: {}; {KEEP_DATA_ADVICE}",
        _0.join(", ")
    )]
    SplitBrain(Vec<String>),
}

/// What the operator of a guarded voter must know to start a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FirstStart {
    pub(super) cluster: String,
    pub(super) configured_by: ConfiguredBy,
    /// The ID of the first voter by name, if it is in reach. All voters name the same one.
    pub(super) first_id: Option<NodeId>,
    /// The configured ID, if no empty voter in reach has it.
    pub(super) unknown_id: Option<NodeId>,
    pub(super) temporary_storage: Option<&'static str>,
}

/// Formats the end of a message that has just named `once init`.
impl fmt::Display for FirstStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.cluster != DEFAULT_NETWORK {
            write!(f, " with `--cluster {:?}`", self.cluster)?;
        }

        if let Some(kind) = self.temporary_storage {
            return write!(
                f,
                ". First give this voter a persistent volume, because its data is on temporary \
                 storage ({kind}): see docs/operations.md#empty-disks"
            );
        }

        if let Some(id) = self.first_id {
            let step = match self.configured_by {
                ConfiguredBy::Builder => format!("pass the ID {id} to NetworkBuilder::bootstrap"),
                ConfiguredBy::Environment => format!("set RAFT_ONCE_BOOTSTRAP={id}"),
                ConfiguredBy::Command => format!("set ONCE_BOOTSTRAP={id}"),
            };
            write!(f, ", or {step} on any voter")?;
        }
        if let Some(id) = self.unknown_id {
            write!(
                f,
                ". The configured ID {id} belongs to no empty voter in reach"
            )?;
        }
        Ok(())
    }
}

/// Advises a restore only if no voter can have the data, because the restored cluster would
/// otherwise run beside the old one.
fn guarded_advice(unreached: &[(String, MissingReason)]) -> String {
    if unreached.is_empty() {
        return format!("No other voter has data either: {ALL_EMPTY_ADVICE}");
    }

    format!(
        "These voters may still have the data, so start them or repair the network: {}. Once they \
         are known to be empty: {ALL_EMPTY_ADVICE}",
        format_missing(unreached)
    )
}

/// Returns the message for quorum loss, when no leader can be elected to replace a voter.
pub(crate) fn quorum_loss_message() -> String {
    format!("most voters have lost their data: {RECOVERY_ADVICE}")
}

/// Returns whether a quorum of this node's cluster is running with empty disks.
pub(crate) fn has_quorum_lost_data(links: &Links) -> bool {
    let members = links.contacts.members.borrow();
    let names: BTreeSet<&String> = members.iter().map(|member| &member.name).collect();
    let has_empty_disk = |name: &&&String| {
        let peer = links.peer_named(name);
        peer.is_some_and(|peer| peer.network.is_none() && !is_bootstrapping(links, &peer))
    };
    let empty_count = names.iter().filter(has_empty_disk).count();

    let has_joined = links.local.network().is_some();
    has_joined && 2 * empty_count > names.len()
}

/// Returns whether `peer` agreed to found this cluster and has yet to learn that the bootstrap
/// succeeded. A voter's ID belongs to its data directory, so one that lost its disk does not match.
pub(crate) fn is_bootstrapping(links: &Links, peer: &Peer) -> bool {
    peer.network.is_none() && links.local.identity().borrow().is_founder(peer.id)
}

/// Returns the advice for a voter with an empty disk in a cluster that is already bootstrapped.
pub(crate) fn unjoined_advice(name: &str) -> String {
    format!(
        "if it is new, run `once members set`; otherwise put back its original disk or run `once \
         members replace {name}`"
    )
}

/// Returns whether this node reaches voters, and none of them has a cluster.
pub(super) fn reaches_only_empty_voters(links: &Links) -> bool {
    let peers = links.peers();
    let voters: Vec<_> = peers.iter().filter(|peer| peer.is_voter()).collect();
    !voters.is_empty() && voters.iter().all(|voter| voter.network.is_none())
}

/// Infers what blocks the bootstrap from an observer's links, and from what the voters have last
/// `reported`.
pub(crate) fn observer_wait_reason(links: &Links, reported: &WaitReason) -> WaitReason {
    if !reaches_only_empty_voters(links) {
        return WaitReason::Nothing;
    }

    // An observer that has used the cluster knows that it is not new.
    if *reported == WaitReason::AllEmpty && !has_quorum_lost_data(links) {
        return WaitReason::AllEmpty;
    }

    let missing = unlinked_voters(links, links.configured_names());
    if missing.is_empty() {
        WaitReason::Nothing
    } else {
        WaitReason::MissingVoters(missing)
    }
}
