//! Counts how many cells in a row an observer's reservations have found empty.
//!
//! An observer reads a cell before it reserves it, which spares a decided cell its lease. For an
//! empty cell that read is wasted, and it takes a third of the capacity of a cluster that is busy
//! with new cells. While an observer has many writes in flight and keeps finding its cells empty, it
//! therefore skips the read. Nothing but the cost depends on this.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// A streak of this length is unlikely if enough cells are decided for the read to pay.
const LONG_STREAK: u32 = 16;

#[derive(Default)]
pub(crate) struct EmptyStreak(AtomicU32);

impl EmptyStreak {
    pub(crate) fn record_empty(&self) {
        if !self.is_long() {
            self.0.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn record_decided(&self) {
        self.0.store(0, Relaxed);
    }

    pub(super) fn is_long(&self) -> bool {
        self.0.load(Relaxed) >= LONG_STREAK
    }
}
