//! The client's part in reading decided values without a quorum (guarantee P13).
//!
//! A voter that has the record serves it by itself (`server::without_quorum`), so most reads need
//! nothing here. But in an outage, the requests that wait for the quorum can hold every permit, so
//! a read may never be sent. Such a read subscribes to its slot, because a watch needs no permit.

use std::future::pending;
use std::sync::Arc;

use tokio::time::Instant;

use super::{Client, FromResponse, Interest, View};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, KeyState, StateQuery};
use crate::engine::server::STEP_TIMEOUT;
use crate::engine::state_machine::{CellName, Record, WatchKey};
use crate::executor::sleep;

/// Reads one key with the consistency that `as_of` requires. A decided slot satisfies every such
/// level, so without a quorum its record may come from any voter. `name` is set for cells.
pub(crate) async fn read_key(
    client: &Arc<Client>,
    key: &WatchKey,
    name: Option<&CellName>,
    as_of: AsOf,
    deadline: Instant,
) -> Result<KeyState, RequestError> {
    tokio::select! {
        biased;
        response = client.read(as_of, StateQuery::Key(key.clone()), deadline) => {
            KeyState::from_response(response?)
        }
        record = watch_in_outage(client, key, name) => Ok(KeyState {
            version: record.version,
            record: Some(record),
        }),
    }
}

/// Waits for the record of a read that is overdue in an outage.
///
/// A read that is merely slow does not subscribe, or an overload would multiply subscriptions,
/// and a slow link would carry the value twice.
pub(crate) async fn watch_in_outage(
    client: &Client,
    key: &WatchKey,
    name: Option<&CellName>,
) -> Arc<Record> {
    if !key.is_permanent_slot() {
        return pending().await;
    }

    sleep(STEP_TIMEOUT).await;
    wait_for_outage(client).await;

    let guard = client.open_view(key.clone(), name.cloned(), Interest::Updates);
    guard.view().wait_for_record().await.clone()
}

/// Waits for the record of a slot whose reservation is overdue. Race it against that call.
///
/// Unlike a read, an acquisition gets no response from a voter whose quorum only looks
/// connected. The call therefore subscribes like any idle handle, and without delay in an
/// outage.
pub(crate) async fn watch_if_overdue(client: &Client, view: &View) -> Arc<Record> {
    if !view.key.is_permanent_slot() || view.denied.is_some() {
        return pending().await;
    }

    sleep(STEP_TIMEOUT).await;
    let _guard = client.open_view(view.key.clone(), None, Interest::Updates);

    tokio::select! {
        biased;
        () = view.wait_for_any_version() => {}
        () = wait_for_outage(client) => {}
    }
    view.wait_for_record().await.clone()
}

async fn wait_for_outage(client: &Client) {
    let _ = (client.state)
        .wait_until(|state| !state.has_subscription())
        .await;
}
