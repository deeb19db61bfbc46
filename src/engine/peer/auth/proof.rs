//! Proof of key possession, with TLS channel binding.
//!
//! A proof is a keyed BLAKE3 MAC over the connection's exported keying material, both TLS keys, the
//! prover's side and the kind of proof. It can be neither replayed on another connection nor
//! reflected to its sender.

use std::fmt;

use super::secret::{Secret, length_prefixed, ticket_key};
use crate::codec::{Decode, Encode};

const CONTEXT: &[u8] = b"raft-once admission proof v1";

/// The role in which a node requests admission. The discriminants are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProofKind {
    /// Holds the secret and a voter's TLS key.
    Voter = 1,
    /// Holds a ticket or the secret.
    Observer = 2,
}

impl ProofKind {
    pub(crate) const fn as_u8(self) -> u8 {
        self as u8
    }

    pub(crate) const fn from_u8(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Voter),
            2 => Some(Self::Observer),
            _ => None,
        }
    }
}

/// A node's side of a connection. The discriminants are hashed into proofs and must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionSide {
    Dialer = 1,
    Acceptor = 2,
}

/// The channel binding: values that both ends know and that an attacker cannot reproduce on another
/// connection.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ChannelBinding {
    /// TLS keying material exported on this connection.
    pub(crate) exported: [u8; 32],
    /// The TLS key of the dialer.
    pub(crate) dialer: [u8; 32],
    /// The TLS key of the acceptor.
    pub(crate) acceptor: [u8; 32],
}

/// The MAC keys with which a node creates and verifies proofs.
#[derive(Clone)]
pub(crate) struct ProofKeys {
    /// `None` on a node that joined with a ticket.
    voter: Option<[u8; 32]>,
    observer: [u8; 32],
    /// The encoded scope of the ticket. Empty if this node has the secret.
    scope: Vec<u8>,
}

impl ProofKeys {
    /// Derives the keys of a node that has the secret.
    pub(crate) fn from_secret(secret: &Secret, network: &str) -> Self {
        Self {
            voter: Some(secret.voter_proof_key(network)),
            observer: secret.observer_key(network),
            scope: Vec::new(),
        }
    }

    /// Creates the keys of a ticket holder from the ticket's key and encoded scope.
    pub(crate) const fn from_ticket(key: [u8; 32], scope: Vec<u8>) -> Self {
        Self {
            voter: None,
            observer: key,
            scope,
        }
    }

    /// Returns the encoded scope with which this node authenticates as an observer.
    pub(crate) fn scope(&self) -> &[u8] {
        &self.scope
    }

    /// Derives the keys that a holder of the secret uses to authenticate a ticket with this scope.
    /// An empty scope stands for a peer that has the secret too, and yields this node's own keys.
    pub(crate) fn for_scope(&self, scope: &[u8]) -> Self {
        if scope == self.scope {
            return self.clone();
        }

        Self {
            voter: self.voter,
            observer: ticket_key(&self.observer, scope),
            scope: scope.into(),
        }
    }

    /// Returns whether `key` is the ticket key for this encoded scope. Always `false` without the
    /// secret.
    pub(crate) fn verify_ticket_key(&self, scope: &[u8], key: &[u8; 32]) -> bool {
        // `blake3::Hash` compares in constant time.
        let expected = blake3::Hash::from_bytes(ticket_key(&self.observer, scope));
        self.voter.is_some() && expected == blake3::Hash::from_bytes(*key)
    }

    /// Computes the proof for `side` of this connection. Returns `None` if this node lacks the key.
    pub(crate) fn prove(
        &self,
        kind: ProofKind,
        side: ConnectionSide,
        binding: &ChannelBinding,
    ) -> Option<Proof> {
        let hash = self.mac(kind, side, binding)?;
        Some(Proof(*hash.as_bytes()))
    }

    /// Returns whether `proof` is valid for `side` of this connection.
    pub(crate) fn verify(
        &self,
        proof: &Proof,
        kind: ProofKind,
        side: ConnectionSide,
        binding: &ChannelBinding,
    ) -> bool {
        // `blake3::Hash` compares in constant time.
        let actual = blake3::Hash::from_bytes(proof.0);
        self.mac(kind, side, binding) == Some(actual)
    }

    /// Computes the MAC. It covers `side` to prevent reflection attacks.
    fn mac(
        &self,
        kind: ProofKind,
        side: ConnectionSide,
        binding: &ChannelBinding,
    ) -> Option<blake3::Hash> {
        let key = match kind {
            ProofKind::Voter => self.voter.as_ref()?,
            ProofKind::Observer => &self.observer,
        };

        let message = length_prefixed(&[
            CONTEXT,
            &[side as u8],
            &binding.exported,
            &binding.dialer,
            &binding.acceptor,
            &[kind.as_u8()],
        ]);
        Some(blake3::keyed_hash(key, &message))
    }
}

impl fmt::Debug for ProofKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProofKeys(..)")
    }
}

