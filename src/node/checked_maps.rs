//! Remembers which maps have passed this node's check of their types, and lets concurrent calls
//! share a check that is running. A service may open a handle for each request, so neither can live
//! in the handle.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use tokio::sync::Semaphore;

use super::Network;
use crate::engine::client::Call;
use crate::error::OnceError;
use crate::id::UniqueId;
use crate::sync::lock;

/// How many checks a node remembers. Beyond that, it forgets them all and repeats them as needed.
const CHECKS_MAX: usize = 65_536;

/// This many concurrent checks are admitted first, because every call of their maps waits for them.
/// Any more are a burst of new maps, which waits like other calls and leaves room for heartbeats.
const URGENT_CHECKS_MAX: usize = 6;

/// The result of a check: whether the map has passed it for good, or only until it is written.
pub(crate) type MapCheck = Shared<oneshot::Receiver<Result<bool, OnceError>>>;

pub(crate) struct CheckedMaps {
    checks: Arc<Mutex<BTreeMap<UniqueId, MapCheck>>>,
    urgent: Arc<Semaphore>,
}

impl Default for CheckedMaps {
    fn default() -> Self {
        Self {
            checks: Arc::default(),
            urgent: Arc::new(Semaphore::new(URGENT_CHECKS_MAX)),
        }
    }
}

impl CheckedMaps {
    /// Returns the check with this ID, and starts it unless it is running or has passed for good.
    /// It runs on the node, so a caller that is no longer polled does not hold up the others.
    pub(crate) fn join<F>(network: &Network, id: UniqueId, check: impl FnOnce() -> F) -> MapCheck
    where
        F: Future<Output = Result<bool, OnceError>> + Send + 'static,
    {
        let maps = &network.node.checked_maps;
        let mut checks = lock(&maps.checks);
        if let Some(existing) = checks.get(&id) {
            return existing.clone();
        }

        if checks.len() == CHECKS_MAX {
            checks.clear();
        }
        let (tx, rx) = oneshot::channel();
        let result = rx.shared();
        checks.insert(id, result.clone());
        drop(checks);

        let checking = check();
        let task_checks = maps.checks.clone();
        let urgent = maps.urgent.clone().try_acquire_owned();
        network.spawn(async move {
            let passed = match urgent {
                Ok(_permit) => Call::urgent(checking).await,
                Err(_) => Call::bounded(checking).await,
            };
            if passed != Ok(true) {
                lock(&task_checks).remove(&id);
            }
            let _ = tx.send(passed);
        });
        result
    }
}
