//! The reasons for refusing a link, each with advice for the operator.

use super::advice::KEEP_DATA_ADVICE;
use crate::codec::{Decode, Encode};
use crate::engine::state_machine::level::FLOOR;
use crate::id::NetworkId;

/// Why a node is not admitted.
///
/// An unauthenticated peer only ever receives `WrongSecret`. This is a wire format: only append
/// variants, so that other releases can decode the refusals that concern them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub(crate) enum Refusal {
    /// The proof does not match this cluster's secret.
    #[error(
        "the secret or the network name differs; give all nodes the same secret and name, or \
         give an observer a new ticket"
    )]
    WrongSecret,
    /// The refused node uses an unknown handshake version, does not support the floor, or is a
    /// voter below the cluster's feature level.
    #[error(
        "the two nodes run incompatible releases ({found} and {supported}); {}",
        upgrade_advice(*found)
    )]
    UnknownVersion { found: u8, supported: u8 },
    /// The frame is authenticated but cannot be decoded.
    #[error("malformed handshake ({0}); run the newer release on both nodes")]
    Malformed(String),
    /// The node authenticated as a voter, but its TLS key does not match the name that it claims.
    #[error(
        "the refused node has a voter's name but not its key; start it under its own name, or as \
         an observer"
    )]
    NotAVoter,
    /// Two different clusters have the same name and secret.
    #[error(
        "the two nodes belong to different clusters ({theirs} and {ours}); give an observer a new \
         ticket; if the outdated node is a voter, {KEEP_DATA_ADVICE}"
    )]
    NetworkMismatch { theirs: NetworkId, ours: NetworkId },
    /// The voter's log is shorter than it previously reported, so it may have forgotten a vote.
    #[error(
        "the refused voter's disk is an old copy (it ends at record {actual}, not {expected}); \
         {KEEP_DATA_ADVICE}"
    )]
    RolledBack { actual: u64, expected: u64 },
    /// Another live process has the same voter ID.
    #[error(
        "another process is running with a copy of the same data; stop one of them, \
         {KEEP_DATA_ADVICE}"
    )]
    Duplicate,
    /// The refusing voter has reached its limit of observer links.
    #[error(
        "the voter has reached its limit of {links_max} observers; let fewer observers run, or \
         raise observer_links_max (for `once serve`, --observer-links-max)"
    )]
    TooManyObservers { links_max: u32 },
    /// One of the nodes is temporarily unable to complete the handshake.
    #[error("one of the two nodes is not ready yet; the other one tries again automatically")]
    NotReady,
    /// The observer's ticket has expired.
    #[error("the ticket has expired; make a new one with `once ticket`")]
    Expired,
    /// An operator has revoked the observer's ticket.
    #[error("the ticket {name} was revoked; make one with another name")]
    Revoked { name: String },
}

impl Refusal {
    /// Returns whether a retry may succeed without operator action.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(self, Self::TooManyObservers { .. } | Self::NotReady)
    }
}

/// Returns the advice for a node whose feature level or handshake version is `found`. No release has
/// a handshake version below the floor.
fn upgrade_advice(found: u8) -> &'static str {
    if u32::from(found) < FLOOR {
        "one of them runs a release before 0.2.0: upgrade all nodes to 0.2.0 and finalize first, or \
         stop them all and restart them on this release"
    } else {
        "run the newer release on both"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_includes_advice() {
        let (theirs, ours) = (NetworkId([1; 16]), NetworkId([2; 16]));
        for (refusal, remedy, is_transient) in [
            (Refusal::WrongSecret, "give all nodes the same", false),
            (
                Refusal::UnknownVersion {
                    found: 5,
                    supported: 4,
                },
                "run the newer release",
                false,
            ),
            (
                Refusal::Malformed("x".into()),
                "run the newer release",
                false,
            ),
            (Refusal::NotAVoter, "start it under its own name", false),
            (
                Refusal::NetworkMismatch { theirs, ours },
                "keep its data directory",
                false,
            ),
            (
                Refusal::RolledBack {
                    actual: 1,
                    expected: 2,
                },
                "keep its data directory",
                false,
            ),
            (Refusal::Duplicate, "stop one of them", false),
            (
                Refusal::TooManyObservers { links_max: 9 },
                "let fewer observers run",
                true,
            ),
            (Refusal::NotReady, "tries again", true),
            (Refusal::Expired, "make a new one", false),
            (
                Refusal::Revoked { name: "w".into() },
                "with another name",
                false,
            ),
        ] {
            let text = refusal.to_string();
            assert!(text.contains(remedy), "{text}");
            assert_eq!(refusal.is_transient(), is_transient, "{text}");
        }
    }
}
