//! Diagnoses why a voter cannot join or lead its cluster, with advice for the operator.
//!
//! An incomplete bootstrap, a lost disk, quorum loss and split brain each need a different remedy.
//! The functions here distinguish them by what connected peers advertise, without sending a
//! request.

use std::collections::BTreeSet;

use crate::engine::peer::advice::{ALL_EMPTY_ADVICE, KEEP_DATA_ADVICE, RECOVERY_ADVICE};
use crate::engine::peer::contacts::LinkError;
use crate::engine::peer::guard::Consent;
use crate::engine::peer::identity::ProposalRejection;
use crate::engine::peer::link::Peer;
use crate::engine::peer::link::registry::Links;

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
        "this voter has no data, and its setting for an empty disk forbids a new cluster. {}",
        guarded_advice(unreached)
    )]
    Guarded {
        unreached: Vec<(String, MissingReason)>,
    },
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

fn format_missing(missing: &[(String, MissingReason)]) -> String {
    let voters = missing
        .iter()
        .map(|(name, reason)| format!("{name} ({reason})"));
    voters.collect::<Vec<_>>().join(", ")
}

/// Advises a restore only if no voter can have the data, because the restored cluster would
/// otherwise run beside the old one.
fn guarded_advice(unreached: &[(String, MissingReason)]) -> String {
    if unreached.is_empty() {
        return format!("No other voter has data either: {ALL_EMPTY_ADVICE}");
    }

    format!(
        "These voters may still have the data, so start them or repair the network: {}. If they \
         have none either: {ALL_EMPTY_ADVICE}",
        format_missing(unreached)
    )
}

/// Why a particular voter blocks the bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MissingReason {
    #[error("not connected")]
    NotLinked,
    #[error(transparent)]
    Unreachable(LinkError),
    #[error("does not respond")]
    Unresponsive,
    #[error("was started with the voters {}; start every voter with the same list", _0.join(", "))]
    ListMismatch(Vec<String>),
    #[error("has a log but no cluster ID; {KEEP_DATA_ADVICE}")]
    HasLog,
    #[error("has no data, and its setting for an empty disk forbids a new cluster; see its log")]
    Guarded,
    #[error("is about to bootstrap the cluster")]
    IsProposer,
    #[error("{0}")]
    Rejected(ProposalRejection),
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

    let has_joined = links.local.identity().borrow().network.is_some();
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

/// Infers from an observer's links which voters block the bootstrap.
pub(crate) fn observer_wait_reason(links: &Links) -> WaitReason {
    // The observer knows of a bootstrap only if it reaches voters, and none of them has a cluster.
    let peers = links.peers();
    let voters: Vec<_> = peers.iter().filter(|peer| peer.is_voter()).collect();
    if voters.is_empty() || voters.iter().any(|voter| voter.network.is_some()) {
        return WaitReason::Nothing;
    }

    let configured = links.contacts.configured_names().into_iter();
    let missing: Vec<_> = configured
        .filter(|name| links.peer_named(name).is_none())
        .map(|name| {
            let reason = not_linked_reason(links, &name);
            (name, reason)
        })
        .collect();

    if missing.is_empty() {
        WaitReason::Nothing
    } else {
        WaitReason::MissingVoters(missing)
    }
}

pub(super) fn not_linked_reason(links: &Links, voter: &str) -> MissingReason {
    match links.link_error(voter) {
        Some(error) => MissingReason::Unreachable(error),
        None => MissingReason::NotLinked,
    }
}
