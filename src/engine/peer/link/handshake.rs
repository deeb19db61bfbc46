//! The messages of the handshake, which precedes all other traffic. No I/O.
//!
//! After the QUIC handshake the dialer sends a `Hello`, and the acceptor responds with a `Welcome`
//! or a `Refusal`. Each side identifies itself and proves that it holds the secret or a key derived
//! from it. The dialer authenticates first; until it has, it learns nothing but
//! `Refusal::WrongSecret`.

use super::kind;
use crate::codec::{self, Decode, Encode, MalformedError};
use crate::engine::peer::auth::proof::{
    ChannelBinding, ConnectionSide, Proof, ProofKeys, ProofKind,
};
use crate::engine::peer::auth::scope::TicketScope;
use crate::engine::peer::refusal::Refusal;
use crate::id::{NetworkId, NodeId};

/// The version of the handshake bodies. The kind, proof and scope of a hello and the encoding of a
/// refusal never change, so incompatible releases can still refuse each other with a readable
/// reason.
pub(crate) const HELLO_VERSION: u8 = 4;

const REFUSAL_VERSION: u8 = 1;

/// The first byte of the acceptor's response.
const WELCOME_TAG: u8 = 0;
const REFUSAL_TAG: u8 = 1;

/// The largest handshake frame, which bounds what an unauthenticated peer can make a node read.
pub(crate) const HELLO_BYTES_MAX: usize = 1_024;

/// How a node describes itself in the handshake.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PeerInfo {
    /// The cluster that a voter has joined, or the first one that an observer reached.
    pub(crate) network: Option<NetworkId>,
    /// A random number drawn at process start. It distinguishes processes that have the same voter
    /// ID, such as a restarted voter or a clone.
    pub(crate) incarnation: u64,
    /// The highest feature level that the node supports.
    pub(crate) level: u32,
    /// `None` for an observer.
    pub(crate) voter: Option<VoterInfo>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct VoterInfo {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) addr: String,
    /// The number of the last fsynced record in the voter's log.
    pub(crate) synced: u64,
}

impl PeerInfo {
    /// Checks that the node claims the role that it authenticated as.
    fn check(&self, kind: ProofKind) -> Result<(), Refusal> {
        let is_consistent = self.voter.is_some() == (kind == ProofKind::Voter);
        is_consistent
            .ok_or_else(|| Refusal::Malformed("the claimed role does not match the proof".into()))
    }
}

/// The dialer's first message.
///
/// Wire format: the kind (1 byte), the proof (32 bytes), the scope's length (2 bytes) and the
/// scope, which are the same in all versions, followed by the versioned body. A trailing
/// `kind::HELLO` keeps a duplicated hello from being mistaken for a request on the link that it
/// established.
#[derive(Debug, Clone)]
pub(crate) struct Hello {
    pub(crate) kind: ProofKind,
    pub(crate) proof: Proof,
    /// The encoded scope of the dialer's ticket. Empty if the dialer has the secret.
    scope: Vec<u8>,
    pub(crate) info: PeerInfo,
}

