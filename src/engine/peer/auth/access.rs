//! What lets a node in, and what it accepts from others.

use super::proof::AdmissionKeys;
use super::scope::TicketScope;
use super::secret::Secret;
use crate::engine::transport::{PeerKey, public_key};

pub(crate) enum Access {
    /// The own one, and another one that is accepted, too.
    Secret(Secret, Option<Secret>),
    /// The key of a ticket, and its scope, for observers.
    Ticket([u8; 32], TicketScope),
}

impl Access {
    /// All keys that this node accepts. It proves itself with the first.
    pub(crate) fn admission_keys(&self, network: &str) -> Vec<AdmissionKeys> {
        match self {
            Self::Ticket(key, scope) => vec![AdmissionKeys::of_ticket(*key, scope.encode())],
            Self::Secret(..) => {
                let keys = self.secrets();
                keys.map(|secret| AdmissionKeys::of_secret(secret, network))
                    .collect()
            }
        }
    }

    /// The TLS keys that the voter of this name may have. Only who has the secret knows them.
    pub(crate) fn keys_of(&self, network: &str, voter: &str) -> Vec<PeerKey> {
        let keys = self.secrets();
        keys.map(|secret| public_key(&secret.voter_key_seed(network, voter)))
            .collect()
    }

    fn secrets(&self) -> impl Iterator<Item = &Secret> {
        let (own, other) = match self {
            Self::Secret(own, other) => (Some(own), other.as_ref()),
            Self::Ticket(..) => (None, None),
        };
        own.into_iter().chain(other)
    }

    /// The secret, if this node has it.
    pub(crate) fn secret(&self) -> Option<&Secret> {
        self.secrets().next()
    }

    /// What the ticket of this node allows. `None`: this node has the secret.
    pub(crate) fn scope(&self) -> Option<&TicketScope> {
        match self {
            Self::Secret(..) => None,
            Self::Ticket(_, scope) => Some(scope),
        }
    }
}
