//! `get_or_init_exclusive` for a cell or one slot of a map: one initializer at a time in the
//! cluster.
//!
//! One caller per node competes for a lease that is named after the slot. The holder confirms with
//! a quorum that the slot is empty, and runs its initializer. The lease is released only after the
//! value is committed, so the next holder finds it. The slot's guarantees do not depend on the
//! lease: if it expires early, a second initializer runs, but still only one value wins.
//!
//! A graceful shutdown does not end this lease, because the end could overtake the value. The
//! initializer gets the same second as a task's action; one more is left to commit its value, or to
//! drop it and release the lease. If even that fails, the lease expires.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{MutexGuard, oneshot};

use super::error::{BoxError, ExclusiveError};
use super::expiring::{ExpiringSlots, NEEDS_UPGRADE};
use super::slot::{self, SlotWriter};
use crate::engine::client::RequestError;
use crate::engine::state_machine::{Op, Record, WatchKey};
use crate::executor::sleep;
use crate::lease::{Lease, LeaseError, Leases};
use crate::node::Network;
use crate::subscription::Subscription;

/// The namespace of the leases. All releases must agree on it, and on [`lease_name`].
const NAMESPACE: &str = "raft-once.init";

const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// How often a waiting caller checks whether the voters still admit its node.
const REFUSAL_POLL_INTERVAL: Duration = Duration::from_secs(1);

fn lease_name(key: &WatchKey) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(key.group.as_bytes()).update(&key.slot);
    hasher.finalize().to_hex()[..32].into()
}

/// Returns the slot's decision, running `init` and committing its result if there is none.
///
/// `writer` must subscribe to the slot itself rather than to its map.
pub(crate) async fn get_or_init<T, E, F, Fut>(
    writer: SlotWriter<'_>,
    init: F,
) -> Result<Arc<Record>, ExclusiveError<T>>
where
    T: Serialize + DeserializeOwned,
    E: Into<BoxError>,
    F: FnOnce() -> Fut,
    Fut: Future<Output = Result<T, E>>,
{
    let subscription = writer.subscription;
    let view = subscription.view();
    view.load().await;
    if let Some(record) = view.record() {
        return Ok(record.clone());
    }
    let decision_or = |error| view.record().cloned().ok_or(error);
    let (_guards, lease) = tokio::select! {
        biased;
        record = writer.wait_for_decision() => return Ok(record),
        result = acquire_exclusive(&writer) => match result {
            Ok(ControlFlow::Continue(acquired)) => acquired,
            Ok(ControlFlow::Break(record)) => return Ok(record),
            Err(error) => return decision_or(error),
        },
        reason = wait_for_refusal(subscription.network()) => {
            return Err(ExclusiveError::Refused(reason));
        }
    };
    let network = subscription.network();
    // Taken before the check: a shutdown cancels first, then counts the tokens.
    let handover = network.delay_stop();
    if network.draining().is_cancelled() {
        return decision_or(ExclusiveError::NetworkDown);
    }
    let result = tokio::select! {
        biased;
        () = lease.lost() => return decision_or(if subscription.is_down() {
            ExclusiveError::NetworkDown
        } else {
            ExclusiveError::Interrupted
        }),
        result = async { init().await } => Some(result),
        () = network.drain_timed_out().cancelled() => None,
    };
    let value = match result {
        Some(Ok(value)) => value,
        Some(Err(error)) => return decision_or(ExclusiveError::Init(error.into())),
        None => {
            // The initializer has been dropped, so a waiter need not wait for the TTL.
            let _ = lease.release().await;
            return decision_or(ExclusiveError::NetworkDown);
        }
    };
    let op = match writer.new_proposal(&value) {
        Ok(proposal) => Op::Set {
            slot: writer.slot.clone(),
            proposal,
            name: writer.cell_name(),
        },
        Err(error) => return Err(ExclusiveError::Encoding(value, error)),
    };
    // The initializer has had its effects, so a cancellation must no longer lose the value.
    let (tx, rx) = oneshot::channel();
    let owned_subscription = subscription.clone();
    let expiring = writer.expiring().cloned();
    network.spawn_graceful(async move {
        let _ = tx.send(commit(&owned_subscription, expiring.as_ref(), op).await);
        drop((lease, handover));
    });
    match rx.await {
        Ok(Ok(record)) => {
            writer.after_decision(Some(&record), record.version);
            Ok(record)
        }
        Ok(Err(error)) => decision_or(error.into()),
        Err(_) => decision_or(ExclusiveError::NetworkDown),
    }
}

