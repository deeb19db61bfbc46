//! The leader's side of a state transfer, which keeps several pages in flight.
//!
//! With one page per round trip, a long link would be idle most of the time. Each page is a request
//! with its own QUIC stream, because one stream's window is too small to fill such a link. Pages can
//! therefore overtake each other, and each response says which page the follower wants next.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::engine::raft::blocking::Blocking;
use crate::engine::raft::messages::RaftRequest;
use crate::engine::raft::spooled::SpooledFrames;
use crate::engine::storage::{SpoolError, StateReader, StorageFailed, VoterState, WantedPage};
use crate::sync::lock;

/// A page ends with the row that reaches this size. Most pages thus fit into a QUIC stream's window,
/// and need no second round trip.
pub(super) const PAGE_BYTES: usize = 256 * 1024;

/// The most bytes in flight, plus one page. It stays below the connection's send window, so that
/// heartbeats find room.
pub(super) const WINDOW_BYTES_MAX: usize = 3 * 1024 * 1024;

/// A page that takes longer shows that the link or the follower is saturated. Pages in flight share
/// the link, so more of them would only make each one miss the follower's read timeout.
const SLOW_PAGE: Duration = Duration::from_secs(2);

/// For how long it tries to go on when the follower is away. openraft would begin with a newer
/// state, and the follower would lose the pages that it has.
pub(super) const AWAY_MAX: Duration = Duration::from_secs(60);

const RETRY_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error("the follower takes no rows now")]
    Unresponsive,
    #[error("the follower has lost rows")]
    RolledBack,
}

/// How many bytes may be in flight. It doubles with each round trip, as in TCP's slow start. One
/// page is always allowed, so the first page of a transfer travels alone.
struct PageWindow {
    bytes: usize,
    bytes_max: usize,
}

impl PageWindow {
    fn on_stored(&mut self, page_bytes: usize, latency: Duration) {
        self.bytes = if latency < SLOW_PAGE {
            (self.bytes + page_bytes).min(self.bytes_max)
        } else {
            self.bytes / 2
        };
    }
}

struct SentPage {
    index: usize,
    bytes: usize,
    sent_at: Instant,
    response: AbortOnDropHandle<Option<WantedPage>>,
}

/// Sends pages until the follower has all of them. `request` returns what the follower wants next,
/// or `None` if it did not respond.
pub(super) async fn send_pages<F>(
    mut pages: SpooledPages,
    request: impl Fn(RaftRequest) -> F,
    on_progress: impl Fn(),
) -> Result<(), TransferError>
where
    F: Future<Output = Option<WantedPage>> + Send + 'static,
{
    let mut window = PageWindow {
        bytes: 0,
        bytes_max: WINDOW_BYTES_MAX,
    };
    let mut in_flight = VecDeque::<SentPage>::new();
    let mut next = 0;
    loop {
        while in_flight.iter().map(|sent| sent.bytes).sum::<usize>() <= window.bytes
            && let Some(page) = pages.page(next).await?
        {
            in_flight.push_back(SentPage {
                index: next,
                bytes: page.len(),
                sent_at: Instant::now(),
                response: AbortOnDropHandle::new(tokio::spawn(request(RaftRequest::Page(page)))),
            });
            next += 1;
        }
        let Some(sent) = in_flight.pop_front() else {
            return Ok(());
        };
        let response = sent.response.await.ok().flatten();
        match response.map(|wanted| pages.index_of(&wanted)).transpose()? {
            Some(wanted) if wanted > sent.index => {
                window.on_stored(sent.bytes, sent.sent_at.elapsed());
                next = next.max(wanted);
            }
            // Followers before 0.1.2 discard a page that has overtaken another, so the rest of this
            // transfer goes one page at a time.
            Some(wanted) => {
                in_flight.clear();
                (window.bytes, window.bytes_max) = (0, 0);
                next = wanted;
            }
            None => {
                in_flight.clear();
                window.bytes = 0;
                next = pages.index_of(&resume(&request, sent.sent_at + AWAY_MAX).await?)?;
            }
        }
        on_progress();
    }
}

/// Waits for a follower that did not respond, and returns what it wants now.
async fn resume<F: Future<Output = Option<WantedPage>>>(
    request: impl Fn(RaftRequest) -> F,
    deadline: Instant,
) -> Result<WantedPage, TransferError> {
    while Instant::now() < deadline {
        sleep(RETRY_BACKOFF).await;
        if let Some(wanted) = request(RaftRequest::Wanted).await {
            return Ok(wanted);
        }
    }
    Err(TransferError::Unresponsive)
}

/// The pages of one moment. They wait on this disk, so redb can soon use the space of rows again that
/// change while a slow follower takes the pages.
pub(super) struct SpooledPages {
    frames: SpooledFrames,
    /// The request that each page responds to, then that of a follower that has all of them.
    requests: Arc<Mutex<Vec<WantedPage>>>,
    /// The follower cannot want a page after this one, because none from here on was sent.
    first_unsent: usize,
}

impl SpooledPages {
    pub(super) fn begin(
        state: &VoterState,
        blocking: &Blocking,
        rows: Arc<StateReader>,
        mut wanted: WantedPage,
    ) -> Result<Self, SpoolError> {
        let requests = Arc::new(Mutex::new(vec![wanted.clone()]));
        let noted = requests.clone();
        let next = move || {
            let page = rows.next_page(&wanted, PAGE_BYTES)?;
            if let Some(page) = &page {
                wanted = page.following();
                lock(&noted).push(wanted.clone());
            }
            Ok::<_, StorageFailed>(page.map(|page| page.encode()))
        };
        Ok(Self {
            frames: SpooledFrames::begin(state, blocking, next)?,
            requests,
            first_unsent: 0,
        })
    }

    /// Returns a page as soon as it is spooled, or `None` after the last one.
    pub(super) async fn page(&mut self, index: usize) -> Result<Option<Vec<u8>>, SpoolError> {
        self.first_unsent = self.first_unsent.max(index + 1);
        self.frames.frame(index).await
    }

    /// Returns which page the follower wants. After its crash, that may be one that it has confirmed.
    pub(super) fn index_of(&self, wanted: &WantedPage) -> Result<usize, TransferError> {
        let requests = lock(&self.requests);
        let mut requests = requests.iter().take(self.first_unsent + 1);
        let index = requests.rposition(|request| wanted.takes_page_for(request));
        index.ok_or(TransferError::RolledBack)
    }
}
