//! The storage's poison flag. A failure is permanent for the life of the process.

use std::sync::{Arc, OnceLock};

use tokio::sync::watch;

use super::error::StorageError;

/// Invariant: `failure` is set at most once, and before `changed` notifies any waiter.
pub(super) struct Health {
    failure: OnceLock<StorageError>,
    changed: watch::Sender<bool>,
}

impl Health {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            failure: OnceLock::new(),
            changed: watch::Sender::new(false),
        })
    }

    /// Records a failure and returns the first one that was recorded.
    pub(super) fn poison(&self, reason: &str) -> StorageError {
        self.fail(StorageError::Poisoned(reason.into()))
    }

    /// Records a failure of any kind and returns the first one that was recorded.
    pub(super) fn fail(&self, error: StorageError) -> StorageError {
        let failure = self.failure.get_or_init(|| {
            tracing::error!(reason = %error, "the storage has failed permanently");
            error
        });
        self.changed.send_replace(true);
        failure.clone()
    }

    pub(super) fn failure(&self) -> Option<StorageError> {
        self.failure.get().cloned()
    }

    pub(super) fn check(&self) -> Result<(), StorageError> {
        match self.failure() {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    /// Waits until the storage is poisoned.
    pub(super) async fn wait_for_failure(&self) -> StorageError {
        let mut changed = self.changed.subscribe();
        loop {
            if let Some(failure) = self.failure() {
                return failure;
            }
            if changed.changed().await.is_err() {
                // Unreachable, because `self` owns the sender.
                std::future::pending::<()>().await;
            }
        }
    }
}
