//! A FIFO queue of waiters for one lease.
//!
//! Each waiter holds a queue entry, which is itself a lease: it expires with its process, and
//! voters of all releases support it. Entries are ordered by their fencing tokens, not by their
//! names, and only the waiter with the oldest entry tries to acquire the lease. That waiter watches
//! the lease, and every other one watches the entry before its own, so a release wakes one waiter.
//!
//! Waiters of different releases share one queue, so the entry prefix and this order must not
//! change.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use super::{Holder, Lease, Leases, RECHECK_INTERVAL, acquire, watch};
use crate::backoff::Backoff;
use crate::engine::client::Call;
use crate::engine::node_state::{MaybeOffline, RequestError};
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::lease::{HELD_MAX, INTERNAL_PREFIX, LeaseRow};
use crate::engine::state_machine::task::ClaimId;
use crate::error::OnceError;
use crate::id::Version;
use crate::subscription::NameWatcher;

/// A held lease and its waiters. Returned by [`Leases::queues`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queue {
    /// The current holder.
    pub holder: Holder,
    /// The identities of the [FIFO](Leases::in_order) waiters, next in line first.
    pub waiting: Vec<String>,
}

/// Lists the held leases with their waiters, for `Leases::queues`.
pub(super) async fn queues(leases: &Leases) -> Result<Vec<Queue>, OnceError> {
    let (_, rows) = leases.read(AsOf::Now, None).await?;
    let (mut entries, named): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|(name, _)| name.starts_with(INTERNAL_PREFIX));

    // Group the waiters by the prefix of their entries, in the order of their fencing tokens.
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

    let queues = watch::holders(named).into_iter().map(|holder| Queue {
        waiting: waiters
            .remove(&entry_prefix(&holder.lease))
            .unwrap_or_default(),
        holder,
    });
    Ok(queues.collect())
}

/// Returns the common prefix of the names of a lease's queue entries. It ends at the first slash.
fn entry_prefix(lease: &str) -> String {
    let hash = blake3::hash(lease.as_bytes()).to_hex();
    format!("{INTERNAL_PREFIX}queue {}/", &hash[..32])
}

/// Bounds of the range from which a waiter draws the number in its entry's name. Voters keep a row
/// for each name that was used, and reading the queue scans these rows, so the range starts small.
/// At its largest, more than half of it is free.
const ENTRY_NAMES_MIN: u128 = 16;
const ENTRY_NAMES_MAX: u128 = ENTRY_NAMES_MIN + 2 * HELD_MAX as u128;

/// The queue for one lease.
pub struct LeaseQueue<'a> {
    leases: &'a Leases,
    name: &'a str,
    /// The common prefix of the names of its entries.
    prefix: String,
}

impl<'a> LeaseQueue<'a> {
    pub fn new(leases: &'a Leases, name: &'a str) -> Self {
        let prefix = entry_prefix(name);
        Self {
            leases,
            name,
            prefix,
        }
    }

    /// Acquires the lease if it is free and its queue is empty.
    pub async fn try_acquire(&self) -> Result<Option<Lease>, OnceError> {
        let (_, queue) = self.read(AsOf::Now).await?;
        if !queue.is_empty() {
            return Ok(None);
        }

        let attempt = acquire::try_acquire(self.leases, self.name).await?;
        Ok(attempt.break_value())
    }

    /// Joins the queue and acquires the lease after all earlier waiters have acquired it or left.
    /// `identity` is called at the time of the acquisition.
    pub(crate) async fn acquire(&self, identity: impl Fn() -> String) -> Result<Lease, OnceError> {
        let entry = self.enqueue().await?;
        self.acquire_queued(entry, identity).await
    }

    /// Joins the queue, retrying while there is no quorum. Waiters that join after this returns are
    /// served later. Dropping the entry leaves the queue.
    pub async fn enqueue(&self) -> Result<Lease, OnceError> {
        let network = self.leases.subscription().network();
        let mut backoff = Backoff::AFTER_TIMEOUT;
        loop {
            match Call::waiting(self.try_enqueue()).await {
                Err(error) if error.is_offline() => network.back_off(&mut backoff).await,
                entry => return entry,
            }
        }
    }

