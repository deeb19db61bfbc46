//! Proposes a value for one slot: the path of `write` and `claim`, and the last step of an
//! initializer.
//!
//! Invariants: a proposal has won exactly if the slot's record carries its ID, which makes retries
//! idempotent. After a write returns, every handle on this node sees it (read-your-writes).

use std::mem::DropGuard;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::Instrument;

use super::claim::{BoundProposal, Claim, Pending};
use super::commit::{commit_slot, or_decision};
use super::error::Error;
use super::slot::{Slot, SlotKind};
use super::type_check::Intent;
use crate::codec::EncodeError;
use crate::engine::node_state::RequestError;
use crate::engine::state_machine::{Op, Proposal, Record, Reply};
use crate::error::OnceError;
use crate::id::Version;
use crate::subscription::fail_cooperatively;

/// The outcome of a proposal.
pub(crate) struct ProposalOutcome {
    /// The record that decided the slot.
    pub(crate) record: Arc<Record>,
    /// Whether this proposal decided the slot.
    pub(crate) is_won: bool,
}

impl ProposalOutcome {
    /// Describes the outcome to a claimant. If it has lost, this decodes the winning value and then
    /// calls `offered`.
    pub(crate) fn into_claim<T>(
        self,
        decode: impl FnOnce(&Record) -> Result<T, OnceError>,
        offered: impl FnOnce() -> T,
    ) -> Result<Claim<T>, OnceError> {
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

/// Commits a write and returns its version, even if the slot was already decided.
pub(crate) async fn write<T: Serialize + DeserializeOwned>(
    slot: Slot<'_>,
    value: T,
) -> Result<Version, Error<T>> {
    if slot.subscription.is_down() {
        return fail_cooperatively(Error::NetworkDown).await;
    }

    let proposal = match new_proposal(&slot, &value) {
        Ok(proposal) => proposal,
        Err(error) => return Err(Error::Encoding(value, error)),
    };
    let id = proposal.id;

    slot.load_view().await;
    let committed = if slot.cached_record().is_some() {
        // Only the version can still change, so keep the value out of the log.
        let op = Op::Touch {
            slot: slot.key.clone(),
            id,
        };
        let touching = commit_slot(slot.subscription, op, slot.subscription.deadline());
        touching.instrument(slot.span()).await.map_err(Into::into)
    } else {
        commit(&slot, &proposal).await
    };

    match (committed, slot.cached_record()) {
        (Ok(reply), _) => Ok(reply.version),
        // The response was lost, but the record shows that this write won.
        (Err(_), Some(record)) if record.proposal.id == id => Ok(record.version),
        (Err(error), _) => Err(Error::with_value(value, error)),
    }
}

/// Claims the slot for a caller that cannot retry `bound` itself.
///
/// This continues an abandoned claim of the same bytes. If it ends without a result too, it is
/// abandoned in turn: see `client::requests::abandoned_claims`.
pub(crate) async fn claim_or_continue(
    slot: &Slot<'_>,
    mut bound: BoundProposal,
) -> Result<ProposalOutcome, OnceError> {
    let abandoned = &slot.subscription.network().client().abandoned_claims;
    if let Some(nonce) = abandoned.take_any(&bound.key, &bound.proposal) {
        bound.proposal.id.random = nonce;
    }

    let running = DropGuard::new((), |()| abandoned.insert(&bound.key, &bound.proposal));
    let mut outcome = submit(slot, &bound).await;

    // Concurrent callers can abandon several claims, and any of them may be the one that won.
    if let Ok(ProposalOutcome { record, is_won }) = &mut outcome {
        DropGuard::dismiss(running);
        let winner = record.proposal.id.random;
        *is_won = *is_won || abandoned.take(&bound.key, &bound.proposal, winner);
    }
    count_claim(slot, outcome)
}

/// Claims the slot for a caller that can retry `bound`.
pub(crate) async fn claim(
    slot: &Slot<'_>,
    bound: &BoundProposal,
) -> Result<ProposalOutcome, OnceError> {
    count_claim(slot, submit(slot, bound).await)
}

/// Counts the result of a claim, from Rust or over HTTP.
fn count_claim(
    slot: &Slot<'_>,
    outcome: Result<ProposalOutcome, OnceError>,
) -> Result<ProposalOutcome, OnceError> {
    let metrics = &slot.subscription.network().client().metrics;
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

/// Submits a proposal and returns the slot's decision. The proposal has won exactly if the record
/// carries its ID, so the outcome is the same for a retry and for a record that arrived through the
/// subscription.
async fn submit(slot: &Slot<'_>, bound: &BoundProposal) -> Result<ProposalOutcome, OnceError> {
    if slot.subscription.is_down() {
        return fail_cooperatively(OnceError::NetworkDown).await;
    }

    slot.load_view().await;
    let refusal = slot.subscription.network().state_cell().get().refusal();
    let record = match (slot.cached_record(), refusal) {
        (Some(record), _) => record.clone(),
        // A caller whose own timeout is shorter than the write timeout would never learn of it.
        (None, Some(reason)) => {
            return fail_cooperatively(RequestError::Refused(reason).into()).await;
        }
        (None, None) => decide(slot, &bound.proposal).await?,
    };

    let is_won = bound.has_won(&record);
    Ok(ProposalOutcome { record, is_won })
}

/// Commits a proposal within the write timeout, and returns the slot's decision.
pub(super) async fn decide(slot: &Slot<'_>, proposal: &Proposal) -> Result<Arc<Record>, OnceError> {
    // The state machine always replies with a record, so treat its absence as an unknown
    // outcome.
    let reply = commit(slot, proposal).await;
    let record = reply.and_then(|reply| Ok(reply.record.ok_or(RequestError::NO_RESPONSE)?));
    or_decision(slot.subscription.view(), record)
}

/// Binds a caller's `Pending` to this slot. That takes no await, so the claim can be canceled
/// and repeated.
pub(crate) fn bind<T: Serialize + DeserializeOwned>(
    slot: &Slot<'_>,
    pending: &mut Pending<T>,
) -> Result<Arc<BoundProposal>, EncodeError> {
    pending.bind_to(&slot.watch_key(), |value| new_proposal(slot, value))
}

/// Binds a new proposal of `value` to this slot.
pub(crate) fn bind_new<T: Serialize + DeserializeOwned>(
    slot: &Slot<'_>,
    value: &T,
) -> Result<BoundProposal, EncodeError> {
    Ok(BoundProposal {
        key: slot.watch_key(),
        proposal: new_proposal(slot, value)?,
    })
}

/// Encodes `value` into a proposal with a fresh ID.
pub(super) fn new_proposal<T: Serialize + DeserializeOwned>(
    slot: &Slot<'_>,
    value: &T,
) -> Result<Proposal, EncodeError> {
    Ok(slot.subscription.proposal(slot.config.encode(value)?))
}

/// Commits a proposal within the write timeout, unless its type has a conflict. Later reads on
/// this node observe its effect.
pub(super) async fn commit(slot: &Slot<'_>, proposal: &Proposal) -> Result<Reply, OnceError> {
    let subscription = slot.subscription;
    let deadline = subscription.deadline();

    let committing = async {
        if let Some(map) = slot.kind.map() {
            map.check_types(Intent::Write).await?;
        }
        if let Some(expiring) = slot.kind.expiring() {
            let claiming = expiring.claim(slot.key.clone(), proposal, deadline);
            return Ok(claiming.await?);
        }

        if let SlotKind::Cell(types) = slot.kind {
            return types.commit(subscription, proposal, deadline).await;
        }

        let op = Op::Set {
            slot: slot.key.clone(),
            proposal: proposal.clone(),
            name: subscription.view().name.clone().map(Box::new),
        };
        Ok(commit_slot(subscription, op, deadline).await?)
    };
    committing.instrument(slot.span()).await
}
