//! The storage's poison flag. A failure is permanent for the life of the process.

use std::sync::OnceLock;

use tokio_util::sync::CancellationToken;

use super::error::StorageError;

/// Invariant: `failure` is set at most once, and before `failed` is canceled.
#[derive(Default)]
pub(super) struct Health {
    failure: OnceLock<StorageError>,
    failed: CancellationToken,
}

impl Health {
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
        self.failed.cancel();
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
        self.failed.cancelled().await;
        self.failure()
            .expect("the failure is set before its signal")
    }
}
