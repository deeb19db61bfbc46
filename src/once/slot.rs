//! The write path of a single slot, shared by cells (which have one slot) and maps.
//!
//! Invariants: a proposal has won exactly if the slot's record carries its ID, which makes retries
//! idempotent. After a write returns, every handle on this node sees it (read-your-writes).

use std::sync::Arc;

use futures::FutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tracing::{Instrument, Span};

use crate::codec::{DecodeError, EncodeError};
use crate::engine::client::{AbandonedClaims, Call};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::{Op, Proposal, Record, Reply, SlotKey, WatchKey};
use crate::error::OnceError;
use crate::id::Version;

use super::cell_types::CellTypes;
use super::claim::{BoundProposal, Claim, Pending};
use super::commit::{commit_slot, or_decision};
use super::config::OnceConfig;
use super::error::Error;
use super::expiring::ExpiringSlots;
use super::map_types::Intent;
use super::slot_map::SlotMap;
use crate::subscription::{Subscription, fail_cooperatively};

/// Writes to one slot through a subscription to that slot or to its map.
pub(crate) struct SlotWriter<'a> {
    pub(crate) subscription: &'a Arc<Subscription>,
    pub(crate) slot: SlotKey,
    pub(crate) config: &'a OnceConfig,
    pub(crate) kind: &'a SlotKind,
}

/// What a slot belongs to.
#[derive(Clone)]
pub(crate) enum SlotKind {
    /// A permanent slot whose type is never refused: a cell with a standard type name, or any that
    /// an HTTP client writes. The name of a cell is in its view.
    Unchecked,
    /// A cell whose type name is not standard.
    Cell(Arc<CellTypes>),
    Map(Arc<SlotMap>),
    ExpiringMap(Arc<SlotMap>, ExpiringSlots),
}

impl SlotKind {
    pub(crate) fn of_map(map: &Arc<SlotMap>) -> Self {
        match &map.expiring {
            Some(expiring) => Self::ExpiringMap(map.clone(), expiring.clone()),
            None => Self::Map(map.clone()),
        }
    }

    pub(super) fn map(&self) -> Option<&SlotMap> {
        match self {
            Self::Map(map) | Self::ExpiringMap(map, _) => Some(map),
            Self::Unchecked | Self::Cell(_) => None,
        }
    }

    pub(super) fn expiring(&self) -> Option<&ExpiringSlots> {
        match self {
            Self::ExpiringMap(_, expiring) => Some(expiring),
            Self::Unchecked | Self::Cell(_) | Self::Map(_) => None,
        }
    }
}

/// What a [`SlotWriter`] borrows, for work that outlives the call on a handle.
pub(super) struct OwnedSlot {
    /// The view of the slot itself rather than of its map. It gets no updates from the voters.
    pub(super) subscription: Arc<Subscription>,
    config: OnceConfig,
    pub(super) kind: SlotKind,
}

impl OwnedSlot {
    pub(super) fn open(writer: SlotWriter<'_>) -> Self {
        let network = writer.subscription.network();
        let view = writer.subscription.view();
        let key = WatchKey::new(view.key.group, writer.slot);
        Self {
            subscription: Arc::new(Subscription::local(network, key, view.name.clone())),
            config: writer.config.clone(),
            kind: writer.kind.clone(),
        }
    }

    pub(super) fn writer(&self) -> SlotWriter<'_> {
        SlotWriter {
            subscription: &self.subscription,
            slot: self.subscription.view().key.slot.clone(),
            config: &self.config,
            kind: &self.kind,
        }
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

/// The outcome of a proposal.
pub(crate) struct ProposalOutcome {
    /// The record that decided the slot.
    pub(crate) record: Arc<Record>,
    /// Whether this proposal decided the slot.
    is_won: bool,
}

impl ProposalOutcome {
    /// Describes the outcome to a claimant. If it has lost, this decodes the winning value and then
    /// calls `offered`.
    pub(crate) fn into_claim<T>(
        self,
        decode: impl FnOnce(&Record) -> Result<T, DecodeError>,
        offered: impl FnOnce() -> T,
    ) -> Result<Claim<T>, DecodeError> {
        let version = self.record.version;
        if self.is_won {
            return Ok(Claim::Won(version));
        }

        Ok(Claim::Lost {
            winner: decode(&self.record)?,
            version,
            offered: offered(),
        })
    }
}

/// A claim that is abandoned if it is dropped without a result.
struct RunningClaim<'a> {
    abandoned: &'a AbandonedClaims,
    bound: &'a BoundProposal,
    has_result: bool,
}

impl Drop for RunningClaim<'_> {
    fn drop(&mut self) {
        if !self.has_result {
            self.abandoned.insert(&self.bound.key, &self.bound.proposal);
        }
    }
}

