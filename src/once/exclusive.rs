//! `get_or_init_exclusive` for a cell or one slot of a map: one initializer at a time in the cluster.
//!
//! One caller per node competes for a lease that is named after the slot. The holder confirms with a
//! quorum that the slot is empty, and runs its initializer. The lease is released only after
//! the value is committed, so the next holder finds it. The slot's guarantees do not depend on the
//! lease: if it expires early, a second initializer runs, but still only one value wins.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{MutexGuard, oneshot};

use super::error::{BoxError, ExclusiveError};
use super::slot::{self, SlotWriter};
use crate::engine::client::NoAnswer;
use crate::engine::state_machine::{Op, Place, Record};
use crate::executor::sleep;
use crate::lease::{Lease, LeaseError, Leases};
use crate::node::Network;
use crate::subscription::PlaceHandle;

/// The namespace of the leases. All releases must agree on it, and on [`lease_name`].
const NAMESPACE: &str = "raft-once.init";

const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// How often a waiting caller checks whether the voters still admit its node.
const REFUSAL_POLL_INTERVAL: Duration = Duration::from_secs(1);

fn lease_name(place: &Place) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(place.group.as_bytes()).update(&place.slot);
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
    let hold = writer.hold;
    let view = hold.view();
    view.looked().await;
    if let Some(record) = view.record() {
        return Ok(record.clone());
    }
    let decided_or = |error| view.record().cloned().ok_or(error);
    let (_one_at_a_time, lease) = tokio::select! {
        biased;
        record = view.decided() => return Ok(record.clone()),
        turn = take_turn(hold) => match turn {
            Ok(turn) if view.record().is_none() => turn,
            // Any error will do, because the slot is decided.
            Ok(_) => return decided_or(ExclusiveError::Interrupted),
            Err(error) => return decided_or(error),
        },
        reason = until_refused(hold.network()) => return Err(ExclusiveError::Refused(reason)),
    };
    let value = tokio::select! {
        biased;
        () = lease.lost() => return decided_or(if hold.is_down() {
            ExclusiveError::NetworkDown
        } else {
            ExclusiveError::Interrupted
        }),
        result = async { init().await } => match result {
            Ok(value) => value,
            Err(error) => return decided_or(ExclusiveError::Init(error.into())),
        },
    };
    let op = match writer.propose(&value) {
        Ok(proposal) => Op::Set {
            slot: writer.slot.clone(),
            proposal,
            name: writer.cell_name(),
        },
        Err(error) => return Err(ExclusiveError::Encoding(value, error)),
    };
    // The initializer has had its effects, so a cancellation must no longer lose the value.
    let (tx, rx) = oneshot::channel();
    let background = hold.clone();
    hold.network().spawn_awaited(async move {
        let _ = tx.send(commit(&background, op).await);
        drop(lease);
    });
    match rx.await {
        Ok(Ok(record)) => {
            writer.after_decision(Some(&record), record.version);
            Ok(record)
        }
        Ok(Err(error)) => decided_or(error.into()),
        Err(_) => decided_or(ExclusiveError::NetworkDown),
    }
}

/// Waits until this caller alone may initialize the slot, and brings its view up to date.
async fn take_turn<T>(
    hold: &PlaceHandle,
) -> Result<([MutexGuard<'_, ()>; 2], Lease), ExclusiveError<T>> {
    let network = hold.network();
    let contending = hold.unless_down(hold.view().contending.lock()).await?;
    let leases = Leases::new(network, NAMESPACE);
    let name = lease_name(&hold.view().place);
    loop {
        // This logs what the node is waiting for.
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
        // Only now, so that plain `get_or_init` never waits for another node's lease.
        let initializing = hold.unless_down(hold.view().initializing.lock()).await?;
        match slot::catch_up(hold).await {
            Ok(()) if lease.is_held() => return Ok(([initializing, contending], lease)),
            Ok(()) | Err(NoAnswer::Offline) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Why a value was not committed.
enum CommitError {
    Request(NoAnswer),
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
async fn commit(hold: &PlaceHandle, op: Op) -> Result<Arc<Record>, CommitError> {
    let retry = async {
        loop {
            let result = slot::commit(hold, op.clone()).await;
            match (hold.view().record(), result) {
                (Some(record), _) => return Ok(record.clone()),
                (None, Ok(_) | Err(NoAnswer::Offline)) => sleep(RETRY_BACKOFF).await,
                (None, Err(error)) => return Err(CommitError::Request(error)),
            }
        }
    };
    tokio::select! {
        biased;
        result = retry => result,
        reason = until_refused(hold.network()) => Err(CommitError::Refused(reason)),
    }
}

/// Resolves when most voters reject this node permanently, and returns why.
async fn until_refused(network: &Network) -> String {
    loop {
        sleep(REFUSAL_POLL_INTERVAL).await;
        if let Some(reason) = network.refusal().await {
            // That text assumes a ticket, whereas the status also covers a wrong secret.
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
        let place = Place::new(GroupId::from_bytes([7; 32]), b"key".into());
        assert_eq!(
            (NAMESPACE, &*lease_name(&place)),
            ("raft-once.init", "da8afd4f63a5cb45a226d32592768c1a")
        );
    }
}