/// The locks that make one caller the initializer: two on this node, and the lease.
type Exclusive<'a> = ([MutexGuard<'a, ()>; 2], Lease);

/// Waits until this caller alone may initialize the slot, or breaks with the slot's decision.
async fn acquire_exclusive<'a, T>(
    writer: &SlotWriter<'a>,
) -> Result<ControlFlow<Arc<Record>, Exclusive<'a>>, ExclusiveError<T>> {
    let subscription = writer.subscription;
    // Before waiting for the lock, so that callers are refused concurrently.
    if let Some(expiring) = writer.expiring() {
        check_supported(subscription, expiring).await?;
    }
    let network = subscription.network();
    let contending = subscription
        .unless_down(subscription.view().contending.lock())
        .await?;
    let leases = Leases::new(network, NAMESPACE).outlasting_drain();
    let name = lease_name(&subscription.view().key);
    loop {
        // `ready` logs what the node is waiting for.
        if !network.ready().await {
            return Err(ExclusiveError::NetworkDown);
        }
        let lease = match leases.acquire(&*name).await {
            Ok(lease) => lease,
            Err(LeaseError::Full) => return Err(ExclusiveError::Full),
            Err(LeaseError::Denied(denied)) => return Err(ExclusiveError::Denied(denied)),
            Err(LeaseError::NetworkDown) => return Err(ExclusiveError::NetworkDown),
            Err(other) => return Err(ExclusiveError::Refused(other.to_string())),
        };
        // Locked after the lease, so that plain `get_or_init` never waits for another node's lease.
        let initializing = subscription
            .unless_down(subscription.view().initializing.lock())
            .await?;
        match writer.read_decision().await {
            Ok(Some(record)) => return Ok(ControlFlow::Break(record)),
            Ok(None) if lease.is_held() => {
                return Ok(ControlFlow::Continue(([initializing, contending], lease)));
            }
            Ok(None) | Err(RequestError::Offline) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Fails if the cluster could not store the initializer's value. Waits through an outage.
async fn check_supported<T>(
    subscription: &Subscription,
    expiring: &ExpiringSlots,
) -> Result<(), ExclusiveError<T>> {
    loop {
        match expiring.is_supported(subscription.deadline()).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(ExclusiveError::Refused(NEEDS_UPGRADE.into())),
            Err(RequestError::Offline) => sleep(RETRY_BACKOFF).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Why a value was not committed.
enum CommitError {
    Request(RequestError),
    Refused(String),
}

impl<T> From<CommitError> for ExclusiveError<T> {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Request(error) => error.into(),
            CommitError::Refused(reason) => Self::Refused(reason),
        }
    }
}

/// Proposes `op` until the slot is decided. This continues after the lease has expired, because the
/// value may still win.
async fn commit(
    subscription: &Subscription,
    expiring: Option<&ExpiringSlots>,
    op: Op,
) -> Result<Arc<Record>, CommitError> {
    let retry = async {
        loop {
            let result = slot::commit(subscription, expiring, op.clone()).await;
            let cached = subscription.view().record().cloned();
            match (cached, result.map(|reply| reply.record)) {
                (Some(record), _) | (None, Ok(Some(record))) => return Ok(record),
                (None, Ok(None) | Err(RequestError::Offline)) => sleep(RETRY_BACKOFF).await,
                (None, Err(error)) => return Err(CommitError::Request(error)),
            }
        }
    };
    tokio::select! {
        biased;
        result = retry => result,
        reason = wait_for_refusal(subscription.network()) => Err(CommitError::Refused(reason)),
    }
}

/// Waits until a quorum of voters rejects this node permanently, and returns the reason.
async fn wait_for_refusal(network: &Network) -> String {
    loop {
        sleep(REFUSAL_POLL_INTERVAL).await;
        if let Some(reason) = network.wait_for_admission().await {
            // `reason` assumes a ticket, whereas the status also covers a wrong secret.
            let has_secret = network.client().has_secret();
            return if has_secret {
                network.status().reason()
            } else {
                reason
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::GroupId;

    #[test]
    fn lease_name_is_pinned() {
        let key = WatchKey::new(GroupId::from_bytes([7; 32]), b"key".into());
        assert_eq!(
            (NAMESPACE, &*lease_name(&key)),
            ("raft-once.init", "da8afd4f63a5cb45a226d32592768c1a")
        );
    }
}
