//! `get_or_init` for a cell or one slot of a map: one initializer at a time on each node.
//!
//! The lock lives in the slot's view, which all handles of a node share.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::InitError;
use super::slot::SlotWriter;
use crate::engine::client::Call;
use crate::engine::protocol::AsOf;
use crate::engine::state_machine::Record;
use crate::error::OnceError;
use crate::node::drain::{Activity, Origin};

/// Returns the slot's decision, running `init` and proposing its result if there is none.
///
/// `writer` must subscribe to the slot itself rather than to its map. Run this as a
/// [waiting call](Call::waiting).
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
    let view = subscription.view();
    let read = || writer.read_decision(AsOf::Now);

    // Try the lock before the first await, so that the first caller initializes first, as with
    // tokio.
    let uncontended = view.initializing.try_lock();
    view.load().await;

    // Read before waiting for the lock, so that during an outage callers time out concurrently
    // instead of one after another.
    if let Some(record) = read().await.map_err(OnceError::from)? {
        return Ok(record);
    }

    let _guard = match uncontended {
        Ok(guard) => guard,
        Err(_) => {
            let guard = tokio::select! {
                biased;
                record = writer.wait_for_decision() => return Ok(record),
                guard = subscription.unless_down(view.initializing.lock()) => {
                    guard.map_err(OnceError::from)?
                }
            };

            // The previous holder of the lock may have decided the slot.
            if let Some(record) = read().await.map_err(OnceError::from)? {
                return Ok(record);
            }
            guard
        }
    };

    let network = subscription.network();
    let is_allowed = network.client().authorize_write(subscription.group());
    is_allowed.map_err(OnceError::Denied)?;

    // A graceful shutdown waits for the value, so that no other node has to compute it.
    let Some(running) = network.drain().accept(Activity::Closure, Origin::current()) else {
        return Err(OnceError::NetworkDown.into());
    };

    // `init` may fail because another node was faster, for example with "already exists". Subscribe
    // now, so that the view receives that decision. Querying after the failure would hold `E`
    // across an await, which would require `E: Send`.
    view.mark_awaited();
    let value = match Call::user_code(async { init().await }).await {
        Ok(value) => value,
        Err(error) => return view.record().cloned().ok_or(InitError::Init(error)),
    };

    // The commit is tracked before the initializer's guard is dropped, so a shutdown sees one of
    // the two.
    let _committing = network.drain().track(Activity::Cleanup);
    drop(running);

    let bound = writer.bind_new(&value).map_err(OnceError::Encoding)?;
    let outcome = Call::begun(writer.submit(&bound)).await;
    Ok(outcome.map_err(OnceError::from)?.record)
}
