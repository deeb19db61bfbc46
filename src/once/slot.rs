//! Writing to one slot: the only one of a cell, or one of a map.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{DecodeError, EncodeError};
use crate::engine::client::{CommitResponse, NoAnswer, TypeCheck, TypeChecks};
use crate::engine::protocol::{AsOf, PlaceState, StateQuery};
use crate::engine::state_machine::{CellName, Op, Place, Proposal, Record, Reply, SlotKey};
use crate::id::{StoreId, Version};

use super::claim::{Claim, Pending};
use super::config::OnceConfig;
use super::error::{ClaimError, Error};
use crate::subscription::PlaceHandle;

pub(crate) struct SlotWriter<'a> {
    pub(crate) hold: &'a Arc<PlaceHandle>,
    pub(crate) slot: SlotKey,
    pub(crate) config: &'a OnceConfig,
    pub(crate) owner: SlotOwner<'a>,
}

/// What a slot belongs to.
#[derive(Clone, Copy)]
pub(crate) enum SlotOwner<'a> {
    /// A cell, whose name is in its view.
    Cell,
    Map {
        store_id: &'a StoreId,
        type_name: &'a str,
    },
}

/// What became of an offered value.
pub(crate) struct Offered<T> {
    /// The decision of the slot.
    pub(crate) record: Arc<Record>,
    /// This very offer decided the slot.
    pub(crate) is_won: bool,
    pub(crate) value: T,
}