    /// Acquires the lease when `entry` reaches the head of the queue. If the entry expires first,
    /// the waiter rejoins at the back.
    pub async fn acquire_queued(
        &self,
        mut entry: Lease,
        identity: impl Fn() -> String,
    ) -> Result<Lease, OnceError> {
        loop {
            tokio::select! {
                biased;
                () = entry.lost() => {}
                lease = self.acquire_at_head(entry.token(), &identity) => return lease,
            }

            drop(entry);
            entry = self.enqueue().await?;
        }
    }

    /// Acquires a queue entry under a random name that no other waiter holds.
    async fn try_enqueue(&self) -> Result<Lease, OnceError> {
        let (_, entries) = self.read_monotonic().await?;
        let taken: BTreeSet<String> = entries.into_iter().map(|(name, _)| name).collect();
        let mut range = ENTRY_NAMES_MIN + 2 * taken.len() as u128;

        loop {
            let random = u128::from_le_bytes(self.leases.subscription().network().random_id());
            let name = format!("{}{}", self.prefix, random % range);
            if taken.contains(&name) {
                continue;
            }

            if let ControlFlow::Break(entry) = acquire::try_acquire(self.leases, &name).await? {
                return Ok(entry);
            }

            // A concurrent waiter took the name. Retry immediately, because later waiters overtake
            // this one until it has an entry. The range grows so that a burst settles in a few
            // rounds.
            range = (2 * range).min(ENTRY_NAMES_MAX);
        }
    }

    /// Waits until the entry with this token is the oldest and the lease is free.
    async fn acquire_at_head(
        &self,
        token: Version,
        identity: impl Fn() -> String,
    ) -> Result<Lease, OnceError> {
        let network = self.leases.subscription().network();
        let mut watcher = NameWatcher::new(self.leases.subscription());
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
                Err(error) if error.is_offline() => network.back_off(&mut backoff).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Acquires the lease if it is free and the entry with this token is the oldest. Otherwise
    /// returns `Continue` with the name of the lease or entry to wait for, and a version at which
    /// it was held.
    ///
    /// The queue is read again after each wait, because a predecessor that is gone may have given
    /// up while earlier waiters remain.
    async fn try_acquire_at_head(
        &self,
        token: Version,
        identity: impl Fn() -> String,
        rejected_claim: &mut Option<ClaimId>,
    ) -> Result<ControlFlow<Lease, (String, Version)>, OnceError> {
        let (version, mut entries) = self.read_monotonic().await?;
        match entries.iter().position(|(_, row)| row.changed == token) {
            Some(0) => {
                let leases = self.leases.identity(identity());
                let attempt =
                    acquire::try_acquire_as_waiter(&leases, self.name, rejected_claim).await?;
                Ok(attempt.map_continue(|held_at| (self.name.into(), held_at)))
            }
            Some(position) => {
                let (predecessor, _) = entries.swap_remove(position - 1);
                Ok(ControlFlow::Continue((predecessor, version)))
            }
            // The entry has expired, which its session is about to report.
            None => Ok(ControlFlow::Continue((self.name.into(), version))),
        }
    }

    /// Reads the queue at a version that includes this node's own entries.
    async fn read_monotonic(&self) -> Result<(Version, Vec<(String, LeaseRow)>), RequestError> {
        let version = self.leases.subscription().view().cached_version();
        self.read(AsOf::AtLeast(version)).await
    }

    /// Reads the entries, oldest first.
    async fn read(&self, as_of: AsOf) -> Result<(Version, Vec<(String, LeaseRow)>), RequestError> {
        let is_entry = |name: &str| name.starts_with(&self.prefix);
        let (version, mut entries) = self
            .leases
            .read_pages(as_of, &self.prefix, is_entry)
            .await?;

        // Record the version for the next acquisition, which is rejected if its `read_version`
        // predates the lease's last change.
        self.leases.subscription().observe_version(version, None);

        entries.retain(|(name, _)| is_entry(name));
        entries.sort_by_key(|(_, row)| row.changed);
        Ok((version, entries))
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
