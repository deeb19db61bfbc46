//! Keeps reads that may wait for the disk off the Raft thread, where they would delay heartbeats.
//!
//! A plain read runs on a blocking thread. Watches and the leader's listings must read their rows
//! in one step with in-memory state, so they only prefetch there, and then read from redb's cache.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::reads;
use super::watch::session::UPDATE_BYTES;
use crate::engine::protocol::{JobsQuery, RequestBody, Response, StateQuery, TasksQuery};
use crate::engine::raft::BlockingPool;
use crate::engine::state_machine::expiring::{self, DuePage, TimeBounds};
use crate::engine::state_machine::{Rows, WatchKey, job, task};
use crate::engine::storage::{RowsInMemory, StateReader, StorageError, VoterState};

/// The maximum number of threads that these reads occupy, because applying entries needs the same
/// pool.
const THREADS_MAX: usize = 4;

pub(crate) struct DiskReads {
    state: VoterState,
    blocking: BlockingPool,
    thread_permits: Arc<Semaphore>,
}

impl DiskReads {
    pub(super) fn new(state: VoterState, blocking: BlockingPool) -> Self {
        Self {
            state,
            blocking,
            thread_permits: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }

    /// Executes a query from memory if possible, and otherwise on a blocking thread. Returns `None`
    /// if the storage has failed or is closed.
    pub(super) async fn execute(&self, query: StateQuery) -> Option<Response> {
        // Most reads are of recent or missing rows, and waking a thread would take longer.
        if let Some(response) = self.execute_in_memory(&query) {
            return Some(response);
        }

        let recent = self.state.recent.clone();
        self.run(move |rows| reads::execute(rows, &recent, query))
            .await
    }

    /// Executes a query, unless it needs a row that may be only on disk.
    pub(super) fn execute_in_memory(&self, query: &StateQuery) -> Option<Response> {
        let rows = self.state.read().ok()?;
        reads::execute(&RowsInMemory(&rows), &self.state.recent, query.clone()).ok()
    }

    /// Prefetches as many of these keys as fit into one frame of a watch stream.
    pub(super) async fn prefetch_keys(&self, keys: Vec<WatchKey>) {
        let is_in_memory = |rows| read_one_update(&RowsInMemory(&rows), &keys).is_ok();
        if !self.state.read().is_ok_and(is_in_memory) {
            self.run(move |rows| read_one_update(rows, &keys)).await;
        }
    }

    /// Prefetches the rows of a request to the leader, if it is a listing. The results are
    /// discarded, because the read only has to fill redb's cache.
    pub(super) async fn prefetch_listing(&self, body: &RequestBody) {
        match *body {
            RequestBody::Tasks { group, ref query }
                if let Some((from, limit)) = query.as_page() =>
            {
                let from = from.to_owned();
                self.run(move |rows| task::page(rows, group, &from, limit).map(drop))
                    .await
            }
            RequestBody::Jobs { group, ref query } if let Some((from, limit)) = query.as_page() => {
                self.run(move |rows| job::page(rows, group, from, limit).map(drop))
                    .await
            }
            RequestBody::Jobs {
                group,
                query: JobsQuery::Executions { job, before },
            } => {
                self.run(move |rows| job::archived_executions(rows, group, job, before).map(drop))
                    .await
            }
            RequestBody::Jobs {
                group,
                query: JobsQuery::Notifications { from, to },
            } if from != to => {
                self.run(move |rows| job::notifications(rows, group, from, to).map(drop))
                    .await
            }
            RequestBody::Tasks {
                group,
                query: TasksQuery::History,
            }
            | RequestBody::Jobs {
                group,
                query: JobsQuery::History,
            } => {
                self.run(move |rows| task::history(rows, group).map(drop))
                    .await
            }
            _ => None,
        };
    }

    /// Lists a page of due entries, and prefetches the rows that their removal reads.
    pub(super) async fn due_entries(
        &self,
        now: TimeBounds,
        cursor: Vec<u8>,
        slots_max: usize,
    ) -> Option<DuePage> {
        let read = move |rows: &StateReader| {
            let page = expiring::due(rows, now, &cursor, slots_max)?;
            for key in &page.slots {
                expiring::lifetime(rows, key.group, &key.slot)?;
            }
            Ok(page)
        };
        self.run(read).await
    }

    /// Runs `read` on a blocking thread. Returns `None` if the storage has failed or is closed.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateReader) -> Result<T, StorageError> + Send + 'static,
    ) -> Option<T> {
        let permit = self.thread_permits.clone().acquire_owned().await.ok()?;

        let state = self.state.clone();
        let work = move || {
            // The thread stays occupied even if the request has timed out.
            let _permit = permit;
            read(&state.read()?)
        };
        self.blocking.run(work).await.ok()?.ok()
    }
}

/// Reads keys until their values would fill one watch update, and discards the results.
fn read_one_update<R: Rows>(rows: &R, keys: &[WatchKey]) -> Result<(), R::Error> {
    let mut bytes = 0;
    for key in keys {
        let record = reads::key_state(rows, key)?.record;
        bytes += record.map_or(0, |record| record.proposal.value.len());
        if bytes >= UPDATE_BYTES {
            break;
        }
    }
    Ok(())
}
