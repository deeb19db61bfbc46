//! `get_or_init_exclusive` for a cell or one slot of a map: one initializer at a time in the
//! cluster.
//!
//! One caller per node competes for a lease that is named after the slot. The holder confirms that
//! the slot is empty, and runs its initializer. The lease is released only after the value is
//! committed, so the next holder finds it. The slot's guarantees do not depend on the lease: if it
//! expires early, a second initializer runs, but still only one value wins.
//!
//! A graceful shutdown does not end this lease, because the end could overtake the value. The
//! initializer gets the same second as a task's action; one more is left to commit its value, or to
//! drop it and release the lease. If even that fails, the lease expires.

use std::ops::ControlFlow;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{MutexGuard, oneshot};

use super::error::{BoxError, ExclusiveError};
use super::expiring::{ExpiringSlots, NEEDS_UPGRADE};
use super::slot::{self, SlotWriter};
use crate::engine::client::{Backoff, Priority, RequestError};
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::{Op, Record, WatchKey};
use crate::lease::pool::{LeasePool, RELEASE_DELAY};
use crate::lease::{Lease, LeaseError};
use crate::subscription::Subscription;

/// The namespace of the leases. All releases must agree on it, and on [`lease_name`].
const NAMESPACE: &str = "raft-once.init";

fn lease_name(key: &WatchKey) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(key.group.as_bytes()).update(&key.slot);
    hasher.finalize().to_hex()[..32].into()
}

/// Returns the slot's decision, running `init` and committing its result if there is none.
///
/// `writer` must subscribe to the slot itself rather than to its map. `priority` is that of the
/// first request.
pub(crate) async fn get_or_init<T, E, F, Fut>(
    writer: SlotWriter<'_>,
    priority: Priority,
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
    let network = subscription.network();
    let pool = LeasePool::of(network, NAMESPACE);
    // Most calls never wait for another, so this subscribes to the slot only once the call does.
    let decision = async {
        view.wait_for_any_version().await;
        writer.wait_for_decision().await
    };
    let (_guards, lease) = tokio::select! {
        biased;
        record = decision => return Ok(record),
        result = acquire_exclusive(&writer, &pool, priority) => match result {
            Ok(ControlFlow::Continue(acquired)) => acquired,
            Ok(ControlFlow::Break(record)) => return Ok(record),
            Err(error) => return decision_or(error),
        },
        reason = network.wait_for_refusal() => return Err(ExclusiveError::Refused(reason)),
    };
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
        result = Priority::Begun.scope(async { init().await }) => Some(result),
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
        let committing = commit(&owned_subscription, expiring.as_ref(), op);
        let committed = Priority::Begun.scope(committing).await;
        // An entry that expires sooner would be blocked by its own lease.
        let outlasts_lease = expiring.is_none_or(|slots| slots.ttl() >= RELEASE_DELAY);
        if committed.is_ok() && outlasts_lease {
            pool.finish(lease);
        } else {
            drop(lease);
        }
        let _ = tx.send(committed);
        drop(handover);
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
    pool: &LeasePool,
    mut priority: Priority,
) -> Result<ControlFlow<Arc<Record>, Exclusive<'a>>, ExclusiveError<T>> {
    let subscription = writer.subscription;
    // Before waiting for the lock, so that callers are refused concurrently.
    if let Some(expiring) = writer.expiring() {
        check_supported(subscription, expiring).await?;
    }
    let (network, view) = (subscription.network(), subscription.view());
    let on_wait = || view.mark_awaited();
    let contending = view.contending.try_lock().ok();
    if contending.is_none() || !network.can_write() {
        on_wait();
        priority = Priority::of_waiting_call();
    }
    let contending = match contending {
        Some(guard) => guard,
        None => subscription.unless_down(view.contending.lock()).await?,
    };
    let name = lease_name(&view.key);
    loop {
        // `ready` logs what the node is waiting for.
        if !network.ready().await {
            return Err(ExclusiveError::NetworkDown);
        }
        let lease = match pool.acquire(&name, priority, on_wait).await {
            Ok(lease) => lease,
            Err(LeaseError::Full) => return Err(ExclusiveError::Full),
            Err(LeaseError::Denied(denied)) => return Err(ExclusiveError::Denied(denied)),
            Err(LeaseError::NetworkDown) => return Err(ExclusiveError::NetworkDown),
            Err(other) => return Err(ExclusiveError::Refused(other.to_string())),
        };
        // Locked after the lease, so that plain `get_or_init` never waits for another node's lease.
        let initializing = subscription.unless_down(view.initializing.lock()).await?;
        // This needs no quorum. The lease was acquired after this call began and after the previous
        // holder's value was committed, so every value that the call must find precedes its token.
        // The map's version covers a `get_or_init` that has held the lock meanwhile.
        let version = writer.expiring().map(ExpiringSlots::version);
        let as_of = AsOf::AtLeast(lease.token().max(version.unwrap_or_default()));
        match Priority::Begun.scope(writer.read_decision(as_of)).await {
            Ok(Some(record)) => return Ok(ControlFlow::Break(record)),
            Ok(None) if lease.is_held() => {
                return Ok(ControlFlow::Continue(([initializing, contending], lease)));
            }
            Ok(None) | Err(RequestError::Offline) => priority = Priority::of_waiting_call(),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Fails if the cluster could not store the initializer's value. Waits through an outage.
async fn check_supported<T>(
    subscription: &Subscription,
    expiring: &ExpiringSlots,
) -> Result<(), ExclusiveError<T>> {
    let mut backoff = Backoff::AFTER_TIMEOUT;
    loop {
        match expiring.is_supported(subscription.deadline()).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(ExclusiveError::Refused(NEEDS_UPGRADE.into())),
            Err(RequestError::Offline) => subscription.network().back_off(&mut backoff).await,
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
    let network = subscription.network();
    let retry = async {
        let mut backoff = Backoff::AFTER_TIMEOUT;
        loop {
            let result = slot::commit(subscription, expiring, op.clone()).await;
            let cached = subscription.view().record().cloned();
            match (cached, result.map(|reply| reply.record)) {
                (Some(record), _) | (None, Ok(Some(record))) => return Ok(record),
                (None, Ok(None) | Err(RequestError::Offline)) => {
                    network.back_off(&mut backoff).await;
                }
                (None, Err(error)) => return Err(CommitError::Request(error)),
            }
        }
    };
    tokio::select! {
        biased;
        result = retry => result,
        reason = network.wait_for_refusal() => Err(CommitError::Refused(reason)),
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
