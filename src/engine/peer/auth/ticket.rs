//! A ticket: all that an observer needs to join a network.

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
/// 3,100, and twice as much while the secret changes.
pub(crate) const TICKET_CHARS_MAX: usize = 8 * 1024;

/// The most places of voters in a ticket: while the secret changes, each voter has two keys.
const CONTACTS_MAX: usize = 2 * VOTERS_MAX;

const TICKET_VERSION: u8 = 3;
const PREFIX: &str = "once1";
const CHECKSUM_BYTES: usize = 4;

/// Why a text is not a ticket that this build can use.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The text is something else.
    #[error("this is not a ticket: a ticket starts with \"once1\"")]
    NotATicket,
    /// The text is longer than any ticket.
    #[error("this is not a ticket: it is longer than {chars_max} characters")]
    TooLong {
        /// The limit, in characters.
        chars_max: usize,
    },
    /// Characters are missing or were changed.
    #[error("the ticket is damaged: characters are missing or changed; copy it again")]
    Damaged,
    /// Another version of this library made the ticket.
    #[error(
        "the ticket has format version {found} and this build knows {known}; \
         use the newer release of raft-once on both sides"
    )]
    Version {
        /// The version of the ticket.
        found: u8,
        /// The version that this build knows.
        known: u8,
    },
    /// The checksum of the ticket is right, but its content is wrong.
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

/// Lets an observer join a network: `Network::join(ticket)`.
///
/// A ticket names the network and its voters, and has a key for its [`scope`](Self::scope). The
/// holder cannot get the network's secret or a voter's key from it, and cannot vote. Keep the
/// ticket in a file or the environment, never in an argument. `to_string()` shows the key, `Debug`
/// does not.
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
    /// Missing in a ticket that was made before the first start of the network.
    pub(crate) id: Option<NetworkId>,
    /// Tells clusters apart, of one name too: it comes from their secret.
    #[doc(hidden)]
    pub cluster: [u8; 16],
    pub(crate) scope: TicketScope,
    pub(crate) key: [u8; 32],
    /// Invariant: a [`VoterList`] can be made of them.
    pub(crate) voters: Vec<Contact>,
}

