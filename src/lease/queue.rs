//! A FIFO queue of waiters for one lease.
//!
//! Each waiter holds a queue entry, which is itself a lease: it expires with its process, and
//! voters of all releases support it. Entries are ordered by their fencing tokens, not by their
//! names, and only the waiter with the oldest entry tries to acquire the lease.
//!
//! Waiters of different releases share one queue, so the entry prefix and this order must not
//! change.
//!
//! The waiters of one node cooperate, whichever handles they use:
//!
//! - They join one at a time, so their entries have the order in which the calls were first polled.
//! - They share one [copy](QueueCopy) of the queue, and one session for each TTL.
//! - Only the node's first waiter makes requests. It watches the entry before its own, or the lease
//!   if there is none. Every other waiter sleeps until the node's earlier ones have left.
//!
//! A handover therefore wakes one waiter for the lease and one for each entry that leaves, and its
//! cost depends on the number of nodes but not on the number of their waiters.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::try_join_all;

use super::contention::{Contention, LineFor};
use super::queue_copy::{Entry, QueueCopy};
use super::weak_map::WeakMap;
use super::{Holder, Lease, Leases, RECHECK_INTERVAL, acquire, watch};
use crate::backoff::Backoff;
use crate::engine::client::Call;
use crate::engine::node_state::{MaybeOffline, RequestError};
use crate::engine::protocol::{AsOf, KeyState, StateQuery};
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::lease::{HELD_MAX, INTERNAL_PREFIX, LeaseRow};
use crate::engine::state_machine::task::ClaimId;
use crate::error::OnceError;
use crate::executor::yield_now;
use crate::id::Version;
use crate::subscription::NameWatcher;
use crate::sync::lock;

/// A lease that is held or has waiters. Returned by [`Leases::queues`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queue {
    /// The name of the lease. It is `None` if the lease is free and only other nodes wait for it,
    /// because a queue is stored under a hash of the name.
    pub lease: Option<String>,
    /// The current holder. If the lease stays free, the first waiter blocks the others: its call is
    /// no longer polled, or its process has died and the TTL has not passed.
    pub holder: Option<Holder>,
    /// The identities of the [FIFO](Leases::in_order) waiters, next in line first.
    pub waiting: Vec<String>,
}

/// Lists the leases that are held or have waiters, given all `rows` of their namespace.
pub(super) fn queues(leases: &Leases, rows: Vec<(String, LeaseRow)>) -> Vec<Queue> {
    let (mut entries, named): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|(name, _)| name.starts_with(INTERNAL_PREFIX));

    // Group the waiters by the prefix of their entries, in the order of their fencing tokens.
    entries.retain(|(name, _)| name[1..].starts_with(ENTRY_KIND));
    entries.sort_by_key(|(_, row)| row.changed);
    let mut waiters = BTreeMap::<String, Vec<String>>::new();
    for (name, row) in entries {
        if let Some(slash) = name.find('/')
            && let Some(held) = row.held
        {
            let prefix = name[..=slash].to_owned();
            waiters.entry(prefix).or_default().push(held.holder);
        }
    }

    let held = watch::holders(named).into_iter().map(|holder| Queue {
        waiting: waiters
            .remove(&entry_prefix(&holder.lease))
            .unwrap_or_default(),
        lease: Some(holder.lease.clone()),
        holder: Some(holder),
    });
    let mut queues: Vec<Queue> = held.collect();

    // The remaining waiters are at free leases.
    let copies = leases.subscription().view().extension::<QueueCopies>();
    for (prefix, waiting) in waiters {
        let copy = lock(&copies.0).get(&prefix);
        queues.push(Queue {
            lease: copy.map(|copy| lock(&copy).lease.clone()),
            holder: None,
            waiting,
        });
    }

    queues.sort_by(|a, b| a.lease.cmp(&b.lease));
    queues
}

/// Distinguishes the names of queue entries from other internal names.
const ENTRY_KIND: &str = "queue ";

/// Returns the common prefix of the names of a lease's queue entries. It ends at the first slash.
fn entry_prefix(lease: &str) -> String {
    let hash = blake3::hash(lease.as_bytes()).to_hex();
    format!("{INTERNAL_PREFIX}{ENTRY_KIND}{}/", &hash[..32])
}

/// Bounds of the range from which a waiter draws the number in its entry's name. Voters keep a row
/// for each name that was used, and reading the queue scans these rows, so the range starts small.
/// At its largest, more than half of it is free.
const ENTRY_NAMES_MIN: u128 = 16;
const ENTRY_NAMES_MAX: u128 = ENTRY_NAMES_MIN + 2 * HELD_MAX as u128;

