//! One node's copy of a FIFO queue, which all its waiters share. It does no I/O.
//!
//! A new entry has a greater fencing token than all others, so the entries before a given one only
//! ever leave. A listing therefore stays useful however old it is.
//!
//! Invariant: the copy has every entry whose token is at most `version` and whose waiter may still
//! acquire the lease. It may also have entries that have left.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio_util::sync::{CancellationToken, DropGuard};

use super::Lease;
use super::session::{Session, SessionState};
use crate::id::Version;

pub(super) struct QueueCopy {
    /// The name of the lease that the queue is for.
    pub(super) lease: String,

    /// The version of the namespace in the latest listing.
    version: Version,
    /// The names of the listed entries and of this node's own, by their fencing tokens.
    entries: BTreeMap<Version, String>,
    /// The names in `entries`. It only helps a joining waiter to avoid a collision.
    taken: HashSet<String>,
    /// How many more waiters may join before the next listing.
    joins_left: usize,

    /// This node's waiters, by the fencing tokens of their entries.
    own: BTreeMap<Version, OwnWaiter>,
}

pub(super) struct Entry {
    pub(super) name: String,
    pub(super) token: Version,
}

struct OwnWaiter {
    name: String,
    session: Weak<Session>,
    state: Arc<SessionState>,
    /// Canceled when the waiter is removed.
    left: CancellationToken,
    _cancel_on_drop: DropGuard,
}

impl QueueCopy {
    pub(super) fn new(lease: &str) -> Self {
        Self {
            lease: lease.into(),
            version: Version::ZERO,
            entries: BTreeMap::new(),
            taken: HashSet::new(),
            joins_left: 0,
            own: BTreeMap::new(),
        }
    }

    /// Replaces the entries with a listing at `version`, unless the copy has a later one.
    pub(super) fn replace(&mut self, version: Version, mut entries: BTreeMap<Version, String>) {
        if version < self.version {
            return;
        }

        // A waiter may have joined during the listing.
        let own = self.own.range(version..);
        entries.extend(own.map(|(token, waiter)| (*token, waiter.name.clone())));

        self.version = version;
        self.taken = entries.values().cloned().collect();
        self.joins_left = entries.len();
        self.entries = entries;
    }

    /// Adds a waiter of this node, which holds `entry`.
    pub(super) fn insert_own(&mut self, entry: &Lease) {
        let left = CancellationToken::new();
        let waiter = OwnWaiter {
            name: entry.name.clone(),
            session: Arc::downgrade(&entry.session),
            state: entry.session.state.clone(),
            _cancel_on_drop: left.clone().drop_guard(),
            left,
        };

        self.own.insert(entry.token(), waiter);
        self.entries.insert(entry.token(), entry.name.clone());
        self.taken.insert(entry.name.clone());
        self.joins_left = self.joins_left.saturating_sub(1);
    }

    /// Removes the entry with this token, whose waiter has left.
    pub(super) fn remove(&mut self, token: Version) {
        self.own.remove(&token);
        if let Some(name) = self.entries.remove(&token) {
            self.taken.remove(&name);
        }
    }

    /// Returns whether as many waiters have joined as the latest listing had. To list the queue
    /// again only then keeps the cost of joining linear, and spares the handovers most listings.
    pub(super) fn is_outgrown(&self) -> bool {
        self.joins_left == 0
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_taken(&self, name: &str) -> bool {
        self.taken.contains(name)
    }

    /// Returns whether the copy has all entries that precede the one with this token.
    pub(super) fn is_complete_before(&self, token: Version) -> bool {
        token <= self.version
    }

    /// Returns the entries that precede the token `end`, nearest first.
    pub(super) fn before(&self, end: Version) -> impl Iterator<Item = Entry> {
        let entries = self.entries.range(..end).rev();
        entries.map(|(token, name)| Entry {
            name: name.clone(),
            token: *token,
        })
    }

    /// Returns all entries that precede the one with this token, if the copy has them and they are
    /// at most one in `ratio` of its entries.
    pub(super) fn few_before(&self, token: Version, ratio: usize) -> Option<Vec<Entry>> {
        let count_max = self.len() / ratio;
        let entries: Vec<_> = self.before(token).take(count_max + 1).collect();
        let is_few = entries.len() <= count_max;
        (is_few && self.is_complete_before(token)).then_some(entries)
    }

    /// Returns whether this node's last waiter still holds its entry.
    pub(super) fn has_own_entry(&self) -> bool {
        let last = self.own.last_key_value();
        last.is_some_and(|(_, waiter)| waiter.state.is_alive())
    }

    /// Returns the session of this node's last waiter with this TTL.
    pub(super) fn session(&self, ttl: Duration) -> Weak<Session> {
        let last = self.own.values().rfind(|waiter| waiter.state.ttl == ttl);
        last.map_or_default(|waiter| waiter.session.clone())
    }

    /// Returns the token of this node's last entry before the one with this token, and a future
    /// that resolves once its waiter has left. A waiter that has lost its entry has left even if it
    /// is not polled.
    pub(super) fn previous_own(
        &self,
        token: Version,
    ) -> Option<(Version, impl Future<Output = ()> + use<>)> {
        let (previous, waiter) = self.own.range(..token).next_back()?;
        let (left, session) = (waiter.left.clone(), waiter.state.clone());
        let has_left = async move {
            left.run_until_cancelled(session.wait_for_end()).await;
        };
        Some((*previous, has_left))
    }
}
