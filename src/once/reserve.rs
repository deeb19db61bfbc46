//! Reserving a cell or one slot of a map: one holder at a time in the cluster.
//!
//! The callers of one node form a line, so that they send one acquisition between them. The first
//! takes two steps (`lock_as_first`):
//!
//! 1. **Lease.** It acquires a lease that is named after the slot, which excludes the other nodes.
//!    It then locks the view's `initializing` mutex, which excludes this node's other callers even
//!    after the lease is lost.
//! 2. **Read.** It reads the slot (`read_under`), because the previous holder may have committed a
//!    value. Only if the slot is still empty does it get a [`Grant`].
//!
//! Every other look at the slot is one of the [`shortcuts`], by which a caller leaves early with
//! the slot's value. A holder does not subscribe to the slot, so a reservation costs the voters
//! nothing but its lease.
//!
//! The slot's guarantees do not depend on the lease: if it expires early, a second caller is
//! granted the slot, but still only one value wins. Every lock is a guard, so a call that is
//! canceled at any point leaves nothing held.

use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::{Mutex, oneshot};
use tracing::Instrument;

use super::expiring::ExpiringSlots;
use super::grant::{Grant, Locks};
use super::shortcuts::{self, DecidedOr, SlotWatch};
use super::slot::{OwnedSlot, Slot};
use super::type_check::Intent;
use crate::engine::client::{Call, watch_if_overdue};
use crate::engine::node_state::{MaybeOffline, RequestError};
use crate::engine::protocol::{AsOf, reservation_name};
use crate::engine::state_machine::Record;
use crate::error::OnceError;
use crate::executor::timeout;
use crate::lease::Lease;
use crate::lease::contention::LineFor;
use crate::lease::pool::{LeasePool, Target};
use crate::node::Network;
use crate::node::drain::{Activity, Origin};

/// Waits until the slot is decided or this caller holds it, also through outages. A shutdown waits
/// for the holder as this `activity`.
pub(crate) async fn reserve(
    slot: Slot<'_>,
    activity: Activity,
) -> Result<DecidedOr<Box<Grant>>, OnceError> {
    let span = slot.span();
    let call = async {
        let undecided = match shortcuts::read_stale(slot).await {
            Break(record) => return Ok(Break(record)),
            Continue(undecided) => undecided,
        };

        let pool = LeasePool::of(undecided.network());
        let watch = SlotWatch::new(&undecided);
        let locked = tokio::select! {
            biased;
            record = watch.wait_for_decision() => Ok(Break(record)),
            locked = lock(&undecided, &pool, &watch) => locked,
        };

        grant(undecided, pool, locked, activity).await
    };
    Call::waiting(call.instrument(span)).await
}

/// Returns `None` if another caller holds the slot. Ends within the write timeout.
pub(crate) async fn try_reserve(
    slot: Slot<'_>,
) -> Result<Option<DecidedOr<Box<Grant>>>, OnceError> {
    let network = slot.subscription.network();
    let span = slot.span();

    let call = async {
        let undecided = match shortcuts::read_stale(slot).await {
            Break(record) => return Ok(Some(Break(record))),
            Continue(undecided) => undecided,
        };

        let pool = LeasePool::of(network);
        let found = watch_if_overdue(network.client(), undecided.subscription.view());
        let locked = tokio::select! {
            biased;
            locked = try_lock(&undecided, &pool) => locked.transpose(),
            record = found => Some(Ok(Break(record))),
            refusal = network.state_cell().wait_for_refusal() => Some(Err(refusal.into())),
        };
        let Some(locked) = locked else {
            return Ok(None);
        };

        let granted = grant(undecided, pool, locked, Activity::Reservation);
        granted.await.map(Some)
    };

    let result = timeout(
        network.write_timeout(),
        Call::bounded(call.instrument(span)),
    )
    .await;
    result.unwrap_or_else(|_| Err(network.client().timeout_error().into()))
}

/// Turns the locks into a grant, unless the node is shutting down.
async fn grant(
    slot: OwnedSlot,
    pool: LeasePool,
    locked: Result<DecidedOr<Locks>, OnceError>,
    activity: Activity,
) -> Result<DecidedOr<Box<Grant>>, OnceError> {
    let locks = match locked {
        Ok(Continue(locks)) => locks,
        Ok(Break(record)) => return Ok(Break(slot.observe(&record))),
        Err(error) => return shortcuts::read_after_error(&slot, error).await.map(Break),
    };

    let Some(work) = slot.network().drain().accept(activity, Origin::current()) else {
        return slot.decision_or(OnceError::NetworkDown).map(Break);
    };
    if activity == Activity::Reservation {
        locks.lease.protect();
    }

    Ok(Continue(Box::new(Grant {
        locks,
        work: Some(work),
        pool,
        slot,
        call: Call::continuation(),
    })))
}

fn target(slot: &OwnedSlot) -> Target {
    let key = &slot.subscription.view().key;
    Target {
        lease_name: reservation_name(key),
        group: key.group,
        store_id: slot.as_slot().store_id().into(),
    }
}

/// Waits until this caller alone holds the slot, or breaks with the slot's decision.
async fn lock(
    slot: &OwnedSlot,
    pool: &LeasePool,
    watch: &SlotWatch<'_>,
) -> Result<DecidedOr<Locks>, OnceError> {
    let target = target(slot);
    let wanted = LineFor::Lease(&target.lease_name);
    let contention = pool.contention();
    let has_quorum = slot.network().state_cell().get().has_quorum();
    if !has_quorum || contention.has_line(wanted) {
        watch.subscribe();
        Call::restart();
    }

    let line = pin!(contention.in_line(wanted, lock_as_first(slot, pool, &target, watch)));
    slot.subscription.unless_refused(line).await?
}