impl Ticket {
    /// A ticket for `network` and these voters, whose list was checked.
    pub(crate) fn new(
        network: &str,
        secret: &Secret,
        scope: TicketScope,
        voters: Vec<Contact>,
    ) -> Self {
        let root = secret.observer_key(network);
        let derived = blake3::derive_key("raft-once cluster fingerprint v1", &root);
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

    /// The same ticket with another scope.
    pub(crate) fn with_scope(self, secret: &Secret, scope: TicketScope) -> Self {
        Self {
            key: secret.ticket_key(&self.network, &scope.encode()),
            scope,
            ..self
        }
    }

    /// What its holder may do.
    pub fn scope(&self) -> &TicketScope {
        &self.scope
    }

    /// The name of the network that the ticket is for.
    pub fn network(&self) -> &str {
        &self.network
    }

    /// The voters that the ticket names.
    pub(crate) fn voter_list(&self) -> Result<VoterList, VoterListError> {
        let mut voters: Vec<(String, String)> = Vec::new();
        for voter in &self.voters {
            let voter = (voter.name.clone(), voter.addr.clone());
            // While the secret changes, a voter is there with each of its keys.
            if !voters.contains(&voter) {
                voters.push(voter);
            }
        }
        VoterList::new(voters)
    }

    /// The content as bytes. Field by field, so that the codec's traits are no part of the
    /// public type.
    pub(crate) fn encode(&self, version: u8) -> Vec<u8> {
        let (scope, holder) = (&self.scope, (self.cluster, self.key));
        codec::encode(
            version,
            &(&self.network, self.id, scope, holder, &self.voters),
        )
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
        let keys = self.voters.iter().map(|voter| voter.key);
        if keys.collect::<std::collections::BTreeSet<_>>().len() < self.voters.len() {
            return Err(TicketError::Malformed("two voters have one key".into()));
        }
        Ok(())
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&sealed(self.encode(TICKET_VERSION)))
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    /// Reads a ticket; white space around it and a byte-order mark do not count.
    fn from_str(text: &str) -> Result<Self, TicketError> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let digits = text.strip_prefix(PREFIX).ok_or(TicketError::NotATicket)?;
        // Before anything is allocated for it.
        if text.len() > TICKET_CHARS_MAX {
            return Err(TicketError::TooLong {
                chars_max: TICKET_CHARS_MAX,
            });
        }
        let bytes = from_base32(digits).ok_or(TicketError::Damaged)?;
        let (body, end) = bytes
            .split_last_chunk::<CHECKSUM_BYTES>()
            .ok_or(TicketError::Damaged)?;
        if checksum(body) != *end {
            return Err(TicketError::Damaged);
        }
        let ticket = Self::decode(body).map_err(|error| match error {
            MalformedError::Version { found, known } => TicketError::Version { found, known },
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
        let voters = self.voters.iter().map(|v| (&*v.name, &*v.addr));
        f.debug_struct("Ticket")
            .field("network", &self.network)
            .field("id", &self.id)
            .field("name", &self.scope.ticket_name())
            .field("voters", &voters.collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

/// The text form of an encoded ticket.
pub(crate) fn sealed(mut bytes: Vec<u8>) -> String {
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

/// As lower-case letters and digits, without padding (RFC 4648, section 6).
pub(crate) fn to_base32(bytes: &[u8]) -> String {
    BASE32.encode(bytes)
}

/// The bytes that [`to_base32`] turned into exactly this text, or `None`.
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
        of_voters("orders", voters.collect())
    }

    fn of_voters(network: &str, voters: Vec<Contact>) -> Ticket {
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
    fn a_ticket_round_trips_also_with_white_space_around_it() {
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

    /// A fixture kept for ever: tickets that people hold must stay good.
    #[test]
    fn the_text_of_a_ticket_never_changes() {
        let hash = blake3::hash(ticket().to_string().as_bytes()).to_hex();
        assert_eq!(&hash[..32], "6a9c0009f6808af661d7d37946345557");
    }

    #[test]
    fn the_largest_ticket_is_within_the_limit() {
        let voters = (0..5).map(|n| {
            let host = format!("{n}.{}", "h".repeat(251));
            contact(format!("{n}{}", "n".repeat(63)), format!("{host}:65535"))
        });
        let scope = TicketScope::admin().name("n".repeat(64));
        let ticket = Ticket {
            scope: scope.namespace("n".repeat(256)),
            ..of_voters(&"n".repeat(64), voters.collect())
        };
        assert!(ticket.to_string().len() <= TICKET_CHARS_MAX);
        assert_eq!(ticket.to_string().parse(), Ok(ticket));
    }

    #[test]
    fn every_single_changed_character_is_detected() {
        let text = ticket().to_string();
        for at in 0..text.len() {
            for with in b"abcdefghijklmnopqrstuvwxyz0123456789AZ -\n" {
                let mut changed = text.clone().into_bytes();
                if changed[at] == *with {
                    continue;
                }
                changed[at] = *with;
                let changed = String::from_utf8(changed).unwrap();
                let expected = if at < PREFIX.len() {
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
        for at in 0..text.len() {
            assert!(text[..at].parse::<Ticket>().is_err(), "cut at {at}");
            let mut missing = text.clone();
            let character = missing.remove(at);
            assert!(missing.parse::<Ticket>().is_err(), "missing {at}");
            let mut doubled = text.clone();
            doubled.insert(at, character);
            assert!(doubled.parse::<Ticket>().is_err(), "doubled {at}");
        }
        for at in 1..text.len() {
            let mut swapped = text.clone().into_bytes();
            swapped.swap(at - 1, at);
            let swapped = String::from_utf8(swapped).unwrap();
            assert!(swapped == text || swapped.parse::<Ticket>().is_err());
        }
    }

    #[test]
    fn another_version_is_named_and_not_called_damage() {
        let bytes = ticket().encode(TICKET_VERSION + 1);
        let error = sealed(bytes).parse::<Ticket>().unwrap_err();
        assert_eq!(error, TicketError::Version { found: 4, known: 3 });
        assert!(error.to_string().contains("newer release"));
    }

    #[test]
    fn a_whole_ticket_with_impossible_content_says_what_is_wrong() {
        assert!(malformed(|t| t.network.clear()).contains("network name"));
        assert!(malformed(|t| t.voters.clear()).contains("is empty"));
        assert!(malformed(|t| t.voters.truncate(2)).contains("list of 2 voters"));
        assert!(malformed(|t| t.voters[0].addr = "host".into()).contains("has no port"));
        assert!(malformed(|t| t.voters[0].key = t.voters[1].key).contains("one key"));
        assert!(malformed(|t| t.voters = vec![t.voters[0].clone(); 11]).contains("too many"));
        let mut trailing = ticket().encode(TICKET_VERSION);
        trailing.push(0);
        let error = sealed(trailing).parse::<Ticket>().unwrap_err();
        assert!(error.to_string().contains("1 trailing bytes"), "{error}");
        assert!(matches!(
            sealed(vec![]).parse::<Ticket>(),
            Err(TicketError::Malformed(_))
        ));
    }

    #[test]
    fn a_long_text_is_refused_before_it_is_decoded() {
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
    fn the_vectors_of_the_rfc_hold() {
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
    fn there_is_one_text_for_some_bytes() {
        for other in ["mz", "m", "MY", "my=", "my ", "mzxw6a", "m1", "m\u{e9}"] {
            assert_eq!(from_base32(other), None, "{other}");
        }
    }
}
