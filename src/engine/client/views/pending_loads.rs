//! Loads the initial state of views from disk. A few blocking threads share one queue of loads, so
//! that a stalled disk cannot hang the application and a burst of handles cannot take every thread.

use std::collections::VecDeque;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use crate::engine::raft::BlockingPool;
use crate::sync::lock;

/// How long a synchronous call waits for a load. After that it proceeds as if the key were empty.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);

const THREADS_MAX: usize = 4;

type Load = Box<dyn FnOnce() + Send>;

/// Whether a view's load is in progress.
#[derive(Default)]
pub(super) struct LoadFlag {
    is_set: AtomicBool,
    cleared: Notify,
}

impl LoadFlag {
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Waits until the flag is cleared.
    pub(super) async fn wait(&self) {
        let cleared = self.cleared.notified();
        if self.is_set() {
            cleared.await;
        }
    }
}

#[derive(Default)]
pub(crate) struct PendingLoads {
    queue: Mutex<LoadQueue>,
    /// Set when a wait has timed out and no load has finished since. Later callers then skip the
    /// wait.
    is_stalled: AtomicBool,

    /// Pairs with `condvar`, on which blocking callers wait for their `LoadFlag`.
    lock: Mutex<()>,
    condvar: Condvar,
}

#[derive(Default)]
struct LoadQueue {
    loads: VecDeque<Load>,
    /// The number of workers that have been spawned and have not yet found the queue empty.
    threads: usize,
}

impl PendingLoads {
    /// Runs `load` in the background, or drops it if the node has stopped. This needs no task on
    /// the node's thread, which may itself be waiting for a load.
    pub(super) fn push(self: &Arc<Self>, blocking: &BlockingPool, load: Load) {
        let mut queue = lock(&self.queue);
        queue.loads.push_back(load);
        if queue.threads < THREADS_MAX {
            queue.threads += 1;
            drop(queue);

            // A worker that is dropped without running drops the queued loads instead, which
            // releases their waiters.
            let worker = DropGuard::new(self.clone(), |loads| while loads.next().is_some() {});
            blocking.spawn(move || {
                while let Some(queued) = worker.next() {
                    queued();
                }
                // This worker no longer counts as a thread, so it must not take further loads.
                DropGuard::dismiss(worker);
            });
        }
    }

    /// Returns the next load. If there is none, the calling worker is removed from the count of
    /// threads, and must end.
    fn next(&self) -> Option<Load> {
        let mut queue = lock(&self.queue);
        let load = queue.loads.pop_front();
        if load.is_none() {
            queue.threads -= 1;
        }
        load
    }

    /// Blocks the thread until `is_loading` is cleared, for up to `LOAD_TIMEOUT`.
    pub(super) fn wait_blocking(&self, is_loading: &LoadFlag) {
        if self.is_stalled.load(Ordering::Relaxed) {
            return;
        }

        let keeps_waiting = |(): &mut ()| is_loading.is_set();
        let waited = self
            .condvar
            .wait_timeout_while(lock(&self.lock), LOAD_TIMEOUT, keeps_waiting);
        if waited.is_ok_and(|(_, result)| result.timed_out()) {
            self.is_stalled.store(true, Ordering::Relaxed);
        }
    }

    #[cfg(test)]
    pub(super) fn has_timed_out(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Clears `is_loading`, and wakes both its blocking and its async waiters.
    pub(super) fn finish(&self, is_loading: &LoadFlag) {
        // Clear the flag under the lock, so that a blocking waiter cannot miss the notification.
        let guard = lock(&self.lock);
        is_loading.is_set.store(false, Ordering::Release);
        drop(guard);

        self.is_stalled.store(false, Ordering::Relaxed);
        self.condvar.notify_all();
        is_loading.cleared.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::runtime::Handle;

    use super::*;

    #[test]
    fn only_first_caller_waits_for_stalled_disk() {
        let (loads, first, second) = Default::default();
        let (loads, first, second): (PendingLoads, LoadFlag, LoadFlag) = (loads, first, second);
        first.set();
        second.set();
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
        futures::executor::block_on(second.wait());
    }

    #[tokio::test]
    async fn burst_of_loads_on_a_stalled_disk_takes_few_threads() {
        let blocking = BlockingPool::new(Handle::current(), Handle::current());
        let (loads, disk) = (Arc::<PendingLoads>::default(), Arc::new(Mutex::new(())));
        let stall = lock(&disk);
        let (tx, rx) = mpsc::channel();
        for _ in 0..100 {
            let (disk, tx) = (disk.clone(), tx.clone());
            let load = move || {
                drop(lock(&disk));
                tx.send(std::thread::current().id()).unwrap();
            };
            loads.push(&blocking, Box::new(load));
        }
        drop((stall, tx));
        let mut threads: Vec<_> = rx.iter().map(|id| format!("{id:?}")).collect();
        assert_eq!(threads.len(), 100);
        threads.sort();
        threads.dedup();
        assert!(threads.len() <= THREADS_MAX, "{threads:?}");
    }
}
