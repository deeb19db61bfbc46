//! Bounds the watches of a voter, and the share of them that one user can hold.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use raft_once::internal::lock;

use super::error::KubeError;

const WATCHES_MAX: usize = 2_048;

pub(super) struct WatchLimit {
    total_max: usize,
    user_max: usize,
    /// The number of open watches of each user.
    by_user: Mutex<BTreeMap<String, usize>>,
}

pub(super) struct WatchPermit {
    limit: Arc<WatchLimit>,
    user: String,
}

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

    pub(super) fn acquire(self: &Arc<Self>, user: &str) -> Result<WatchPermit, KubeError> {
        let mut by_user = lock(&self.by_user);
        if by_user.values().sum::<usize>() >= self.total_max {
            return Err(KubeError::too_many_watches(self.total_max, "in all"));
        }

        let count = by_user.entry(user.into()).or_default();
        if *count >= self.user_max {
            return Err(KubeError::too_many_watches(self.user_max, "per user"));
        }

        *count += 1;
        Ok(WatchPermit {
            limit: self.clone(),
            user: user.into(),
        })
    }
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        let mut by_user = lock(&self.limit.by_user);
        match by_user.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                by_user.remove(&self.user);
            }
        }
    }
}
