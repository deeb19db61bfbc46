//! Lets the nodes that wait for a lease take turns. Otherwise the one nearest to the leader would
//! win every race, and each loser would log a command.
//!
//! The leader remembers which nodes it has turned away. When the lease is free, it delays every
//! other node's request until those ahead have had time to retry. This is only ever a delay, so
//! no guarantee depends on it, and a new leader simply starts new lines.
//!
//! The leader is not notified if a waiter gives up, so it cannot distinguish that from a distant
//! node until the node retries. A call that is still waiting repeats its claim ID, and gets more
//! time for its next turn. Any other ID is a new call, which starts with the shortest time.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::engine::state_machine::lease::LeaseName;
use crate::engine::state_machine::task::ClaimId;
use crate::id::{GroupId, NodeId};
use crate::sync::lock;

/// How long a node may take to notice a release and retry. It doubles each time that one call is
/// late, up to the maximum, so that a distant node gets its turns too.
const TURN_TIMEOUT_MIN: Duration = Duration::from_millis(50);
const TURN_TIMEOUT_MAX: Duration = Duration::from_millis(1_600);

/// How long a waiter keeps its place without a request. A live one repeats its request sooner.
pub(crate) const WAITER_TTL: Duration = Duration::from_secs(20);

/// The maximum number of lines, and of waiters in each. Beyond these bounds, nodes race.
const LINES_MAX: usize = 4_096;
const WAITERS_MAX: usize = 128;

pub(super) type LeaseKey = (GroupId, LeaseName);

#[derive(Default)]
pub(crate) struct LeaseTurns(Mutex<HashMap<LeaseKey, WaiterLine>>);

/// The nodes that wait for one lease.
#[derive(Default)]
struct WaiterLine {
    /// In the order in which they were first turned away.
    waiters: Vec<Waiter>,
    /// When a request first found the lease free.
    free_since: Option<Instant>,
    /// When the request that may take the lease was let through, if it is still in progress.
    granting_since: Option<Instant>,
    /// Notified when that request ends.
    granted: Arc<Notify>,
}

struct Waiter {
    node: NodeId,
    /// Identifies the node's call that was last turned away.
    claim: ClaimId,
    seen_at: Instant,
    turn_timeout: Duration,
    /// Whether it has missed a turn and not been seen since. It may have been canceled.
    is_absent: bool,
}

impl WaiterLine {
    /// Returns until when `node` must leave the free lease to others.
    fn blocked_until(&mut self, node: NodeId, now: Instant) -> Instant {
        let free_since = *self.free_since.get_or_insert(now);

        // Each waiter ahead has until its own timeout. The timeouts run concurrently.
        let ahead = self.waiters.iter().take_while(|it| it.node != node);
        let present = ahead.filter(|it| !it.is_absent);
        let turn_ends = present.map(|it| free_since + it.turn_timeout);

        // A request that was let through also blocks the others, for a bounded time.
        let grant_end = self.granting_since.map(|since| since + TURN_TIMEOUT_MAX);
        turn_ends.chain(grant_end).max().unwrap_or(now)
    }

    /// Removes the waiters that have exceeded `WAITER_TTL`, and returns whether any remain.
    fn has_live_waiter(&mut self) -> bool {
        self.waiters.retain(|it| it.seen_at.elapsed() < WAITER_TTL);
        !self.waiters.is_empty()
    }
}

/// A request's passage through a line. Dropping it lets the others continue.
pub(super) struct Turn<'a> {
    turns: &'a LeaseTurns,
    key: &'a LeaseKey,
    node: NodeId,
    /// Whether this request was let through, so that the others wait for it. It is `false` if the
    /// wait ended because another node's turn did.
    is_granting: bool,
    /// Set by the caller if the request has acquired the lease.
    pub(super) has_acquired: bool,
}

impl LeaseTurns {
    /// Waits until `node` may take a lease that is free, or until another node's turn has ended.
    /// Returns `None` immediately if the lease has no line.
    pub(super) async fn wait_for_turn<'a>(
        &'a self,
        key: &'a LeaseKey,
        node: NodeId,
    ) -> Option<Turn<'a>> {
        if !lock(&self.0).contains_key(key) {
            return None;
        }

        let is_granting = loop {
            let (until, granted) = {
                let mut lines = lock(&self.0);
                let now = Instant::now();
                let Some(line) = lines.get_mut(key) else {
                    break false;
                };

                let until = line.blocked_until(node, now);
                if until <= now {
                    line.granting_since = Some(now);
                    break true;
                }

                // Register under the lock, so that the end of another turn cannot be missed.
                (until, line.granted.clone().notified_owned())
            };
            let has_other_turn_ended = timeout_at(until, granted).await.is_ok();
            if has_other_turn_ended {
                break false;
            }
        };

        Some(Turn {
            turns: self,
            key,
            node,
            is_granting,
            has_acquired: false,
        })
    }

    /// Records that `node` was turned away and will retry.
    pub(super) fn record_waiter(&self, key: LeaseKey, node: NodeId, claim: ClaimId) {
        let mut lines = lock(&self.0);
        if lines.len() >= LINES_MAX && !lines.contains_key(&key) {
            lines.retain(|_, line| line.has_live_waiter());
            if lines.len() >= LINES_MAX {
                // Starting over keeps the scan above rare.
                lines.clear();
            }
        }

        let waiters = &mut lines.entry(key).or_default().waiters;
        let seen_at = Instant::now();
        if let Some(waiter) = waiters.iter_mut().find(|it| it.node == node) {
            if waiter.claim != claim {
                waiter.claim = claim;
                waiter.turn_timeout = TURN_TIMEOUT_MIN;
            }
            waiter.seen_at = seen_at;
            waiter.is_absent = false;
        } else if waiters.len() < WAITERS_MAX {
            waiters.push(Waiter {
                node,
                claim,
                seen_at,
                turn_timeout: TURN_TIMEOUT_MIN,
                is_absent: false,
            });
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if !self.is_granting && !self.has_acquired {
            return;
        }
        let mut lines = lock(&self.turns.0);
        let Some(line) = lines.get_mut(self.key) else {
            return;
        };

        line.free_since = None;
        line.granting_since = None;
        line.granted.notify_waiters();

        // The waiters ahead of this node have missed their turn. Each is skipped until it retries,
        // and then gets twice as long if the retry belongs to the same call.
        if self.has_acquired {
            let node = self.node;
            let ahead = line.waiters.iter_mut().take_while(|it| it.node != node);
            for late in ahead.filter(|it| !it.is_absent) {
                late.is_absent = true;
                late.turn_timeout = TURN_TIMEOUT_MAX.min(2 * late.turn_timeout);
            }
            line.waiters.retain(|it| it.node != node);
        }

        if !line.has_live_waiter() {
            lines.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests;
