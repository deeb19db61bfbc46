//! The read barrier that confirms the keys of a watch. It retries until it passes, or until it
//! knows why it cannot.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use crate::engine::server::without_quorum::BARRIER_DELAY_MAX;
use crate::engine::server::{QUORUM_TIMEOUT, STEP_TIMEOUT, Server};
use crate::engine::state_machine::WatchKey;

/// The backoff after a request for a read index that has failed.
const READ_INDEX_BACKOFF: Duration = Duration::from_millis(50);

/// A voter lags once it has not applied this many consecutive read indexes in time.
const APPLY_TIMEOUTS_MAX: u32 = 3;

/// A read barrier in progress. It survives the cancellation of `WatchSession::next`; otherwise no
/// update would ever arrive while handles are opened and dropped faster than the leader responds.
pub(super) struct PendingBarrier {
    /// The keys that were unconfirmed when the barrier began.
    pub(super) keys: Vec<WatchKey>,
    /// The feed's epoch at that time.
    pub(super) epoch: u64,
    /// When decided values stop waiting for this barrier.
    pub(super) overdue_at: Instant,
    pub(super) outcome: BoxFuture<'static, Outcome>,
}

pub(super) enum Outcome {
    /// The voter has applied everything that was committed before the barrier, and has prefetched
    /// the keys.
    Passed,
    /// No leader has confirmed a read index within `QUORUM_TIMEOUT`.
    NoQuorum,
    /// The voter applies the log too slowly.
    Lagging,
}

impl PendingBarrier {
    pub(super) fn start(server: Arc<Server>, keys: Vec<WatchKey>, epoch: u64) -> Self {
        Self {
            outcome: pass(server, keys.clone()).boxed(),
            overdue_at: Instant::now() + BARRIER_DELAY_MAX,
            keys,
            epoch,
        }
    }
}

async fn pass(server: Arc<Server>, keys: Vec<WatchKey>) -> Outcome {
    for _ in 0..APPLY_TIMEOUTS_MAX {
        let Some(index) = read_index_unless_offline(&server).await else {
            return Outcome::NoQuorum;
        };

        if timeout(STEP_TIMEOUT, server.wait_until_applied(index)).await == Ok(Some(())) {
            server.disk_reads.prefetch_keys(keys).await;
            return Outcome::Passed;
        }
    }
    Outcome::Lagging
}

/// Returns `None` if no quorum confirms a read index in time.
async fn read_index_unless_offline(server: &Server) -> Option<u64> {
    loop {
        if let Ok(index) = timeout(QUORUM_TIMEOUT, wait_for_read_index(server)).await {
            return Some(index);
        }

        // The leader also withholds the index while it cannot apply its log. If entries wait here
        // too, the disks are the likely cause, and `stall` decides whether another voter does
        // better.
        if server.has_applied(0, Duration::ZERO).await {
            return None;
        }
    }
}

async fn wait_for_read_index(server: &Server) -> u64 {
    loop {
        if let Some(index) = server.read_index().await {
            return index;
        }
        sleep(READ_INDEX_BACKOFF).await;
    }
}
