//! What the workloads record during a run, so that the checks can compare it across nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Version;
#[cfg(feature = "jobs")]
use crate::job::Slot;
use crate::lease::Lease;

/// The number of slots that the nodes share.
pub(super) const SLOTS: u32 = 7;

/// What a stream has seen since its process began.
#[derive(Default)]
pub(super) struct Followed {
    pub(super) slots: BTreeSet<u32>,
    pub(super) last: Version,
}

/// What became of one task.
#[derive(Debug, Clone, Copy)]
pub(super) struct Started {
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

/// What the programs of a run hold.
#[derive(Default)]
pub(super) struct Held {
    /// By name: what the last ones hold, or have held, and in which life.
    pub(super) leases: BTreeMap<u32, Vec<(u64, Arc<Lease>)>>,
    tokens: BTreeMap<String, Version>,
    /// By life.
    pub(super) slots: BTreeMap<u64, BTreeSet<u32>>,
    pub(super) acquired: u64,
    pub(super) gained: u64,
}

impl Held {
    /// A process has died.
    pub(super) fn forget(&mut self, life: u64) {
        for leases in self.leases.values_mut() {
            leases.retain(|(of, _)| *of != life);
        }
        self.slots.remove(&life);
    }

    /// Returns what is wrong with the token of a new holder.
    pub(super) fn check_token(&mut self, name: &str, token: Version) -> Option<String> {
        let last = self.tokens.insert(name.into(), token);
        let last = last.filter(|last| *last >= token)?;
        Some(format!("lease {name}: token {token} comes after {last}"))
    }

    /// Why the slots are not divided evenly among these lives.
    pub(super) fn uneven(&self, lives: &[u64]) -> Option<String> {
        let mut held: Vec<u32> = self.slots.values().flatten().copied().collect();
        held.sort_unstable();
        let all: Vec<u32> = (0..SLOTS).collect();
        let counts = lives
            .iter()
            .map(|life| self.slots.get(life).map_or(0, BTreeSet::len));
        let (least, most) = (counts.clone().min()?, counts.max()?);
        let is_even = held == all && most - least <= 1;
        (!is_even).then(|| format!("slots are held so: {:?}", self.slots))
    }
}
