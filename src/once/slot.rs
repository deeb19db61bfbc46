//! Writing to one slot: the only one of a cell, or one of a map.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::NoAnswer;
use crate::codec::{DecodeError, EncodeError};
use crate::id::Version;
use crate::server::Response;
use crate::state_machine::{CellName, Op, Place, Proposal, Record, Reply, SlotKey};

use super::claim::{Claim, Pending};
use super::config::OnceConfig;
use super::error::{ClaimError, Error};
use crate::subscription::PlaceHandle;

pub(crate) struct SlotWriter<'a> {
    pub(crate) hold: &'a PlaceHandle,
    pub(crate) slot: SlotKey,
    pub(crate) config: &'a OnceConfig,
    /// What the cell is called, for operators.
    pub(crate) name: Option<&'a CellName>,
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
                name: self.name.cloned().map(Box::new),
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
                let op = offer.op(self.name.cloned().map(Box::new));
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
        let Response::Committed { reply, .. } = self.hold.commit(op).await? else {
            return Err(NoAnswer::Offline);
        };
        let record = reply.record.clone().filter(|_| self.is_followed());
        self.hold.observe_version(reply.version, record);
        Ok(reply)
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
