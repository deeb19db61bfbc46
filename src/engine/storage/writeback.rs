//! Spreads the writeback of a large file over the time in which it is written, like RocksDB's
//! `bytes_per_sync`.
//!
//! Otherwise the final fsync or the kernel queues up to gigabytes on the disk, and the log's fsyncs
//! wait behind them. Durability does not depend on these early fsyncs, but a failed one is fatal
//! like any other, because the final fsync does not report the error again.

use std::io;

use tokio::time::Instant;

/// How many bytes may be written before an early fsync.
const UNSYNCED_BYTES_MAX: usize = 1024 * 1024;

/// Each early fsync is followed by this many times its duration without one. On a disk with slow
/// fsyncs they therefore become rare, instead of multiplying the time of a flush.
const PAUSE_FACTOR: u32 = 4;

#[derive(Default)]
pub(crate) struct Writeback {
    unsynced_bytes: usize,
    paused_until: Option<Instant>,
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
        self.paused_until = Some(Instant::now() + PAUSE_FACTOR * started_at.elapsed());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    /// Writes 100 times the limit in 100 s. Returns how many early fsyncs that causes.
    async fn syncs(latency: Duration) -> u32 {
        let (mut writeback, mut syncs) = (Writeback::default(), 0);
        for _ in 0..400 {
            tokio::time::advance(Duration::from_millis(250)).await;
            let sync = || {
                syncs += 1;
                // The first poll moves the clock.
                tokio::time::advance(latency).now_or_never();
                Ok(())
            };
            writeback.on_write(UNSYNCED_BYTES_MAX / 4, sync).unwrap();
        }
        syncs
    }

    #[tokio::test(start_paused = true)]
    async fn early_fsyncs_follow_the_bytes_unless_the_disk_is_slow() {
        assert_eq!(syncs(Duration::from_millis(1)).await, 100);
        assert_eq!(syncs(Duration::from_secs(5)).await, 5);
    }

    #[test]
    fn failed_fsync_is_reported() {
        let failing = || Err(io::ErrorKind::StorageFull.into());
        let result = Writeback::default().on_write(UNSYNCED_BYTES_MAX, failing);
        assert!(result.is_err());
    }
}
