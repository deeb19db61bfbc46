//! Finds out whether a slot of a map is decided, without transferring its value.
//!
//! Voters of 0.1.8 do not have the query for that, so the value is read and discarded until this
//! node knows that none of them is left.

use tokio::time::Instant;

use crate::engine::client::{KnownLevel, watch_in_outage};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, KeyState, Presence, StateQuery};
use crate::engine::state_machine::expiring::EntryState;
use crate::engine::state_machine::{Record, WatchKey, level};
use crate::executor::timeout;
use crate::subscription::Subscription;

/// From this size on, a value is worth a request that may save its transfer. A smaller one adds
/// less to a claim than that request would.
pub(super) const LARGE_VALUE_BYTES_MIN: usize = 16 * 1024;

/// Reads the presence of `key` with the consistency that `as_of` requires. As in
/// [`Subscription::read_key`], any voter can confirm a permanent record without a quorum.
pub(super) async fn read(
    subscription: &Subscription,
    key: &WatchKey,
    as_of: AsOf,
) -> Result<Presence, RequestError> {
    let client = subscription.network().client();
    if !KnownLevel::is_at_least(client, level::PRESENCE) {
        return Box::pin(read_with_value(subscription, key, as_of)).await;
    }

    tokio::select! {
        biased;
        presence = subscription.read(as_of, StateQuery::Presence(key.clone())) => presence,
        record = watch_in_outage(client, key, None) => Ok(Presence::from(KeyState {
            version: record.version,
            record: Some(record),
        })),
    }
}

/// Returns whether a voter reports before `deadline` that the permanent slot `key` is decided. It
/// needs no quorum, so `false` proves nothing.
pub(super) async fn is_known_decided(
    subscription: &Subscription,
    key: WatchKey,
    deadline: Instant,
) -> bool {
    let as_of = AsOf::AtLeast(subscription.view().cached_version());
    let remaining = deadline.saturating_duration_since(Instant::now());
    let presence = timeout(remaining, read(subscription, &key, as_of)).await;
    matches!(presence, Ok(Ok(presence)) if presence.deadline_ms.is_some())
}

async fn read_with_value(
    subscription: &Subscription,
    key: &WatchKey,
    as_of: AsOf,
) -> Result<Presence, RequestError> {
    if key.group.is_expiring_map() {
        let query = StateQuery::Entry(key.clone());
        let state: EntryState = subscription.read(as_of, query).await?;
        if let Some((record, _)) = &state.entry {
            learn_level_if_large(subscription, record);
        }
        return Ok(state.into());
    }

    let state = subscription.read_key(key, as_of).await?;
    if let Some(record) = &state.record {
        learn_level_if_large(subscription, record);
    }
    Ok(state.into())
}

/// Asks for the cluster's level in the background if `record` was costly to read, because an
/// observer is not told when an upgrade is finalized.
fn learn_level_if_large(subscription: &Subscription, record: &Record) {
    let network = subscription.network();
    let is_large = record.proposal.value.len() >= LARGE_VALUE_BYTES_MIN;
    if is_large && network.state_cell().get().has_quorum() {
        let (client, deadline) = (network.client().clone(), subscription.deadline());
        // After a failure, the next large value asks again.
        network.spawn(async move { _ = KnownLevel::refresh(&client, deadline).await });
    }
}
