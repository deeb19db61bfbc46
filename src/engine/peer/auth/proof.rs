//! The proof that a node holds the key of its kind, bound to one connection.

use std::fmt;

use super::secret::{Secret, length_prefixed, ticket_key};
use crate::codec::{Decode, Encode};

const CONTEXT: &[u8] = b"raft-once admission proof v1";

/// As what a node asks to be admitted. The numbers are on the wire for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdmissionKind {
    /// It holds the secret, and its TLS key is that of a voter.
    Voter = 1,
    /// It holds a ticket, or the secret.
    Observer = 2,
}

impl AdmissionKind {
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

/// Which side of a connection a node is on. The numbers are in proofs for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionSide {
    Dialer = 1,
    Acceptor = 2,
}

/// What both ends of one connection know of it, and nobody else can arrange for another one.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Binding {
    /// TLS keying material exported on this connection.
    pub(crate) exported: [u8; 32],
    /// The TLS key of the dialer.
    pub(crate) dialer: [u8; 32],
    /// The TLS key of the acceptor.
    pub(crate) acceptor: [u8; 32],
}

/// The keys that this node can prove things with.
#[derive(Clone)]
pub(crate) struct AdmissionKeys {
    /// `None` on a node that joined with a ticket.
    voter: Option<[u8; 32]>,
    observer: [u8; 32],
    /// The encoded scope of the ticket. Empty: this node has the secret.
    scope: Vec<u8>,
}

impl AdmissionKeys {
    /// The keys of a node that has the secret.
    pub(crate) fn of_secret(secret: &Secret, network: &str) -> Self {
        Self {
            voter: Some(secret.voter_admission_key(network)),
            observer: secret.observer_key(network),
            scope: Vec::new(),
        }
    }

    /// The keys of a node that has a ticket with this key and encoded scope.
    pub(crate) const fn of_ticket(key: [u8; 32], scope: Vec<u8>) -> Self {
        Self {
            voter: None,
            observer: key,
            scope,
        }
    }

    /// The encoded scope with which this node proves itself as an observer.
    pub(crate) fn scope(&self) -> &[u8] {
        &self.scope
    }

    /// The keys with which a node that has the secret meets the holder of a ticket.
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

    /// Whether a ticket with this encoded scope has this key.
    pub(crate) fn has_made(&self, scope: &[u8], key: &[u8; 32]) -> bool {
        // Comparison of `blake3::Hash` takes the same time whatever differs.
        let expected = blake3::Hash::from_bytes(ticket_key(&self.observer, scope));
        self.voter.is_some() && expected == blake3::Hash::from_bytes(*key)
    }

    /// The proof that `role` gives on this connection, or `None` if this node lacks the key.
    pub(crate) fn prove(
        &self,
        kind: AdmissionKind,
        role: ConnectionSide,
        binding: &Binding,
    ) -> Option<Proof> {
        let hash = self.expected(kind, role, binding)?;
        Some(Proof(*hash.as_bytes()))
    }

    /// Whether `proof` is the one that `role` must give on this connection.
    pub(crate) fn verify(
        &self,
        proof: &Proof,
        kind: AdmissionKind,
        role: ConnectionSide,
        binding: &Binding,
    ) -> bool {
        // Comparison of `blake3::Hash` takes the same time whatever differs.
        let given = Some(blake3::Hash::from_bytes(proof.0));
        given == self.expected(kind, role, binding)
    }

    /// The role is inside, so that a proof cannot be sent back to the one who made it.
    fn expected(
        &self,
        kind: AdmissionKind,
        role: ConnectionSide,
        binding: &Binding,
    ) -> Option<blake3::Hash> {
        let key = match kind {
            AdmissionKind::Voter => self.voter.as_ref()?,
            AdmissionKind::Observer => &self.observer,
        };
        let message = length_prefixed(&[
            CONTEXT,
            &[role as u8],
            &binding.exported,
            &binding.dialer,
            &binding.acceptor,
            &[kind.as_u8()],
        ]);
        Some(blake3::keyed_hash(key, &message))
    }
}

impl fmt::Debug for AdmissionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdmissionKeys(..)")
    }
}

