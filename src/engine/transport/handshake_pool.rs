//! A bounded set of handshakes with unauthenticated peers, with oldest-first eviction.
//!
//! Starting another handshake always succeeds. Peers that never finish their handshake (a slowloris
//! attack) therefore cannot lock out honest ones, unless they arrive faster than a handshake
//! completes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::sync::lock;

pub(crate) struct HandshakePool {
    max: usize,
    occupied: Mutex<Occupants>,
}

#[derive(Default)]
struct Occupants {
    last_id: u64,
    /// IDs increase, so the oldest handshake comes first.
    by_id: BTreeMap<u64, Occupant>,
}

struct Occupant {
    acquired_at: Instant,
    /// Canceled to evict the handshake.
    evicted: CancellationToken,
}

impl HandshakePool {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            occupied: Mutex::default(),
        })
    }

    fn occupied(&self) -> MutexGuard<'_, Occupants> {
        lock(&self.occupied)
    }

    /// Returns the number of handshakes, which never exceeds `max`.
    pub(crate) fn len(&self) -> usize {
        self.occupied().by_id.len()
    }

    /// Returns the earliest time at which `acquire` would evict no handshake that is younger than
    /// `grace_period`.
    pub(crate) fn next_available_at(&self, grace_period: Duration) -> Instant {
        let occupied = self.occupied();
        let is_full = occupied.by_id.len() >= self.max;
        match occupied.by_id.first_key_value() {
            Some((_, oldest)) if is_full => oldest.acquired_at + grace_period,
            _ => Instant::now(),
        }
    }

    /// Adds a handshake, evicting the oldest if the pool is full.
    pub(crate) fn acquire(self: &Arc<Self>) -> PendingHandshake {
        let evicted = CancellationToken::new();
        let mut occupied = self.occupied();
        if occupied.by_id.len() >= self.max
            && let Some((_, oldest)) = occupied.by_id.pop_first()
        {
            oldest.evicted.cancel();
        }

        occupied.last_id += 1;
        let id = occupied.last_id;
        let occupant = Occupant {
            acquired_at: Instant::now(),
            evicted: evicted.clone(),
        };
        occupied.by_id.insert(id, occupant);

        PendingHandshake {
            pool: self.clone(),
            id,
            evicted,
        }
    }
}

/// A handshake in the pool, which leaves it on drop.
pub(crate) struct PendingHandshake {
    pool: Arc<HandshakePool>,
    id: u64,
    evicted: CancellationToken,
}

impl PendingHandshake {
    /// Returns the output of `work`, or `None` if the handshake is evicted first.
    pub(crate) async fn run_until_evicted<O>(&self, work: impl Future<Output = O>) -> Option<O> {
        self.evicted.run_until_cancelled(work).await
    }
}

impl Drop for PendingHandshake {
    fn drop(&mut self) {
        self.pool.occupied().by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn acquire_evicts_oldest_when_full() {
        let pool = HandshakePool::new(2);
        let (first, second) = (pool.acquire(), pool.acquire());
        assert_eq!(first.run_until_evicted(ready(1)).await, Some(1));
        let third = pool.acquire();
        assert_eq!(pool.len(), 2);
        assert_eq!(first.run_until_evicted(pending::<()>()).await, None);
        assert_eq!(second.run_until_evicted(ready(2)).await, Some(2));
        drop((first, third));
        assert_eq!(pool.len(), 1);
        let _fourth = pool.acquire();
        assert_eq!(second.run_until_evicted(ready(2)).await, Some(2));
        drop(second);
        assert_eq!(pool.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn pool_has_room_after_grace_period() {
        let (pool, grace_period) = (HandshakePool::new(2), Duration::from_secs(1));
        let started_at = Instant::now();
        let _first = pool.acquire();
        assert_eq!(pool.next_available_at(grace_period), started_at);
        tokio::time::sleep(grace_period / 2).await;
        let second = pool.acquire();
        assert_eq!(
            pool.next_available_at(grace_period),
            started_at + grace_period
        );
        drop(second);
        assert_eq!(pool.next_available_at(grace_period), Instant::now());
    }
}
