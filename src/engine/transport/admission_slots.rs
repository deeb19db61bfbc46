//! A bounded set of slots for unauthenticated peers, with oldest-first eviction.
//!
//! Acquiring a slot always succeeds. Peers that never finish their handshake (a slowloris attack)
//! therefore cannot lock out honest ones, unless they arrive faster than a handshake completes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::sync::lock;

pub(crate) struct AdmissionSlots {
    max: usize,
    occupied: Mutex<OccupiedSlots>,
}

#[derive(Default)]
struct OccupiedSlots {
    last_id: u64,
    /// Oldest first: when each slot was acquired, and the token that evicts its holder.
    by_id: BTreeMap<u64, (Instant, CancellationToken)>,
}

impl AdmissionSlots {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            occupied: Mutex::default(),
        })
    }

    fn occupied(&self) -> MutexGuard<'_, OccupiedSlots> {
        lock(&self.occupied)
    }

    /// Returns the number of occupied slots, which never exceeds `max`.
    pub(crate) fn len(&self) -> usize {
        self.occupied().by_id.len()
    }

    /// Returns the earliest time at which `acquire` evicts no holder within its `grace_period`.
    pub(crate) fn next_available_at(&self, grace_period: Duration) -> Instant {
        let occupied = self.occupied();
        match occupied.by_id.first_key_value() {
            Some((_, (acquired_at, _))) if occupied.by_id.len() >= self.max => {
                *acquired_at + grace_period
            }
            _ => Instant::now(),
        }
    }

    /// Acquires a slot, evicting the oldest holder if all are occupied.
    pub(crate) fn acquire(self: &Arc<Self>) -> AdmissionSlot {
        let evicted = CancellationToken::new();
        let mut occupied = self.occupied();
        if occupied.by_id.len() >= self.max
            && let Some((_, (_, oldest))) = occupied.by_id.pop_first()
        {
            oldest.cancel();
        }
        occupied.last_id += 1;
        let id = occupied.last_id;
        occupied.by_id.insert(id, (Instant::now(), evicted.clone()));
        AdmissionSlot {
            slots: self.clone(),
            id,
            evicted,
        }
    }
}

/// An occupied slot, which is released on drop.
pub(crate) struct AdmissionSlot {
    slots: Arc<AdmissionSlots>,
    id: u64,
    evicted: CancellationToken,
}

impl AdmissionSlot {
    /// Returns the output of `work`, or `None` if the slot is evicted first.
    pub(crate) async fn run_until_evicted<O>(&self, work: impl Future<Output = O>) -> Option<O> {
        self.evicted.run_until_cancelled(work).await
    }
}

impl Drop for AdmissionSlot {
    fn drop(&mut self) {
        self.slots.occupied().by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn acquire_evicts_oldest_when_full() {
        let slots = AdmissionSlots::new(2);
        let (first, second) = (slots.acquire(), slots.acquire());
        assert_eq!(first.run_until_evicted(ready(1)).await, Some(1));
        let third = slots.acquire();
        assert_eq!(slots.len(), 2);
        assert_eq!(first.run_until_evicted(pending::<()>()).await, None);
        assert_eq!(second.run_until_evicted(ready(2)).await, Some(2));
        drop((first, third));
        assert_eq!(slots.len(), 1);
        let _fourth = slots.acquire();
        assert_eq!(second.run_until_evicted(ready(2)).await, Some(2));
        drop(second);
        assert_eq!(slots.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn slot_is_available_after_grace_period() {
        let (slots, grace_period) = (AdmissionSlots::new(2), Duration::from_secs(1));
        let started_at = Instant::now();
        let _first = slots.acquire();
        assert_eq!(slots.next_available_at(grace_period), started_at);
        tokio::time::sleep(grace_period / 2).await;
        let second = slots.acquire();
        assert_eq!(
            slots.next_available_at(grace_period),
            started_at + grace_period
        );
        drop(second);
        assert_eq!(slots.next_available_at(grace_period), Instant::now());
    }
}
