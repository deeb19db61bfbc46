//! Where the voters are, as far as this node knows, and why it does not reach them.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::identity::Member;
use super::refusal::Refusal;
use super::resolver::Resolver;
use crate::codec::{Decode, Encode};
use crate::engine::transport::{Closed, PeerKey, TransportError};

/// Where a voter may be found.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Contact {
    pub(crate) name: String,
    /// `host:port`. A host name is resolved at each try.
    pub(crate) addr: String,
    /// By which a link to the voter is known to end there.
    pub(crate) key: PeerKey,
}

impl Contact {
    fn of(member: &Member) -> Self {
        Self {
            name: member.name.clone(),
            addr: member.addr.clone(),
            key: member.key,
        }
    }
}

/// Why there is no link to a voter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Trouble {
    #[error("{addr} does not resolve: {reason}")]
    Resolve { addr: String, reason: String },
    #[error("the DNS lookup of {addr} is still pending")]
    LookupPending { addr: String },
    #[error("no answer from {addr}: the node is down or busy, or this UDP port is closed")]
    Silent { addr: String },
    /// Voters' keys come from the secret and the names: another key is another secret.
    #[error(
        "the node at {addr} does not hold this voter's key; give all nodes the same secret and network \
         name, or an observer a new ticket. Or another voter is there by mistake"
    )]
    OtherKey { addr: String },
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("the link is {0}")]
    Lost(#[from] Closed),
}

/// The voters by name, each with the places where it may be: first the newest that it told itself.
type ContactTable = BTreeMap<String, Vec<Contact>>;

impl Trouble {
    /// A refusal that stays until a person changes something.
    pub(super) fn lasting_refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) if !refusal.is_transient() => Some(refusal),
            _ => None,
        }
    }
}

pub(super) struct Contacts {
    /// The list that this node was started with.
    listed: Vec<Contact>,
    /// As the network names them. Empty until this node has heard of them.
    pub(super) members: watch::Sender<Vec<Contact>>,
    pub(super) places: watch::Sender<ContactTable>,
    pub(super) resolver: Resolver,
}

impl Contacts {
    pub(super) fn new(listed: Vec<Contact>) -> Self {
        Self {
            places: watch::Sender::new(places(&listed, Vec::new())),
            listed,
            members: watch::Sender::default(),
            resolver: Resolver::default(),
        }
    }

    /// The names in the list that this node was started with, in order.
    pub(super) fn listed(&self) -> Vec<String> {
        let mut names: Vec<_> = self.listed.iter().map(|voter| voter.name.clone()).collect();
        names.sort_unstable();
        // While the secret changes, a voter is there with each of its keys.
        names.dedup();
        names
    }

    /// The voters as the network names them, or the list that this node was started with.
    pub(super) fn voters(&self) -> Vec<Contact> {
        let voters = self.members.borrow();
        if voters.is_empty() {
            self.listed.clone()
        } else {
            voters.clone()
        }
    }

    /// Looks for these members, too, and no longer for those before them.
    pub(super) fn set_members(&self, voters: &[Member], others: &[Member]) {
        let mut members: Vec<_> = voters.iter().map(Contact::of).collect();
        members.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        self.members.send_replace(members.clone());
        members.extend(others.iter().map(Contact::of));
        let new = places(&self.listed, members);
        self.places
            .send_if_modified(|known| std::mem::replace(known, new.clone()) != new);
    }

    pub(super) fn places_of(&self, name: &str) -> Vec<Contact> {
        self.places.borrow().get(name).cloned().unwrap_or_default()
    }

    /// Returns the DNS lookup that keeps this node from dialing a voter, if any.
    pub(super) fn stalled_lookup(&self, name: &str) -> Option<Trouble> {
        let mut addrs = self.places_of(name).into_iter().map(|place| place.addr);
        let addr = addrs.find(|addr| self.resolver.is_stalled(addr))?;
        Some(Trouble::LookupPending { addr })
    }

    pub(super) fn is_voter_key(&self, key: PeerKey) -> bool {
        let places = self.places.borrow();
        places.values().flatten().any(|place| place.key == key)
    }
}

fn places(listed: &[Contact], members: Vec<Contact>) -> ContactTable {
    let mut places = ContactTable::new();
    for contact in members.into_iter().chain(listed.iter().cloned()) {
        let known = places.entry(contact.name.clone()).or_default();
        if !known.contains(&contact) {
            known.push(contact);
        }
    }
    places
}
