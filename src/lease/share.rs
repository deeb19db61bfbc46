//! A part of numbered slots, as large as that of the others who take part.
//!
//! ```text
//! work: read the leases -> division.rs -> acquire, give up -> Slots -> Share::next -> the program
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::ops::{ControlFlow, Range};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::iter;
use futures::task::AtomicWaker;
use futures::{Stream, StreamExt};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::assignment::{Moves, divide, member_name};
use super::error::invalid;
use super::{Lease, LeaseError, Leases, TRUSTED_FOR};
use crate::engine::client::NoAnswer;
use crate::engine::state_machine::task::ClaimId;
use crate::executor::sleep;
use crate::id::Version;
use crate::subscription::PlaceWatcher;
use crate::sync::lock;

/// The most slots of a share.
const SLOTS_MAX: usize = 10_000;

/// The pause before a slot is acquired again in a namespace that was full.
const FULL_AGAIN: Duration = Duration::from_secs(5);

/// The most slots that are acquired at a time.
const ACQUIRED_AT_ONCE: usize = 32;

/// What has changed in a [`Share`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// This process holds the slot from now on, with this fencing token: see [`Lease::token`].
    Gained(u32, Version),
    /// This process must give up the slot. Stop your work on the slot, then call
    /// [`next`](Share::next). Only then can another process get the slot. If this node did not
    /// reach the voters for long, another process may have the slot already.
    Lost(u32),
}

/// The slots of this process: see [`Leases::share`].
///
/// Slots move when somebody joins, leaves or dies, and no more of them than need to. Dropping the
/// share gives up all its slots in the background.
pub struct Share {
    slots: Arc<Slots>,
    /// What the program was told.
    told: BTreeMap<u32, Version>,
    /// Of a slot that the program was told to give up. It is released with the next call.
    leaving: Option<Lease>,
    _work: DropGuard,
}

/// The slots as they are, whatever the program was told.
#[derive(Default)]
struct Slots {
    state: Mutex<ShareState>,
    changed: AtomicWaker,
}

#[derive(Default)]
struct ShareState {
    held: BTreeMap<u32, Lease>,
    /// These are to be given up, as soon as the program knows it.
    leaving: BTreeMap<u32, Lease>,
    /// Slots with a change that the program may not know yet.
    news: BTreeSet<u32>,
    is_over: bool,
}

impl Share {
    pub(super) async fn join(leases: Leases, slots: Range<u32>) -> Result<Self, LeaseError> {
        if slots.is_empty() || slots.len() > SLOTS_MAX {
            return Err(invalid("a share has 1 to 10,000 slots"));
        }
        let name = ClaimId(leases.hold().network().random_id()).to_string();
        let name = member_name(&slots, &name);
        let member = leases.wait_for(&name).await?;
        let (all, ended) = (Arc::<Slots>::default(), CancellationToken::new());
        let share = Self {
            slots: all.clone(),
            told: BTreeMap::new(),
            leaving: None,
            _work: ended.clone().drop_guard(),
        };
        let network = leases.hold().network().clone();
        network.spawn(async move {
            let work = Work { all };
            let run = work.run(&leases, &slots, &name, member);
            if let Some(Err(error)) = ended.run_until_cancelled(run).await {
                tracing::debug!(%error, "a share has ended");
            }
        });
        Ok(share)
    }

    /// The next change. `None`: the network was shut down, or the ticket of this node does not
    /// allow it any more. All slots were reported as lost before.
    ///
    /// Call it again soon: a slot that was reported as [`Lost`](Change::Lost) is held until then.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no change is lost.
    pub async fn next(&mut self) -> Option<Change> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Whether a slot may be relied on at this moment. It sends no message.
    pub fn holds(&self, slot: u32) -> bool {
        let state = self.slots.lock();
        state.held.get(&slot).is_some_and(Lease::is_held)
    }

    fn find(&mut self) -> Option<Change> {
        let mut state = self.slots.lock();
        while let Some(slot) = state.news.pop_first() {
            let now = state.held.get(&slot).map(Lease::token);
            let told = self.told.get(&slot).copied();
            if now == told {
                continue;
            }
            if told.is_some() {
                // If it was gained again, that is told next.
                state.news.insert(slot);
                self.told.remove(&slot);
                self.leaving = state.leaving.remove(&slot);
                return Some(Change::Lost(slot));
            }
            if let Some(token) = now {
                self.told.insert(slot, token);
                return Some(Change::Gained(slot, token));
            }
        }
        // Release the slots that the program was never told about.
        let told = &self.told;
        state.leaving.retain(|slot, _| told.contains_key(slot));
        None
    }
}

