//! A slot for clients that run no node: its values are already encoded, and a client may choose the
//! ID of its proposal.
//!
//! A handle lives for one request. Unlike a typed handle, it therefore subscribes to a permanent
//! slot only to wait for it.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::client::read_key;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::{CellName, Record, SlotKey, WatchKey};
use crate::error::OnceError;
use crate::id::{GroupId, ProposalId, StoreId, Version};
use crate::node::Network;
use crate::once::claim::BoundProposal;
use crate::once::expiring::ExpiringSlots;
use crate::once::{Intent, MapTypes, OnceConfig, Slot, SlotKind, SlotMap, propose};
use crate::subscription::Subscription;

/// A cell, a key of a map, or a key of an expiring map.
pub struct RawSlot {
    pub(super) network: Network,
    pub(super) key: WatchKey,
    kind: Kind,
}

enum Kind {
    /// Contains the name under which operators see the cell, unless that cannot be recorded.
    Cell(Option<CellName>),
    Map(Arc<MapTypes>),
    Expiring(Arc<SlotMap>),
}

/// The decision of a slot.
pub struct RawValue(Arc<Record>);

/// The result of a claim.
pub struct RawClaim {
    pub winner: RawValue,
    /// Whether this proposal has won, or an earlier one with the same client-chosen ID.
    pub is_won: bool,
}

impl RawValue {
    pub fn encoded(&self) -> &[u8] {
        &self.0.proposal.value
    }

    pub fn version(&self) -> Version {
        self.0.version
    }
}

/// Derives the random part of a proposal ID from a client-chosen ID, so that a retry at any voter
/// is the same proposal.
fn nonce_of(client_id: &str) -> [u8; 16] {
    let hash = blake3::derive_key("raft-once proposal of a program v1", client_id.as_bytes());
    *hash.first_chunk().expect("a BLAKE3 hash has 32 bytes")
}

impl RawSlot {
    pub fn cell(network: &Network, store_id: StoreId, type_name: &str) -> Self {
        Self {
            network: network.clone(),
            key: WatchKey::for_group(GroupId::of_once(&store_id, type_name)),
            kind: Kind::Cell(CellName::new(store_id, type_name)),
        }
    }

    /// Opens the slot of a map at the encoded `key`.
    pub fn map_key(network: &Network, store_id: StoreId, type_name: &str, key: SlotKey) -> Self {
        let is_expiring = false;
        let types = MapTypes::new(store_id, type_name, is_expiring);
        Self {
            network: network.clone(),
            key: WatchKey::new(types.group, key),
            kind: Kind::Map(types.into()),
        }
    }

    /// Opens the slot of an expiring map at the encoded `key`. Set its [`ttl`](Self::ttl) before
    /// claiming it.
    pub fn expiring_key(
        network: &Network,
        store_id: StoreId,
        type_name: &str,
        key: SlotKey,
    ) -> Self {
        let is_expiring = true;
        let types = MapTypes::new(store_id, type_name, is_expiring).unrefused();
        let map = SlotMap::open(network, types.into(), Some(Duration::ZERO));
        Self {
            network: network.clone(),
            key: WatchKey::new(map.subscription.group(), key),
            kind: Kind::Expiring(map),
        }
    }

    /// Sets how long the value of a winning claim lasts. A permanent slot ignores it.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        if let Kind::Expiring(map) = &mut self.kind {
            *map = SlotMap::open(&self.network, map.types.clone(), Some(ttl));
        }
        self
    }

    pub fn group_id(&self) -> GroupId {
        self.key.group
    }

    /// Reads the slot linearizably.
    pub async fn read(&self) -> Result<Option<RawValue>, RequestError> {
        self.read_as_of(AsOf::Now).await
    }

    /// Reads this voter's copy, which never needs a quorum. Only the value of a permanent slot is
    /// final; any other result may be stale, and an overdue entry counts as absent.
    pub async fn read_stale(&self) -> Result<Option<RawValue>, RequestError> {
        match self.expiring() {
            Some(expiring) => Ok(expiring.read_local(&self.key).await?.map(RawValue)),
            None => self.read_as_of(AsOf::AtLeast(Version::ZERO)).await,
        }
    }

    pub(super) async fn read_as_of(&self, as_of: AsOf) -> Result<Option<RawValue>, RequestError> {
        let record = match self.expiring() {
            Some(expiring) => expiring.read(self.key.slot.clone(), as_of).await?,
            None => {
                let client = self.network.client();
                let read = read_key(
                    client,
                    &self.key,
                    self.name(),
                    as_of,
                    self.network.deadline(),
                );
                read.await?.record
            }
        };
        Ok(record.map(RawValue))
    }

    /// Waits until the slot has a value that is no older than the last read. Cancel safe.
    pub async fn wait(&self) -> Result<RawValue, RequestError> {
        // A claim on this node shares the view, and takes the cell's name from it.
        let slot = Subscription::named(&self.network, self.key.clone(), self.name().cloned());
        let record = match self.expiring() {
            Some(expiring) => expiring.wait(&slot).await?,
            None => slot.wait_for_record().await?.clone(),
        };
        Ok(RawValue(record))
    }

    /// Proposes `encoded` and returns the winning value. After an error, the proposal may still
    /// win, which a retry with the same `client_id` reveals.
    pub async fn claim(
        &self,
        encoded: &[u8],
        client_id: Option<&str>,
    ) -> Result<RawClaim, OnceError> {
        // A client cannot declare a sibling, so its map is never refused. Its type is recorded in
        // the background, which protects it from the handles of Rust programs.
        let types = match &self.kind {
            Kind::Cell(_) => None,
            Kind::Map(types) => Some(types),
            Kind::Expiring(map) => Some(&map.types),
        };
        if let Some(types) = types {
            drop(types.start(&self.network, Intent::Write, self.network.deadline()));
        }

        let (subscription, kind) = match &self.kind {
            Kind::Expiring(map) => (map.subscription.clone(), SlotKind::Map(map.clone())),
            Kind::Cell(_) | Kind::Map(_) => {
                let name = self.name().cloned();
                let slot = Subscription::local(&self.network, self.key.clone(), name);
                (Arc::new(slot), SlotKind::Unchecked)
            }
        };

        let mut proposal = subscription.proposal(encoded.into());
        if let Some(nonce) = client_id.map(nonce_of) {
            proposal.id = ProposalId::new(nonce, self.network.node_id(), [0; 16], encoded);
        }

        let slot = Slot {
            subscription: &subscription,
            key: self.key.slot.clone(),
            config: &OnceConfig::new(),
            kind: &kind,
        };
        let key = self.key.clone();
        let outcome = propose::claim(&slot, &BoundProposal { key, proposal }).await?;
        Ok(RawClaim {
            is_won: outcome.is_won,
            winner: RawValue(outcome.record),
        })
    }

    fn name(&self) -> Option<&CellName> {
        match &self.kind {
            Kind::Cell(name) => name.as_ref(),
            Kind::Map(_) | Kind::Expiring(_) => None,
        }
    }

    fn expiring(&self) -> Option<&ExpiringSlots> {
        match &self.kind {
            Kind::Cell(_) | Kind::Map(_) => None,
            Kind::Expiring(map) => map.expiring.as_ref(),
        }
    }
}
