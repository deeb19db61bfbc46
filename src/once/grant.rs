//! What the holder of a reservation owns, and the commit that ends it.
//!
//! Invariant: the lease is released only after the value is committed, so the next holder finds it.

use std::sync::Arc;

use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Instrument;

use super::commit::or_decision;
use super::propose;
use super::slot::{OwnedSlot, Slot};
use crate::backoff::Backoff;
use crate::engine::client::Continuation;
use crate::engine::state_machine::{Proposal, Record};
use crate::error::OnceError;
use crate::lease::Lease;
use crate::lease::pool::{LeasePool, RELEASE_DELAY};

/// The locks that make one caller the holder of a slot: the lease, and one on this node.
pub(super) struct Locks {
    pub(super) lease: Lease,
    pub(super) initializing: OwnedMutexGuard<()>,
}

pub(crate) struct Grant {
    // Field order matters: the lease's release must have begun before a shutdown may proceed.
    pub(super) locks: Locks,
    /// Makes a shutdown wait until the holder commits.
    pub(super) work: Option<TaskTrackerToken>,
    pub(super) pool: LeasePool,
    pub(super) slot: OwnedSlot,
    /// Gives the commit the priority of the call that has reserved the slot.
    pub(super) call: Continuation,
}

impl Grant {
    /// Starts to commit `proposal`, and returns a future of the slot's decision. The holder's work
    /// has had its effects, so dropping the future does not stop the commit.
    pub(super) fn commit(
        mut self,
        proposal: Proposal,
    ) -> impl Future<Output = Result<Arc<Record>, OnceError>> + Send + use<> {
        let (tx, rx) = oneshot::channel();
        let subscription = self.slot.subscription.clone();
        let network = subscription.network();

        // The cleanup is tracked before this guard is dropped, so a shutdown sees one of the two.
        let _work = self.work.take();
        network.spawn_cleanup(self.commit_and_release(proposal, tx).in_current_span());

        async move {
            let committed = rx.await.unwrap_or(Err(OnceError::NetworkDown));
            or_decision(subscription.view(), committed)
        }
    }

    async fn commit_and_release(
        self,
        proposal: Proposal,
        tx: oneshot::Sender<Result<Arc<Record>, OnceError>>,
    ) {
        let committed = self.call.run(commit(&self.slot.as_slot(), proposal)).await;
        if let Ok(record) = &committed {
            self.slot.observe(record);
        }

        // The pool frees leases in batches, up to `RELEASE_DELAY` later. That is harmless while the
        // slot has a value, because no caller then needs the lease. An entry with a shorter TTL
        // would be vacant but still locked, so its lease is released immediately.
        let expiring = self.slot.kind.expiring();
        let value_outlasts_lease = expiring.is_none_or(|slots| slots.ttl() >= RELEASE_DELAY);
        let Locks {
            lease,
            initializing,
        } = self.locks;
        if committed.is_ok() && value_outlasts_lease {
            self.pool.finish(lease);
        } else {
            drop(lease);
        }
        drop(initializing);

        let _ = tx.send(committed);
    }
}

/// Proposes until the slot is decided. This continues after the lease has expired, because the
/// value may still win.
async fn commit(slot: &Slot<'_>, proposal: Proposal) -> Result<Arc<Record>, OnceError> {
    let network = slot.subscription.network();

    let retry = async {
        let mut backoff = Backoff::AFTER_TIMEOUT;
        loop {
            match propose::decide(slot, &proposal).await {
                // The leader has forgotten a reservation that expired long ago.
                Err(OnceError::DiskFull) => network.back_off(&mut backoff).await,
                Err(error) if error.is_retryable() => network.back_off(&mut backoff).await,
                decided => return decided,
            }
        }
    };

    tokio::select! {
        biased;
        result = retry => result,
        refusal = network.state_cell().wait_for_refusal() => Err(refusal.into()),
    }
}
