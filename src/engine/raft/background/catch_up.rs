//! Snapshot transfer (InstallSnapshot): a follower that is far behind receives rows of the leader's
//! state instead of log entries. Transfers are resumable, and the follower installs all pages
//! atomically.
//!
//! ```text
//! leader            follower
//! NextPage      ->  reports what it lacks, or where an interrupted transfer resumes
//! (the leader spools all pages to its own disk, if that has room)
//! Page ...      ->  stages each page on disk, in order; several are in flight
//! Install       ->  compares its state with the staged pages, and replaces it with them
//! ```

mod pipeline;
mod staging_room;

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout, timeout_at};

use pipeline::{SpooledPages, TransferError, send_pages};
use staging_room::StagingRoom;

use crate::engine::peer::Links;
use crate::engine::raft::blocking::BlockingPool;
use crate::engine::raft::config::PAGE_TIMEOUT_MS;
use crate::engine::raft::messages::{RaftRequest, RaftResponse, send_request};
use crate::engine::raft::types::{
    Members, RaftVote, Snapshot, SnapshotData, SnapshotMeta, from_raft_vote, log_id, position,
    to_raft_vote,
};
use crate::engine::raft::{Raft, history};
use crate::engine::storage::{
    Log, LogPosition, PageRequest, SnapshotComparison, StatePage, Vote, VoterState, write_waiter,
};
use crate::id::NodeId;
use crate::sync::lock;

/// The timeout of each request, not of the whole transfer, so that a large state can take as long
/// as it needs.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(PAGE_TIMEOUT_MS);

/// How long a page that has overtaken others waits for them before the follower discards it.
const REORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a snapshot to a follower, skipping what the follower already has. Returns the follower's
/// vote.
pub(crate) async fn send_snapshot(
    links: &Arc<Links>,
    to: NodeId,
    state: &VoterState,
    blocking: &BlockingPool,
    vote: RaftVote,
    snapshot: Snapshot,
) -> Result<RaftVote, Box<dyn Error + Send + Sync>> {
    let (SnapshotData::Rows(rows), Some(at)) = (snapshot.snapshot, snapshot.meta.last_log_id)
    else {
        return Err("there is no snapshot to send".into());
    };

    // Wait here for a follower that is down, because after an error openraft retries ten times
    // a second. Drop the reader first, because it would keep redb from reusing space.
    if !links.is_linked(to) {
        drop(rows);
        links.wait_until(|| links.is_linked(to)).await;
        return Err("the follower was not connected".into());
    }

    // A new learner must find itself in the snapshot's membership. If the stored rows predate the
    // latest membership, flush the state and fail, so that openraft retries with the flushed rows.
    let latest = state.applied()?;
    if latest.membership != rows.applied().membership {
        drop(rows);
        let flushing = state.clone();
        // A failure stops this voter.
        let _ = blocking.run_on_writer(move || flushing.flush()).await;
        return Err("the snapshot had an earlier membership".into());
    }

    // Query what the follower lacks. A failure needs no retry here, because no pages have been sent
    // yet and so no progress is lost.
    let send = |request| exchange_page_request(links.clone(), to, request);
    let page_request = send(RaftRequest::NextPage).await;
    let page_request = page_request.ok_or(TransferError::Unresponsive)?;

    state.retain_changes_since(position(&at));
    tracing::info!(%to, "sending a snapshot to a lagging voter");
    let on_progress = || state.retain_changes_since(position(&at));
    let started_at = Instant::now();
    let pages = SpooledPages::start(state, blocking, rows, page_request);
    send_pages(pages, send, on_progress).await?;

    tracing::info!(%to, took = ?started_at.elapsed(), "the voter is installing the snapshot");
    let install = RaftRequest::Install {
        vote: from_raft_vote(&vote),
        at: position(&at),
        membership: Members::from(&snapshot.meta.last_membership).encode(),
    };

    // The follower first compares and merges all pages, which takes minutes for a large state. It
    // needs the entries after the snapshot however long that takes, so keep renewing their
    // retention while waiting.
    let install_timeout = RESPONSE_TIMEOUT + 10 * started_at.elapsed();
    let mut installing = pin!(send_request(links, to, &install, install_timeout));
    let response = loop {
        let waited = timeout(RESPONSE_TIMEOUT, &mut installing).await;
        on_progress();
        if let Ok(response) = waited {
            break response;
        }
    };

    match response? {
        RaftResponse::Installed {
            vote: follower_vote,
        } => Ok(to_raft_vote(follower_vote)),
        _ => Err("the follower did not install the snapshot".into()),
    }
}

/// Sends a request and returns the page that the follower needs next, or `None` if it did not
/// report one.
async fn exchange_page_request(
    links: Arc<Links>,
    to: NodeId,
    request: RaftRequest,
) -> Option<PageRequest> {
    match send_request(&links, to, &request, RESPONSE_TIMEOUT).await {
        Ok(RaftResponse::NextPage(page_request)) => Some(page_request),
        _ => None,
    }
}

/// Serializes the follower's side of a transfer.
#[derive(Default)]
pub(crate) struct IncomingPages {
    /// Held while a page is stored or the pages are installed, because the leader may have given up
    /// on a request that is still running.
    transfer_lock: Arc<Mutex<()>>,
    /// Wakes the pages that wait for earlier ones.
    stored: Notify,
    /// Set if the last comparison was inconclusive, so that the next transfer includes all rows.
    needs_all_rows: AtomicBool,
    room: std::sync::Mutex<StagingRoom>,
}