/// Works like [`lock`] for the caller that is first in this node's line.
async fn lock_as_first(
    slot: &OwnedSlot,
    pool: &LeasePool,
    target: &Target,
    watch: &SlotWatch<'_>,
) -> Result<DecidedOr<Locks>, OnceError> {
    let network = slot.network();
    let view = slot.subscription.view();

    // Send nothing while another caller of this node is at work on the slot.
    if view.initializing.try_lock().is_err() {
        watch.subscribe();
        Call::restart();
        wait_until_unlocked(network, &view.initializing).await;
    }

    // An online view would have the value. If this read fails, the next step reports the error.
    let recent_cells = &network.client().recent_cells;
    if !view.is_online()
        && !network.client().is_busy_with_new_cells()
        && let Ok(Some(record)) = shortcuts::read_cell_on_observer(slot).await
    {
        recent_cells.record_decided();
        return Ok(Break(record));
    }

    loop {
        network.state_cell().wait_for_quorum().await?;
        let lease = pool.acquire(target, || watch.subscribe()).await?;
        let initializing = view.initializing.clone().lock_owned().await;

        let read = read_under(&lease, slot).await;
        match &read {
            Ok(Some(_)) if view.key.group.is_cell() => recent_cells.record_decided(),
            Ok(None) if view.key.group.is_cell() => recent_cells.record_empty(),
            _ => {}
        }

        match read {
            Ok(Some(record)) => return Ok(Break(record)),
            Ok(None) => {
                return Ok(Continue(Locks {
                    lease,
                    initializing,
                }));
            }
            Err(error) if error.is_offline() => Call::restart(),
            Err(error) => return Err(error),
        }
    }
}

/// Waits for `mutex` without taking it.
///
/// The node queues in place of the caller. tokio hands a mutex to its first waiter, so a caller
/// that is no longer polled would keep it from every other initializer.
async fn wait_until_unlocked(network: &Network, mutex: &Arc<Mutex<()>>) {
    let (mut unlocked_tx, unlocked) = oneshot::channel::<()>();
    let mutex = mutex.clone();
    network.spawn(async move {
        tokio::select! {
            biased;
            () = unlocked_tx.closed() => {}
            _guard = mutex.lock() => {}
        }
    });

    // The task drops the sender when it ends.
    let _ = unlocked.await;
}

/// Takes the locks if they are free. Returns `None` if one is not and the slot is empty.
async fn try_lock(
    slot: &OwnedSlot,
    pool: &LeasePool,
) -> Result<Option<DecidedOr<Locks>>, OnceError> {
    if let Some(record) = shortcuts::read_cell_on_observer(slot).await? {
        return Ok(Some(Break(record)));
    }

    // Send nothing during an outage, so that the call leaves no acquisition to be released.
    slot.network().state_cell().wait_for_quorum().await?;

    // The attempt yields nothing if another caller of this node is in line, or if a lock is taken.
    let target = target(slot);
    let contend = try_lock_as_first(slot, pool, &target);
    let contention = pool.contention();
    let attempt = contention.if_first(&target.lease_name, contend);
    if let Some(locks) = attempt.await.transpose()?.flatten() {
        return Ok(Some(match read_under(&locks.lease, slot).await? {
            Some(record) => Break(record),
            None => Continue(locks),
        }));
    }

    // A lease outlasts its holder's commit, which this node may not have applied yet.
    Ok(slot.as_slot().read_decision(AsOf::Now).await?.map(Break))
}

/// Takes the locks, if both are free, for the caller that is first in this node's line.
async fn try_lock_as_first(
    slot: &OwnedSlot,
    pool: &LeasePool,
    target: &Target,
) -> Result<Option<Locks>, OnceError> {
    let mutex = &slot.subscription.view().initializing;
    if mutex.try_lock().is_err() {
        return Ok(None);
    }

    let Some(lease) = pool.try_acquire(target).await? else {
        return Ok(None);
    };

    let Ok(initializing) = Arc::clone(mutex).try_lock_owned() else {
        return Ok(None);
    };
    Ok(Some(Locks {
        lease,
        initializing,
    }))
}

/// Reads the slot for the new holder of its lease. Fails with `Offline` if the slot is empty and
/// the lease has expired meanwhile.
///
/// This needs no quorum, because the fencing token is the log position of the acquisition. Every
/// value that the call must find precedes it: one that was committed before the call began, and the
/// previous holder's, who commits before releasing. Any voter that has applied the token will do.
///
/// A holder on this node whose lease was lost may have committed after the token, while this caller
/// waited for `initializing`. An ordinary slot has that value in its view. An expiring map caches
/// no values, so the read must also reflect the latest version of the map that this node has seen.
async fn read_under(lease: &Lease, slot: &OwnedSlot) -> Result<Option<Arc<Record>>, OnceError> {
    let version = slot.kind.expiring().map(ExpiringSlots::version);
    let as_of = AsOf::AtLeast(lease.token().max(version.unwrap_or_default()));
    match slot.as_slot().read_checked(as_of, Intent::Write).await? {
        None if !lease.is_held() => Err(RequestError::NO_RESPONSE.into()),
        record => Ok(record),
    }
}
