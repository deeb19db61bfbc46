//! `get_or_init` for a cell or one slot of a map, in four steps:
//!
//! | Step | Runs in | If the caller is dropped |
//! |---|---|---|
//! | Lease | `reserve` | The lease is released |
//! | Read | `reserve` | The lease is released |
//! | Compute | `run_while_held` | The initializer is dropped, and then the lease is released |
//! | Write | [`Grant::commit`] | The commit continues under the lease |
//!
//! `get_or_spawn` differs only in the third step. A task computes the value and owns the lease, so
//! neither a dropped caller nor the loss of the lease stops it.
//!
//! No future here holds the initializer's error across an await, because a caller could then not be
//! spawned unless that error is `Send`.

use std::ops::ControlFlow::{Break, Continue};
use std::panic::resume_unwind;
use std::pin::{Pin, pin};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::Instrument;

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

const NO_RUNTIME: &str =
    "get_or_spawn needs a tokio runtime for its work: call it inside one, or use `reserve`";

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

/// Returns the slot's decision, spawning `work` and committing its result if there is none.
pub(crate) async fn get_or_spawn<T, E, F, Fut>(
    slot: Slot<'_>,
    work: F,
) -> Result<Arc<Record>, InitError<E>>
where
    T: Serialize + DeserializeOwned + 'static,
    E: Send + 'static,
    F: FnOnce() -> Fut + Send + 'static,
    Fut: Future<Output = Result<T, E>> + Send + 'static,
{
    let runtime = Handle::try_current().map_err(|_| OnceError::invalid(NO_RUNTIME))?;
    let network = slot.subscription.network();

    let reserving = reserve(slot, Activity::Closure);
    let grant = match unless_outage(network, InOutage::Fail, pin!(reserving)).await? {
        Break(record) => return Ok(record),
        Continue(grant) => grant,
    };

    // The task itself starts the commit, because the caller may be gone by then.
    let working = Call::user_code(async { work().await });
    let task = async move {
        let value = working.await.map_err(InitError::Init)?;
        match new_proposal(&grant.slot.as_slot(), &value) {
            Ok(proposal) => Ok(grant.commit(proposal)),
            Err(error) => {
                // The error's reason can quote the value, so it is left out.
                tracing::warn!(
                    store_id = grant.slot.as_slot().store_id(),
                    "the value of get_or_spawn is too large or cannot be encoded, so a retry \
                     repeats its work: return less, or use `reserve` to store a substitute"
                );
                Err(InitError::Once(error.into()))
            }
        }
    };

    let committing = match runtime.spawn(task.in_current_span()).await {
        Ok(finished) => finished?,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime has shut down.
        Err(_) => return Err(OnceError::Interrupted.into()),
    };
    Ok(unless_outage(network, InOutage::Fail, pin!(committing)).await?)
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