/// Checking a single entry costs about as much as listing this many.
const ROWS_PER_CHECK: usize = 32;

/// This node's copies of the queues of one namespace, by the prefixes of their entries.
#[derive(Default)]
struct QueueCopies(Mutex<WeakMap<Mutex<QueueCopy>>>);

/// The queue for one lease.
pub struct LeaseQueue<'a> {
    leases: &'a Leases,
    name: &'a str,
    /// The common prefix of the names of its entries.
    prefix: String,
    copy: Arc<Mutex<QueueCopy>>,
}

/// A waiter's entry. Dropping it leaves the queue.
pub struct OwnEntry {
    lease: Lease,
    copy: Arc<Mutex<QueueCopy>>,
}

impl Drop for OwnEntry {
    fn drop(&mut self) {
        lock(&self.copy).remove(self.lease.token());
    }
}

impl<'a> LeaseQueue<'a> {
    pub fn new(leases: &'a Leases, name: &'a str) -> Self {
        let prefix = entry_prefix(name);
        let copies = leases.subscription().view().extension::<QueueCopies>();
        let new_copy = || Arc::new(Mutex::new(QueueCopy::new(name)));
        let copy = lock(&copies.0).get_or_insert(&prefix, new_copy);

        Self {
            leases,
            name,
            prefix,
            copy,
        }
    }