/// Returns whether this voter's disk can take more of the transfer in progress.
fn has_room(raft: &Raft) -> bool {
    let free = raft.state.free_bytes().unwrap_or(u64::MAX);
    let reusable = raft.disk_space().map_or(0, |space| space.reusable);
    lock(&raft.incoming_pages.room).check(free.saturating_add(reusable))
}

/// Stages a page once its predecessors have arrived, and returns the page that the follower needs
/// next.
async fn store_in_order(raft: &Raft, page: StatePage) -> Option<PageRequest> {
    let incoming = &raft.incoming_pages;
    let page = Arc::new(page);
    let deadline = Instant::now() + REORDER_TIMEOUT;
    loop {
        // Register for the notification before checking, so that a page stored in between is not
        // missed.
        let stored = incoming.stored.notified();
        let guard = incoming.transfer_lock.clone().lock_owned().await;

        let incoming_page = page.clone();
        let store = move |state: &VoterState| {
            let _guard = guard;
            match state.next_page_request()? {
                page_request if incoming_page.is_ahead_of(&page_request) => Ok(page_request),
                _ => state.stage_page(&incoming_page),
            }
        };
        let page_request = raft.on_writer(store).await.ok()?;

        if !page.is_ahead_of(&page_request) {
            lock(&incoming.room).on_staged(&page);
            incoming.stored.notify_waiters();
            return Some(page_request);
        }

        // The page has overtaken others. Try again when one of them is stored, or give up at the
        // deadline, after which the leader resends from the page that is missing.
        if timeout_at(deadline, stored).await.is_err() {
            return Some(page_request);
        }
    }
}

/// Handles a snapshot transfer request on the follower.
pub(crate) async fn handle_request(raft: &Raft, request: RaftRequest) -> RaftResponse {
    let transfer_lock = raft.incoming_pages.transfer_lock.clone();
    let page_request = match request {
        RaftRequest::NextPage | RaftRequest::Page(_) if !has_room(raft) => None,
        RaftRequest::NextPage => {
            let _guard = transfer_lock.lock().await;
            let needs_all_rows = raft.incoming_pages.needs_all_rows.load(Ordering::Relaxed);
            let read = raft.on_writer(move |state| state.first_page_request(needs_all_rows));
            read.await.ok()
        }
        RaftRequest::Page(bytes) => {
            let Ok(page) = StatePage::decode(&bytes) else {
                return RaftResponse::Unavailable;
            };
            drop(bytes);
            store_in_order(raft, page).await
        }
        RaftRequest::Install {
            vote,
            at,
            membership,
        } => {
            let Ok(members) = Members::decode(&membership) else {
                return RaftResponse::Unavailable;
            };

            let guard = transfer_lock.lock_owned().await;
            if !may_install(raft, vote, at).await {
                return RaftResponse::Unavailable;
            }

            let snapshot = Snapshot {
                meta: SnapshotMeta {
                    last_log_id: Some(log_id(at)),
                    last_membership: (&members).into(),
                },
                snapshot: SnapshotData::OnDisk,
            };

            // Install in a task of its own, which keeps the transfer lock even if this request is
            // canceled.
            let core = raft.core.clone();
            let install = async move {
                let _guard = guard;
                core.install_full_snapshot(to_raft_vote(vote), snapshot)
                    .await
            };
            let installed = raft.runtime.spawn(raft.log_filter.run(install)).await;
            *lock(&raft.incoming_pages.room) = StagingRoom::default();

            // A follower that has already committed that far installs nothing, and the leader then
            // relies on its log entries, which must therefore be durable. As of 0.10.2, openraft
            // waits for their fsync too.
            return match installed {
                Ok(Ok(response)) if flush_log(&raft.log).await => RaftResponse::Installed {
                    vote: from_raft_vote(&response.vote),
                },
                _ => RaftResponse::Unavailable,
            };
        }
        _ => return RaftResponse::Unavailable,
    };

    page_request.map_or(RaftResponse::Unavailable, RaftResponse::NextPage)
}

/// Returns whether the snapshot at `at` is completely staged and continues this voter's history.
/// Retires the voter if the two have diverged.
async fn may_install(raft: &Raft, leader: Vote, at: LogPosition) -> bool {
    let compare = move |state: &VoterState| {
        // Check this first, because openraft stops this voter if an installation fails.
        let is_complete = state.next_page_request()?.is_complete_for(at);
        is_complete.then(|| state.compare_staged()).transpose()
    };
    let Ok(Some(comparison)) = raft.on_writer(compare).await else {
        return false;
    };

    // Pass the snapshot of an earlier leader on unchecked. openraft installs nothing from it, and
    // responds with its own vote.
    if !history::is_current(raft, leader) {
        return true;
    }

    let needs_all_rows = &raft.incoming_pages.needs_all_rows;
    needs_all_rows.store(
        comparison == SnapshotComparison::NeedsAllRows,
        Ordering::Relaxed,
    );
    history::check_snapshot(raft, leader, at, comparison)
}

/// Waits until the log is durable. Returns `false` if the disk has failed.
async fn flush_log(log: &Log) -> bool {
    let (on_durable, durable) = write_waiter();
    log.flush(on_durable);
    durable.await.is_ok()
}

#[cfg(test)]
mod tests;
