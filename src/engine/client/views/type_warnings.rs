//! Warns about a store ID that has cells of two types, where no call fails: both types may be
//! standard ones, or the program may only read.
//!
//! A cell is checked when it stays empty and when this node decides it, against the names that
//! voters record. This runs in the background at a bounded rate, so that it never slows a write.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, timeout};

use super::view::View;
use crate::engine::client::Client;
use crate::engine::node_state::State;
use crate::engine::protocol::{AsOf, Response, StateQuery};
use crate::engine::server::QUORUM_TIMEOUT;
use crate::engine::state_machine::{CellName, WatchKey};
use crate::id::Version;
use crate::sync::lock;

/// The number of checks per batch. With `BATCH_INTERVAL` this allows 100 checks a second, so a node
/// that decides cells faster checks only a sample.
const BATCH_CHECKS: usize = 10;
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of queued checks. Further ones are skipped.
const QUEUED_MAX: usize = 256;

/// The delay before an empty cell is checked. Most cells are decided or dropped by then and need no
/// request.
const EMPTY_CELL_CHECK_DELAY: Duration = Duration::from_millis(1_000);

/// Schedules a background check of these newly subscribed cells, which warns in the log and in the
/// status. Decided cells are skipped, because their type name is evidently the intended one.
pub(super) fn check_empty_cells(client: &Arc<Client>, keys: &[WatchKey]) {
    let views = keys.iter().filter_map(|key| client.views.get(key));
    let cells = views.filter(|view| view.name.is_some() && view.other_types.get().is_none());
    let cells: Vec<Weak<View>> = cells.map(|view| Arc::downgrade(&view)).collect();
    if cells.is_empty() {
        return;
    }

    let task_client = client.clone();
    client.links.context.spawn(async move {
        sleep(EMPTY_CELL_CHECK_DELAY).await;
        for view in cells {
            if let Some(view) = view.upgrade() {
                check_empty_cell(&task_client, &view).await;
            }
        }
    });
}

async fn check_empty_cell(client: &Arc<Client>, view: &View) {
    let Some(name) = &view.name else { return };
    if view.record().is_some() {
        return;
    }

    let as_of = AsOf::AtLeast(Version::ZERO);
    let query = StateQuery::OtherTypes(name.clone());
    let response = client
        .read(as_of, query, Instant::now() + QUORUM_TIMEOUT)
        .await;
    let Ok(Response::OtherTypes(types)) = response else {
        return;
    };

    // Another check may have finished meanwhile, or the cell may have been decided.
    let is_first_result = view.other_types.set(types).is_ok();
    if is_first_result && view.record().is_none() {
        warn_about_cell(name, view.other_types());
    }
}

fn warn_about_cell(name: &CellName, types: &[String]) {
    if !types.is_empty() {
        tracing::warn!(
            store_id = name.store(),
            type_name = name.type_name(),
            decided_as = ?types,
            "this store ID was decided under another type name, which makes this a separate \
             cell; to read the existing one, pass its type name to OnceConfig::type_name"
        );
    }
}

/// A cell that this node has decided, and the version of that decision.
type TypeCheck = (CellName, Version);

#[derive(Default)]
pub(crate) struct TypeChecks(Mutex<TypeCheckQueue>);

#[derive(Default)]
struct TypeCheckQueue {
    checks: VecDeque<TypeCheck>,
    has_worker: bool,
}

impl TypeChecks {
    /// Queues the check of a cell that this node has decided, unless the queue is full. Returns a
    /// worker for the caller to spawn if none is running.
    pub(crate) fn push(
        client: &Arc<Client>,
        name: &CellName,
        version: Version,
    ) -> Option<BoxFuture<'static, ()>> {
        let mut queue = lock(&client.type_checks.0);
        if queue.checks.len() == QUEUED_MAX {
            return None;
        }
        queue.checks.push_back((name.clone(), version));

        if queue.has_worker {
            return None;
        }
        queue.has_worker = true;
        Some(run_checks(client.clone()).boxed())
    }

    /// Takes the next checks. An empty batch also records that the worker ends.
    fn next_batch(&self) -> Vec<TypeCheck> {
        let mut queue = lock(&self.0);
        let count = queue.checks.len().min(BATCH_CHECKS);
        queue.has_worker = count > 0;
        queue.checks.drain(..count).collect()
    }
}

/// Runs the queued checks in rate-limited batches. Returns when the queue is empty, or after one
/// last batch once a shutdown has begun.
async fn run_checks(client: Arc<Client>) {
    loop {
        let is_last = client.state.get().is_stopping();
        let batch = client.type_checks.next_batch();
        let is_idle = batch.is_empty();
        join_all(batch.into_iter().map(|check| run_check(&client, check))).await;

        if is_last || is_idle {
            return;
        }
        let _ = timeout(BATCH_INTERVAL, client.state.wait_until(State::is_stopping)).await;
    }
}

async fn run_check(client: &Arc<Client>, (name, version): TypeCheck) {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    let query = StateQuery::OtherTypes(name.clone());
    let response = client.read(AsOf::AtLeast(version), query, deadline).await;
    let Ok(Response::OtherTypes(types)) = response else {
        return;
    };

    // Do not repeat the warning from the check of the empty cell.
    let view = client.views.get(&WatchKey::for_group(name.group()));
    if view.as_ref().is_none_or(|view| view.other_types() != types) {
        warn_about_cell(&name, &types);
    }
    if let Some(view) = view {
        let _ = view.other_types.set(types);
    }
}
