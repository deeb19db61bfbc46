//! Concurrency limits for requests. A few are handled at a time, while many more may wait in a long
//! poll.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::{Method, StatusCode};
use raft_once::internal::sync::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::response::ApiError;

/// Maximum concurrent long polls.
pub(super) const LONG_POLLS_MAX: usize = 512;

/// Maximum concurrent requests per class and port. Further requests queue.
const REQUESTS_MAX: usize = 64;

/// Path prefixes whose reads a voter serves from its local state.
const LOCAL_PATHS: [&str; 3] = ["/api/cells/", "/api/maps/", "/api/status"];

/// The request semaphores of a port. Local reads have their own, so that they do not queue behind
/// requests that are stuck without a quorum.
#[derive(Clone)]
pub(super) struct RequestPermits {
    local: Arc<Semaphore>,
    general: Arc<Semaphore>,
}

impl RequestPermits {
    pub(super) fn new() -> Self {
        Self {
            local: Arc::new(Semaphore::new(REQUESTS_MAX)),
            general: Arc::new(Semaphore::new(REQUESTS_MAX)),
        }
    }
}

/// Request extension that holds the request's concurrency permit. Clones share the permit, which is
/// released when the last one is dropped.
#[derive(Clone)]
pub(super) struct RequestPermit {
    permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    general: Arc<Semaphore>,
}

impl RequestPermit {
    pub(super) async fn acquire(permits: RequestPermits, method: &Method, path: &str) -> Self {
        let RequestPermits { local, general } = permits;
        let is_local =
            method == Method::GET && LOCAL_PATHS.iter().any(|prefix| path.starts_with(prefix));
        let class = if is_local { local } else { general.clone() };
        // The semaphore is never closed.
        let permit = class.acquire_owned().await.ok();
        Self {
            permit: Arc::new(Mutex::new(permit)),
            general,
        }
    }

    /// Exchanges this request's permit for one of the class that needs a quorum.
    pub(super) async fn requeue_for_quorum(&self) {
        drop(lock(&self.permit).take());
        let permit = self.general.clone().acquire_owned().await.ok();
        *lock(&self.permit) = permit;
    }

    /// Awaits `future` under a long-poll permit, releasing the regular permit so that other
    /// requests can proceed. Returns `None` on timeout.
    pub(super) async fn long_poll<T>(
        &self,
        long_polls: &Semaphore,
        duration: Duration,
        future: impl Future<Output = T>,
    ) -> Result<Option<T>, ApiError> {
        let _permit = long_polls.try_acquire().map_err(|_| {
            let message = format!(
                "{LONG_POLLS_MAX} requests are already waiting at this voter: try another voter"
            );
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, message)
        })?;
        drop(lock(&self.permit).take());
        Ok(timeout(duration, future).await.ok())
    }
}
