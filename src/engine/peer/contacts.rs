//! The address book of voters, and the errors that dialing them can produce.
//!
//! It merges the configured voter list with the cluster's current membership, so a voter may have
//! several candidate addresses and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use tokio::sync::watch;

use super::identity::Member;
use super::refusal::Refusal;
use super::resolver::Resolver;
use super::retirement::Retirement;
use crate::codec::{Decode, Encode};
use crate::engine::transport::{Closed, PeerKey, TransportError};
use crate::few;
use crate::sync::lock;

/// An address and key at which a voter may be reachable.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Contact {
    pub(crate) name: String,
    /// `host:port`. A host name is resolved on every attempt.
    pub(crate) addr: String,
    /// The TLS public key that authenticates the voter.
    pub(crate) key: PeerKey,
}

impl Contact {
    pub(super) fn from_member(member: &Member) -> Self {
        Self {
            name: member.name.clone(),
            addr: member.addr.clone(),
            key: member.key,
        }
    }
}

/// Why there is no link to a voter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("cannot resolve {addr}: {reason}")]
    Resolve { addr: String, reason: String },
    #[error("the DNS lookup of {addr} is still pending")]
    LookupPending { addr: String },
    #[error("no answer from {addr}: the node is down or busy, or this UDP port is closed")]
    Unresponsive { addr: String },
    /// Voter keys are derived from the secret and the names, so a different key usually means a
    /// different secret.
    #[error(
        "the node at {addr} does not hold this voter's key; give all nodes the same secret and \
         network name, give an observer a new ticket, or check that the address belongs to this \
         voter"
    )]
    KeyMismatch { addr: String },
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    /// One of the two voters has left the cluster permanently.
    #[error(transparent)]
    Retired(Retirement),
    #[error(transparent)]
    Transport(TransportError),
    #[error("the link is {0}")]
    Lost(Closed),
}

impl From<TransportError> for LinkError {
    fn from(error: TransportError) -> Self {
        let retirement = match &error {
            TransportError::Closed(closed) => Retirement::announced_by(closed),
            _ => None,
        };
        match retirement {
            Some(cause) => Self::Retired(cause),
            None => Self::Transport(error),
        }
    }
}

impl From<Closed> for LinkError {
    fn from(closed: Closed) -> Self {
        match Retirement::announced_by(&closed) {
            Some(cause) => Self::Retired(cause),
            None => Self::Lost(closed),
        }
    }
}

/// Each voter's candidate contacts by name. The one from the current membership comes first.
type ContactTable = BTreeMap<String, Vec<Contact>>;

impl LinkError {
    /// Returns whether only an operator can resolve this error.
    pub(super) fn is_permanent(&self) -> bool {
        self.permanent_refusal().is_some() || matches!(self, Self::Retired(_))
    }

    /// Returns the refusal if only an operator can resolve it.
    pub(super) fn permanent_refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) if !refusal.is_transient() => Some(refusal),
            _ => None,
        }
    }
}

/// The voters that this node knows, and how to reach them.
pub(super) struct Contacts {
    /// The voter list that this node was started with.
    configured: Vec<Contact>,
    /// The voters of the current membership. Empty until this node has learned it.
    pub(super) members: watch::Sender<Vec<Contact>>,
    /// The names of the other members: learners, and the outgoing voters of a joint configuration.
    non_voters: Mutex<BTreeSet<String>>,
    /// Everything to dial: the configured voters plus all current members.
    pub(super) table: watch::Sender<ContactTable>,
    pub(super) resolver: Resolver,
}

impl Contacts {
    pub(super) fn new(configured: Vec<Contact>) -> Self {
        Self {
            table: watch::Sender::new(build_table(&configured, Vec::new())),
            configured,
            members: watch::Sender::default(),
            non_voters: Mutex::default(),
            resolver: Resolver::default(),
        }
    }

    /// Returns the names of the configured voters, sorted.
    pub(super) fn configured_names(&self) -> Vec<String> {
        let mut names: Vec<_> = self
            .configured
            .iter()
            .map(|voter| voter.name.clone())
            .collect();
        names.sort_unstable();
        // During secret rotation a voter appears once per key.
        names.dedup();
        names
    }

    /// Returns the voters of the current membership, or the configured voters until it is known.
    pub(super) fn voters(&self) -> Vec<Contact> {
        let voters = self.members.borrow();
        if voters.is_empty() {
            self.configured.clone()
        } else {
            voters.clone()
        }
    }

    /// Returns the names of the [voters](Self::voters) and of those being added or removed.
    pub(super) fn member_names(&self) -> BTreeSet<String> {
        let mut names = lock(&self.non_voters).clone();
        names.extend(self.voters().into_iter().map(|voter| voter.name));
        names
    }

    /// Replaces the known membership. The configured voters remain in the table, because dialing
    /// one that is not a member can reveal a split brain.
    pub(super) fn set_members(&self, voters: &[Member], non_voters: &[Member]) {
        let mut members: Vec<_> = voters.iter().map(Contact::from_member).collect();
        few::sort_by(&mut members, |a, b| a.name.cmp(&b.name));
        self.members.send_replace(members.clone());

        *lock(&self.non_voters) = non_voters
            .iter()
            .map(|member| member.name.clone())
            .collect();

        members.extend(non_voters.iter().map(Contact::from_member));
        let table = build_table(&self.configured, members);
        self.table.send_if_modified(|current| {
            let has_changed = *current != table;
            *current = table;
            has_changed
        });
    }

    pub(super) fn candidates(&self, name: &str) -> Vec<Contact> {
        self.table.borrow().get(name).cloned().unwrap_or_default()
    }

    /// Returns the DNS lookup that keeps this node from dialing a voter, if any.
    pub(super) fn stalled_lookup(&self, name: &str) -> Option<LinkError> {
        let addr = self
            .candidates(name)
            .into_iter()
            .map(|contact| contact.addr)
            .find(|addr| self.resolver.is_stalled(addr))?;
        Some(LinkError::LookupPending { addr })
    }

    /// Returns whether `key` belongs to a configured voter or to a member. This only selects the
    /// handshake pool for an incoming connection, and does not authorize the peer.
    pub(super) fn is_voter_key(&self, key: PeerKey) -> bool {
        let table = self.table.borrow();
        table.values().flatten().any(|contact| contact.key == key)
    }
}

fn build_table(configured: &[Contact], members: Vec<Contact>) -> ContactTable {
    let mut table = ContactTable::new();
    for contact in members.into_iter().chain(configured.iter().cloned()) {
        let candidates = table.entry(contact.name.clone()).or_default();
        if !candidates.contains(&contact) {
            candidates.push(contact);
        }
    }
    table
}
