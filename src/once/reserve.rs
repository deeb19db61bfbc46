//! Reserving a cell or one slot of a map: one holder at a time in the cluster.
//!
//! The callers of one node that find no value form a line, so that they send one acquisition
//! between them. The first reads a cell that an observer has just opened, because a decided cell
//! needs no lease. It then takes two locks, always in this order:
//!
//! 1. A lease that is named after the slot, which excludes the other nodes.
//! 2. The view's `initializing` mutex, which excludes this node's other callers even after the
//!    lease is lost.
//!
//! With both, it reads the slot again (`read_under`), because the previous holder may have
//! committed a value and released the lease since the first read. Only if the slot is still empty
//! does it get a [`Grant`]. A waiting caller also subscribes to the slot, and returns as soon as
//! that is decided. A holder does not, so a reservation costs the voters nothing but its lease.
//!
//! The slot's guarantees do not depend on the lease: if it expires early, a second caller is
//! granted the slot, but still only one value wins. Every lock is a guard, so a call that is
//! canceled at any point leaves nothing held.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use tokio::sync::{Mutex, oneshot};
use tracing::Instrument;

use super::expiring::ExpiringSlots;
use super::grant::{Grant, Locks};
use super::map_types::Intent;
use super::slot::{OwnedSlot, Slot};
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
use crate::subscription::Subscription;

/// The slot's decision, or what a call has obtained while there is none.
pub(crate) type DecidedOr<T> = ControlFlow<Arc<Record>, T>;

/// Waits until the slot is decided or this caller holds it, also through outages. A shutdown waits
/// for the holder as this `activity`.
pub(crate) async fn reserve(
    slot: Slot<'_>,
    activity: Activity,
) -> Result<DecidedOr<Box<Grant>>, OnceError> {
    let span = slot.span();
    let call = async {
        let slot = match read_stale(slot).await {
            Break(record) => return Ok(Break(record)),
            Continue(undecided) => undecided,
        };
        let network = slot.subscription.network();
        let view = slot.subscription.view();
        let pool = LeasePool::of(network);

        // Most calls never wait for another caller, so the slot is subscribed to only when this
        // call begins to wait.
        let subscription = OnceLock::new();
        let on_wait = || {
            subscription.get_or_init(|| Subscription::new(network, view.key.clone()));
            view.mark_awaited();
        };
        let decision = async {
            view.wait_for_any_version().await;
            on_wait();
            slot.as_slot().wait_for_decision().await
        };

        let locked = tokio::select! {
            biased;
            record = decision => Ok(Break(record)),
            locked = lock(&slot, &pool, &on_wait) => locked,
            refusal = network.state_cell().wait_for_refusal() => Err(refusal.into()),
            record = watch_if_overdue(network.client(), view) => Ok(Break(record)),
        };

        let locked = read_if_turned_away(&slot, locked).await;
        grant(slot, pool, locked, activity)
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
        let slot = match read_stale(slot).await {
            Break(record) => return Ok(Some(Break(record))),
            Continue(undecided) => undecided,
        };

        let pool = LeasePool::of(network);
        let found = watch_if_overdue(network.client(), slot.subscription.view());
        let locked = tokio::select! {
            biased;
            locked = try_lock(&slot, &pool) => locked.transpose(),
            record = found => Some(Ok(Break(record))),
            refusal = network.state_cell().wait_for_refusal() => Some(Err(refusal.into())),
        };
        let Some(locked) = locked else {
            return Ok(None);
        };

        let locked = read_if_turned_away(&slot, locked).await;
        grant(slot, pool, locked, Activity::Reservation).map(Some)
    };

    let result = timeout(
        network.write_timeout(),
        Call::bounded(call.instrument(span)),
    )
    .await;
    result.unwrap_or_else(|_| Err(network.client().timeout_error().into()))
}

/// Reads the slot without a quorum, and opens its view if it is undecided.
async fn read_stale(slot: Slot<'_>) -> DecidedOr<OwnedSlot> {
    // If this read fails, the next step reports the error.
    if let Some(map) = slot.kind.map()
        && let Ok(Some(record)) = map.read(slot.key.clone(), map.monotonic()).await
    {
        return Break(record);
    }

    let slot = OwnedSlot::open(slot);
    slot.subscription.view().load().await;
    match slot.cached_decision() {
        Some(record) => Break(record),
        None => Continue(slot),
    }
}

