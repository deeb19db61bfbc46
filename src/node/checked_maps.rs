//! Remembers which maps have passed this node's check of their types, and lets concurrent calls
//! share a check that is running. A service may open a handle for each request, so neither can live
//! in the handle.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

use super::Network;
use crate::error::OnceError;
use crate::id::UniqueId;
use crate::sync::lock;

/// How many checks a node remembers. Beyond that, it forgets them all and repeats them as needed.
const CHECKS_MAX: usize = 65_536;

/// The result of a check: whether the map has passed it for good, or only until it is written.
pub(crate) type MapCheck = Shared<oneshot::Receiver<Result<bool, OnceError>>>;

#[derive(Default)]
pub(crate) struct CheckedMaps(Arc<Mutex<BTreeMap<UniqueId, MapCheck>>>);

impl CheckedMaps {
    /// Returns the check with this ID, and starts it unless it is running or has passed for good.
    /// It runs on the node, so a caller that is no longer polled does not hold up the others.
    pub(crate) fn join<F>(network: &Network, id: UniqueId, check: impl FnOnce() -> F) -> MapCheck
    where
        F: Future<Output = Result<bool, OnceError>> + Send + 'static,
    {
        let Self(shared) = &network.node.checked_maps;
        let mut checks = lock(shared);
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
        let task_checks = shared.clone();
        network.spawn(async move {
            let passed = checking.await;
            if passed != Ok(true) {
                lock(&task_checks).remove(&id);
            }
            let _ = tx.send(passed);
        });
        result
    }
}
