//! What a leader does not send to its followers now.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug, Default, Clone)]
pub(super) struct Sending(Arc<SendingFlags>);

#[derive(Debug, Default)]
struct SendingFlags {
    is_silent: AtomicBool,
    from: AtomicU64,
}

impl Sending {
    /// This leader sends no log entries and no heartbeats.
    pub(super) fn is_silent(&self) -> bool {
        self.0.is_silent.load(Ordering::Relaxed)
    }

    pub(super) fn set_silent(&self, is_silent: bool) {
        self.0.is_silent.store(is_silent, Ordering::Relaxed);
    }

    /// A follower that lacks this log entry gets the state instead: openraft keeps all entries that
    /// it still sends, and one slow follower would fill the leader's log.
    pub(super) fn from(&self) -> u64 {
        self.0.from.load(Ordering::Relaxed)
    }

    pub(super) fn set_from(&self, index: u64) {
        self.0.from.store(index, Ordering::Relaxed);
    }
}
