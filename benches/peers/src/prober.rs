//! Measures the write outage after a Raft leader dies.

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;

/// Writes start at this interval regardless of earlier ones, so that neither a client timeout nor a
/// request that was lost with the leader adds to the measured outage.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(10);

const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the monotonic clock that all processes of a machine share, in nanoseconds.
pub fn now() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let part = |n: i64| u64::try_from(n).unwrap_or(0);
    part(now.tv_sec) * 1_000_000_000 + part(now.tv_nsec)
}

/// When a write began, and when it was acknowledged.
#[derive(Debug, Clone, Copy)]
struct Acked {
    began: u64,
    ended: u64,
}

/// Writes in the background until it is dropped.
pub struct Prober {
    acked: Arc<Mutex<Vec<Acked>>>,
    _writes: JoinSet<()>,
}

impl Prober {
    pub fn start<F, Fut>(first: u64, write: F) -> Self
    where
        F: Fn(u64) -> Fut + Send + 'static,
        Fut: Future<Output = Result<()>> + Send + 'static,
    {
        let acked = Arc::new(Mutex::new(Vec::new()));
        let log = acked.clone();
        let mut writes = JoinSet::new();
        writes.spawn(async move {
            let mut in_flight = JoinSet::new();
            let mut ticks = tokio::time::interval(WRITE_INTERVAL);
            for n in first.. {
                ticks.tick().await;
                let (write, log) = (write(n), log.clone());
                in_flight.spawn(async move {
                    let began = now();
                    // A failed write needs no retry, because the next one is already due.
                    if write.await.is_ok() {
                        let ended = now();
                        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
                        log.push(Acked { began, ended });
                    }
                });
                // Reaps the finished writes.
                while in_flight.try_join_next().is_some() {}
            }
        });
        Self {
            acked,
            _writes: writes,
        }
    }

    /// Waits for the first acknowledgment of a write that began at `since` or later, and returns
    /// its time. Earlier writes do not count, because the old leader may have committed them.
    pub async fn first_since(&self, since: u64) -> Result<u64> {
        let acked = || self.acked.lock().unwrap_or_else(PoisonError::into_inner);
        ensure!(!acked().is_empty(), "nothing was ever acknowledged");

        let poll = async {
            loop {
                let first = (acked().iter())
                    .filter(|acked| acked.began >= since)
                    .map(|acked| acked.ended)
                    .min();
                if let Some(first) = first {
                    return first;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let first = tokio::time::timeout(OUTAGE_TIMEOUT, poll).await;
        first.with_context(|| format!("no write was acknowledged in {OUTAGE_TIMEOUT:?}"))
    }
}
