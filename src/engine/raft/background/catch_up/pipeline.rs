//! The leader's side of a snapshot transfer: a sliding window of pages in flight.
//!
//! With one page per round trip, a high-latency link would be idle most of the time. Each page is a
//! request with its own QUIC stream, because one stream's window is too small to fill such a link.
//! Pages can therefore arrive out of order, and each response names the page that the follower
//! needs next.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::engine::raft::background::spooled::SpooledFrames;
use crate::engine::raft::blocking::BlockingPool;
use crate::engine::raft::messages::RaftRequest;
use crate::engine::storage::{PageRequest, SpoolError, StateReader, StorageError, VoterState};
use crate::sync::lock;

/// A page ends with the row that reaches this size. Most pages thus fit into a QUIC stream's
/// window, and need no second round trip.
pub(super) const PAGE_BYTES: usize = 256 * 1024;

/// The maximum number of bytes in flight, which one page may exceed. It stays below the
/// connection's send window, so that heartbeats are not blocked.
pub(super) const WINDOW_BYTES_MAX: usize = 6 * 1024 * 1024;

/// A page that takes longer shows that the link or the follower is saturated. Pages in flight share
/// the link, so more of them would only make each one miss the follower's read timeout.
const SLOW_PAGE_LATENCY: Duration = Duration::from_secs(2);

/// How long to keep retrying an unresponsive follower. Giving up is costly: openraft would restart
/// with a newer snapshot, and the follower would discard the pages that it has.
pub(super) const RESUME_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error("the follower is not accepting snapshot pages")]
    Unresponsive,
    #[error("the follower lost snapshot pages that it had acknowledged")]
    RolledBack,
}

/// Limits the bytes in flight. The limit doubles with each round trip, as in TCP's slow start, and
/// is halved after a slow page. One page is always allowed, so the first page of a transfer travels
/// alone.
struct PageWindow {
    bytes: usize,
}

impl PageWindow {
    fn on_stored(&mut self, page_bytes: usize, latency: Duration) {
        self.bytes = if latency < SLOW_PAGE_LATENCY {
            (self.bytes + page_bytes).min(WINDOW_BYTES_MAX)
        } else {
            self.bytes / 2
        };
    }
}

struct SentPage {
    index: usize,
    bytes: usize,
    sent_at: Instant,
    response: AbortOnDropHandle<Option<PageRequest>>,
}

/// Sends pages until the follower has all of them. `send` returns the page that the follower needs
/// next, or `None` if it did not respond.
pub(super) async fn send_pages<F>(
    mut pages: SpooledPages,
    send: impl Fn(RaftRequest) -> F,
    on_progress: impl Fn(),
) -> Result<(), TransferError>
where
    F: Future<Output = Option<PageRequest>> + Send + 'static,
{
    let mut window = PageWindow { bytes: 0 };
    let mut in_flight = VecDeque::<SentPage>::new();
    let mut next_index = 0;

    loop {
        // Fill the window. The size is checked before a page is added, so even an empty window
        // admits one page.
        while in_flight.iter().map(|sent| sent.bytes).sum::<usize>() <= window.bytes
            && let Some(page) = pages.page(next_index).await?
        {
            in_flight.push_back(SentPage {
                index: next_index,
                bytes: page.len(),
                sent_at: Instant::now(),
                response: AbortOnDropHandle::new(tokio::spawn(send(RaftRequest::Page(page)))),
            });
            next_index += 1;
        }

        // Wait for the response to the oldest page.
        let Some(sent) = in_flight.pop_front() else {
            return Ok(());
        };
        let response = sent.response.await.ok().flatten();
        let requested = response
            .map(|page_request| pages.index_of(&page_request))
            .transpose()?;

        match requested {
            // The follower has stored the page, and may already have later ones.
            Some(requested_index) if requested_index > sent.index => {
                window.on_stored(sent.bytes, sent.sent_at.elapsed());
                next_index = next_index.max(requested_index);
            }
            // The follower has not stored the page. Continue from the one that it requests.
            Some(requested_index) => {
                in_flight.clear();
                window.bytes = 0;
                next_index = requested_index;
            }
            // The follower did not respond. When it does, continue from the page that it requests.
            None => {
                in_flight.clear();
                window.bytes = 0;
                let page_request = resume(&send, sent.sent_at + RESUME_TIMEOUT).await?;
                next_index = pages.index_of(&page_request)?;
            }
        }

        on_progress();
    }
}

/// Waits for an unresponsive follower to return, and returns the page that it needs next.
async fn resume<F: Future<Output = Option<PageRequest>>>(
    send: impl Fn(RaftRequest) -> F,
    deadline: Instant,
) -> Result<PageRequest, TransferError> {
    while Instant::now() < deadline {
        sleep(RETRY_BACKOFF).await;
        if let Some(page_request) = send(RaftRequest::NextPage).await {
            return Ok(page_request);
        }
    }
    Err(TransferError::Unresponsive)
}

/// The pages of one snapshot, spooled to the leader's disk. Spooling ends the read transaction
/// early, so that redb can reuse the space of rows that change while a slow follower downloads.
pub(super) struct SpooledPages {
    frames: SpooledFrames,
    /// Entry `i` is the request that page `i` satisfies. The final entry is the request of a
    /// follower that has every page.
    requests: Arc<Mutex<Vec<PageRequest>>>,
    /// No page from this index on has been sent, so the follower cannot request a later one.
    first_unsent: usize,
}

impl SpooledPages {
    pub(super) fn start(
        state: &VoterState,
        blocking: &BlockingPool,
        rows: Arc<StateReader>,
        mut page_request: PageRequest,
    ) -> Self {
        let requests = Arc::new(Mutex::new(vec![page_request.clone()]));
        let recorded = requests.clone();
        let next_page = move || {
            let page = rows.next_page(&page_request, PAGE_BYTES)?;
            if let Some(page) = &page {
                page_request = page.next_request();
                lock(&recorded).push(page_request.clone());
            }
            Ok::<_, StorageError>(page.map(|page| page.encode()))
        };

        Self {
            frames: SpooledFrames::start(state, blocking, next_page),
            requests,
            first_unsent: 0,
        }
    }

    /// Returns a page as soon as it is spooled, or `None` after the last one.
    pub(super) async fn page(&mut self, index: usize) -> Result<Option<Vec<u8>>, SpoolError> {
        self.first_unsent = self.first_unsent.max(index + 1);
        self.frames.frame(index).await
    }

    /// Returns the index of the page that the follower requests. After a crash, that may be a page
    /// that it has already acknowledged.
    pub(super) fn index_of(&self, page_request: &PageRequest) -> Result<usize, TransferError> {
        let requests = lock(&self.requests);
        let mut requests = requests.iter().take(self.first_unsent + 1);
        let index = requests.rposition(|request| page_request.accepts_page_for(request));
        index.ok_or(TransferError::RolledBack)
    }
}
