//! `get_or_init_exclusive`: an initializer that runs under a reservation, and is dropped when that
//! is lost.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::InitError;
use super::reserve::reserve;
use super::slot::SlotWriter;
use crate::engine::client::Call;
use crate::engine::state_machine::Record;
use crate::error::OnceError;
use crate::node::drain::Activity;

/// Returns the slot's decision, running `init` and committing its result if there is none.
pub(crate) async fn get_or_init<T, E, F, Fut>(
    writer: SlotWriter<'_>,
    init: F,
) -> Result<Arc<Record>, InitError<E>>
where
    T: Serialize + DeserializeOwned,
    F: FnOnce() -> Fut,
    Fut: Future<Output = Result<T, E>>,
{
    let subscription = writer.subscription;
    let map = writer.map;
    let slot = writer.slot.clone();

    let grant = match reserve(writer, Activity::Closure).await? {
        Break(record) => return Ok(record),
        Continue(grant) => grant,
    };

    // Run the initializer for as long as the lease is held.
    let network = subscription.network();
    let result = tokio::select! {
        biased;
        () = grant.locks.lease.lost() => {
            let state = network.state_cell().get();
            let error = match state.refusal() {
                _ if state.has_grace_ended() => OnceError::NetworkDown,
                Some(reason) => OnceError::Refused(reason.to_string()),
                None => OnceError::Interrupted,
            };
            return grant.slot.cached_decision().ok_or(error.into());
        }
        result = Call::user_code(async { init().await }) => result,
    };

    let value = match result {
        Ok(value) => value,
        // `init` may have failed because a call that needs no reservation was faster.
        Err(cause) => {
            let mut decision = grant.slot.cached_decision();
            drop(grant);

            // The handle of a cell subscribes to it, so the view receives that call's value. The
            // holder of a map's key has no subscription, and must read the slot.
            let has_quorum = network.state_cell().get().has_quorum();
            if let Some(map) = map
                && map.expiring.is_none()
                && has_quorum
            {
                decision = decision.or(map.read(slot, map.monotonic()).await.unwrap_or(None));
            }
            return decision.ok_or(InitError::Init(cause));
        }
    };

    let proposal = grant.slot.writer().new_proposal(&value);
    let committed = grant.commit(proposal.map_err(OnceError::Encoding)?).await;
    Ok(committed.map_err(OnceError::from)?)
}
