//! Detects a store ID that is used with two type names. Each name is a separate cell or map, which
//! is rarely intended: usually the type was renamed or moved.
//!
//! A cell is checked when it stays empty and when this node decides it, against the names that
//! voters record for cells. Voters record none for maps, so a map's first writer stores its type
//! name in a slot of an internal map, and later writers compare theirs. The same slots show whether
//! an ID that is opened as a permanent map belongs to an expiring one, or the reverse.
//!
//! All of this runs in the background at a bounded rate, so that it never slows a write.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, timeout};

use super::{Client, FromResponse, View};
use crate::engine::node_state::State;
use crate::engine::protocol::{AsOf, KeyState, RequestBody, Response, StateQuery};
use crate::engine::server::QUORUM_TIMEOUT;
use crate::engine::state_machine::{CellName, Command, Op, Proposal, SlotKey, WatchKey};
use crate::id::{GroupId, GroupKind, StoreId, Version};
use crate::sync::lock;

/// The number of checks per batch. With `BATCH_INTERVAL` this allows 100 checks a second, so a node
/// that decides cells faster checks only a sample.
const BATCH_CHECKS: usize = 10;
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of queued checks. Further ones are skipped.
const QUEUED_MAX: usize = 256;

/// How many maps a node remembers having checked.
const MAPS_MAX: usize = 4_096;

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

/// A check that follows a read or a write of this node.
pub(crate) enum TypeCheck {
    /// This node has decided the cell at this version.
    Cell(CellName, Version),
    /// This node has written to a map. The proposal's value is the map's type name.
    Map(StoreId, GroupKind, Proposal),
    /// This node has opened a map, and has read from it or written to it.
    MapKind(StoreId, GroupKind),
}

#[derive(Default)]
pub(crate) struct TypeChecks(Mutex<TypeCheckQueue>);

#[derive(Default)]
struct TypeCheckQueue {
    checks: VecDeque<TypeCheck>,
    has_worker: bool,
    /// The maps that have been checked, each with whether the check was for a write.
    checked_maps: BTreeSet<(GroupId, bool)>,
}

impl TypeChecks {
    /// Queues the check that `make_check` returns, unless the queue is full or `group` is a map
    /// that has been checked. Returns a worker for the caller to spawn if none is running.
    pub(crate) fn push<F: FnOnce() -> TypeCheck>(
        client: &Arc<Client>,
        group: GroupId,
        is_write: bool,
        make_check: F,
    ) -> Option<BoxFuture<'static, ()>> {
        let mut queue = lock(&client.type_checks.0);

        if queue.checked_maps.len() == MAPS_MAX {
            queue.checked_maps.clear();
        }

        if queue.checks.len() == QUEUED_MAX {
            return None;
        }
        if !group.is_cell() {
            let is_first_check = queue.checked_maps.insert((group, is_write));
            if !is_first_check {
                return None;
            }
        }
        queue.checks.push_back(make_check());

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

async fn run_check(client: &Arc<Client>, check: TypeCheck) {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    match check {
        TypeCheck::Cell(name, version) => {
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
        TypeCheck::MapKind(store_id, kind) => check_map_kind(client, &store_id, kind).await,
        TypeCheck::Map(store_id, kind, proposal) => {
            let type_name = proposal.value.clone();
            let op = Op::Set {
                slot: type_slot(&store_id, kind == GroupKind::ExpiringMap),
                proposal,
                name: None,
            };

            // Bypass `Client::propose`, so that the metrics do not count this as a proposal of the
            // application.
            let group = GroupId::map_types();
            let response = client.request(
                RequestBody::Commit(Command { group, op }.encode()),
                deadline,
            );

            // The slot is write-once, so the reply has the type name of the map's first writer.
            if let Ok(Response::Committed { reply, .. }) = response.await
                && let Some(first) = reply.record
                && first.proposal.value != type_name
            {
                tracing::warn!(
                    store_id = store_id.to_string(),
                    type_name = &*String::from_utf8_lossy(&type_name),
                    decided_as = ?String::from_utf8_lossy(&first.proposal.value),
                    "this store ID was first written under another type name, which makes this a \
                     separate map; to use the existing one, pass its type name to \
                     OnceConfig::type_name"
                );
            }
        }
    }
}

/// Returns the slot with the first type name of a permanent or an expiring map. The two are
/// unrelated even if they have one store ID.
fn type_slot(store_id: &StoreId, is_expiring: bool) -> SlotKey {
    let suffix: &[u8] = if is_expiring { b"/expiring" } else { b"" };
    [store_id.as_ref(), suffix].concat()
}

/// Warns if the store ID was first written as the other kind of map.
async fn check_map_kind(client: &Arc<Client>, store_id: &StoreId, kind: GroupKind) {
    let first_written_at = async |is_expiring| {
        let key = WatchKey::new(GroupId::map_types(), type_slot(store_id, is_expiring));
        let as_of = AsOf::AtLeast(Version::ZERO);
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        let response = client.read(as_of, StateQuery::Key(key), deadline).await;
        let state = KeyState::from_response(response.ok()?).ok()?;
        Some(state.record?.version)
    };

    let is_expiring = kind == GroupKind::ExpiringMap;
    let Some(other) = first_written_at(!is_expiring).await else {
        return;
    };
    let own = first_written_at(is_expiring).await;

    let is_other_kind_older = own.is_none_or(|own| other < own);
    if is_other_kind_older {
        let (other_kind, constructors) = if is_expiring {
            ("a permanent", "writer or reader")
        } else {
            ("an expiring", "expiring or expiring_reader")
        };
        tracing::warn!(
            store_id = store_id.to_string(),
            "this store ID was first written as {other_kind} map, which makes this a separate \
             map; to use the existing one, open it with OnceMap::{constructors}"
        );
    }
}
