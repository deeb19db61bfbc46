//! Admission: what two nodes tell each other before anything else, as pure functions.
//!
//! After the QUIC handshake the dialer sends a [`Hello`], and the acceptor answers with a
//! [`Welcome`] or a refusal. Both prove that they hold the secret, or a key made from it, and say
//! who they are. The dialer proves itself first: until then it hears nothing but
//! [`Refusal::WrongSecret`].

use super::kind;
use crate::codec::{self, Decode, Encode, MalformedError};
use crate::engine::peer::auth::proof::{
    AdmissionKeys, AdmissionKind, Binding, ConnectionSide, Proof,
};
use crate::engine::peer::auth::scope::TicketScope;
use crate::engine::peer::refusal::Refusal;
use crate::id::{NetworkId, NodeId};

/// The version of the bodies below. The kind, proof and scope of a hello and the form of a refusal
/// are the same in all versions, so that versions can refuse each other in words.
pub(crate) const HELLO_VERSION: u8 = 4;

const REFUSAL_VERSION: u8 = 1;

/// The longest frame of admission, in bytes: what an unproven peer may make a node read.
pub(crate) const HELLO_BYTES_MAX: usize = 1_024;

/// What a node says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct About {
    /// A voter's: the network that it takes part in. An observer's: the one that it met first.
    pub(crate) network: Option<NetworkId>,
    /// Drawn when the process started: tells a voter that was restarted from a second one with the
    /// same data.
    pub(crate) start: u64,
    /// The newest level that it understands. See `state_machine::level`.
    pub(crate) level: u32,
    /// An observer has nothing to tell here.
    pub(crate) voter: Option<AboutVoter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AboutVoter {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) addr: String,
    /// The number of the last synced record in its log.
    pub(crate) synced: u64,
}

impl About {
    fn check(&self, kind: AdmissionKind) -> Result<(), Refusal> {
        match (kind, self.voter.is_some()) {
            (AdmissionKind::Voter, true) | (AdmissionKind::Observer, false) => Ok(()),
            _ => Err(Refusal::Malformed("it is not what it says".into())),
        }
    }
}

/// The dialer's opening. On the wire: the kind (1 byte), the proof (32 bytes), the length of the
/// encoded scope (2 bytes) and the scope, the same in all versions, and after them the versioned
/// body. The last byte says that this is a hello: if the hello arrives twice, nobody may take it
/// for a request on the link that it has made.
#[derive(Debug, Clone)]
pub(crate) struct Hello {
    pub(crate) kind: AdmissionKind,
    pub(crate) proof: Proof,
    /// Of its ticket, encoded. Empty: it has the secret.
    scope: Vec<u8>,
    pub(crate) about: About,
}