impl Hello {
    /// Builds the hello for this connection. Returns `None` if `keys` lacks the key for the node's
    /// role.
    pub(crate) fn new(keys: &ProofKeys, binding: &ChannelBinding, info: PeerInfo) -> Option<Self> {
        let kind = match info.voter {
            Some(_) => ProofKind::Voter,
            None => ProofKind::Observer,
        };

        Some(Self {
            kind,
            proof: keys.prove(kind, ConnectionSide::Dialer, binding)?,
            scope: keys.scope().into(),
            info,
        })
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![self.kind.as_u8()];
        bytes.extend_from_slice(&self.proof.0);
        // A scope is at most 350 bytes, so the cast cannot truncate.
        bytes.extend_from_slice(&(self.scope.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&self.scope);
        bytes.extend_from_slice(&codec::encode(HELLO_VERSION, &self.info));
        bytes.push(kind::HELLO);
        bytes
    }

    /// Authenticates and decodes a connection's first frame. Also returns the keys for the rest of
    /// the handshake. The body is decoded only after the proof has been verified.
    pub(crate) fn authenticate(
        bytes: &[u8],
        keys: &ProofKeys,
        binding: &ChannelBinding,
    ) -> Result<(Self, ProofKeys), Refusal> {
        // A frame that is too short gets the same refusal as a wrong proof, because the dialer is
        // not authenticated yet.
        let (kind, rest) = bytes.split_first().ok_or(Refusal::WrongSecret)?;
        let kind = ProofKind::from_u8(*kind).ok_or(Refusal::WrongSecret)?;
        let (proof, rest) = rest.split_first_chunk::<32>().ok_or(Refusal::WrongSecret)?;
        let (length, rest) = rest.split_first_chunk::<2>().ok_or(Refusal::WrongSecret)?;
        let length = usize::from(u16::from_le_bytes(*length));
        let (scope, body) = rest.split_at_checked(length).ok_or(Refusal::WrongSecret)?;

        let proof = Proof(*proof);
        let keys = keys.for_scope(scope);
        if !keys.verify(&proof, kind, ConnectionSide::Dialer, binding) {
            return Err(Refusal::WrongSecret);
        }

        let body = body
            .strip_suffix(&[kind::HELLO])
            .ok_or_else(|| Refusal::Malformed("the hello is not terminated".into()))?;
        let info: PeerInfo = codec::decode(HELLO_VERSION, body).map_err(|error| match error {
            MalformedError::Version { found, supported } => {
                Refusal::UnknownVersion { found, supported }
            }
            other => Refusal::Malformed(other.to_string()),
        })?;
        info.check(kind)?;

        let hello = Self {
            kind,
            proof,
            scope: scope.into(),
            info,
        };
        Ok((hello, keys))
    }

    /// Decodes the ticket's scope. `None` means that the dialer has the secret, which lets an
    /// observer do everything but vote.
    pub(crate) fn scope(&self) -> Result<Option<TicketScope>, Refusal> {
        if self.scope.is_empty() {
            return Ok(None);
        }

        match TicketScope::decode(&self.scope) {
            Ok(scope) => Ok(Some(scope)),
            Err(error) => Err(Refusal::Malformed(error.to_string())),
        }
    }
}

/// The acceptor's response to a valid hello. Only voters accept connections.
#[derive(Debug, Clone, Encode, Decode)]
pub(crate) struct Welcome {
    pub(crate) proof: Proof,
    pub(crate) info: PeerInfo,
}

impl Welcome {
    /// Builds the response to a hello of this `kind`. Returns `None` if the acceptor lacks the key.
    pub(crate) fn new(
        keys: &ProofKeys,
        kind: ProofKind,
        binding: &ChannelBinding,
        info: PeerInfo,
    ) -> Option<Self> {
        let proof = keys.prove(kind, ConnectionSide::Acceptor, binding)?;
        Some(Self { proof, info })
    }

    /// Authenticates the acceptor. The QUIC handshake has already verified that it holds the TLS
    /// key of the dialed voter.
    pub(crate) fn check(
        &self,
        keys: &ProofKeys,
        kind: ProofKind,
        binding: &ChannelBinding,
    ) -> Result<(), Refusal> {
        if !keys.verify(&self.proof, kind, ConnectionSide::Acceptor, binding) {
            return Err(Refusal::WrongSecret);
        }
        self.info.check(ProofKind::Voter)
    }
}

/// Encodes the acceptor's response: a tag, followed by the versioned welcome or refusal.
pub(crate) fn encode_response(response: &Result<Welcome, Refusal>) -> Vec<u8> {
    let (tag, body) = match response {
        Ok(welcome) => (WELCOME_TAG, codec::encode(HELLO_VERSION, welcome)),
        Err(refusal) => (REFUSAL_TAG, codec::encode(REFUSAL_VERSION, refusal)),
    };
    [&[tag], &body[..]].concat()
}

pub(crate) fn decode_response(bytes: &[u8]) -> Result<Result<Welcome, Refusal>, MalformedError> {
    let (tag, body) = bytes.split_first().ok_or(MalformedError::Empty)?;
    match *tag {
        WELCOME_TAG => codec::decode(HELLO_VERSION, body).map(Ok),
        REFUSAL_TAG => codec::decode(REFUSAL_VERSION, body).map(Err),
        other => Err(MalformedError::Body(format!(
            "unknown response tag {other}"
        ))),
    }
}

#[cfg(test)]
mod tests;
