//! Remembers whether one of the last cells that an observer wanted to reserve was empty.
//!
//! An observer reads a cell before it reserves it, which spares a decided cell its lease. For an
//! empty cell that read is wasted, and it takes a third of the capacity of a cluster that is busy
//! with new cells. Reads also queue for admission, so under load they pay only if nearly all cells
//! are decided. An observer with many writes in flight therefore skips the read if a recent cell was
//! empty. Nothing but the cost depends on this.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// How many of the last cells count as recent.
const RECENT_COUNT: u32 = 16;

#[derive(Default)]
pub(crate) struct RecentCells {
    /// How many more decided cells it takes until the last empty one is no longer recent.
    remaining: AtomicU32,
}

impl RecentCells {
    pub(crate) fn record_empty(&self) {
        self.remaining.store(RECENT_COUNT, Relaxed);
    }

    pub(crate) fn record_decided(&self) {
        let decrement = |remaining: u32| remaining.checked_sub(1);
        let _ = self.remaining.try_update(Relaxed, Relaxed, decrement);
    }

    pub(crate) fn has_empty(&self) -> bool {
        self.remaining.load(Relaxed) > 0
    }
}
