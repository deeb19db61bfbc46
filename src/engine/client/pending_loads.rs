//! Coordinates waiting for views whose initial state must be loaded from disk. The load runs on
//! another thread, so that a stalled disk cannot hang the application.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use crate::sync::lock;

/// How long a synchronous call waits for a load. After that it proceeds as if the key were empty.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Wakes the synchronous and asynchronous waiters of all of a node's views.
#[derive(Default)]
pub(super) struct PendingLoads {
    /// Set when a wait has timed out and no load has finished since. Later callers then skip the
    /// wait.
    is_stalled: AtomicBool,
    lock: Mutex<()>,
    condvar: Condvar,
    notify: Notify,
}

impl PendingLoads {
    /// Blocks the thread until `is_loading` is cleared, for up to `LOAD_TIMEOUT`.
    pub(super) fn wait_blocking(&self, is_loading: &AtomicBool) {
        if self.is_stalled.load(Ordering::Relaxed) {
            return;
        }
        let is_loading = |(): &mut ()| is_loading.load(Ordering::Acquire);
        let waited = (self.condvar).wait_timeout_while(lock(&self.lock), LOAD_TIMEOUT, is_loading);
        if waited.is_ok_and(|(_, result)| result.timed_out()) {
            self.is_stalled.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until `is_loading` is cleared.
    pub(super) async fn wait(&self, is_loading: &AtomicBool) {
        loop {
            let notified = self.notify.notified();
            if !is_loading.load(Ordering::Acquire) {
                return;
            }
            notified.await;
        }
    }

    #[cfg(test)]
    pub(super) fn has_timed_out(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    pub(super) fn finish(&self, is_loading: &AtomicBool) {
        // Clear the flag under the lock, so that a blocking waiter cannot miss the notification.
        let guard = lock(&self.lock);
        is_loading.store(false, Ordering::Release);
        drop(guard);
        self.is_stalled.store(false, Ordering::Relaxed);
        self.condvar.notify_all();
        self.notify.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_first_caller_waits_for_stalled_disk() {
        let (loads, first, second) = Default::default();
        let (loads, first, second): (PendingLoads, AtomicBool, AtomicBool) = (loads, first, second);
        first.store(true, Ordering::Relaxed);
        second.store(true, Ordering::Relaxed);
        loads.wait_blocking(&first);
        assert!(loads.is_stalled.load(Ordering::Relaxed));
        (0..1_000).for_each(|_| loads.wait_blocking(&first));
        loads.finish(&first);
        assert!(!loads.is_stalled.load(Ordering::Relaxed));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| loads.wait_blocking(&second));
            loads.finish(&second);
            waiting.join().unwrap();
        });
        assert!(!loads.is_stalled.load(Ordering::Relaxed));
        futures::executor::block_on(loads.wait(&second));
    }
}
