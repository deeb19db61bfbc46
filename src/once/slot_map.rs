//! The map that a slot belongs to, without its key and value types.

use std::sync::Arc;
use std::time::Duration;

use super::expiring::ExpiringSlots;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::{Record, SlotKey, WatchKey};
use crate::id::{GroupId, StoreId, Version};
use crate::node::Network;
use crate::subscription::Subscription;

pub(crate) struct SlotMap {
    /// The subscription to the whole map.
    pub(crate) subscription: Arc<Subscription>,
    pub(super) store_id: StoreId,
    pub(super) type_name: String,
    /// Set if the entries expire.
    pub(crate) expiring: Option<ExpiringSlots>,
}

impl SlotMap {
    /// Opens a permanent map, or an expiring one if there is a `ttl`.
    pub(crate) fn open(
        network: &Network,
        store_id: StoreId,
        type_name: &str,
        ttl: Option<Duration>,
    ) -> Arc<Self> {
        let group = match ttl {
            None => GroupId::of_map(&store_id, type_name),
            Some(_) => GroupId::of_expiring_map(&store_id, type_name),
        };

        let subscription = Arc::new(Subscription::new(network, WatchKey::for_group(group)));
        Arc::new(Self {
            expiring: ttl.map(|ttl| ExpiringSlots::new(subscription.clone(), ttl)),
            subscription,
            store_id,
            type_name: type_name.into(),
        })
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
        let record = match &self.expiring {
            Some(expiring) => expiring.read(slot, as_of).await?,
            None => {
                let key = WatchKey::new(self.subscription.group(), slot);
                let state = self.subscription.read_key(&key, as_of).await?;
                self.subscription.observe_version(state.version, None);
                state.record
            }
        };

        self.check_kind_if_unused();
        Ok(record)
    }

    /// Warns if this map has never been written because its ID belongs to the other kind of map.
    pub(crate) fn check_kind_if_unused(&self) {
        if self.subscription.view().version() == Version::ZERO {
            self.subscription.check_map_kind(&self.store_id);
        }
    }
}
