//! The map that a slot belongs to, without its key and value types.

use std::sync::Arc;
use std::time::Duration;

use super::expiring::ExpiringSlots;
use super::type_check::{Intent, MapTypes};
use crate::engine::client::watch_in_outage;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, Presence, StateQuery};
use crate::engine::state_machine::{Record, SlotKey, WatchKey};
use crate::error::OnceError;
use crate::node::Network;
use crate::subscription::Subscription;

pub(crate) struct SlotMap {
    /// The subscription to the whole map.
    pub(crate) subscription: Arc<Subscription>,
    pub(crate) types: Arc<MapTypes>,
    /// Set if the entries expire.
    pub(crate) expiring: Option<ExpiringSlots>,
}

impl SlotMap {
    /// Opens a permanent map, or an expiring one if there is a `ttl`.
    pub(crate) fn open(
        network: &Network,
        types: Arc<MapTypes>,
        ttl: Option<Duration>,
    ) -> Arc<Self> {
        let subscription = Arc::new(Subscription::new(network, WatchKey::for_group(types.group)));
        Arc::new(Self {
            expiring: ttl.map(|ttl| ExpiringSlots::new(subscription.clone(), ttl)),
            subscription,
            types,
        })
    }

    /// Fails if the store ID belongs to another map.
    pub(crate) async fn check_types(&self, intent: Intent) -> Result<(), OnceError> {
        self.types.check(self.subscription.network(), intent).await
    }

    /// Subscribes to one slot.
    pub(crate) fn subscribe(&self, slot: SlotKey) -> Arc<Subscription> {
        let key = WatchKey::new(self.subscription.group(), slot);
        Arc::new(Subscription::new(self.subscription.network(), key))
    }

    /// Returns the consistency level for monotonic reads: no older than what this node has seen.
    pub(crate) fn monotonic(&self) -> AsOf {
        AsOf::AtLeast(self.subscription.view().cached_version())
    }

    pub(crate) async fn read(
        &self,
        slot: SlotKey,
        as_of: AsOf,
    ) -> Result<Option<Arc<Record>>, RequestError> {
        if let Some(expiring) = &self.expiring {
            return expiring.read(slot, as_of).await;
        }

        let key = WatchKey::new(self.subscription.group(), slot);
        let state = self.subscription.read_key(&key, as_of).await?;
        self.subscription.observe_version(state.version, None);
        Ok(state.record)
    }

    /// Returns whether a slot is decided, without transferring its value. A hit needs one voter,
    /// and a miss a quorum.
    pub(crate) async fn contains(&self, slot: SlotKey) -> Result<bool, OnceError> {
        let network = self.subscription.network();
        let key = WatchKey::new(self.subscription.group(), slot);
        for as_of in [self.monotonic(), AsOf::Now] {
            // As in `Subscription::read_key`, any voter can confirm a permanent record without a
            // quorum.
            let query = StateQuery::Presence(key.clone());
            let presence = tokio::select! {
                biased;
                presence = self.subscription.read(as_of, query) => presence?,
                record = watch_in_outage(network.client(), &key, None) => Presence {
                    version: record.version,
                    deadline_ms: Some(u64::MAX),
                },
            };
            self.subscription.observe_version(presence.version, None);

            let Some(deadline_ms) = presence.deadline_ms else {
                continue;
            };
            if network.clock().now_ms() < deadline_ms {
                return Ok(true);
            }

            // The leader decides whether an overdue entry has expired.
            return Ok(self.read_confirmed(key.slot).await?.is_some());
        }

        self.check_types(Intent::Read).await?;
        Ok(false)
    }

    /// Reads a slot linearizably, and checks the map's types before it confirms a miss.
    pub(crate) async fn read_confirmed(
        &self,
        slot: SlotKey,
    ) -> Result<Option<Arc<Record>>, OnceError> {
        let record = self.read(slot, AsOf::Now).await?;
        if record.is_none() {
            self.check_types(Intent::Read).await?;
        }
        Ok(record)
    }
}