impl SlotWriter<'_> {
    /// Returns the version at which the write was committed, also if the slot had a value.
    pub(crate) async fn write<T: Serialize + DeserializeOwned>(
        self,
        value: T,
    ) -> Result<Version, Error<T>> {
        if self.hold.is_down() {
            return Err(Error::NetworkDown);
        }
        let proposal = match self.propose(&value) {
            Ok(proposal) => proposal,
            Err(error) => return Err(Error::Encoding(value, error)),
        };
        let (id, slot) = (proposal.id, self.slot.clone());
        self.looked().await;
        let op = match self.known() {
            // Only the version can change any more: the log does not need the value.
            Some(_) => Op::Touch { slot, id },
            None => Op::Set {
                slot,
                proposal,
                name: self.cell_name(),
            },
        };
        match (self.commit(op).await, self.known()) {
            (Ok(reply), _) => Ok(reply.version),
            // The answer was lost, but the value is there.
            (Err(_), Some(record)) if record.proposal.id == id => Ok(record.version),
            (Err(NoAnswer::Offline), _) => Err(Error::Offline(value)),
            (Err(NoAnswer::Denied(denied)), _) => Err(Error::Denied(value, denied)),
            (Err(NoAnswer::NetworkDown), _) => Err(Error::NetworkDown),
        }
    }

    /// Offers a value, and says whether this offer decided the slot. `decode` reads the value of
    /// another winner.
    pub(crate) async fn claim<T: Serialize + DeserializeOwned>(
        self,
        pending: Pending<T>,
        decode: impl FnOnce(&Record) -> Result<T, DecodeError>,
    ) -> Result<Claim<T>, ClaimError<T>> {
        let counts = &self.hold.network().client().counts;
        let offered = self.offer(pending).await;
        match &offered {
            Ok(offered) if offered.is_won => counts.claims_won.one(),
            Ok(_) => counts.claims_lost.one(),
            Err(ClaimError::Offline(_)) => counts.claims_offline.one(),
            Err(_) => {}
        }
        let offered = offered?;
        let version = offered.record.version;
        if offered.is_won {
            return Ok(Claim::Won(version));
        }
        Ok(Claim::Lost {
            winner: decode(&offered.record).map_err(ClaimError::Decode)?,
            version,
            offered: offered.value,
        })
    }

    /// Offers a value. An offer decided the slot exactly if the record has the id of the offer. So
    /// a retry gets the same answer, and so does a look at a record that came another way.
    pub(crate) async fn offer<T: Serialize + DeserializeOwned>(
        self,
        mut pending: Pending<T>,
    ) -> Result<Offered<T>, ClaimError<T>> {
        if self.hold.is_down() {
            return Err(ClaimError::NetworkDown);
        }
        let place = Place::new(self.hold.group(), self.slot.clone());
        let offer = match pending.offer_to(&place, |value| self.propose(value)) {
            Ok(offer) => offer,
            Err(error) => return Err(ClaimError::Encoding(pending.into_value(), error)),
        };
        self.looked().await;
        let answer = match self.known() {
            Some(record) => Ok(Some(record.clone())),
            None => {
                let op = offer.op(self.cell_name());
                self.commit(op).await.map(|reply| reply.record)
            }
        };
        match (self.known().cloned(), answer) {
            (Some(record), _) | (None, Ok(Some(record))) => Ok(Offered {
                is_won: record.proposal.id == offer.id(),
                record,
                value: pending.into_value(),
            }),
            (None, Err(NoAnswer::NetworkDown)) => Err(ClaimError::NetworkDown),
            (None, Err(NoAnswer::Denied(denied))) => {
                Err(ClaimError::Denied(Some(pending.into_value()), denied))
            }
            // A reply without a record contradicts the state machine: nothing is known.
            (None, Ok(None) | Err(NoAnswer::Offline)) => Err(ClaimError::Offline(pending)),
        }
    }

    /// A new proposal of `value`.
    pub(super) fn propose<T: Serialize + DeserializeOwned>(
        &self,
        value: &T,
    ) -> Result<Proposal, EncodeError> {
        Ok(self.hold.proposal(self.config.encode(value)?))
    }

    /// Commits an operation. Reads on this node are no older than its effect from then on.
    async fn commit(&self, op: Op) -> Result<Reply, NoAnswer> {
        let reply = commit(self.hold, op).await?;
        self.after_decision(reply.record.as_deref(), reply.version);
        Ok(reply)
    }

    /// Checks in the background that the store ID has no other type, if the command at `version` was
    /// the one that decided the slot.
    pub(super) fn after_decision(&self, record: Option<&Record>, version: Version) {
        if record.is_none_or(|record| record.version != version) {
            return;
        }
        match (self.owner, &self.hold.view().name) {
            (SlotOwner::Cell, None) => {}
            (SlotOwner::Cell, Some(name)) => {
                self.check_type(|| TypeCheck::Cell(name.clone(), version));
            }
            (
                SlotOwner::Map {
                    store_id,
                    type_name,
                },
                _,
            ) => self.check_type(|| {
                TypeCheck::Map(store_id.clone(), self.hold.proposal(type_name.into()))
            }),
        }
    }

    fn check_type(&self, check: impl FnOnce() -> TypeCheck) {
        let network = self.hold.network();
        let group = self.hold.group();
        if let Some(worker) = TypeChecks::push(network.client(), group, network.shuts_down(), check)
        {
            network.spawn_awaited(worker);
        }
    }

    pub(super) fn cell_name(&self) -> Option<Box<CellName>> {
        self.hold.view().name.clone().map(Box::new)
    }

    /// The decision of the slot, if this node knows it already.
    fn known(&self) -> Option<&Arc<Record>> {
        let view = Some(self.hold.view()).filter(|_| self.is_followed());
        view?.record()
    }

    async fn looked(&self) {
        if self.is_followed() {
            self.hold.view().looked().await;
        }
    }

    /// The handle follows this very slot, and not the whole map.
    fn is_followed(&self) -> bool {
        self.hold.view().place.slot == self.slot
    }
}

/// Commits a write to a slot of `hold`'s group, and makes it visible through every handle of this node.
pub(super) async fn commit(hold: &PlaceHandle, op: Op) -> Result<Reply, NoAnswer> {
    let CommitResponse { reply, leader } = hold.commit(op).await?;
    let place = &hold.view().place;
    let is_cell = place.group.is_cell();
    let is_whole_map = !is_cell && place.slot.is_empty();
    hold.observe_version(
        reply.version,
        reply.record.clone().filter(|_| !is_whole_map),
    );
    // The leader responds after applying the write, so its own state has it.
    let network = hold.network();
    if leader != network.node_id() {
        let state = PlaceState {
            version: reply.version,
            record: reply.record.clone().filter(|_| is_cell),
        };
        let group = Place::of_group(place.group);
        network.client().remember_write(group, state);
    }
    Ok(reply)
}

/// Brings the view of a single slot up to date with everything that was committed before the call.
pub(super) async fn catch_up(hold: &PlaceHandle) -> Result<(), NoAnswer> {
    let query = StateQuery::Place(hold.view().place.clone());
    let state: PlaceState = hold.read(AsOf::Now, query).await?;
    hold.view().observe(&state);
    Ok(())
}
