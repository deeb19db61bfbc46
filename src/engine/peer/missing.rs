//! Why another voter is missing, in words for the operator.

use std::fmt;

use super::advice::KEEP_DATA_ADVICE;
use super::contacts::LinkError;
use super::identity::ProposalRejection;
use super::link::registry::Links;

/// Why a particular voter is out of reach, or blocks the bootstrap.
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
    #[error("has no data, and starts no cluster by itself; see its log")]
    Guarded,
    #[error("is about to bootstrap the cluster")]
    IsProposer,
    #[error("{0}")]
    Rejected(ProposalRejection),
}

/// Returns the other voters among `names` that are not linked, each with the reason.
pub(super) fn unlinked_voters(
    links: &Links,
    names: impl IntoIterator<Item = String>,
) -> Vec<(String, MissingReason)> {
    let local_name = links.local.name();

    names
        .into_iter()
        .filter(|name| *name != local_name && links.peer_named(name).is_none())
        .map(|name| {
            let reason = not_linked_reason(links, &name);
            (name, reason)
        })
        .collect()
}

pub(super) fn not_linked_reason(links: &Links, voter: &str) -> MissingReason {
    match links.link_error(voter) {
        Some(error) => MissingReason::Unreachable(error),
        None => MissingReason::NotLinked,
    }
}

pub(super) fn format_missing(missing: &[(String, impl fmt::Display)]) -> String {
    let voters = missing
        .iter()
        .map(|(name, reason)| format!("{name} ({reason})"));
    voters.collect::<Vec<_>>().join(", ")
}
