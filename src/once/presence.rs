//! Finds out whether a slot of a map is decided, without transferring its value.

use crate::engine::client::watch_in_outage;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, KeyState, Presence, StateQuery};
use crate::engine::state_machine::WatchKey;
use crate::subscription::Subscription;

/// Reads the presence of `key` with the consistency that `as_of` requires. As in
/// [`Subscription::read_key`], any voter can confirm a permanent record without a quorum.
pub(super) async fn read(
    subscription: &Subscription,
    key: &WatchKey,
    as_of: AsOf,
) -> Result<Presence, RequestError> {
    let client = subscription.network().client();
    tokio::select! {
        biased;
        presence = subscription.read(as_of, StateQuery::Presence(key.clone())) => presence,
        record = watch_in_outage(client, key, None) => {
            let version = record.version;
            let record = Some(record);
            Ok(KeyState { version, record }.into())
        }
    }
}