/// Reads the slot if a shutdown, a read-only ticket or a full cluster has refused its lease. A
/// decided slot needs no lease, but this node may not have its value yet.
async fn read_if_turned_away(
    slot: &OwnedSlot,
    locked: Result<DecidedOr<Locks>, OnceError>,
) -> Result<DecidedOr<Locks>, OnceError> {
    if !matches!(
        locked,
        Err(OnceError::NetworkDown | OnceError::Denied(_) | OnceError::DiskFull)
    ) {
        return locked;
    }

    // Boxed, because every reservation's future would otherwise have room for this rare read.
    match slot
        .as_slot()
        .read_checked(AsOf::Now, Intent::Read)
        .boxed()
        .await
    {
        Ok(Some(record)) => Ok(Break(record)),
        // A ticket is denied only if the slot is known to be empty.
        Err(error) if matches!(locked, Err(OnceError::Denied(_))) => Err(error),
        Ok(None) | Err(_) => locked,
    }
}

/// Turns the locks into a grant unless the node is shutting down. A decision that has arrived
/// meanwhile replaces any error.
fn grant(
    slot: OwnedSlot,
    pool: LeasePool,
    locked: Result<DecidedOr<Locks>, OnceError>,
    activity: Activity,
) -> Result<DecidedOr<Box<Grant>>, OnceError> {
    let error = match locked {
        Ok(Break(record)) => return Ok(Break(slot.observe(&record))),
        Ok(Continue(locks)) => {
            let drain = slot.subscription.network().drain();
            if let Some(work) = drain.accept(activity, Origin::current()) {
                if activity == Activity::Reservation {
                    locks.lease.protect();
                }
                return Ok(Continue(Box::new(Grant {
                    locks,
                    work: Some(work),
                    pool,
                    slot,
                })));
            }
            OnceError::NetworkDown
        }
        Err(error) => error,
    };

    slot.decision_or(error).map(Break)
}

fn target(slot: &OwnedSlot) -> Target {
    let key = &slot.subscription.view().key;
    Target {
        lease_name: reservation_name(key),
        group: key.group,
        store_id: slot.as_slot().store_id().into(),
    }
}

/// Waits until this caller alone holds the slot, or breaks with the slot's decision. Calls
/// `on_wait` before it waits for another caller or a quorum.
async fn lock(
    slot: &OwnedSlot,
    pool: &LeasePool,
    on_wait: &impl Fn(),
) -> Result<DecidedOr<Locks>, OnceError> {
    let target = target(slot);
    let wanted = LineFor::Lease(&target.lease_name);
    let has_quorum = slot.subscription.network().state_cell().get().has_quorum();
    let contention = pool.contention();
    if !has_quorum || contention.has_line(wanted) {
        on_wait();
        Call::restart();
    }

    let contend = lock_as_first(slot, pool, &target, on_wait);
    let line = contention.in_line(wanted, contend);
    slot.subscription.unless_down(line).await?
}

/// Works like [`lock`] for the caller that is first in this node's line.
async fn lock_as_first(
    slot: &OwnedSlot,
    pool: &LeasePool,
    target: &Target,
    on_wait: &impl Fn(),
) -> Result<DecidedOr<Locks>, OnceError> {
    let network = slot.subscription.network();
    let view = slot.subscription.view();

    // Send nothing while another caller of this node is at work on the slot.
    if view.initializing.try_lock().is_err() {
        on_wait();
        Call::restart();
        wait_until_unlocked(network, &view.initializing).await;
    }

    // An online view would have the value. If this read fails, the next step reports the error.
    let recent_cells = &network.client().recent_cells;
    if !view.is_online()
        && !network.client().is_busy_with_new_cells()
        && let Ok(Some(record)) = read_cell_on_observer(slot).await
    {
        recent_cells.record_decided();
        return Ok(Break(record));
    }

    loop {
        network.state_cell().wait_for_quorum().await?;
        let lease = pool.acquire(target, on_wait).await?;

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

/// Makes a stale read if the slot is a cell and this node an observer, which does not have the
/// value of a cell that it has just opened. That needs neither a lease nor a quorum.
async fn read_cell_on_observer(slot: &OwnedSlot) -> Result<Option<Arc<Record>>, RequestError> {
    let view = slot.subscription.view();
    if !view.key.group.is_cell() || slot.subscription.network().client().is_voter() {
        return Ok(None);
    }

    let stale = AsOf::AtLeast(view.cached_version());
    slot.as_slot().read_decision(stale).await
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
    let network = slot.subscription.network();

    if let Some(record) = read_cell_on_observer(slot).await? {
        return Ok(Some(Break(record)));
    }

    // Send nothing during an outage, so that the call leaves no acquisition to be released.
    network.state_cell().wait_for_quorum().await?;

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
