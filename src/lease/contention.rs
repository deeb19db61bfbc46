//! Coordinates the callers of one node that contend for the same leases of a namespace.
//!
//! Nothing here affects who holds a lease, which only the leader decides. A *line* lets few of many
//! callers contend at a time. A *pending release* keeps a caller from mistaking this node's own
//! abandoned claim for another holder.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::weak_map::WeakMap;
use crate::engine::protocol::Reserver;
use crate::executor::timeout;
use crate::subscription::Subscription;
use crate::sync::lock;

/// How often the callers in a line check whether those at its front are still polled. If a roll
/// call has had no response for as long, they overtake those.
const ROLL_CALL_INTERVAL: Duration = Duration::from_secs(1);

/// While there is no capacity for a map's reservations, this many of its callers on one node keep
/// trying. The others wait behind them.
const CAPACITY_CONTENDERS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Contention {
    lease_lines: Mutex<WeakMap<CallerLine>>,
    capacity_lines: Mutex<BTreeMap<Reserver, Weak<CallerLine>>>,
    releases: Mutex<WeakMap<PendingRelease>>,
}

/// What the callers of a line wait for.
#[derive(Clone, Copy)]
pub(crate) enum LineFor<'a> {
    /// The lease of this name, for which one caller contends at a time.
    Lease(&'a str),
    /// Capacity in this allowance of reservations.
    Capacity(Reserver),
}

/// The callers that wait for the same thing, in the order in which they were first polled.
///
/// A program may stop polling a future without dropping it. Such a caller would keep its place at
/// the front indefinitely, so the callers behind it check whether it still runs. If it does not,
/// they remove it, and keep their own order.
struct CallerLine {
    /// How many callers are at the front, and so may contend at a time.
    width: usize,
    state: Mutex<LineState>,
    /// Wakes the callers at the front, which respond by clearing `called_at`.
    roll_call: Notify,
}

#[derive(Default)]
struct LineState {
    /// The callers by their numbers, which ascend in the order of arrival.
    callers: BTreeMap<u64, Caller>,
    last_number: u64,
    /// When the oldest roll call without a response was made.
    called_at: Option<Instant>,
}

struct Caller {
    /// When it last checked the line, which it does every `ROLL_CALL_INTERVAL` while it waits.
    seen_at: Instant,
    reached_front: Arc<Notify>,
}

/// A caller's place in a line. Dropping it leaves the line.
struct Place {
    line: Arc<CallerLine>,
    number: u64,
    reached_front: Arc<Notify>,
}

impl CallerLine {
    fn new(width: usize) -> Arc<Self> {
        Arc::new(Self {
            width,
            state: Mutex::default(),
            roll_call: Notify::new(),
        })
    }

    /// Removes the callers that are no longer polled, if the front has missed a roll call.
    fn remove_stalled(&self, state: &mut LineState) {
        let is_missed = |at: &mut Instant| at.elapsed() >= ROLL_CALL_INTERVAL;
        let Some(called_at) = state.called_at.take_if(is_missed) else {
            return;
        };

        for _ in 0..self.width {
            state.callers.pop_first();
        }
        // A program may have left thousands of futures, which must not cost a roll call each.
        let is_polled = |caller: &Caller| caller.seen_at + ROLL_CALL_INTERVAL > called_at;
        state.callers.retain(|_, caller| is_polled(caller));

        for caller in state.callers.values().take(self.width) {
            caller.reached_front.notify_one();
        }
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
            lock(&self.state).called_at = None;
            called.await;
        }
    }

    fn call_roll(&self) {
        lock(&self.state).called_at.get_or_insert_with(Instant::now);
        self.roll_call.notify_waiters();
    }
}

impl Place {
    fn new(line: Arc<CallerLine>) -> Self {
        let mut state = lock(&line.state);
        state.last_number += 1;
        let number = state.last_number;
        drop(state);

        Self {
            line,
            number,
            reached_front: Arc::default(),
        }
    }

    /// Enters the line, or stays in it, and returns whether this place is at the front. A caller
    /// that was removed gets its former place back.
    fn check_in(&self) -> bool {
        let caller = Caller {
            seen_at: Instant::now(),
            reached_front: self.reached_front.clone(),
        };

        let mut state = lock(&self.line.state);
        self.line.remove_stalled(&mut state);
        state.callers.insert(self.number, caller);

        let mut front = state.callers.keys().take(self.line.width);
        front.any(|number| *number == self.number)
    }

    async fn wait_for_front(&self) {
        let mut has_waited = false;
        while !self.check_in() {
            if has_waited {
                self.line.call_roll();
            }

            let reached = timeout(ROLL_CALL_INTERVAL, self.reached_front.notified());
            has_waited = reached.await.is_err();
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = lock(&self.line.state);
        state.callers.remove(&self.number);

        // Only a departure from the front moves another caller there.
        if let Some((number, caller)) = state.callers.iter().nth(self.line.width - 1)
            && *number > self.number
        {
            caller.reached_front.notify_one();
        }
    }
}

/// Shared by the claims of one lease that no caller owns any longer, and that may still hold it.
#[derive(Default)]
pub(super) struct PendingRelease {
    /// Canceled when the last of these claims is gone.
    done: CancellationToken,
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        self.done.cancel();
    }
}

impl Contention {
    /// Returns what this node's callers share in the namespace of `subscription`.
    pub(super) fn of(subscription: &Subscription) -> Arc<Self> {
        subscription.view().extension()
    }

    /// Runs `contend` once this caller has reached the front of the line.
    pub(crate) async fn in_line<T>(
        &self,
        wanted: LineFor<'_>,
        contend: impl Future<Output = T>,
    ) -> T {
        let place = Place::new(self.line(wanted));
        place.wait_for_front().await;
        place.line.run_at_front(contend).await
    }

    /// Runs `contend` if no other caller is in the line for the lease `name`.
    pub(crate) async fn if_first<T>(
        &self,
        name: &str,
        contend: impl Future<Output = T>,
    ) -> Option<T> {
        let place = Place::new(self.line(LineFor::Lease(name)));
        if !place.check_in() {
            return None;
        }
        Some(place.line.run_at_front(contend).await)
    }

    /// Returns the current line, or a new one if there is none.
    fn line(&self, wanted: LineFor<'_>) -> Arc<CallerLine> {
        match wanted {
            LineFor::Lease(name) => {
                lock(&self.lease_lines).get_or_insert(name, || CallerLine::new(1))
            }
            LineFor::Capacity(reserver) => self.capacity_line(reserver),
        }
    }

    fn capacity_line(&self, reserver: Reserver) -> Arc<CallerLine> {
        let mut lines = lock(&self.capacity_lines);
        if let Some(line) = lines.get(&reserver).and_then(Weak::upgrade) {
            return line;
        }

        // Few allowances are exhausted at a time, so each new line removes the dead ones.
        lines.retain(|_, line| line.strong_count() > 0);
        let line = CallerLine::new(CAPACITY_CONTENDERS_MAX);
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
    pub(super) fn begin_release(&self, name: &str) -> Arc<PendingRelease> {
        lock(&self.releases).get_or_insert(name, Arc::default)
    }

    /// Returns a token that is canceled once all abandoned claims of the lease `name` are gone, or
    /// `None` if it has no such claim.
    pub(super) fn pending_releases(&self, name: &str) -> Option<CancellationToken> {
        Some(lock(&self.releases).get(name)?.done.clone())
    }
}
