//! The ways in which a caller of `reserve` finds a decided value without the slot's lease.
//!
//! Exclusion needs none of them, because a caller reads the slot once it has the lease. They spare
//! a decided slot that lease, and serve its value when no lease is to be had, as without a quorum.
//!
//! | When | Shortcut |
//! |---|---|
//! | Before anything else | [`read_stale`] |
//! | While the caller waits | [`SlotWatch`] |
//! | Before an observer sends for the lease of a cell | [`read_cell_on_observer`] |
//! | After a failure | [`read_after_error`] |

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;

use super::slot::{OwnedSlot, Slot};
use super::type_check::Intent;
use crate::engine::client::watch_if_overdue;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::Record;
use crate::error::OnceError;
use crate::subscription::Subscription;

/// The slot's decision, or what a call has obtained while there is none.
pub(crate) type DecidedOr<T> = ControlFlow<Arc<Record>, T>;

/// Reads the slot without a quorum, and opens its view if it is undecided.
pub(super) async fn read_stale(slot: Slot<'_>) -> DecidedOr<OwnedSlot> {
    // If this read fails, the next step reports the error.
    if let Some(map) = slot.kind.map()
        && let Ok(Some(record)) = map.read(slot.key.clone(), map.monotonic()).await
    {
        return Break(record);
    }

    let owned = OwnedSlot::open(slot);
    owned.subscription.view().load().await;
    match owned.cached_decision() {
        Some(record) => Break(record),
        None => Continue(owned),
    }
}

/// Watches a slot for a caller that wants its lease. Most callers never wait for another, so this
/// subscribes at a voter only when there is a reason to expect a value.
pub(super) struct SlotWatch<'a> {
    slot: &'a OwnedSlot,
    subscription: OnceLock<Subscription>,
}

impl<'a> SlotWatch<'a> {
    pub(super) fn new(slot: &'a OwnedSlot) -> Self {
        let subscription = OnceLock::new();
        Self { slot, subscription }
    }

    /// Subscribes to the slot. Call it before waiting for another caller or a quorum.
    pub(super) fn subscribe(&self) {
        let view = self.slot.subscription.view();
        let subscribe = || Subscription::new(self.slot.network(), view.key.clone());
        self.subscription.get_or_init(subscribe);
        view.mark_awaited();
    }

    /// Waits until this node learns of the slot's decision. Never returns if the node is down.
    pub(super) async fn wait_for_decision(&self) -> Arc<Record> {
        let view = self.slot.subscription.view();
        let decision = async {
            view.wait_for_any_version().await;
            self.subscribe();

            let Some(expiring) = self.slot.kind.expiring() else {
                return view.wait_for_record().await.clone();
            };
            match expiring.wait(&self.slot.subscription).await {
                Ok(record) => record,
                Err(_) => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            record = decision => record,
            record = watch_if_overdue(self.slot.network().client(), view) => record,
        }
    }
}

/// Makes a stale read if the slot is a cell and this node an observer, which does not have the
/// value of a cell that it has just opened. That needs neither a lease nor a quorum.
pub(super) async fn read_cell_on_observer(
    slot: &OwnedSlot,
) -> Result<Option<Arc<Record>>, RequestError> {
    let view = slot.subscription.view();
    if !view.key.group.is_cell() || slot.network().client().is_voter() {
        return Ok(None);
    }

    let stale = AsOf::AtLeast(view.cached_version());
    slot.as_slot().read_decision(stale).await
}

/// Returns the slot's decision in place of `error`, if this node has it or can read it.
pub(super) async fn read_after_error(
    slot: &OwnedSlot,
    error: OnceError,
) -> Result<Arc<Record>, OnceError> {
    // A shutdown, a read-only ticket and a full cluster refuse the lease, but still permit a read.
    let is_denied = matches!(error, OnceError::Denied(_));
    if is_denied || matches!(error, OnceError::NetworkDown | OnceError::DiskFull) {
        // Boxed, because every reservation's future would otherwise have room for this rare read.
        match slot
            .as_slot()
            .read_checked(AsOf::Now, Intent::Read)
            .boxed()
            .await
        {
            Ok(Some(record)) => return Ok(slot.observe(&record)),
            // A ticket is denied only if the slot is known to be empty.
            Err(unconfirmed) if is_denied => return slot.decision_or(unconfirmed),
            Ok(None) | Err(_) => {}
        }
    }

    slot.decision_or(error)
}
