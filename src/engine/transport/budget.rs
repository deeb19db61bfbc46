//! Memory budgets for inbound frames. A frame is charged when its length arrives, before any memory
//! is allocated for it, and refunded when the charge is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A bounded pool of bytes. An acquisition that does not fit fails instead of waiting, because
/// waiters that hold permits could deadlock.
#[derive(Debug)]
pub(crate) struct BytePool {
    bytes_max: usize,
    available: Arc<Semaphore>,
    peak: AtomicUsize,
}

impl BytePool {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            available: Arc::new(Semaphore::new(bytes_max)),
            peak: AtomicUsize::new(0),
        })
    }

    /// Acquires `bytes` until the permit is dropped. Returns `None` if too few are available.
    pub(crate) fn try_acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = bytes.try_into().ok()?;
        let permit = self.available.clone().try_acquire_many_owned(bytes).ok()?;
        self.peak.fetch_max(self.used(), Ordering::Relaxed);
        Some(permit)
    }

    pub(crate) fn used(&self) -> usize {
        self.bytes_max - self.available.available_permits()
    }

    /// Returns the high-water mark of `used`.
    #[cfg(test)]
    pub(crate) fn peak(&self) -> usize {
        self.peak.load(Ordering::Relaxed)
    }
}

/// The memory that one peer may make this node allocate.
#[derive(Debug)]
pub(crate) struct Budget {
    /// This peer's guaranteed share, which other peers cannot exhaust.
    reserved: Arc<BytePool>,
    /// For frames that do not fit `reserved`: this peer's burst limit, and the pool that it shares
    /// with peers of its kind. Both are charged.
    burst: Option<(Arc<BytePool>, Arc<BytePool>)>,
}

/// Bytes acquired from a [`Budget`], and released on drop. The first permit is from the peer's
/// share or its burst limit. A burst also holds a second permit, from the shared pool.
pub(crate) type Charge = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl Budget {
    /// Creates a budget of `bytes_max`, with no shared pool.
    pub(crate) fn fixed(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            reserved: BytePool::new(bytes_max),
            burst: None,
        })
    }

    /// Creates a budget of `reserved_bytes_max`, plus up to `burst_bytes_max` from `shared`.
    pub(crate) fn with_burst(
        reserved_bytes_max: usize,
        burst_bytes_max: usize,
        shared: Arc<BytePool>,
    ) -> Arc<Self> {
        Arc::new(Self {
            reserved: BytePool::new(reserved_bytes_max),
            burst: Some((BytePool::new(burst_bytes_max), shared)),
        })
    }

    /// Acquires `bytes` until the charge is dropped. Returns `None` if too few are available.
    pub(crate) fn try_acquire(&self, bytes: usize) -> Option<Charge> {
        if let Some(permit) = self.reserved.try_acquire(bytes) {
            return Some((permit, None));
        }

        let (burst, shared) = self.burst.as_ref()?;
        let burst_permit = burst.try_acquire(bytes)?;
        let shared_permit = shared.try_acquire(bytes)?;
        Some((burst_permit, Some(shared_permit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_is_bounded_and_releases_on_drop() {
        let pool = BytePool::new(10);
        let six = pool.try_acquire(6).unwrap();
        assert!(pool.try_acquire(5).is_none());
        let four = pool.try_acquire(4).unwrap();
        assert_eq!(pool.used(), 10);
        assert!(pool.try_acquire(usize::MAX).is_none());
        drop(six);
        assert_eq!(pool.used(), 4);
        assert!(pool.try_acquire(6).is_some());
        drop(four);
        assert_eq!((pool.used(), pool.peak()), (0, 10));
    }

    #[test]
    fn partial_acquisition_is_released() {
        let shared = BytePool::new(10);
        let budget = Budget::with_burst(1, 100, shared.clone());
        assert!(budget.try_acquire(11).is_none());
        let (burst, _) = budget.burst.as_ref().unwrap();
        assert_eq!((burst.used(), shared.used()), (0, 0));
    }

    #[test]
    fn reserved_share_survives_exhausted_shared_pool() {
        let shared = BytePool::new(100);
        let greedy = Budget::with_burst(10, 60, shared.clone());
        let modest = Budget::with_burst(10, 60, shared.clone());
        // A single peer cannot exhaust the shared pool.
        let held = greedy.try_acquire(60).unwrap();
        assert!(greedy.try_acquire(11).is_none());
        let other = Budget::with_burst(10, 60, shared.clone());
        let remainder = other.try_acquire(40).unwrap();
        assert!(modest.try_acquire(11).is_none());
        let reserved = modest.try_acquire(10).unwrap();
        assert!(modest.try_acquire(1).is_none());
        drop((held, remainder, reserved));
        assert_eq!(shared.used(), 0);
    }
}
