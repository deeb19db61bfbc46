//! Lets background tasks pause a leader's replication, or exclude old entries from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug, Default, Clone)]
pub(super) struct ReplicationGate(Arc<GateState>);

#[derive(Debug, Default)]
struct GateState {
    is_paused: AtomicBool,
    min_index: AtomicU64,
}

impl ReplicationGate {
    /// Returns whether the leader must send neither entries nor heartbeats.
    pub(super) fn is_paused(&self) -> bool {
        self.0.is_paused.load(Ordering::Relaxed)
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        self.0.is_paused.store(is_paused, Ordering::Relaxed);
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
