//! Why a link is refused, and what to do about it.

use crate::codec::{Decode, Encode};
use crate::id::NetworkId;

/// Why a node is not admitted.
///
/// A peer that proved nothing hears only [`Refusal::WrongSecret`]. On the wire: variants are
/// only ever appended, so that other versions can read the refusal that concerns them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub(crate) enum Refusal {
    /// The proof is not that of this network's secret.
    #[error(
        "the secret or the name of the network differs; \
         give all nodes the same ones, or an observer a new ticket"
    )]
    WrongSecret,
    /// The refused node speaks a format that the other one does not know. Or it is a voter below
    /// the level of its network.
    #[error(
        "the two nodes run releases that do not work together ({found} and {known}); run the newer \
         release on both"
    )]
    UnknownVersion { found: u8, known: u8 },
    /// The frame is proven, but makes no sense.
    #[error("the two nodes do not understand each other ({0}); run the newer release on both")]
    Malformed(String),
    /// It proved the secret as a voter, but its TLS key is not that of the name it gives.
    #[error(
        "the refused node has the name of a voter, but another key; start it under its own \
         name, or as an observer"
    )]
    NotAVoter,
    /// Two networks have the same name and secret.
    #[error(
        "the two nodes belong to different networks ({theirs} and {ours}); if one of them is old, \
         empty its data directory, or give an observer a new ticket"
    )]
    OtherNetwork { theirs: NetworkId, ours: NetworkId },
    /// Its disk forgot what it has told the refusing node: votes may be among that.
    #[error(
        "the disk of the refused voter is an old copy (it ends at record {has}, not {had}); \
         empty its data directory, start it, and run `once members replace`"
    )]
    Restored { has: u64, had: u64 },
    /// Another process has the same voter id.
    #[error(
        "another process runs with a copy of the same data; stop one of them and empty its data \
         directory"
    )]
    Duplicate,
    /// The refusing node has as many links as it allows.
    #[error(
        "the voter has {links_max} observers, its limit; let fewer observers run, or raise \
         observer_links_max"
    )]
    Crowded { links_max: u32 },
    /// The refusing node cannot judge at the moment.
    #[error("one of the two nodes is not ready yet; the other one tries again by itself")]
    NotReady,
    /// The ticket of an observer is too old.
    #[error("the ticket has expired; make a new one with `once ticket`")]
    Expired,
    /// An operator has revoked the ticket of an observer.
    #[error("the ticket {name} was revoked; make one with another name")]
    Revoked { name: String },
}

impl Refusal {
    /// Whether the same two nodes may agree later with no change to either.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(self, Self::Crowded { .. } | Self::NotReady)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_says_what_to_do() {
        let (theirs, ours) = (NetworkId([1; 16]), NetworkId([2; 16]));
        for (refusal, remedy, is_transient) in [
            (Refusal::WrongSecret, "give all nodes the same", false),
            (
                Refusal::UnknownVersion { found: 2, known: 1 },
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
                Refusal::OtherNetwork { theirs, ours },
                "empty its data directory",
                false,
            ),
            (
                Refusal::Restored { has: 1, had: 2 },
                "empty its data directory",
                false,
            ),
            (Refusal::Duplicate, "stop one of them", false),
            (
                Refusal::Crowded { links_max: 9 },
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
