//! The credentials with which a node authenticates itself and verifies its peers.

use super::proof::ProofKeys;
use super::scope::TicketScope;
use super::secret::Secret;
use crate::engine::transport::{PeerKey, public_key};

pub(crate) enum Access {
    /// The primary secret, and a second one that is also accepted during secret rotation.
    Secret(Secret, Option<Secret>),
    /// An observer's ticket key and the scope that it grants.
    Ticket([u8; 32], TicketScope),
}

impl Access {
    /// Returns every set of keys that this node accepts. It authenticates itself with the first.
    pub(crate) fn proof_keys(&self, network: &str) -> Vec<ProofKeys> {
        match self {
            Self::Ticket(key, scope) => vec![ProofKeys::from_ticket(*key, scope.encode())],
            Self::Secret(..) => self
                .secrets()
                .map(|secret| ProofKeys::from_secret(secret, network))
                .collect(),
        }
    }

    /// Derives the TLS public keys that `voter` may have, one per secret. Empty on a node that has
    /// only a ticket.
    pub(crate) fn voter_keys(&self, network: &str, voter: &str) -> Vec<PeerKey> {
        self.secrets()
            .map(|secret| public_key(&secret.voter_key_seed(network, voter)))
            .collect()
    }

    fn secrets(&self) -> impl Iterator<Item = &Secret> {
        let (primary, secondary) = match self {
            Self::Secret(primary, secondary) => (Some(primary), secondary.as_ref()),
            Self::Ticket(..) => (None, None),
        };
        primary.into_iter().chain(secondary)
    }

    /// Returns the primary secret, or `None` on a node that has only a ticket.
    pub(crate) fn secret(&self) -> Option<&Secret> {
        self.secrets().next()
    }

    /// Returns the scope of this node's ticket, or `None` if the node has the secret.
    pub(crate) fn scope(&self) -> Option<&TicketScope> {
        match self {
            Self::Secret(..) => None,
            Self::Ticket(_, scope) => Some(scope),
        }
    }
}