/// Good for one role on one connection only. Compared by [`AdmissionKeys::verify`] alone.
#[derive(Debug, Clone, Encode, Decode)]
pub(crate) struct Proof(pub(crate) [u8; 32]);

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> AdmissionKeys {
        AdmissionKeys::of_secret(
            &Secret::try_from("correct horse battery").unwrap(),
            "orders",
        )
    }

    fn binding() -> Binding {
        Binding {
            exported: [1; 32],
            dialer: [2; 32],
            acceptor: [3; 32],
        }
    }

    /// Fixtures kept for ever: nodes of other versions must admit each other.
    #[test]
    fn proofs_never_change() {
        let text = |kind, role| {
            let proof = keys().prove(kind, role, &binding()).unwrap();
            blake3::Hash::from_bytes(proof.0).to_string()
        };
        assert_eq!(
            text(AdmissionKind::Voter, ConnectionSide::Dialer),
            "65fd7c28b0a579a5703d083d11f65eba62bfb47d221a49e433a443d9616d78d2"
        );
        assert_eq!(
            text(AdmissionKind::Observer, ConnectionSide::Acceptor),
            "9caccde0d1542de8560532d0107b4bc007bb4c62e33224175ad1ef6645cdfb1f"
        );
    }

    #[test]
    fn a_proof_holds_for_its_role_kind_and_connection_only() {
        let keys = keys();
        let proof = keys
            .prove(AdmissionKind::Voter, ConnectionSide::Dialer, &binding())
            .unwrap();
        assert!(keys.verify(
            &proof,
            AdmissionKind::Voter,
            ConnectionSide::Dialer,
            &binding()
        ));
        // Reflected to its maker.
        assert!(!keys.verify(
            &proof,
            AdmissionKind::Voter,
            ConnectionSide::Acceptor,
            &binding()
        ));
        assert!(!keys.verify(
            &proof,
            AdmissionKind::Observer,
            ConnectionSide::Dialer,
            &binding()
        ));
        // Replayed on another connection, by or to somebody else, or with the ends exchanged.
        let other = [9; 32];
        for replay in [
            Binding {
                exported: other,
                ..binding()
            },
            Binding {
                dialer: other,
                ..binding()
            },
            Binding {
                acceptor: other,
                ..binding()
            },
            Binding {
                dialer: [3; 32],
                acceptor: [2; 32],
                ..binding()
            },
        ] {
            assert!(!keys.verify(
                &proof,
                AdmissionKind::Voter,
                ConnectionSide::Dialer,
                &replay
            ));
        }
    }

    #[test]
    fn every_flipped_bit_of_a_proof_is_noticed() {
        let keys = keys();
        let proof = keys
            .prove(AdmissionKind::Voter, ConnectionSide::Dialer, &binding())
            .unwrap();
        for bit in 0..256 {
            let mut flipped = proof.clone();
            flipped.0[bit / 8] ^= 1 << (bit % 8);
            assert!(!keys.verify(
                &flipped,
                AdmissionKind::Voter,
                ConnectionSide::Dialer,
                &binding()
            ));
        }
    }

    #[test]
    fn another_secret_or_network_proves_nothing() {
        let secret = Secret::try_from("correct horse battery").unwrap();
        let other = Secret::try_from("incorrect horse battery").unwrap();
        for stranger in [
            AdmissionKeys::of_secret(&secret, "order"),
            AdmissionKeys::of_secret(&other, "orders"),
        ] {
            for kind in [AdmissionKind::Voter, AdmissionKind::Observer] {
                let proof = stranger
                    .prove(kind, ConnectionSide::Dialer, &binding())
                    .unwrap();
                assert!(!keys().verify(&proof, kind, ConnectionSide::Dialer, &binding()));
            }
        }
    }

    #[test]
    fn key_of_a_ticket_proves_its_own_scope_and_never_a_voter() {
        let secret = Secret::try_from("correct horse battery").unwrap();
        let ticket =
            AdmissionKeys::of_ticket(secret.ticket_key("orders", b"scope"), b"scope".into());
        assert!(
            ticket
                .prove(AdmissionKind::Voter, ConnectionSide::Dialer, &binding())
                .is_none()
        );
        let proof = ticket
            .prove(AdmissionKind::Observer, ConnectionSide::Dialer, &binding())
            .unwrap();
        let verified = |scope: &[u8], kind| {
            let keys = keys().for_scope(scope);
            keys.verify(&proof, kind, ConnectionSide::Dialer, &binding())
        };
        assert!(verified(b"scope", AdmissionKind::Observer));
        assert!(!verified(b"scope", AdmissionKind::Voter));
        // Nor another ticket, nor a node that has the secret.
        assert!(!verified(b"more", AdmissionKind::Observer));
        assert!(!verified(b"", AdmissionKind::Observer));
        assert!(!ticket.verify(
            &proof,
            AdmissionKind::Voter,
            ConnectionSide::Dialer,
            &binding()
        ));
        assert_eq!(format!("{ticket:?}"), "AdmissionKeys(..)");
    }
}
