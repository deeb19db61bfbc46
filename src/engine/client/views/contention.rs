//! Coordinates the callers of one node that contend for the same leases of a namespace.
//!
//! Neither mechanism affects who holds a lease, which only the leader decides. A *line* lets few of
//! many callers contend at a time. A *pending release* keeps a caller from mistaking this node's
//! own abandoned claim for another holder.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::engine::protocol::Reserver;
use crate::executor::sleep;
use crate::sync::lock;

/// How often the callers in a line check whether those at its front are still polled. If a roll
/// call has had no response for as long, they leave those behind and form a new line.
const ROLL_CALL_INTERVAL: Duration = Duration::from_secs(1);

/// While there is no capacity for a map's reservations, this many of its callers on one node keep
/// trying. The others wait behind them.
const CAPACITY_CONTENDERS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Contention {
    lease_lines: Mutex<WeakMap<CallerLine>>,
    capacity_lines: Mutex<BTreeMap<Reserver, Weak<CallerLine>>>,
    releases: Mutex<WeakMap<DoneGuard>>,
}

/// What the callers of a line wait for.
#[derive(Clone, Copy)]
pub(crate) enum LineFor<'a> {
    /// The lease of this name, for which one caller contends at a time.
    Lease(&'a str),
    /// Capacity in this allowance of reservations.
    Capacity(Reserver),
}

/// The callers that wait for the same thing, in FIFO order.
///
/// A program may stop polling a future without dropping it. Such a caller would keep its place at
/// the front indefinitely, so the callers behind it check whether it still runs.
struct CallerLine {
    /// Has one permit for each caller that may contend at a time.
    front: Semaphore,
    /// Wakes the callers at the front, which respond by clearing `called_at`.
    roll_call: Notify,
    /// When the oldest roll call without a response was made.
    called_at: Mutex<Option<Instant>>,
}

impl CallerLine {
    fn new(width: usize) -> Self {
        Self {
            front: Semaphore::new(width),
            roll_call: Notify::new(),
            called_at: Mutex::default(),
        }
    }

    fn has_stalled(&self) -> bool {
        lock(&self.called_at).is_some_and(|at| at.elapsed() >= ROLL_CALL_INTERVAL)
    }

    async fn run_at_front<T>(&self, contend: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            output = self.respond_to_roll_calls() => output,
            output = contend => output,
        }
    }

    /// Responds to roll calls for as long as it is polled. Never returns.
    async fn respond_to_roll_calls<T>(&self) -> T {
        loop {
            let called = self.roll_call.notified();
            *lock(&self.called_at) = None;
            called.await;
        }
    }

    /// Checks the front of the line until a roll call has had no response for `ROLL_CALL_INTERVAL`.
    async fn wait_until_stalled(&self) {
        loop {
            sleep(ROLL_CALL_INTERVAL).await;
            if self.has_stalled() {
                return;
            }

            lock(&self.called_at).get_or_insert_with(Instant::now);
            self.roll_call.notify_waiters();
        }
    }
}

/// A claim that no caller owns any longer, and that may still hold its lease.
pub(crate) struct PendingRelease {
    _shared: Arc<DoneGuard>,
}

/// Cancels `done` when the last [`PendingRelease`] of a lease is dropped.
struct DoneGuard {
    done: CancellationToken,
    _cancel_on_drop: DropGuard,
}

impl Contention {
    /// Runs `contend` once this caller has reached the front of the line.
    pub(crate) async fn in_line<T>(
        &self,
        wanted: LineFor<'_>,
        contend: impl Future<Output = T>,
    ) -> T {
        loop {
            let line = self.line(wanted);
            let _front = tokio::select! {
                biased;
                permit = line.front.acquire() => permit,
                () = line.wait_until_stalled() => continue,
            };
            return line.run_at_front(contend).await;
        }
    }