impl Hello {
    /// The hello of a node on this connection, or `None` if it lacks the key of its kind.
    pub(crate) fn new(keys: &AdmissionKeys, binding: &Binding, about: About) -> Option<Self> {
        let kind = match about.voter {
            Some(_) => AdmissionKind::Voter,
            None => AdmissionKind::Observer,
        };
        Some(Self {
            kind,
            proof: keys.prove(kind, ConnectionSide::Dialer, binding)?,
            scope: keys.scope().into(),
            about,
        })
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![self.kind.as_u8()];
        bytes.extend_from_slice(&self.proof.0);
        // A scope has 350 bytes at most.
        bytes.extend_from_slice(&(self.scope.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&self.scope);
        bytes.extend_from_slice(&codec::encode(HELLO_VERSION, &self.about));
        bytes.push(kind::HELLO);
        bytes
    }

    /// What the acceptor makes of the first frame of a connection, and the keys with which it goes
    /// on. The proof is verified before anything after it is decoded.
    pub(crate) fn admit(
        bytes: &[u8],
        keys: &AdmissionKeys,
        binding: &Binding,
    ) -> Result<(Self, AdmissionKeys), Refusal> {
        let (kind, rest) = bytes.split_first().ok_or(Refusal::WrongSecret)?;
        let kind = AdmissionKind::from_u8(*kind).ok_or(Refusal::WrongSecret)?;
        let (proof, rest) = rest.split_first_chunk::<32>().ok_or(Refusal::WrongSecret)?;
        let (length, rest) = rest.split_first_chunk::<2>().ok_or(Refusal::WrongSecret)?;
        let length = usize::from(u16::from_le_bytes(*length));
        let (scope, about) = rest.split_at_checked(length).ok_or(Refusal::WrongSecret)?;
        let (proof, keys) = (Proof(*proof), keys.for_scope(scope));
        if !keys.verify(&proof, kind, ConnectionSide::Dialer, binding) {
            return Err(Refusal::WrongSecret);
        }
        let about = about.strip_suffix(&[kind::HELLO]);
        let about = about.ok_or_else(|| Refusal::Malformed("it has no end".into()))?;
        let about: About = codec::decode(HELLO_VERSION, about).map_err(|error| match error {
            MalformedError::Version { found, known } => Refusal::UnknownVersion { found, known },
            other => Refusal::Malformed(other.to_string()),
        })?;
        about.check(kind)?;
        let hello = Self {
            kind,
            proof,
            scope: scope.into(),
            about,
        };
        Ok((hello, keys))
    }

    /// What an observer may do. `None`: it has the secret, and may do everything but vote.
    pub(crate) fn scope(&self) -> Result<Option<TicketScope>, Refusal> {
        let scope = Some(&self.scope).filter(|scope| !scope.is_empty());
        let scope = scope.map(|scope| TicketScope::decode(scope)).transpose();
        scope.map_err(|error| Refusal::Malformed(error.to_string()))
    }
}

/// The acceptor's answer to a hello. Only voters accept.
#[derive(Debug, Clone, Encode, Decode)]
pub(crate) struct Welcome {
    pub(crate) proof: Proof,
    pub(crate) about: About,
}

impl Welcome {
    /// The answer to a hello of this `kind`, or `None` if the acceptor lacks the key.
    pub(crate) fn new(
        keys: &AdmissionKeys,
        kind: AdmissionKind,
        binding: &Binding,
        about: About,
    ) -> Option<Self> {
        let proof = keys.prove(kind, ConnectionSide::Acceptor, binding)?;
        Some(Self { proof, about })
    }

    /// What the dialer checks. That the acceptor holds the TLS key of the voter that was dialed
    /// has been settled by the QUIC handshake.
    pub(crate) fn check(
        &self,
        keys: &AdmissionKeys,
        kind: AdmissionKind,
        binding: &Binding,
    ) -> Result<(), Refusal> {
        if !keys.verify(&self.proof, kind, ConnectionSide::Acceptor, binding) {
            return Err(Refusal::WrongSecret);
        }
        self.about.check(AdmissionKind::Voter)
    }
}

/// The acceptor's answer as bytes: a zero and the versioned body, or a one and the refusal.
pub(crate) fn answer_to_bytes(answer: &Result<Welcome, Refusal>) -> Vec<u8> {
    let (tag, body) = match answer {
        Ok(welcome) => (0, codec::encode(HELLO_VERSION, welcome)),
        Err(refusal) => (1, codec::encode(REFUSAL_VERSION, refusal)),
    };
    [&[tag], &body[..]].concat()
}

pub(crate) fn answer_from_bytes(bytes: &[u8]) -> Result<Result<Welcome, Refusal>, MalformedError> {
    let (tag, body) = bytes.split_first().ok_or(MalformedError::Empty)?;
    match tag {
        0 => codec::decode(HELLO_VERSION, body).map(Ok),
        1 => codec::decode(REFUSAL_VERSION, body).map(Err),
        other => Err(MalformedError::Body(format!("an answer of kind {other}"))),
    }
}

#[cfg(test)]
mod tests;
