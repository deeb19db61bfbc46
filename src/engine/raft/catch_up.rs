//! A follower that is far behind gets rows of the leader's state, not log entries.
//!
//! ```text
//! leader                                   follower
//! Wanted      ->   what its state lacks, or the next page of a transfer that broke off
//! (all pages are written to the leader's disk, as fast as that is)
//! Page ..     ->   put aside on its disk, in order; several are in flight (`pipeline.rs`)
//! Install     ->   all pages become its state at once
//! ```

mod pipeline;

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::StreamingError;
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use pipeline::{SpooledPages, TransferError, send_pages};

use super::Raft;
use super::blocking::Blocking;
use super::config::PAGE_TIMEOUT_MS;
use super::messages::{RaftRequest, RaftResponse, ask, unreachable};
use super::types::{
    Members, RaftVote, Snapshot, SnapshotData, SnapshotMeta, Types, log_id, position, raft_vote,
    vote_of,
};
use crate::engine::peer::Links;
use crate::engine::storage::{Log, SpoolError, StatePage, VoterState, WantedPage};
use crate::id::NodeId;

/// It counts from the last page, so that a large state may take its time.
const ANSWER: Duration = Duration::from_millis(PAGE_TIMEOUT_MS);

/// How long a page that has overtaken others waits for them before the follower discards it.
const REORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// After the disk had no room for a copy of the state. Only a person can make some.
const FULL_PAUSE: Duration = Duration::from_secs(60);

/// Sends a state to a follower, from where the follower stands. Returns the follower's vote.
pub(super) async fn send(
    links: &Arc<Links>,
    to: NodeId,
    state: &VoterState,
    blocking: &Blocking,
    vote: RaftVote,
    snapshot: Snapshot,
) -> Result<RaftVote, StreamingError<Types>> {
    let failed = |reason: &dyn std::fmt::Display| StreamingError::from(unreachable(reason));
    let (SnapshotData::Rows(rows), Some(at)) = (snapshot.snapshot, snapshot.meta.last_log_id)
    else {
        return Err(failed(&"there is no state to send"));
    };
    // Before the first answer there are no pages to lose.
    let Some(wanted) = ask_wanted(links.clone(), to, RaftRequest::Wanted).await else {
        return Err(failed(&TransferError::Unresponsive));
    };
    state.keep_changes_since(position(&at));
    let pages = SpooledPages::begin(state, blocking, rows, wanted);
    let pages = pages.map_err(|error| failed(&error))?;
    let request = |request| ask_wanted(links.clone(), to, request);
    let on_progress = || state.keep_changes_since(position(&at));
    if let Err(error) = send_pages(pages, request, on_progress).await {
        if let TransferError::Spool(SpoolError::Full { .. }) = error {
            tracing::error!(%to, %error, "a voter far behind cannot get the state");
            sleep(FULL_PAUSE).await;
        }
        return Err(failed(&error));
    }
    let install = RaftRequest::Install {
        vote: vote_of(&vote),
        at: position(&at),
        membership: Members::from(&snapshot.meta.last_membership).encode(),
    };
    match ask(links, to, &install, ANSWER)
        .await
        .map_err(|error| failed(&error))?
    {
        RaftResponse::Installed { vote: theirs } => Ok(raft_vote(theirs)),
        _ => Err(failed(&"the follower did not take the state over")),
    }
}

/// Sends a request to which the follower responds with the page that it wants next.
async fn ask_wanted(links: Arc<Links>, to: NodeId, request: RaftRequest) -> Option<WantedPage> {
    match ask(&links, to, &request, ANSWER).await {
        Ok(RaftResponse::Wanted(wanted)) => Some(wanted),
        _ => None,
    }
}

/// Serializes the follower's side of a transfer.
#[derive(Default)]
pub(super) struct IncomingPages {
    /// Held while a page is stored or the pages are installed, because the leader may have given up
    /// on a request that is still running.
    busy: Arc<Mutex<()>>,
    /// Wakes the pages that wait for earlier ones.
    stored: Notify,
}

/// Stores a page after those before it, and returns what the follower wants then.
async fn store_in_order(raft: &Raft, page: StatePage) -> Option<WantedPage> {
    let incoming = &raft.catching_up;
    let page = Arc::new(page);
    let deadline = Instant::now() + REORDER_TIMEOUT;
    loop {
        let stored = incoming.stored.notified();
        let busy = incoming.busy.clone().lock_owned().await;
        let (state, offered) = (raft.state.clone(), page.clone());
        let store = move || {
            let _until_it_is_done = busy;
            match state.wanted()? {
                wanted if offered.is_ahead_of(&wanted) => Ok(wanted),
                _ => state.put_page(&offered),
            }
        };
        let wanted = raft.blocking.write(store).await.ok()?.ok()?;
        if !page.is_ahead_of(&wanted) {
            incoming.stored.notify_waiters();
            return Some(wanted);
        }
        if timeout_at(deadline, stored).await.is_err() {
            return Some(wanted);
        }
    }
}

/// The follower's side.
pub(super) async fn answer(raft: &Raft, request: RaftRequest) -> RaftResponse {
    let state = raft.state.clone();
    let busy = raft.catching_up.busy.clone();
    let wanted = match request {
        RaftRequest::Wanted => {
            let _busy = busy.lock().await;
            let wanted = raft.blocking.write(move || state.wanted()).await;
            wanted.ok().and_then(Result::ok)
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
            let catching_up = busy.lock_owned().await;
            // openraft stops this voter if it cannot take the state over.
            match raft.blocking.write(move || state.wanted()).await {
                Ok(Ok(wanted)) if wanted.has_all_of(at) => {}
                _ => return RaftResponse::Unavailable,
            }
            let snapshot = Snapshot {
                meta: SnapshotMeta {
                    last_log_id: Some(log_id(at)),
                    last_membership: (&members).into(),
                },
                snapshot: SnapshotData::OnDisk,
            };
            let core = raft.raft.clone();
            let install = async move {
                let _until_it_is_done = catching_up;
                core.install_full_snapshot(raft_vote(vote), snapshot).await
            };
            let installed = raft.runtime.spawn(raft.quiet.run(install)).await;
            // If this follower has committed as much already, openraft answers before all of it is
            // on this disk. But the leader counts on the disk.
            return match installed {
                Ok(Ok(answer)) if is_flushed(&raft.log).await => RaftResponse::Installed {
                    vote: vote_of(&answer.vote),
                },
                _ => RaftResponse::Unavailable,
            };
        }
        _ => return RaftResponse::Unavailable,
    };
    wanted.map_or(RaftResponse::Unavailable, RaftResponse::Wanted)
}

/// Waits until the log is on the disk. `false` if the disk has failed.
async fn is_flushed(log: &Log) -> bool {
    let (done, flushed) = oneshot::channel();
    log.flush(|result| drop(done.send(result)));
    matches!(flushed.await, Ok(Ok(())))
}

#[cfg(test)]
mod tests;
