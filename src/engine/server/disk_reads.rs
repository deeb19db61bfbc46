//! Keeps reads that may wait for the disk off the Raft thread, where they would delay heartbeats.
//!
//! A plain read runs on a blocking thread. Watches and the leader's listings must read their rows in
//! one step with in-memory state, so they only prefetch there, and then read from redb's cache.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::reads;
use super::watch::session::PAGE_BYTES;
use crate::engine::protocol::{Ask, JobsQuery, PlaceState, Response, StateQuery, TasksQuery};
use crate::engine::raft::Blocking;
use crate::engine::state_machine::{Place, job, task};
use crate::engine::storage::{RowsInMemory, StateReader, StorageFailed, VoterState};

/// The most threads that these reads occupy. Applying entries needs the same pool.
const THREADS_MAX: usize = 4;

#[derive(Clone)]
pub(super) struct DiskReads {
    state: VoterState,
    blocking: Blocking,
    threads: Arc<Semaphore>,
}

impl DiskReads {
    pub(super) fn new(state: VoterState, blocking: Blocking) -> Self {
        Self {
            state,
            blocking,
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }

    /// Returns `None` if the storage has failed or is closed.
    pub(super) async fn answer(&self, query: StateQuery) -> Option<Response> {
        // Most reads are of recent or missing rows, and waking a thread would take longer.
        let in_memory = reads::answer(&RowsInMemory(&self.state.read().ok()?), query.clone());
        match in_memory {
            Ok(response) => Some(response),
            Err(_) => self.run(move |rows| reads::answer(rows, query)).await,
        }
    }

    /// Prefetches as many of these places as fit into one frame of a watch stream.
    pub(super) async fn prefetch_places(&self, places: Vec<Place>) {
        let is_in_memory = self.state.read().is_ok_and(|rows| {
            let rows = RowsInMemory(&rows);
            read_frame(&places, |place| reads::standing(&rows, place)).is_ok()
        });
        if !is_in_memory {
            let read =
                move |rows: &StateReader| read_frame(&places, |place| reads::standing(rows, place));
            self.run(read).await;
        }
    }

    /// Prefetches the rows of a request to the leader, if it is a listing.
    pub(super) async fn prefetch_listing(&self, ask: &Ask) {
        match *ask {
            Ask::Tasks {
                group,
                query: TasksQuery::Page { ref from },
            } => {
                let from = from.clone();
                self.run(move |rows| task::page(rows, group, &from).map(drop))
                    .await
            }
            Ask::Jobs {
                group,
                query: JobsQuery::Page { from },
            } => {
                self.run(move |rows| job::page(rows, group, from).map(drop))
                    .await
            }
            Ask::Jobs {
                group,
                query: JobsQuery::Executions { job, before },
            } => {
                self.run(move |rows| job::past(rows, group, job, before).map(drop))
                    .await
            }
            Ask::Jobs {
                group,
                query: JobsQuery::Notifications { from, to },
            } if from != to => {
                self.run(move |rows| job::notifications(rows, group, from, to).map(drop))
                    .await
            }
            Ask::Tasks {
                group,
                query: TasksQuery::History,
            }
            | Ask::Jobs {
                group,
                query: JobsQuery::History,
            } => {
                self.run(move |rows| task::history(rows, group).map(drop))
                    .await
            }
            _ => None,
        };
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateReader) -> Result<T, StorageFailed> + Send + 'static,
    ) -> Option<T> {
        let permit = self.threads.clone().acquire_owned().await.ok()?;
        let state = self.state.clone();
        let work = move || {
            // The thread stays occupied even if the request has timed out.
            let _permit = permit;
            read(&state.read()?)
        };
        self.blocking.run(work).await.ok()?.ok()
    }
}

fn read_frame<E>(
    places: &[Place],
    read: impl Fn(&Place) -> Result<PlaceState, E>,
) -> Result<(), E> {
    let mut bytes = 0;
    for place in places {
        let record = read(place)?.record;
        bytes += record.map_or(0, |record| record.proposal.value.len());
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(())
}
