//! What the workloads record during a run, so that the checks can compare it across nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

#[cfg(feature = "jobs")]
use crate::job::Slot;
use crate::lease::Lease;
use crate::testing::expiring::ExpiringHistory;
use crate::{Reservation, Version};

/// The number of slots that the nodes share.
pub(super) const SLOTS: u32 = 7;

/// What a change stream has seen since its process started.
#[derive(Default)]
pub(super) struct StreamProgress {
    pub(super) slots: BTreeSet<u32>,
    pub(super) last: Version,
}

/// The recorded outcome of a started task.
#[derive(Debug, Clone, Copy)]
pub(super) struct StartedTask {
    pub(super) has_succeeded: bool,
}

/// The ticks that workers have started.
#[cfg(feature = "jobs")]
pub(super) type Ticks = BTreeMap<Slot, StartedTick>;

#[cfg(feature = "jobs")]
#[derive(Debug, Clone, Copy)]
pub(super) struct StartedTick {
    pub(super) version: Version,
    pub(super) has_succeeded: bool,
}

/// A claim of an expiring key that has returned a result.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReturnedClaim {
    pub(super) key: u32,
    pub(super) value: u64,
    pub(super) ttl_ms: u64,
    /// The highest version that is known to precede the command that got a response.
    pub(super) read_version: Version,
}

/// What the clients of the expiring map have done.
#[derive(Default)]
pub(super) struct ExpiringRecords {
    pub(super) history: ExpiringHistory,
    pub(super) claims: Vec<ReturnedClaim>,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

impl ExpiringRecords {
    /// Returns the claim of `key` whose late copy is the hardest to tell from a new claim.
    pub(super) fn last_claim(&self, key: u32) -> Option<ReturnedClaim> {
        let claims = self.claims.iter().filter(|claim| claim.key == key);
        claims.max_by_key(|claim| claim.read_version).copied()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReservedKind {
    Cell,
    Map,
    ExpiringMap,
}

impl ReservedKind {
    pub(super) const ALL: [Self; 3] = [Self::Cell, Self::Map, Self::ExpiringMap];
}

pub(super) type ReservedKey = (ReservedKind, u64);

/// An incarnation and its reservation.
type ReservationHolder = (u64, Weak<Reservation<u64>>);

/// What the clients of the reservation workload hold and have seen.
#[derive(Default)]
pub(super) struct Reservations {
    /// The current or most recent holders of each key.
    pub(super) holders: BTreeMap<ReservedKey, Vec<ReservationHolder>>,
    /// The values that calls have returned for permanent keys.
    pub(super) values: BTreeMap<ReservedKey, u64>,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

impl Reservations {
    pub(super) fn is_holder(&self, incarnation: u64) -> bool {
        let mut holders = self.holders.values().flatten();
        holders.any(|(holder, held)| *holder == incarnation && held.strong_count() > 0)
    }

    /// Forgets everything that a dead process held.
    pub(super) fn forget(&mut self, incarnation: u64) {
        for holders in self.holders.values_mut() {
            holders.retain(|(holder, _)| *holder != incarnation);
        }
    }
}

/// The leases and slots that the workloads hold.
#[derive(Default)]
pub(super) struct HeldLeases {
    /// The current or most recent holders of each lease, with their incarnations.
    pub(super) leases: BTreeMap<u32, Vec<(u64, Arc<Lease>)>>,
    tokens: BTreeMap<String, Version>,
    /// The slots held by each incarnation.
    pub(super) slots: BTreeMap<u64, BTreeSet<u32>>,
    pub(super) acquired: u64,
    pub(super) gained: u64,
}

impl HeldLeases {
    /// Forgets everything that a dead process held.
    pub(super) fn forget(&mut self, incarnation: u64) {
        for leases in self.leases.values_mut() {
            leases.retain(|(holder, _)| *holder != incarnation);
        }
        self.slots.remove(&incarnation);
    }

    /// Records a new holder's fencing token, and returns a violation if it did not increase.
    pub(super) fn check_token(&mut self, name: &str, token: Version) -> Option<String> {
        let last = self.tokens.insert(name.into(), token);
        let last = last.filter(|last| *last >= token)?;
        Some(format!("lease {name}: token {token} comes after {last}"))
    }

    /// Returns a violation unless all slots are distributed evenly among `incarnations`.
    pub(super) fn check_balance(&self, incarnations: &[u64]) -> Option<String> {
        let mut held: Vec<u32> = self.slots.values().flatten().copied().collect();
        held.sort_unstable();
        let all: Vec<u32> = (0..SLOTS).collect();
        let counts = incarnations
            .iter()
            .map(|incarnation| self.slots.get(incarnation).map_or(0, BTreeSet::len));
        let min = counts.clone().min()?;
        let max = counts.max()?;
        let is_even = held == all && max - min <= 1;
        (!is_even).then(|| format!("slots are not balanced: {:?}", self.slots))
    }
}
