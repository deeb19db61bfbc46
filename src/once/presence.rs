//! Finds out whether a slot of a map is decided, without transferring its value.
//!
//! A voter of 0.1.8 does not have the query for that, so its value is read and discarded.

use crate::engine::client::{FromResponse, watch_in_outage};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, KeyState, Presence, Response, StateQuery};
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::expiring::EntryState;
use crate::subscription::Subscription;

/// Reads the presence of `key` with the consistency that `as_of` requires. As in
/// [`Subscription::read_key`], any voter can confirm a permanent record without a quorum.
pub(super) async fn read(
    subscription: &Subscription,
    key: &WatchKey,
    as_of: AsOf,
) -> Result<Presence, RequestError> {
    let client = subscription.network().client();
    let response = tokio::select! {
        biased;
        response = subscription.read(as_of, StateQuery::Presence(key.clone())) => response?,
        record = watch_in_outage(client, key, None) => {
            let version = record.version;
            let record = Some(record);
            return Ok(KeyState { version, record }.into());
        }
    };

    match response {
        Response::Unavailable => Box::pin(read_with_value(subscription, key, as_of)).await,
        response => Presence::from_response(response),
    }
}

async fn read_with_value(
    subscription: &Subscription,
    key: &WatchKey,
    as_of: AsOf,
) -> Result<Presence, RequestError> {
    if key.group.is_expiring_map() {
        let query = StateQuery::Entry(key.clone());
        let state: EntryState = subscription.read(as_of, query).await?;
        return Ok(state.into());
    }

    Ok(subscription.read_key(key, as_of).await?.into())
}