    /// Runs `contend` if no other caller is in the line for the lease `name`.
    pub(crate) async fn if_first<T>(
        &self,
        name: &str,
        contend: impl Future<Output = T>,
    ) -> Option<T> {
        let line = self.line(LineFor::Lease(name));
        let _front = line.front.try_acquire().ok()?;
        Some(line.run_at_front(contend).await)
    }

    /// Returns the current line, or a new one if there is none or it has stalled.
    fn line(&self, wanted: LineFor<'_>) -> Arc<CallerLine> {
        match wanted {
            LineFor::Lease(name) => {
                let mut lines = lock(&self.lease_lines);
                lines.get_or_insert(name, |line| !line.has_stalled(), || CallerLine::new(1))
            }
            LineFor::Capacity(reserver) => self.capacity_line(reserver),
        }
    }

    fn capacity_line(&self, reserver: Reserver) -> Arc<CallerLine> {
        let mut lines = lock(&self.capacity_lines);
        let current = lines.get(&reserver).and_then(Weak::upgrade);
        if let Some(line) = current.filter(|line| !line.has_stalled()) {
            return line;
        }

        // Few allowances are exhausted at a time, so each new line removes the dead ones.
        lines.retain(|_, line| line.strong_count() > 0);
        let line = Arc::new(CallerLine::new(CAPACITY_CONTENDERS_MAX));
        lines.insert(reserver, Arc::downgrade(&line));
        line
    }

    pub(crate) fn has_line(&self, wanted: LineFor<'_>) -> bool {
        match wanted {
            LineFor::Lease(name) => lock(&self.lease_lines).get(name).is_some(),
            LineFor::Capacity(reserver) => {
                let lines = lock(&self.capacity_lines);
                lines.get(&reserver).and_then(Weak::upgrade).is_some()
            }
        }
    }

    /// Records an abandoned claim of the lease `name`, until the result is dropped.
    pub(crate) fn begin_release(&self, name: &str) -> PendingRelease {
        let new_guard = || {
            let done = CancellationToken::new();
            let _cancel_on_drop = done.clone().drop_guard();
            DoneGuard {
                done,
                _cancel_on_drop,
            }
        };

        let _shared = lock(&self.releases).get_or_insert(name, |_| true, new_guard);
        PendingRelease { _shared }
    }

    /// Returns a token that is canceled once all abandoned claims of the lease `name` are gone, or
    /// `None` if it has no such claim.
    pub(crate) fn pending_releases(&self, name: &str) -> Option<CancellationToken> {
        Some(lock(&self.releases).get(name)?.done.clone())
    }
}

/// A map whose entries last as long as they are used. Dead entries are removed whenever the map has
/// doubled in size.
struct WeakMap<T> {
    entries: HashMap<String, Weak<T>>,
    /// The number of entries after dead ones were last removed.
    purged_len: usize,
}

impl<T> Default for WeakMap<T> {
    fn default() -> Self {
        Self {
            entries: HashMap::new(),
            purged_len: 0,
        }
    }
}

impl<T> WeakMap<T> {
    fn get(&self, name: &str) -> Option<Arc<T>> {
        self.entries.get(name)?.upgrade()
    }

    /// Returns the live entry called `name` if it `is_usable`, and otherwise inserts a new one.
    fn get_or_insert(
        &mut self,
        name: &str,
        is_usable: impl FnOnce(&T) -> bool,
        new: impl FnOnce() -> T,
    ) -> Arc<T> {
        if let Some(entry) = self.get(name).filter(|entry| is_usable(entry)) {
            return entry;
        }

        if self.entries.len() > 2 * self.purged_len {
            self.entries.retain(|_, entry| entry.strong_count() > 0);
            self.purged_len = self.entries.len();
            self.entries.shrink_to(2 * self.purged_len + 8);
        }

        let entry = Arc::new(new());
        self.entries.insert(name.into(), Arc::downgrade(&entry));
        entry
    }
}
