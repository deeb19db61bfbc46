//! Tickets: bearer credentials that hold everything an observer needs to join a cluster.
//!
//! The text form is `once1` followed by the base32 encoding of a versioned body and a checksum. The
//! checksum detects copying errors only; the key is what authenticates the holder.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use data_encoding::{Encoding, Specification};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::scope::{ScopeError, TicketScope};
use super::secret::Secret;
use crate::codec::{self, MalformedError};
use crate::engine::peer::contacts::Contact;
use crate::engine::peer::voter_list::{VOTERS_MAX, VoterList, VoterListError, check_network_name};
use crate::id::NetworkId;

/// The longest ticket, in characters. Five voters with the longest names and addresses need about
/// 3,100, and twice that during secret rotation.
pub(crate) const TICKET_CHARS_MAX: usize = 8 * 1024;

/// The most contacts in a ticket. During secret rotation each voter has two keys.
const CONTACTS_MAX: usize = 2 * VOTERS_MAX;

const TICKET_VERSION: u8 = 3;
const PREFIX: &str = "once1";
const CHECKSUM_BYTES: usize = 4;

/// Why a string cannot be parsed as a [`Ticket`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The string does not have the ticket prefix.
    #[error("this is not a ticket: a ticket starts with \"once1\"")]
    NotATicket,
    /// The string is longer than any ticket.
    #[error("this is not a ticket: it is longer than {chars_max} characters")]
    TooLong {
        /// The limit, in characters.
        chars_max: usize,
    },
    /// Characters are missing or were changed.
    #[error("the ticket is corrupt: characters are missing or changed; copy it again")]
    Damaged,
    /// The ticket was created by a release with a different ticket format.
    #[error(
        "the ticket has format version {found}, but this build supports {known}; use the newer \
         release of raft-once on both sides"
    )]
    Version {
        /// The version of the ticket.
        found: u8,
        /// The version that this build supports.
        known: u8,
    },
    /// The checksum matches, but the content is invalid.
    #[error("the ticket is not valid: {0}; make a new one with `once ticket`")]
    Malformed(String),
}

debug_is_display!(TicketError);

impl From<ScopeError> for TicketError {
    fn from(error: ScopeError) -> Self {
        Self::Malformed(error.to_string())
    }
}

