//! Lets background tasks pause a leader's replication, or exclude old entries from it.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

#[derive(Debug, Default, Clone)]
pub(super) struct ReplicationGate(Arc<GateState>);

#[derive(Debug, Default)]
struct GateState {
    /// How many guards of `pause` exist.
    pauses: AtomicUsize,
    min_index: AtomicU64,
}

impl ReplicationGate {
    /// Returns whether the leader must send neither entries nor heartbeats.
    pub(super) fn is_paused(&self) -> bool {
        self.0.pauses.load(Ordering::Relaxed) > 0
    }

    /// Pauses replication until the returned guard is dropped.
    pub(super) fn pause(&self) -> impl Sized {
        self.0.pauses.fetch_add(1, Ordering::Relaxed);
        DropGuard::new(&self.0.pauses, |pauses| {
            pauses.fetch_sub(1, Ordering::Relaxed);
        })
    }

    /// Returns the index that a follower must have reached to be sent entries instead of a
    /// snapshot. openraft retains every entry that it is still replicating, so one slow follower
    /// could otherwise fill the leader's log.
    pub(super) fn min_index(&self) -> u64 {
        self.0.min_index.load(Ordering::Relaxed)
    }

    pub(super) fn set_min_index(&self, index: u64) {
        self.0.min_index.store(index, Ordering::Relaxed);
    }
}
