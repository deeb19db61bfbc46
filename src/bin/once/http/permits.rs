//! The places of requests: few are answered at a time, and many may wait for something.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::{Method, StatusCode};
use raft_once::internal::sync::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::response::ApiError;

/// The most requests that wait at a time.
pub(super) const WAITING_MAX: usize = 512;

/// The most requests of each class that a port handles at a time; others wait for their turn.
const REQUESTS_MAX: usize = 64;

/// A voter serves reads of these from its own state.
const LOCAL_PATHS: [&str; 3] = ["/api/cells/", "/api/maps/", "/api/status"];

/// Local reads have their own permits, so that they do not queue behind requests that are stuck
/// without a quorum.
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

/// In a request: its place among those that are answered. All clones are one place, which is free
/// when the last one is dropped.
#[derive(Clone)]
pub(super) struct RequestPlace {
    permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    general: Arc<Semaphore>,
}

impl RequestPlace {
    pub(super) async fn take(permits: RequestPermits, method: &Method, path: &str) -> Self {
        let RequestPermits { local, general } = permits;
        let is_local =
            method == Method::GET && LOCAL_PATHS.iter().any(|start| path.starts_with(start));
        let class = if is_local { local } else { general.clone() };
        // Nobody closes it.
        let permit = class.acquire_owned().await.ok();
        Self {
            permit: Arc::new(Mutex::new(permit)),
            general,
        }
    }

    /// Queues this request with the others that need a quorum.
    pub(super) async fn need_quorum(&self) {
        drop(lock(&self.permit).take());
        let permit = self.general.clone().acquire_owned().await.ok();
        *lock(&self.permit) = permit;
    }

    /// Waits for something in one of the places for that, so that others are answered meanwhile.
    /// `None`: it has not come in time.
    pub(super) async fn wait<T>(
        &self,
        places: &Semaphore,
        within: Duration,
        something: impl Future<Output = T>,
    ) -> Result<Option<T>, ApiError> {
        let _place = places.try_acquire().map_err(|_| {
            let message = format!("{WAITING_MAX} requests wait at this voter: ask another voter");
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, message)
        })?;
        drop(lock(&self.permit).take());
        Ok(timeout(within, something).await.ok())
    }
}