impl From<VoterListError> for TicketError {
    fn from(error: VoterListError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// A credential that lets an observer join a cluster: `Network::join(ticket)`.
///
/// A ticket names the cluster and its voters, and contains a key for its [`scope`](Self::scope).
/// The holder cannot vote, nor derive the cluster secret or a voter's key. Keep the ticket in a
/// file or an environment variable, never in a command-line argument. `to_string()` exposes the
/// key; `Debug` does not.
///
/// ```
/// use raft_once::{Ticket, TicketError};
///
/// let error = "not a ticket".parse::<Ticket>().unwrap_err();
/// assert_eq!(error, TicketError::NotATicket);
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket {
    pub(crate) network: String,
    /// `None` if the ticket was created before the cluster was bootstrapped.
    pub(crate) id: Option<NetworkId>,
    /// A fingerprint derived from the secret, which distinguishes clusters even if they share a
    /// name.
    #[doc(hidden)]
    pub cluster: [u8; 16],
    pub(crate) scope: TicketScope,
    pub(crate) key: [u8; 32],
    /// Invariant: these form a valid `VoterList`.
    pub(crate) voters: Vec<Contact>,
}

impl Ticket {
    /// Creates a ticket for `network`. The caller must have validated `voters`.
    pub(crate) fn new(
        network: &str,
        secret: &Secret,
        scope: TicketScope,
        voters: Vec<Contact>,
    ) -> Self {
        let observer_key = secret.observer_key(network);
        let derived = blake3::derive_key("raft-once cluster fingerprint v1", &observer_key);
        let mut cluster = [0; 16];
        cluster.copy_from_slice(&derived[..16]);

        Self {
            network: network.to_owned(),
            id: None,
            cluster,
            key: secret.ticket_key(network, &scope.encode()),
            scope,
            voters,
        }
    }

    /// Replaces the scope and derives the matching key.
    pub(crate) fn with_scope(self, secret: &Secret, scope: TicketScope) -> Self {
        Self {
            key: secret.ticket_key(&self.network, &scope.encode()),
            scope,
            ..self
        }
    }

    /// Returns what the holder may do.
    pub fn scope(&self) -> &TicketScope {
        &self.scope
    }

    /// Returns the name of the cluster that the ticket is for.
    pub fn network(&self) -> &str {
        &self.network
    }

    /// Returns the name and the address of each voter that the ticket names.
    #[doc(hidden)]
    #[cfg(feature = "cli")]
    pub fn voter_addresses(&self) -> std::collections::BTreeSet<(String, String)> {
        let voters = self.voters.iter();
        voters
            .map(|voter| (voter.name.clone(), voter.addr.clone()))
            .collect()
    }

    /// Returns the voters that the ticket names.
    pub(crate) fn voter_list(&self) -> Result<VoterList, VoterListError> {
        let mut voters: Vec<(String, String)> = Vec::new();
        for voter in &self.voters {
            let voter = (voter.name.clone(), voter.addr.clone());
            // During secret rotation a voter appears once per key.
            if !voters.contains(&voter) {
                voters.push(voter);
            }
        }
        VoterList::new(voters)
    }

    /// Encodes the body field by field, which keeps the codec's traits off the public type.
    pub(crate) fn encode(&self, version: u8) -> Vec<u8> {
        let fingerprint_and_key = (self.cluster, self.key);
        let body = (
            &self.network,
            self.id,
            &self.scope,
            fingerprint_and_key,
            &self.voters,
        );
        codec::encode(version, &body)
    }

    fn decode(bytes: &[u8]) -> Result<Self, MalformedError> {
        let (network, id, scope, (cluster, key), voters) = codec::decode(TICKET_VERSION, bytes)?;
        Ok(Self {
            network,
            id,
            cluster,
            scope,
            key,
            voters,
        })
    }

    fn check(&self) -> Result<(), TicketError> {
        check_network_name(&self.network)?;
        self.scope.check()?;

        if self.voters.len() > CONTACTS_MAX {
            return Err(TicketError::Malformed("too many voters".into()));
        }
        self.voter_list()?;

        let voters_with = |key| self.voters.iter().filter(|it| it.key == key).count();
        if self.voters.iter().any(|voter| voters_with(voter.key) > 1) {
            return Err(TicketError::Malformed("two voters share one key".into()));
        }
        Ok(())
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_text(self.encode(TICKET_VERSION)))
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    /// Parses a ticket, ignoring surrounding whitespace and a byte-order mark.
    fn from_str(text: &str) -> Result<Self, TicketError> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let digits = text.strip_prefix(PREFIX).ok_or(TicketError::NotATicket)?;

        // Check the length before allocating.
        if text.len() > TICKET_CHARS_MAX {
            return Err(TicketError::TooLong {
                chars_max: TICKET_CHARS_MAX,
            });
        }

        let bytes = from_base32(digits).ok_or(TicketError::Damaged)?;
        let (body, expected) = bytes
            .split_last_chunk::<CHECKSUM_BYTES>()
            .ok_or(TicketError::Damaged)?;
        if checksum(body) != *expected {
            return Err(TicketError::Damaged);
        }

        let ticket = Self::decode(body).map_err(|error| match error {
            MalformedError::Version { found, supported } => TicketError::Version {
                found,
                known: supported,
            },
            other => TicketError::Malformed(other.to_string()),
        })?;
        ticket.check()?;
        Ok(ticket)
    }
}

/// Serializes the ticket as its text, which is a credential.
impl Serialize for Ticket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Ticket {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voters = self.voters.iter().map(|voter| (&*voter.name, &*voter.addr));
        f.debug_struct("Ticket")
            .field("network", &self.network)
            .field("id", &self.id)
            .field("name", &self.scope.ticket_name())
            .field("voters", &voters.collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

/// Appends the checksum to an encoded ticket and returns its text form.
pub(crate) fn to_text(mut bytes: Vec<u8>) -> String {
    let checksum = checksum(&bytes);
    bytes.extend_from_slice(&checksum);
    format!("{PREFIX}{}", to_base32(&bytes))
}

fn checksum(body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = blake3::derive_key("raft-once ticket checksum v1", body);
    [hash[0], hash[1], hash[2], hash[3]]
}

static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut base32 = Specification::new();
    base32.symbols = "abcdefghijklmnopqrstuvwxyz234567".into();
    base32.encoding().expect("32 different symbols")
});

/// Encodes as lowercase base32 without padding (RFC 4648, section 6).
pub(crate) fn to_base32(bytes: &[u8]) -> String {
    BASE32.encode(bytes)
}

/// Decodes base32, accepting only the canonical form that `to_base32` produces.
pub(crate) fn from_base32(text: &str) -> Option<Vec<u8>> {
    BASE32.decode(text.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::transport::PeerKey;

    fn contact(name: String, addr: String) -> Contact {
        let key = PeerKey(*blake3::hash(name.as_bytes()).as_bytes());
        Contact { name, addr, key }
    }

    fn ticket() -> Ticket {
        let voters = (0..3).map(|n| contact(format!("v{n}"), format!("10.0.0.{n}:7400")));
        with_voters("orders", voters.collect())
    }

    fn with_voters(network: &str, voters: Vec<Contact>) -> Ticket {
        let secret = Secret::try_from("correct horse battery").unwrap();
        let ticket = Ticket::new(network, &secret, TicketScope::run(), voters);
        Ticket {
            id: Some(NetworkId([7; 16])),
            ..ticket
        }
    }

    fn malformed(change: impl Fn(&mut Ticket)) -> String {
        let mut ticket = ticket();
        change(&mut ticket);
        match ticket.to_string().parse::<Ticket>() {
            Err(TicketError::Malformed(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn ticket_round_trips_and_ignores_whitespace() {
        let ticket = ticket();
        let text = ticket.to_string();
        assert!(
            text.bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
        );
        assert_eq!(text.parse(), Ok(ticket.clone()));
        assert_eq!(format!("\n  {text}\r\n").parse(), Ok(ticket.clone()));
        assert_eq!(ticket.network(), "orders");
        assert_eq!(ticket.voter_list().unwrap().names().len(), 3);
    }

    /// Golden value: issued tickets must stay valid.
    #[test]
    fn ticket_text_is_stable() {
        let hash = blake3::hash(ticket().to_string().as_bytes()).to_hex();
        assert_eq!(&hash[..32], "6a9c0009f6808af661d7d37946345557");
    }

    #[test]
    fn largest_ticket_is_within_limit() {
        let voters = (0..5).map(|n| {
            let host = format!("{n}.{}", "h".repeat(251));
            contact(format!("{n}{}", "n".repeat(63)), format!("{host}:65535"))
        });
        let scope = TicketScope::admin().name("n".repeat(64));
        let ticket = Ticket {
            scope: scope.namespace("n".repeat(256)),
            ..with_voters(&"n".repeat(64), voters.collect())
        };
        assert!(ticket.to_string().len() <= TICKET_CHARS_MAX);
        assert_eq!(ticket.to_string().parse(), Ok(ticket));
    }

    #[test]
    fn every_single_changed_character_is_detected() {
        let text = ticket().to_string();
        for index in 0..text.len() {
            for replacement in b"abcdefghijklmnopqrstuvwxyz0123456789AZ -\n" {
                let mut changed = text.clone().into_bytes();
                if changed[index] == *replacement {
                    continue;
                }
                changed[index] = *replacement;
                let changed = String::from_utf8(changed).unwrap();
                let expected = if index < PREFIX.len() {
                    TicketError::NotATicket
                } else {
                    TicketError::Damaged
                };
                assert_eq!(changed.parse::<Ticket>(), Err(expected), "{changed}");
            }
        }
    }

    #[test]
    fn missing_doubled_and_swapped_characters_are_detected() {
        let text = ticket().to_string();
        for index in 0..text.len() {
            assert!(text[..index].parse::<Ticket>().is_err(), "cut at {index}");
            let mut missing = text.clone();
            let character = missing.remove(index);
            assert!(missing.parse::<Ticket>().is_err(), "missing {index}");
            let mut doubled = text.clone();
            doubled.insert(index, character);
            assert!(doubled.parse::<Ticket>().is_err(), "doubled {index}");
        }
        for index in 1..text.len() {
            let mut swapped = text.clone().into_bytes();
            swapped.swap(index - 1, index);
            let swapped = String::from_utf8(swapped).unwrap();
            assert!(swapped == text || swapped.parse::<Ticket>().is_err());
        }
    }

    #[test]
    fn unknown_version_is_not_reported_as_corruption() {
        let bytes = ticket().encode(TICKET_VERSION + 1);
        let error = to_text(bytes).parse::<Ticket>().unwrap_err();
        assert_eq!(error, TicketError::Version { found: 4, known: 3 });
        assert!(error.to_string().contains("newer release"));
    }

    #[test]
    fn invalid_content_is_reported_with_reason() {
        assert!(malformed(|t| t.network.clear()).contains("network name"));
        assert!(malformed(|t| t.voters.clear()).contains("is empty"));
        assert!(malformed(|t| t.voters.truncate(2)).contains("list of 2 voters"));
        assert!(malformed(|t| t.voters[0].addr = "host".into()).contains("has no port"));
        assert!(malformed(|t| t.voters[0].key = t.voters[1].key).contains("one key"));
        assert!(malformed(|t| t.voters = vec![t.voters[0].clone(); 11]).contains("too many"));
        let mut trailing = ticket().encode(TICKET_VERSION);
        trailing.push(0);
        let error = to_text(trailing).parse::<Ticket>().unwrap_err();
        assert!(error.to_string().contains("1 trailing bytes"), "{error}");
        assert!(matches!(
            to_text(vec![]).parse::<Ticket>(),
            Err(TicketError::Malformed(_))
        ));
    }

    #[test]
    fn oversized_text_is_rejected_before_decoding() {
        let text = PREFIX.to_owned() + &"a".repeat(TICKET_CHARS_MAX);
        let error = text.parse::<Ticket>().unwrap_err();
        assert_eq!(
            error,
            TicketError::TooLong {
                chars_max: TICKET_CHARS_MAX
            }
        );
    }

    #[test]
    fn debug_does_not_show_the_key() {
        let text = format!("{:?}", ticket());
        assert!(
            text.contains("orders") && text.contains("10.0.0.1:7400"),
            "{text}"
        );
        assert!(!text.contains("key"), "{text}");
    }

    #[test]
    fn base32_matches_rfc_vectors() {
        for (bytes, text) in [
            ("", ""),
            ("f", "my"),
            ("fo", "mzxq"),
            ("foo", "mzxw6"),
            ("foob", "mzxw6yq"),
            ("fooba", "mzxw6ytb"),
            ("foobar", "mzxw6ytboi"),
        ] {
            assert_eq!(to_base32(bytes.as_bytes()), text);
            assert_eq!(from_base32(text).as_deref(), Some(bytes.as_bytes()));
        }
    }

    #[test]
    fn non_canonical_base32_is_rejected() {
        for other in ["mz", "m", "MY", "my=", "my ", "mzxw6a", "m1", "m\u{e9}"] {
            assert_eq!(from_base32(other), None, "{other}");
        }
    }
}
