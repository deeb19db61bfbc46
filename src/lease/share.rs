//! `Share`: this process's part of a range of shards, rebalanced by a background task. The code
//! calls them slots.
//!
//! Invariant: a slot that the program has gained is released only after the program has
//! acknowledged its loss by polling again, or has dropped the share.
//!
//! ```text
//! Rebalancer: read changes -> Assignment -> acquire, release -> SharedSlots -> Share::next
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::iter;
use futures::task::AtomicWaker;
use futures::{Stream, StreamExt};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::assignment::{Assignment, Moves, member_name};
use super::changes::LeaseCursor;
use super::{Lease, Leases, WATCH_POLL_INTERVAL, acquire};
use crate::engine::node_state::State;
use crate::engine::state_machine::task::ClaimId;
use crate::error::OnceError;
use crate::executor::{poll_end_of_stream, sleep};
use crate::id::Version;
use crate::subscription::KeyWatcher;
use crate::sync::lock;

const SLOTS_MAX: usize = 10_000;

/// The backoff before acquiring again when the namespace is full.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

const CONCURRENT_ACQUIRES_MAX: usize = 32;

/// A change to the shards of a [`Share`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// This process now holds the shard, with this fencing token: see [`Lease::token`].
    Gained(u32, Version),
    /// This process must give up the shard. Stop working on it, then call [`next`](Share::next),
    /// which releases it to other processes. If this node has been partitioned for long, another
    /// process may already hold it.
    Lost(u32),
}

/// The shards that are assigned to this process. Returned by [`Leases::share`].
///
/// When a member joins, leaves or dies, the minimum number of shards moves. Dropping the share
/// releases all its shards in the background.
pub struct Share {
    slots: Arc<SharedSlots>,
    /// The slots that were reported to the program as gained, with their fencing tokens.
    reported: BTreeMap<u32, Version>,
    /// The lease of the slot that was last reported as lost. The next poll releases it.
    leaving: Option<Lease>,
    _rebalancer: DropGuard,
}

/// The actual state of the slots, shared with the rebalancer. The program's view may lag behind it.
#[derive(Default)]
struct SharedSlots {
    state: Mutex<ShareState>,
    waker: AtomicWaker,
}

#[derive(Default)]
struct ShareState {
    held: BTreeMap<u32, Lease>,
    /// Leases to release once the program has been notified.
    leaving: BTreeMap<u32, Lease>,
    /// Slots with a change that may not have been reported yet.
    dirty: BTreeSet<u32>,
    is_closed: bool,
}

impl Share {
    pub(super) async fn join(leases: Leases, slots: Range<u32>) -> Result<Self, OnceError> {
        if slots.is_empty() || slots.len() > SLOTS_MAX {
            return Err(OnceError::invalid("a share has 1 to 10,000 slots"));
        }

        // Membership is a lease too, by which the other members learn of this one.
        let member_id = ClaimId(leases.network().random_id()).to_string();
        let name = member_name(&slots, &member_id);
        let member = acquire::acquire(&leases, &name).await?;

        let shared = Arc::<SharedSlots>::default();
        let stop = CancellationToken::new();
        let share = Self {
            slots: shared.clone(),
            reported: BTreeMap::new(),
            leaving: None,
            _rebalancer: stop.clone().drop_guard(),
        };

        let network = leases.network().clone();
        network.spawn(async move {
            let rebalancer = Rebalancer { shared };
            let run = rebalancer.run(&leases, &slots, &name, member);
            if let Some(Err(error)) = stop.run_until_cancelled(run).await {
                tracing::debug!(%error, "a share has ended");
            }
        });
        Ok(share)
    }

    /// Waits for the next change. Returns `None` once the node has shut down or its ticket no
    /// longer permits the share, after reporting all shards as lost.
    ///
    /// Call it again promptly, because a shard that was reported as [`Lost`](Change::Lost) stays
    /// held until then.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: no change is lost.
    pub async fn next(&mut self) -> Option<Change> {
        StreamExt::next(self).await
    }

    /// Returns `true` if this process holds a valid lease on the shard. This is a local check.
    pub fn holds(&self, shard: u32) -> bool {
        let state = self.slots.lock();
        state.held.get(&shard).is_some_and(Lease::is_held)
    }

    fn next_change(&mut self) -> Option<Change> {
        let mut state = self.slots.lock();
        while let Some(slot) = state.dirty.pop_first() {
            let current = state.held.get(&slot).map(Lease::token);
            let reported = self.reported.get(&slot).copied();
            if current == reported {
                continue;
            }

            if reported.is_some() {
                // Keep the slot dirty, so that a new token is reported as a gain next.
                state.dirty.insert(slot);
                self.reported.remove(&slot);
                self.leaving = state.leaving.remove(&slot);
                return Some(Change::Lost(slot));
            }

            if let Some(token) = current {
                self.reported.insert(slot, token);
                return Some(Change::Gained(slot, token));
            }
        }

        // Release the slots that were never reported as gained.
        let reported = &self.reported;
        state.leaving.retain(|slot, _| reported.contains_key(slot));
        None
    }
}

