//! Commits a write to a slot and makes it visible through every handle on this node
//! (read-your-writes).

use std::pin::pin;

use tokio::time::Instant;

use crate::engine::client::{CommitResponse, FromResponse};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::KeyState;
use crate::engine::state_machine::{Op, Reply, WatchKey};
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
