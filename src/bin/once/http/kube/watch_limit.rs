//! Bounds the watches of a voter, and the share of them that one user can hold.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use raft_once::internal::lock;

use super::error::KubeError;

const WATCHES_MAX: usize = 2_048;

pub(super) struct WatchLimit {
    total_max: usize,
    user_max: usize,
    /// All watches of a user share one permit, so its strong count is their number.
    by_user: Mutex<BTreeMap<String, Weak<()>>>,
}

/// Counts as a watch until it is dropped.
pub(super) type WatchPermit = Arc<()>;

impl WatchLimit {
    /// Creates the limits. `has_users` is set if an API server identifies users; otherwise all
    /// clients share the voter's identity.
    pub(super) fn new(connections_max: usize, has_users: bool) -> Self {
        // A watch cannot be evicted, so watches must leave most connections to other requests.
        let total_max = WATCHES_MAX.min(connections_max / 4);
        Self {
            total_max,
            user_max: if has_users { total_max / 4 } else { total_max },
            by_user: Mutex::default(),
        }
    }

    pub(super) fn acquire(&self, user: &str) -> Result<WatchPermit, KubeError> {
        let mut by_user = lock(&self.by_user);
        by_user.retain(|_, watches| watches.strong_count() > 0);
        if by_user.values().map(Weak::strong_count).sum::<usize>() >= self.total_max {
            return Err(KubeError::too_many_watches(self.total_max, "in all"));
        }

        let watches = by_user.entry(user.into()).or_default();
        if watches.strong_count() >= self.user_max {
            return Err(KubeError::too_many_watches(self.user_max, "per user"));
        }

        let permit = watches.upgrade().unwrap_or_default();
        *watches = Arc::downgrade(&permit);
        Ok(permit)
    }
}
