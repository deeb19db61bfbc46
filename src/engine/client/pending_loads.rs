//! First looks at places whose rows only the disk has. Another thread reads them, so that a disk that
//! hangs does not stop the program.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use crate::sync::lock;

/// How long a call that is not `async` waits for the disk. After that it knows nothing yet.
const PATIENCE: Duration = Duration::from_secs(1);

/// What all views of a node share.
#[derive(Default)]
pub(super) struct DiskLooks {
    /// Somebody has waited in vain, and no look has ended since. Nobody else has to find that out.
    hangs: AtomicBool,
    lock: Mutex<()>,
    ended: Condvar,
    told: Notify,
}

impl DiskLooks {
    /// Blocks the thread for as long as this look goes on, but not for long.
    pub(super) fn wait(&self, goes_on: &AtomicBool) {
        if self.hangs.load(Ordering::Relaxed) {
            return;
        }
        let goes_on = |(): &mut ()| goes_on.load(Ordering::Acquire);
        let waited = (self.ended).wait_timeout_while(lock(&self.lock), PATIENCE, goes_on);
        if waited.is_ok_and(|(_, result)| result.timed_out()) {
            self.hangs.store(true, Ordering::Relaxed);
        }
    }

    /// Resolves when this look has ended.
    pub(super) async fn until_ended(&self, goes_on: &AtomicBool) {
        loop {
            let told = self.told.notified();
            if !goes_on.load(Ordering::Acquire) {
                return;
            }
            told.await;
        }
    }

    #[cfg(test)]
    pub(super) fn has_timed_out(&self) -> bool {
        self.hangs.load(Ordering::Relaxed)
    }

    pub(super) fn end(&self, goes_on: &AtomicBool) {
        let guard = lock(&self.lock);
        goes_on.store(false, Ordering::Release);
        drop(guard);
        self.hangs.store(false, Ordering::Relaxed);
        self.ended.notify_all();
        self.told.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_thread_finds_out_that_the_disk_hangs_and_the_next_ones_go_on() {
        let (looks, first, second) = Default::default();
        let (looks, first, second): (DiskLooks, AtomicBool, AtomicBool) = (looks, first, second);
        first.store(true, Ordering::Relaxed);
        second.store(true, Ordering::Relaxed);
        looks.wait(&first);
        assert!(looks.hangs.load(Ordering::Relaxed));
        (0..1_000).for_each(|_| looks.wait(&first));
        looks.end(&first);
        assert!(!looks.hangs.load(Ordering::Relaxed));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| looks.wait(&second));
            looks.end(&second);
            waiting.join().unwrap();
        });
        assert!(!looks.hangs.load(Ordering::Relaxed));
        futures::executor::block_on(looks.until_ended(&second));
    }
}
