//! Reads and writes the slots of an expiring map.
//!
//! Invariant: no view ever holds a record of such a map, because views treat records as permanent.
//! Every read goes to a voter's state, and a subscription only signals when to read again.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::commit::commit_slot;
use crate::engine::client::ReadIndexResponse;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, RequestBody, StateQuery};
use crate::engine::state_machine::expiring::{
    EntryState, ExpiringClaim, ExpiringCommand, ExpiringStep, TimeBounds,
};
use crate::engine::state_machine::{Op, Proposal, Record, Reply, SlotKey, WatchKey};
use crate::id::Version;
use crate::subscription::{KeyWatcher, Subscription};

pub(crate) struct ExpiringSlots {
    /// The subscription to the whole map.
    map: Arc<Subscription>,
    ttl_ms: u64,
}

impl ExpiringSlots {
    /// Rounds `ttl` up to whole milliseconds, so that no entry expires early.
    pub(crate) fn new(map: Arc<Subscription>, ttl: Duration) -> Self {
        let ttl_ms = ttl.as_nanos().div_ceil(1_000_000);
        let ttl_ms = ttl_ms.try_into().unwrap_or(u64::MAX);
        Self { map, ttl_ms }
    }

    pub(super) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// Returns the highest version of the map that this node has seen.
    pub(super) fn version(&self) -> Version {
        self.map.view().cached_version()
    }

    /// Commits a claim before `deadline`. The reply always has the slot's record.
    pub(super) async fn claim(
        &self,
        slot: SlotKey,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Reply, RequestError> {
        self.map.view().load().await;
        loop {
            let step = ExpiringStep::Claim(ExpiringClaim {
                slot: slot.clone(),
                proposal: proposal.clone(),
                ttl_ms: self.ttl_ms,
                read_version: self.version(),
            });
            // The leader stamps the command with the actual time.
            let now = TimeBounds::default();
            let op = Op::Expiring(ExpiringCommand { now, step });

            // A reply without a record means that the claim was stale: its `read_version` preceded
            // the slot's last claim, or the map's `PURGED` row if the slot has no row. The reply
            // advances the view, so the retry names a later version.
            let reply = commit_slot(&self.map, op, deadline).await?;
            if reply.record.is_some() {
                return Ok(reply);
            }
            if Instant::now() >= deadline {
                return Err(self.map.network().client().timeout_error());
            }
        }
    }

    /// Reads an entry. If this node's clock has passed its deadline, the leader decides whether it
    /// has expired: a wrong clock here then costs a request but hides nothing, and a partitioned
    /// voter does not serve the entry indefinitely.
    pub(crate) async fn read(
        &self,
        slot: SlotKey,
        as_of: AsOf,
    ) -> Result<Option<Arc<Record>>, RequestError> {
        let key = WatchKey::new(self.map.group(), slot);
        let mut entry = self.read_entry(&key, as_of).await?;

        let now_ms = self.map.network().clock().now_ms();
        if matches!(entry, Some((_, deadline_ms)) if deadline_ms <= now_ms) {
            let expire = RequestBody::ExpireIfDue(key.clone());
            let ReadIndexResponse(version) = self.map.request(expire).await?;
            entry = self.read_entry(&key, AsOf::AtLeast(version)).await?;
        }

        Ok(entry.map(|(record, _)| record))
    }

    /// Reads an entry from this voter's own state, and treats an overdue one as absent.
    pub(crate) async fn read_local(
        &self,
        key: &WatchKey,
    ) -> Result<Option<Arc<Record>>, RequestError> {
        let entry = self.read_entry(key, AsOf::AtLeast(Version::ZERO)).await?;
        let now_ms = self.map.network().clock().now_ms();
        Ok(match entry {
            Some((record, deadline_ms)) if now_ms < deadline_ms => Some(record),
            _ => None,
        })
    }

    /// Reads an entry's record and its deadline in milliseconds, even if that has passed.
    async fn read_entry(
        &self,
        key: &WatchKey,
        as_of: AsOf,
    ) -> Result<Option<(Arc<Record>, u64)>, RequestError> {
        let state: EntryState = self.map.read(as_of, StateQuery::Entry(key.clone())).await?;
        // Later reads may go to another voter, which must not bring back an expired entry.
        self.map.observe_version(state.version, None);
        Ok(state.entry)
    }

    /// Waits until the slot to which `subscription` belongs has an entry, also through outages.
    pub(crate) async fn wait(
        &self,
        subscription: &Subscription,
    ) -> Result<Arc<Record>, RequestError> {
        let view = subscription.view();
        let mut watcher = KeyWatcher::new(subscription, None);

        loop {
            let version = view.cached_version().max(self.version());
            let read = self.read(view.key.slot.clone(), AsOf::AtLeast(version));
            let found = read.await.map(|entry| match entry {
                Some(record) => ControlFlow::Break(record),
                None => ControlFlow::Continue(Version::ZERO),
            });

            if let Some(record) = watcher.break_or_wait(found).await? {
                return Ok(record);
            }
        }
    }
}