/// A MAC that is valid for one side of one connection. Compare it only with
/// `ProofKeys::verify`, which takes constant time.
#[derive(Debug, Clone, Encode, Decode)]
pub(crate) struct Proof(pub(crate) [u8; 32]);

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> ProofKeys {
        ProofKeys::from_secret(
            &Secret::try_from("correct horse battery").unwrap(),
            "orders",
        )
    }

    fn binding() -> ChannelBinding {
        ChannelBinding {
            exported: [1; 32],
            dialer: [2; 32],
            acceptor: [3; 32],
        }
    }

    /// Golden values: nodes of different releases must admit each other.
    #[test]
    fn proofs_are_stable() {
        let proof_hex = |kind, side| {
            let proof = keys().prove(kind, side, &binding()).unwrap();
            blake3::Hash::from_bytes(proof.0).to_string()
        };
        assert_eq!(
            proof_hex(ProofKind::Voter, ConnectionSide::Dialer),
            "65fd7c28b0a579a5703d083d11f65eba62bfb47d221a49e433a443d9616d78d2"
        );
        assert_eq!(
            proof_hex(ProofKind::Observer, ConnectionSide::Acceptor),
            "9caccde0d1542de8560532d0107b4bc007bb4c62e33224175ad1ef6645cdfb1f"
        );
    }

    #[test]
    fn proof_is_bound_to_side_kind_and_connection() {
        let keys = keys();
        let proof = keys
            .prove(ProofKind::Voter, ConnectionSide::Dialer, &binding())
            .unwrap();
        assert!(keys.verify(&proof, ProofKind::Voter, ConnectionSide::Dialer, &binding()));
        // Reflected to its sender.
        assert!(!keys.verify(
            &proof,
            ProofKind::Voter,
            ConnectionSide::Acceptor,
            &binding()
        ));
        assert!(!keys.verify(
            &proof,
            ProofKind::Observer,
            ConnectionSide::Dialer,
            &binding()
        ));
        // Replayed on another connection, with another dialer or acceptor, or with the ends
        // swapped.
        let other = [9; 32];
        for replay in [
            ChannelBinding {
                exported: other,
                ..binding()
            },
            ChannelBinding {
                dialer: other,
                ..binding()
            },
            ChannelBinding {
                acceptor: other,
                ..binding()
            },
            ChannelBinding {
                dialer: [3; 32],
                acceptor: [2; 32],
                ..binding()
            },
        ] {
            assert!(!keys.verify(&proof, ProofKind::Voter, ConnectionSide::Dialer, &replay));
        }
    }

    #[test]
    fn any_flipped_bit_invalidates_proof() {
        let keys = keys();
        let proof = keys
            .prove(ProofKind::Voter, ConnectionSide::Dialer, &binding())
            .unwrap();
        for bit in 0..256 {
            let mut flipped = proof.clone();
            flipped.0[bit / 8] ^= 1 << (bit % 8);
            assert!(!keys.verify(
                &flipped,
                ProofKind::Voter,
                ConnectionSide::Dialer,
                &binding()
            ));
        }
    }

    #[test]
    fn proof_from_other_secret_or_network_is_rejected() {
        let secret = Secret::try_from("correct horse battery").unwrap();
        let other = Secret::try_from("incorrect horse battery").unwrap();
        for foreign_keys in [
            ProofKeys::from_secret(&secret, "order"),
            ProofKeys::from_secret(&other, "orders"),
        ] {
            for kind in [ProofKind::Voter, ProofKind::Observer] {
                let proof = foreign_keys
                    .prove(kind, ConnectionSide::Dialer, &binding())
                    .unwrap();
                assert!(!keys().verify(&proof, kind, ConnectionSide::Dialer, &binding()));
            }
        }
    }

    #[test]
    fn ticket_key_proves_only_its_scope_and_never_a_voter() {
        let secret = Secret::try_from("correct horse battery").unwrap();
        let ticket = ProofKeys::from_ticket(secret.ticket_key("orders", b"scope"), b"scope".into());
        assert!(
            ticket
                .prove(ProofKind::Voter, ConnectionSide::Dialer, &binding())
                .is_none()
        );
        let proof = ticket
            .prove(ProofKind::Observer, ConnectionSide::Dialer, &binding())
            .unwrap();
        let verified = |scope: &[u8], kind| {
            let keys = keys().for_scope(scope);
            keys.verify(&proof, kind, ConnectionSide::Dialer, &binding())
        };
        assert!(verified(b"scope", ProofKind::Observer));
        assert!(!verified(b"scope", ProofKind::Voter));
        // It authenticates neither another scope nor a holder of the secret.
        assert!(!verified(b"more", ProofKind::Observer));
        assert!(!verified(b"", ProofKind::Observer));
        assert!(!ticket.verify(&proof, ProofKind::Voter, ConnectionSide::Dialer, &binding()));
        assert_eq!(format!("{ticket:?}"), "ProofKeys(..)");
    }
}