    fn copy(&self) -> MutexGuard<'_, QueueCopy> {
        lock(&self.copy)
    }

    /// Acquires the lease if it is free and its queue is empty.
    pub async fn try_acquire(&self) -> Result<Option<Lease>, OnceError> {
        let has_own_waiter = self.copy().has_own_entry();
        if has_own_waiter || self.read(AsOf::Now).await? > 0 {
            return Ok(None);
        }

        acquire::try_acquire(self.leases, self.name).await
    }

    /// Joins the queue after this node's earlier callers, retrying while there is no quorum.
    /// Waiters that join after this returns are served later.
    pub async fn enqueue(&self) -> Result<OwnEntry, OnceError> {
        let subscription = self.leases.subscription();
        let join = async {
            // A call that is polled only once, as in a `select!` whose other branch is ready, must
            // get no entry. That would block every node if the program kept the future.
            yield_now().await;

            let mut backoff = Backoff::AFTER_TIMEOUT;
            loop {
                match Call::waiting(self.try_enqueue()).await {
                    Err(error) if error.is_offline() => {
                        subscription.network().back_off(&mut backoff).await;
                    }
                    entry => return entry,
                }
            }
        };

        // The callers in line must not learn of a refusal one timeout after another.
        let contention = Contention::of(subscription);
        let line = contention.in_line(LineFor::Lease(&self.prefix), Box::pin(join));
        subscription.unless_refused(line).await?
    }

    /// Acquires the lease when `entry` reaches the head of the queue. If the entry expires first,
    /// the waiter rejoins at the back. `identity` is called at the time of the acquisition.
    pub async fn acquire_queued(
        &self,
        mut entry: OwnEntry,
        identity: impl Fn() -> String,
    ) -> Result<Lease, OnceError> {
        loop {
            tokio::select! {
                biased;
                () = entry.lease.lost() => {}
                lease = self.acquire_at_head(entry.lease.token(), &identity) => return lease,
            }

            drop(entry);
            entry = self.enqueue().await?;
        }
    }

    /// Acquires a queue entry under a random name that no other waiter holds.
    async fn try_enqueue(&self) -> Result<OwnEntry, OnceError> {
        if self.copy().is_outgrown() {
            self.read(self.monotonic()).await?;
        }

        // With a session for each handle, the heartbeats would grow with the number of waiters.
        let leases = self.leases.derive(|_| {});
        *lock(&leases.shared.session) = self.copy().session(leases.shared.options.ttl);

        let mut range = ENTRY_NAMES_MIN + 2 * self.copy().len() as u128;
        loop {
            let random = u128::from_le_bytes(self.leases.network().random_id());
            let name = format!("{}{}", self.prefix, random % range);
            if self.copy().is_taken(&name) {
                continue;
            }

            if let Some(lease) = acquire::try_acquire(&leases, &name).await? {
                self.copy().insert_own(&lease);
                let copy = self.copy.clone();
                return Ok(OwnEntry { lease, copy });
            }

            // Another node has taken the name. Retry immediately, because later waiters overtake
            // this one until it has an entry. The range grows so that a burst settles in a few
            // rounds.
            range = range.max((2 * range).min(ENTRY_NAMES_MAX));
        }
    }

    /// Waits until the entry with this token is the oldest and the lease is free.
    async fn acquire_at_head(
        &self,
        token: Version,
        identity: impl Fn() -> String,
    ) -> Result<Lease, OnceError> {
        let subscription = self.leases.subscription();
        subscription
            .unless_refused(self.wait_for_own_waiters(token))
            .await?;

        let mut watcher = NameWatcher::new(subscription);
        let mut backoff = Backoff::AFTER_TIMEOUT;
        let mut rejected_claim = None;

        loop {
            let attempt = self.try_acquire_at_head(token, &identity, &mut rejected_claim);
            match Call::begun(attempt).await {
                Ok(ControlFlow::Break(lease)) => return Ok(lease),
                Ok(ControlFlow::Continue((blocker, version))) => {
                    watcher
                        .wait_for_change(&blocker, version, RECHECK_INTERVAL)
                        .await?;
                }
                Err(error) if error.is_offline() => {
                    subscription.network().back_off(&mut backoff).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until this node has no entry before the one with this token.
    async fn wait_for_own_waiters(&self, token: Version) {
        loop {
            let Some((previous, left)) = self.copy().previous_own(token) else {
                return;
            };
            left.await;
            self.copy().remove(previous);
        }
    }

    /// Acquires the lease if it is free and the entry with this token is the oldest. Otherwise
    /// returns `Continue` with the name of the lease or entry to wait for, and a version at which
    /// it was held.
    async fn try_acquire_at_head(
        &self,
        token: Version,
        identity: impl Fn() -> String,
        rejected_claim: &mut Option<ClaimId>,
    ) -> Result<ControlFlow<Lease, (String, Version)>, OnceError> {
        if let Some(predecessor) = self.find_predecessor(token).await? {
            return Ok(ControlFlow::Continue((predecessor.name, predecessor.token)));
        }

        let leases = self.leases.identity(identity());
        let attempt = acquire::try_acquire_as_waiter(&leases, self.name, rejected_claim).await?;
        Ok(attempt.map_continue(|held_at| (self.name.into(), held_at)))
    }

    /// Returns the entry that directly precedes the one with this token, if there is one.
    async fn find_predecessor(&self, token: Version) -> Result<Option<Entry>, RequestError> {
        if self.copy().is_complete_before(token) {
            let Some(predecessor) = self.copy().before(token).next() else {
                return Ok(None);
            };
            if self.check(&predecessor).await? {
                return Ok(Some(predecessor));
            }
        }

        // A predecessor that is gone may have given up while earlier waiters remain. They are
        // usually one for each node, and otherwise a listing is cheaper.
        let few = self.copy().few_before(token, ROWS_PER_CHECK);
        let Some(entries) = few else {
            self.read(self.monotonic()).await?;
            return Ok(self.copy().before(token).next());
        };

        // Do not take the result from the copy, to which a concurrent listing can return an entry
        // whose departure has already woken this waiter.
        let held = try_join_all(entries.iter().map(|entry| self.check(entry))).await?;
        let mut checked = entries.into_iter().zip(held);
        Ok(checked.find_map(|(entry, is_held)| is_held.then_some(entry)))
    }

    /// Returns whether `entry` is still in the queue, and otherwise removes it from the copy.
    async fn check(&self, entry: &Entry) -> Result<bool, RequestError> {
        let key = WatchKey::for_name(self.leases.group_id(), &entry.name);
        let subscription = self.leases.subscription();
        let state: KeyState = subscription.read_monotonic(StateQuery::Key(key)).await?;

        let is_held = state.version == entry.token;
        if !is_held {
            self.copy().remove(entry.token);
        }
        Ok(is_held)
    }

    /// Returns the consistency that includes this node's own entries, and its copy of the queue.
    fn monotonic(&self) -> AsOf {
        AsOf::AtLeast(self.leases.subscription().view().cached_version())
    }

    /// Reads all entries into the copy, and returns their number.
    async fn read(&self, as_of: AsOf) -> Result<usize, RequestError> {
        let is_entry = |name: &str| name.starts_with(&self.prefix);
        let (version, rows) = self
            .leases
            .read_pages(as_of, &self.prefix, |next, _| is_entry(next))
            .await?;

        // Record the version for the next acquisition, which is rejected if its `read_version`
        // predates the lease's last change.
        self.leases.subscription().observe_version(version, None);

        let entries = rows.into_iter().filter(|(name, _)| is_entry(name));
        let entries: BTreeMap<_, _> = entries.map(|(name, row)| (row.changed, name)).collect();
        let count = entries.len();
        self.copy().replace(version, entries);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_prefix_is_that_of_release_0_1_1() {
        let expected = "\u{1}queue 17762fddd969a453925d65717ac3eea2/";
        assert_eq!(entry_prefix("a"), expected);
    }
}
