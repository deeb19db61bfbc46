//! Commits a write to a slot and makes it visible through every handle on this node
//! (read-your-writes).

use std::pin::pin;
use std::sync::Arc;

use tokio::time::Instant;

use crate::engine::client::{CommitResponse, FromResponse, View};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::KeyState;
use crate::engine::state_machine::{Op, Record, Reply, WatchKey};
use crate::subscription::Subscription;

/// Commits one command before `deadline`, and makes its effect visible on this node.
pub(super) async fn commit_slot(
    subscription: &Subscription,
    op: Op,
    deadline: Instant,
) -> Result<Reply, RequestError> {
    let network = subscription.network();
    let key = &subscription.view().key;

    let proposal = network.client().propose(key.group, op, deadline);
    let response = subscription.run_request(pin!(proposal)).await?;
    let CommitResponse { reply, leader } = CommitResponse::from_response(response)?;

    // A view holds at most one record, so the view of a whole map takes only the version.
    let is_cell = key.group.is_cell();
    let is_whole_map = !is_cell && key.slot.is_empty();
    let record = if is_whole_map {
        None
    } else {
        reply.record.clone()
    };
    subscription.observe_version(reply.version, record);

    // The leader applies a write before it responds. Any other node may lag, so it remembers the
    // write to provide read-your-writes.
    if leader != network.node_id() {
        let state = KeyState {
            version: reply.version,
            record: if is_cell { reply.record.clone() } else { None },
        };
        let group_key = WatchKey::for_group(key.group);
        network.client().remember_write(group_key, state);
    }

    Ok(reply)
}

/// Replaces an error with the slot's decision if `view` has that. A watch or another caller can
/// deliver it although this caller's request has failed.
pub(super) fn or_decision<T, E>(view: &View, result: Result<T, E>) -> Result<T, E>
where
    T: From<Arc<Record>>,
{
    // Any other view never has a record, so it is not worth loading.
    if result.is_err()
        && view.key.is_permanent_slot()
        && let Some(record) = view.record()
    {
        return Ok(record.clone().into());
    }
    result
}