impl SlotWriter<'_> {
    /// Commits a write and returns its version, even if the slot was already decided.
    pub(crate) async fn write<T: Serialize + DeserializeOwned>(
        self,
        value: T,
    ) -> Result<Version, Error<T>> {
        if self.subscription.is_down() {
            return fail_cooperatively(Error::NetworkDown).await;
        }

        let proposal = match self.new_proposal(&value) {
            Ok(proposal) => proposal,
            Err(error) => return Err(Error::Encoding(value, error)),
        };
        let id = proposal.id;

        self.load_view().await;
        let committed = if self.cached_record().is_some() {
            // Only the version can still change, so keep the value out of the log.
            let slot = self.slot.clone();
            let op = Op::Touch { slot, id };
            let touching = commit_slot(self.subscription, op, self.subscription.deadline());
            touching.instrument(self.span()).await.map_err(Into::into)
        } else {
            self.commit(&proposal).await
        };

        match (committed, self.cached_record()) {
            (Ok(reply), _) => Ok(reply.version),
            // The response was lost, but the record shows that this write won.
            (Err(_), Some(record)) if record.proposal.id == id => Ok(record.version),
            (Err(error), _) => Err(Error::with_value(value, error)),
        }
    }

    /// Binds a caller's `Pending` to this slot. That takes no await, so the claim can be canceled
    /// and repeated.
    pub(crate) fn bind<T: Serialize + DeserializeOwned>(
        &self,
        pending: &mut Pending<T>,
    ) -> Result<Arc<BoundProposal>, EncodeError> {
        pending.bind_to(&self.key(), |value| self.new_proposal(value))
    }

    /// Binds a new proposal of `value` to this slot.
    pub(crate) fn bind_new<T: Serialize + DeserializeOwned>(
        &self,
        value: &T,
    ) -> Result<BoundProposal, EncodeError> {
        Ok(BoundProposal::new(self.key(), self.new_proposal(value)?))
    }

    /// Claims the slot for a caller that cannot retry `bound` itself.
    ///
    /// This continues an abandoned claim of the same bytes. If it ends without a result too, it is
    /// abandoned in turn: see `client::requests::abandoned_claims`.
    pub(crate) async fn claim_or_continue(
        &self,
        mut bound: BoundProposal,
    ) -> Result<ProposalOutcome, OnceError> {
        let abandoned = &self.subscription.network().client().abandoned_claims;
        if let Some(nonce) = abandoned.take_any(&bound.key, &bound.proposal) {
            bound.proposal.id.random = nonce;
        }

        let mut running = RunningClaim {
            abandoned,
            bound: &bound,
            has_result: false,
        };
        let mut outcome = self.submit_unless_refused(&bound).await;

        // Concurrent callers can abandon several claims, and any of them may be the one that won.
        if let Ok(ProposalOutcome { record, is_won }) = &mut outcome {
            running.has_result = true;
            let winner = record.proposal.id.random;
            *is_won = *is_won || abandoned.take(&bound.key, &bound.proposal, winner);
        }
        self.count_claim(outcome)
    }

    /// Claims the slot for a caller that can retry `bound`.
    pub(crate) async fn claim(&self, bound: &BoundProposal) -> Result<ProposalOutcome, OnceError> {
        self.count_claim(self.submit_unless_refused(bound).await)
    }

    /// Counts the result of a claim, from Rust or over HTTP.
    fn count_claim(
        &self,
        outcome: Result<ProposalOutcome, OnceError>,
    ) -> Result<ProposalOutcome, OnceError> {
        let metrics = &self.subscription.network().client().metrics;
        match &outcome {
            Ok(outcome) if outcome.is_won => metrics.claims_won.increment(),
            Ok(_) => metrics.claims_lost.increment(),
            Err(OnceError::Offline(_) | OnceError::Overloaded | OnceError::QueueFull) => {
                metrics.claims_offline.increment();
            }
            Err(_) => {}
        }
        outcome
    }

    /// Works like [`submit`](Self::submit), but fails as soon as the voters are known to reject
    /// this node. A caller whose own timeout is shorter than the write timeout would never learn
    /// that.
    async fn submit_unless_refused(
        &self,
        bound: &BoundProposal,
    ) -> Result<ProposalOutcome, OnceError> {
        let refusal = self.subscription.network().state_cell().get().refusal();
        if let Some(reason) = refusal {
            self.load_view().await;
            if self.cached_record().is_none() {
                return fail_cooperatively(RequestError::Refused(reason).into()).await;
            }
        }

        self.submit(bound).await
    }

    /// Submits a proposal and returns the slot's decision. The proposal has won exactly if the
    /// record carries its ID, so the outcome is the same for a retry and for a record that arrived
    /// through the subscription.
    pub(super) async fn submit(&self, bound: &BoundProposal) -> Result<ProposalOutcome, OnceError> {
        if self.subscription.is_down() {
            return fail_cooperatively(OnceError::NetworkDown).await;
        }

        self.load_view().await;
        let record = match self.cached_record() {
            Some(record) => record.clone(),
            None => self.decide(&bound.proposal).await?,
        };

        let is_won = bound.has_won(&record);
        Ok(ProposalOutcome { record, is_won })
    }

    /// Commits a proposal within the write timeout, and returns the slot's decision.
    pub(super) async fn decide(&self, proposal: &Proposal) -> Result<Arc<Record>, OnceError> {
        // The state machine always replies with a record, so treat its absence as an unknown
        // outcome.
        let reply = self.commit(proposal).await;
        let record = reply.and_then(|reply| Ok(reply.record.ok_or(RequestError::NO_RESPONSE)?));
        or_decision(self.subscription.view(), record)
    }

    fn key(&self) -> WatchKey {
        WatchKey::new(self.subscription.group(), self.slot.clone())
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

    /// Encodes `value` into a proposal with a fresh ID.
    pub(super) fn new_proposal<T: Serialize + DeserializeOwned>(
        &self,
        value: &T,
    ) -> Result<Proposal, EncodeError> {
        Ok(self.subscription.proposal(self.config.encode(value)?))
    }

    /// Commits a proposal within the write timeout, unless its type has a conflict. Later reads on
    /// this node observe its effect.
    pub(super) async fn commit(&self, proposal: &Proposal) -> Result<Reply, OnceError> {
        let subscription = self.subscription;
        let deadline = subscription.deadline();

        let committing = async {
            if let Some(map) = self.kind.map() {
                map.check_types(Intent::Write).await?;
            }
            if let Some(expiring) = self.kind.expiring() {
                let claiming = expiring.claim(self.slot.clone(), proposal, deadline);
                return Ok(claiming.await?);
            }

            let op = self.write_op(proposal, deadline).await?;
            let reply = commit_slot(subscription, op, deadline).await?;
            match &reply.record {
                Some(record) if record.version == reply.version => self.after_decision(record),
                Some(_) => {}
                // `apply` has found another type, whose name this looks up.
                None => {
                    let as_of = AsOf::AtLeast(reply.version);
                    self.check_types(as_of, Intent::Write).await?;
                    return Err(RequestError::NO_RESPONSE.into());
                }
            }
            Ok(reply)
        };
        committing.instrument(self.span()).await
    }

    /// Returns the operation that writes `proposal` to a permanent slot.
    async fn write_op(&self, proposal: &Proposal, deadline: Instant) -> Result<Op, OnceError> {
        let cell = self.subscription;
        if let SlotKind::Cell(types) = self.kind {
            if let Some(op) = types.checked_write(cell, proposal) {
                return Ok(op);
            }

            // Boxed, because every write's future would otherwise have room for these requests.
            types.check_write(cell, deadline).boxed().await?;
            if let Some(op) = types.checked_write(cell, proposal) {
                return Ok(op);
            }
        }

        Ok(Op::Set {
            slot: self.slot.clone(),
            proposal: proposal.clone(),
            name: cell.view().name.clone().map(Box::new),
        })
    }

    /// Follows a decision by this node. A standard type is never refused, so it gets a warning if
    /// its store ID has another.
    fn after_decision(&self, record: &Record) {
        if let Some(name) = &self.subscription.view().name
            && matches!(self.kind, SlotKind::Unchecked)
            && self.config.siblings().is_empty()
        {
            self.subscription.warn_of_other_types(name, record.version);
        }
    }

    /// Fails if this slot is empty because its store ID belongs to another type as of `as_of`.
    async fn check_types(&self, as_of: AsOf, intent: Intent) -> Result<(), OnceError> {
        let cell = self.subscription;
        match self.kind {
            SlotKind::Unchecked => Ok(()),
            SlotKind::Cell(types) => types.check(cell, as_of, cell.deadline()).boxed().await,
            SlotKind::Map(map) | SlotKind::ExpiringMap(map, _) => map.check_types(intent).await,
        }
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
        Call::begun(self.check_types(as_of, intent)).await?;
        Ok(self.cached_record().cloned())
    }

    /// Returns the slot's decision, or `None` if there is none as of `as_of`. The subscription must
    /// be to the slot itself.
    pub(super) async fn read_decision(
        &self,
        as_of: AsOf,
    ) -> Result<Option<Arc<Record>>, RequestError> {
        if let Some(expiring) = self.kind.expiring() {
            return expiring.read(self.slot.clone(), as_of).await;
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

    /// Waits until the slot is decided, which never ends if the node is down. The subscription must
    /// be to the slot itself.
    pub(super) async fn wait_for_decision(&self) -> Arc<Record> {
        match self.kind.expiring() {
            None => self.subscription.view().wait_for_record().await.clone(),
            Some(expiring) => match expiring.wait(self.subscription).await {
                Ok(record) => record,
                Err(_) => std::future::pending().await,
            },
        }
    }

    /// Returns the slot's decision if this node's view already has it.
    fn cached_record(&self) -> Option<&Arc<Record>> {
        if self.is_subscribed_to_slot() {
            self.subscription.view().record()
        } else {
            None
        }
    }

    /// Waits for the view's initial load, if the view is of this slot.
    async fn load_view(&self) {
        if self.is_subscribed_to_slot() {
            self.subscription.view().load().await;
        }
    }

    /// Returns whether the subscription is to this slot rather than to its whole map.
    fn is_subscribed_to_slot(&self) -> bool {
        self.subscription.view().key.slot == self.slot
    }
}
