//! One slot, and how to read it. A cell has one slot, and a map has one for each key. `propose`
//! writes to a slot.

use std::sync::Arc;

use futures::FutureExt;
use tracing::Span;

use super::commit::or_decision;
use super::config::OnceConfig;
use super::expiring::ExpiringSlots;
use super::slot_map::SlotMap;
use super::type_check::{CellTypes, Intent};
use crate::engine::client::{Call, View};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::{Record, SlotKey, WatchKey};
use crate::error::OnceError;
use crate::id::Version;
use crate::node::Network;
use crate::subscription::Subscription;

/// One slot, reached through a subscription to that slot or to its map.
pub(crate) struct Slot<'a> {
    pub(crate) subscription: &'a Arc<Subscription>,
    pub(crate) key: SlotKey,
    pub(crate) config: &'a OnceConfig,
    pub(crate) kind: &'a SlotKind,
}

/// What a slot belongs to.
#[derive(Clone)]
pub(crate) enum SlotKind {
    /// A permanent slot whose type is never refused, because it belongs to the HTTP API or to
    /// `once cell`. The name of a cell is in its view.
    Unchecked,
    Cell(Arc<CellTypes>),
    Map(Arc<SlotMap>),
}

impl SlotKind {
    pub(super) fn map(&self) -> Option<&SlotMap> {
        match self {
            Self::Map(map) => Some(map),
            Self::Unchecked | Self::Cell(_) => None,
        }
    }

    pub(super) fn expiring(&self) -> Option<&ExpiringSlots> {
        self.map()?.expiring.as_ref()
    }
}

/// What a [`Slot`] borrows, for work that outlives the call on a handle.
pub(super) struct OwnedSlot {
    /// The view of the slot itself rather than of its map. It gets no updates from the voters.
    pub(super) subscription: Arc<Subscription>,
    config: OnceConfig,
    pub(super) kind: SlotKind,
}

impl OwnedSlot {
    pub(super) fn open(slot: Slot<'_>) -> Self {
        let network = slot.subscription.network();
        let view = slot.subscription.view();
        let key = WatchKey::new(view.key.group, slot.key);
        Self {
            subscription: Arc::new(Subscription::local(network, key, view.name.clone())),
            config: slot.config.clone(),
            kind: slot.kind.clone(),
        }
    }

    pub(super) fn as_slot(&self) -> Slot<'_> {
        Slot {
            subscription: &self.subscription,
            key: self.subscription.view().key.slot.clone(),
            config: &self.config,
            kind: &self.kind,
        }
    }

    pub(super) fn network(&self) -> &Network {
        self.subscription.network()
    }

    /// Advances the map's version, so that later reads include `record`. Returns the record.
    pub(super) fn observe(&self, record: &Arc<Record>) -> Arc<Record> {
        if let Some(map) = self.kind.map() {
            map.subscription.observe_version(record.version, None);
        }
        record.clone()
    }

    /// Returns the slot's decision if this node's view has it.
    pub(super) fn cached_decision(&self) -> Option<Arc<Record>> {
        Some(self.observe(self.subscription.view().record()?))
    }

    /// Returns the slot's decision if this node's view has it, and otherwise `error`.
    pub(super) fn decision_or<E>(&self, error: E) -> Result<Arc<Record>, E> {
        self.cached_decision().ok_or(error)
    }
}

impl Slot<'_> {
    pub(super) fn watch_key(&self) -> WatchKey {
        WatchKey::new(self.subscription.group(), self.key.clone())
    }

    /// Returns the store ID of the cell or map, for the log.
    pub(super) fn store_id(&self) -> String {
        match (self.kind.map(), &self.subscription.view().name) {
            (Some(map), _) => map.types.store_id.to_string(),
            (None, Some(name)) => name.store().into(),
            (None, None) => self.subscription.group().to_string(),
        }
    }

    /// Returns the span of a call's requests. It omits the key, which may be a secret.
    pub(super) fn span(&self) -> Span {
        tracing::debug_span!("once", store_id = self.store_id())
    }

    /// Works like [`read_decision`](Self::read_decision) for a caller that acts on an empty slot,
    /// and therefore checks its types.
    pub(super) async fn read_checked(
        &self,
        as_of: AsOf,
        intent: Intent,
    ) -> Result<Option<Arc<Record>>, OnceError> {
        if let Some(record) = self.read_decision(as_of).await? {
            return Ok(Some(record));
        }

        // One round trip to the quorum is enough, and so is one wait for admission.
        let as_of = match as_of {
            AsOf::Now => AsOf::AtLeast(Version::ZERO),
            stale => stale,
        };
        let cell = self.subscription;
        match self.kind {
            SlotKind::Unchecked => {}
            SlotKind::Cell(types) => {
                Call::begun(types.check(cell, as_of, cell.deadline()).boxed()).await?;
            }
            SlotKind::Map(map) => Call::begun(map.check_types(intent)).await?,
        }
        Ok(self.cached_record().cloned())
    }

    /// Returns the slot's decision, or `None` if there is none as of `as_of`. The subscription must
    /// be to the slot itself.
    pub(super) async fn read_decision(
        &self,
        as_of: AsOf,
    ) -> Result<Option<Arc<Record>>, RequestError> {
        if let Some(expiring) = self.kind.expiring() {
            return expiring.read(self.key.clone(), as_of).await;
        }

        let view = self.subscription.view();
        if let Some(record) = view.record() {
            return Ok(Some(record.clone()));
        }

        let state = self.subscription.read_key(&view.key, as_of).await;
        let record = state.map(|state| {
            view.observe(&state);
            view.record().cloned()
        });
        or_decision(view, record)
    }

    /// Returns the slot's decision if this node's view already has it.
    pub(super) fn cached_record(&self) -> Option<&Arc<Record>> {
        self.own_view()?.record()
    }

    /// Waits for the view's initial load, if the view is of this slot.
    pub(super) async fn load_view(&self) {
        if let Some(view) = self.own_view() {
            view.load().await;
        }
    }

    /// Returns the subscription's view, unless that is of the whole map.
    fn own_view(&self) -> Option<&View> {
        let view = self.subscription.view();
        (view.key.slot == self.key).then_some(view)
    }
}