/// Yields what [`Share::next`] returns. Polling it confirms that you have stopped working on the
/// last lost slot, so do not put it behind a buffer.
impl Stream for Share {
    type Item = Change;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Change>> {
        // Polling again acknowledges the last loss, so its lease can be released.
        self.leaving = None;
        self.slots.waker.register(cx.waker());

        // The flag is set together with the final losses. Read it before them, or the stream could
        // end without reporting losses that arrive in between.
        let is_closed = self.slots.lock().is_closed;
        match self.next_change() {
            None if is_closed => poll_end_of_stream(cx),
            None => Poll::Pending,
            change => Poll::Ready(change),
        }
    }
}

impl SharedSlots {
    fn lock(&self) -> MutexGuard<'_, ShareState> {
        lock(&self.state)
    }

    fn gain(&self, slot: u32, lease: Lease) {
        let mut state = self.lock();
        state.held.insert(slot, lease);
        state.dirty.insert(slot);
        drop(state);
        self.waker.wake();
    }

    /// Marks those of `slots` as lost that are still held. A slot's lease is released only after
    /// the program has been notified: see `next_change`.
    fn lose(&self, slots: &[u32]) {
        let mut state = self.lock();
        for slot in slots {
            if let Some(lease) = state.held.remove(slot) {
                state.leaving.insert(*slot, lease);
                state.dirty.insert(*slot);
            }
        }

        let has_news = !state.dirty.is_empty();
        drop(state);
        if has_news {
            self.waker.wake();
        }
    }

    /// Marks all slots as lost. Their leases are kept until the program has been notified.
    fn lose_all(&self, is_closed: bool) {
        let mut state = self.lock();
        let held = std::mem::take(&mut state.held);
        state.dirty.extend(held.keys());
        state.leaving.extend(held);
        state.is_closed |= is_closed;
        drop(state);
        self.waker.wake();
    }
}

/// The background task that acquires and releases slots. Dropping it loses all slots and closes the
/// stream.
struct Rebalancer {
    shared: Arc<SharedSlots>,
}

impl Drop for Rebalancer {
    fn drop(&mut self) {
        self.shared.lose_all(true);
    }
}

impl Rebalancer {
    /// Rebalances for as long as the node runs, and rejoins whenever the membership lease is lost.
    async fn run(
        &self,
        leases: &Leases,
        slots: &Range<u32>,
        name: &str,
        mut member: Lease,
    ) -> Result<(), OnceError> {
        let state = leases.network().state_cell();
        loop {
            tokio::select! {
                biased;
                () = member.lost() => {}
                // A stopping node takes no more slots, and keeps its own for the grace period.
                _ = state.wait_until(State::is_stopping) => member.lost().await,
                result = self.run_rebalancing(leases, slots, &member) => return result,
            }

            // The slots share the session of the membership lease, so they are lost with it.
            self.shared.lose_all(false);
            drop(member);
            if state.get().is_stopping() {
                return Err(OnceError::NetworkDown);
            }

            member = loop {
                match acquire::acquire(leases, name).await {
                    Ok(acquired) => break acquired,
                    Err(error) => back_off(leases, error).await?,
                }
            };
        }
    }

    /// Rebalances after every change in the namespace. The caller cancels this when `member` is
    /// lost.
    async fn run_rebalancing(
        &self,
        leases: &Leases,
        slots: &Range<u32>,
        member: &Lease,
    ) -> Result<(), OnceError> {
        let mut watcher = KeyWatcher::new(&**leases.subscription(), WATCH_POLL_INTERVAL);
        let mut cursor = LeaseCursor::default();
        let mut assignment = Assignment::new(slots.clone());
        loop {
            let rebalancing = async {
                let update = cursor.read(leases).await?;
                if update.is_listing {
                    assignment = Assignment::new(slots.clone());
                }
                assignment.update(&update.rows);

                let moves = assignment.moves(member.session.state.id);
                self.apply_moves(leases, moves).await?;
                Ok::<_, OnceError>(update.version)
            };
            if let Err(error) = watcher.wait_for_change(rebalancing.await).await {
                back_off(leases, error).await?;
            }
        }
    }

    async fn apply_moves(&self, leases: &Leases, moves: Moves) -> Result<(), OnceError> {
        self.shared.lose(&moves.release);

        let acquire = |slot: u32| async move {
            let result = acquire::try_acquire(leases, &slot.to_string()).await;
            (slot, result)
        };
        let mut acquired = iter(moves.acquire)
            .map(acquire)
            .buffer_unordered(CONCURRENT_ACQUIRES_MAX);
        while let Some((slot, result)) = acquired.next().await {
            // If another member was faster, its change triggers the next rebalance.
            if let Some(lease) = result? {
                self.shared.gain(slot, lease);
            }
        }
        Ok(())
    }
}

/// Backs off after an error that can end, such as a full namespace or a refusal of this node's
/// secret, and returns any other. The process keeps its current slots meanwhile.
async fn back_off(leases: &Leases, error: OnceError) -> Result<(), OnceError> {
    if !error.is_retryable() && !matches!(error, OnceError::Refused(_)) {
        return Err(error);
    }

    tracing::warn!(group = %leases.group_id(), "a share cannot acquire all its slots: {error}");
    let delay = sleep(RETRY_BACKOFF);
    Ok(leases.subscription().unless_down(delay).await?)
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held: Vec<u32> = self.slots.lock().held.keys().copied().collect();
        f.debug_struct("Share")
            .field("held", &held)
            .finish_non_exhaustive()
    }
}
