//! `get_or_init` for a cell or one slot of a map, in four steps:
//!
//! | Step | Runs in | If the caller is dropped |
//! |---|---|---|
//! | Lease | `reserve` | The lease is released |
//! | Read | `reserve` | The lease is released |
//! | Compute | `run_while_held` | The initializer is dropped, and then the lease is released |
//! | Write | [`Grant::commit`] | The commit continues under the lease |
//!
//! No future here holds the initializer's error across an await, because a caller could then not be
//! spawned unless that error is `Send`.

use std::ops::ControlFlow::{Break, Continue};
use std::pin::{Pin, pin};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::error::InitError;
use super::grant::Grant;
use super::propose::new_proposal;
use super::reserve::reserve;
use super::slot::Slot;
use crate::engine::client::Call;
use crate::engine::state_machine::Record;
use crate::error::OnceError;
use crate::executor::{sleep_until, timeout};
use crate::node::Network;
use crate::node::drain::Activity;

/// What a call does while there is no quorum. Nothing else distinguishes the `_exclusive` calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InOutage {
    /// Fails with `Offline` after the write timeout, unless the node is still joining.
    Fail,
    Wait,
}

/// Returns the slot's decision, running `init` and committing its result if there is none.
pub(crate) async fn get_or_init<T, E, F, Fut>(
    slot: Slot<'_>,
    in_outage: InOutage,
    init: F,
) -> Result<Arc<Record>, InitError<E>>
where
    T: Serialize + DeserializeOwned,
    F: FnOnce() -> Fut,
    Fut: Future<Output = Result<T, E>>,
{
    let network = slot.subscription.network();

    let reserving = reserve(slot, Activity::Closure);
    let grant = match unless_outage(network, in_outage, pin!(reserving)).await? {
        Break(record) => return Ok(record),
        Continue(grant) => grant,
    };

    let proposal = match run_while_held(&grant, init).await {
        Ok(value) => new_proposal(&grant.slot.as_slot(), &value).map_err(OnceError::Encoding)?,
        // `init` may have failed because a call that needs no reservation was faster.
        Err(error) => return grant.slot.decision_or(error),
    };

    // After an error, the commit continues under the lease, so no other initializer starts.
    Ok(unless_outage(network, in_outage, pin!(grant.commit(proposal))).await?)
}

/// Runs the initializer for as long as the lease is held.
async fn run_while_held<T, E, Fut>(
    grant: &Grant,
    init: impl FnOnce() -> Fut,
) -> Result<T, InitError<E>>
where
    Fut: Future<Output = Result<T, E>>,
{
    tokio::select! {
        biased;
        () = grant.locks.lease.lost() => {
            let state = grant.slot.network().state_cell().get();
            Err(InitError::Once(match state.refusal() {
                _ if state.has_grace_ended() => OnceError::NetworkDown,
                Some(reason) => OnceError::Refused(reason.to_string()),
                None => OnceError::Interrupted,
            }))
        }
        result = Call::user_code(async { init().await }) => result.map_err(InitError::Init),
    }
}

/// Runs a step that needs a quorum. It is borrowed, because an `async fn` would store it twice.
async fn unless_outage<T>(
    network: &Network,
    in_outage: InOutage,
    step: Pin<&mut impl Future<Output = Result<T, OnceError>>>,
) -> Result<T, OnceError> {
    tokio::select! {
        biased;
        result = step => result,
        error = wait_for_outage(network), if in_outage == InOutage::Fail => Err(error),
    }
}

/// Waits until a step that starts now has had no quorum for the write timeout.
async fn wait_for_outage(network: &Network) -> OnceError {
    let state = network.state_cell();
    let client = network.client();

    // A startup is no outage. A program that exited here would take away a voter that the other
    // replicas need in order to start.
    state.wait_until(|current| !current.is_joining()).await;
    let started_at = Instant::now();

    // A node notices an outage a moment after it has begun, so one that is under way by the end of
    // the first timeout counts from the start of the step, unless a command has been served since.
    sleep_until(started_at + network.write_timeout()).await;
    let was_served = client.last_commit_at().is_some_and(|at| at > started_at);
    if !was_served && !state.get().has_quorum() {
        return client.timeout_error().into();
    }

    // The step waits for another initializer or for admission, for as long as the quorum lasts.
    loop {
        state.wait_until(|current| !current.has_quorum()).await;
        let recovery = state.wait_until(|current| current.has_quorum());
        if timeout(network.write_timeout(), recovery).await.is_err() {
            return client.timeout_error().into();
        }
    }
}
