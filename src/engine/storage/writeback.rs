//! Spreads the writeback of a large file over the time in which it is written, like RocksDB's
//! `bytes_per_sync`.
//!
//! Otherwise the final fsync or the kernel queues up to gigabytes on the disk, and the log's fsyncs
//! wait behind them. Durability does not depend on these early fsyncs, but a failed one is fatal
//! like any other, because the final fsync does not report the error again.
//!
//! Without them, the slowest write in `peers --only tails --events none` took 96 ms instead of
//! 44 ms (see `storage::state::pacing`).

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::time::Instant;

/// How many bytes may be written before an early fsync.
const UNSYNCED_BYTES_MAX: usize = 1024 * 1024;

/// After an early fsync, the next one waits for this many times the disk's latency. On a disk with
/// slow fsyncs they therefore become rare, instead of multiplying the time of a flush.
const PAUSE_FACTOR: u32 = 4;

/// The disk's latency is the shortest of this many fsyncs. Using only the last one would create a
/// feedback loop on a busy disk: a longer pause collects more pages, whose fsync takes even longer.
const SAMPLES: usize = 16;

#[derive(Default)]
pub(crate) struct Writeback {
    unsynced_bytes: usize,
    paused_until: Option<Instant>,
    /// The durations of the latest early fsyncs, newest first.
    durations: VecDeque<Duration>,
}

impl Writeback {
    /// Counts a write, and calls `sync` if an early fsync is due.
    pub(crate) fn on_write(
        &mut self,
        bytes: usize,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.unsynced_bytes = self.unsynced_bytes.saturating_add(bytes);
        if self.unsynced_bytes < UNSYNCED_BYTES_MAX {
            return Ok(());
        }

        let started_at = Instant::now();
        if self.paused_until.is_some_and(|until| started_at < until) {
            return Ok(());
        }

        sync()?;
        self.unsynced_bytes = 0;

        self.durations.push_front(started_at.elapsed());
        self.durations.truncate(SAMPLES);
        let latency = self.durations.iter().min();
        self.paused_until = latency.map(|latency| Instant::now() + PAUSE_FACTOR * *latency);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Writes 100 times the limit in 100 s. Returns how many early fsyncs that causes.
    async fn syncs(latency_ms: fn(u32) -> u64) -> u32 {
        let (mut writeback, mut syncs) = (Writeback::default(), 0);
        for _ in 0..400 {
            tokio::time::advance(Duration::from_millis(250)).await;
            let sync = || {
                syncs += 1;
                // The first poll moves the clock.
                tokio::time::advance(Duration::from_millis(latency_ms(syncs))).now_or_never();
                Ok(())
            };
            writeback.on_write(UNSYNCED_BYTES_MAX / 4, sync).unwrap();
        }
        syncs
    }

    #[tokio::test(start_paused = true)]
    async fn early_fsyncs_follow_the_bytes_unless_the_disk_is_slow() {
        assert_eq!(syncs(|_| 1).await, 100);
        assert_eq!(syncs(|_| 5_000).await, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn only_lasting_slowness_lets_more_pages_collect() {
        assert_eq!(syncs(|n| if n % 10 == 1 { 1 } else { 5_000 }).await, 100);
        // After the fast one and 16 more, the remaining 83 s have room for four.
        assert_eq!(syncs(|n| if n == 1 { 1 } else { 5_000 }).await, 21);
    }

    #[test]
    fn failed_fsync_is_reported() {
        let failing = || Err(io::ErrorKind::StorageFull.into());
        let result = Writeback::default().on_write(UNSYNCED_BYTES_MAX, failing);
        assert!(result.is_err());
    }
}
