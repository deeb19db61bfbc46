//! `get_or_init` for a cell or one slot of a map: one initializer at a time on each node.
//!
//! The lock lives in the slot's view, which all handles of a node share.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::claim::Pending;
use super::error::InitError;
use super::slot::{SlotWriter, catch_up};
use crate::engine::client::NoAnswer;
use crate::engine::state_machine::Record;
use crate::subscription::PlaceHandle;

/// Returns the slot's decision, running `init` and proposing its result if there is none.
///
/// `writer` must subscribe to the slot itself rather than to its map.
pub(crate) async fn get_or_init<T, E, F, Fut>(
    writer: SlotWriter<'_>,
    init: F,
) -> Result<Arc<Record>, InitError<T, E>>
where
    T: Serialize + DeserializeOwned,
    F: FnOnce() -> Fut,
    Fut: Future<Output = Result<T, E>>,
{
    let hold = writer.hold;
    let view = hold.view();
    let unread = |error: NoAnswer| InitError::unread(error.into());
    // Taken before the first await, so that the first caller initializes first, as with tokio.
    let uncontended = view.initializing.try_lock();
    view.looked().await;
    // Before waiting for the lock, so that in an outage callers time out together, not in turn.
    if let Some(record) = confirm(hold).await.map_err(unread)? {
        return Ok(record);
    }
    let _one_at_a_time = match uncontended {
        Ok(guard) => guard,
        Err(_) => {
            let guard = tokio::select! {
                biased;
                record = view.decided() => return Ok(record.clone()),
                guard = hold.unless_down(view.initializing.lock()) => guard.map_err(unread)?,
            };
            if let Some(record) = confirm(hold).await.map_err(unread)? {
                return Ok(record);
            }
            guard
        }
    };
    // `init` may fail because another node was faster, with "already exists" for example. A
    // subscription reveals that without a request, across which `E` would have to be `Send`.
    view.want();
    let value = match init().await {
        Ok(value) => value,
        Err(error) => return view.record().cloned().ok_or(InitError::Init(error)),
    };
    let offered = writer.offer(Pending::from(value)).await;
    Ok(offered.map_err(InitError::Claim)?.record)
}

/// Returns the slot's decision, or `None` if a quorum confirms that there is none.
async fn confirm(hold: &PlaceHandle) -> Result<Option<Arc<Record>>, NoAnswer> {
    let view = hold.view();
    let caught_up = match view.record() {
        Some(_) => Ok(()),
        None => catch_up(hold).await,
    };
    // The decision may have arrived although the request failed.
    match view.record() {
        Some(record) => Ok(Some(record.clone())),
        None => caught_up.map(|()| None),
    }
}