/// Yields what [`Share::next`] returns. Polling it confirms that you have stopped working on the last
/// lost slot, so do not put it behind a buffer.
impl Stream for Share {
    type Item = Change;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Change>> {
        self.leaving = None;
        self.slots.changed.register(cx.waker());
        // The end is set together with the last losses, so it must be read before them.
        let is_over = self.slots.lock().is_over;
        match self.find() {
            None if !is_over => Poll::Pending,
            change => Poll::Ready(change),
        }
    }
}

impl Slots {
    /// Every change under this lock is whole.
    fn lock(&self) -> MutexGuard<'_, ShareState> {
        lock(&self.state)
    }

    /// Changes what is known of one slot.
    fn change(&self, slot: u32, change: impl FnOnce(&mut ShareState)) {
        let mut state = self.lock();
        change(&mut state);
        state.news.insert(slot);
        drop(state);
        self.changed.wake();
    }

    /// All slots may soon be somebody else's. They are held until the program knows it.
    fn lose_all(&self, is_over: bool) {
        let mut state = self.lock();
        let held = std::mem::take(&mut state.held);
        state.news.extend(held.keys());
        state.leaving.extend(held);
        state.is_over |= is_over;
        drop(state);
        self.changed.wake();
    }
}

/// What goes on in the background. All is lost when it ends, however it ends.
struct Work {
    all: Arc<Slots>,
}

impl Drop for Work {
    fn drop(&mut self) {
        self.all.lose_all(true);
    }
}

impl Work {
    async fn run(
        &self,
        leases: &Leases,
        slots: &Range<u32>,
        name: &str,
        mut member: Lease,
    ) -> Result<(), LeaseError> {
        loop {
            tokio::select! {
                biased;
                () = member.lost() => {}
                error = self.take_part(leases, slots, &member) => return error,
            }
            self.all.lose_all(false);
            drop(member);
            member = loop {
                match leases.wait_for(name).await {
                    Err(LeaseError::Full) => wait_for_room(leases).await?,
                    acquired => break acquired?,
                }
            };
        }
    }

    /// Divides the slots anew after each change, as long as `member` is held.
    async fn take_part(
        &self,
        leases: &Leases,
        slots: &Range<u32>,
        member: &Lease,
    ) -> Result<(), LeaseError> {
        let mut watcher = PlaceWatcher::new(&**leases.hold(), TRUSTED_FOR);
        loop {
            let divided = async {
                let (version, all) = leases.read_seen(None).await?;
                let moves = divide(slots, &all, member.session.life.id);
                self.act(leases, moves).await.map(|()| version)
            };
            match divided.await {
                Err(LeaseError::Full) => wait_for_room(leases).await?,
                divided => watcher.again(divided).await?,
            }
        }
    }

    async fn act(&self, leases: &Leases, moves: Moves) -> Result<(), LeaseError> {
        for slot in moves.give {
            self.all.change(slot, |state| {
                if let Some(lease) = state.held.remove(&slot) {
                    state.leaving.insert(slot, lease);
                }
            });
        }
        let acquire = |slot: u32| async move {
            let tried = Lease::attempt(leases, &slot.to_string()).await;
            (slot, tried)
        };
        let mut acquired = iter(moves.take)
            .map(acquire)
            .buffer_unordered(ACQUIRED_AT_ONCE);
        while let Some((slot, tried)) = acquired.next().await {
            // If somebody else was faster, the leases have changed, and are divided anew.
            if let ControlFlow::Break(lease) = tried? {
                self.all.change(slot, |state| {
                    state.held.insert(slot, lease);
                });
            }
        }
        Ok(())
    }
}

/// Somebody releases leases sooner or later. Until then, this process keeps the slots that it has.
async fn wait_for_room(leases: &Leases) -> Result<(), NoAnswer> {
    let error = LeaseError::Full;
    tracing::warn!(group = %leases.group_id(), "a share cannot acquire all its slots: {error}");
    leases.hold().unless_down(sleep(FULL_AGAIN)).await
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held: Vec<u32> = self.slots.lock().held.keys().copied().collect();
        f.debug_struct("Share")
            .field("held", &held)
            .finish_non_exhaustive()
    }
}
