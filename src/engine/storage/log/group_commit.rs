//! Takes all records that wait, writes and syncs them together, then answers.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use super::record::LogRecord;
use super::shared::SharedLog;
use super::writer::Writer;
use crate::engine::storage::StorageFailed;

/// Fields are dropped in this order: when `_closed` ends, the files are released.
pub(super) struct GroupCommit {
    pub(super) writer: Writer,
    pub(super) shared: Arc<SharedLog>,
    /// Its end tells that the log is closed.
    pub(super) _closed: watch::Sender<()>,
}

impl GroupCommit {
    /// Runs until the log is closed or fails.
    pub(super) async fn run(mut self) {
        while let Some(batch) = self.shared.next().await {
            self.shared.sync_times.set_busy(true);
            let result = self
                .write(&batch.records, batch.bytes, batch.has_probe)
                .await;
            self.shared.counts.store_queue_bytes.sub(batch.bytes);
            if !batch.answer(&result) {
                // The caller is in an unknown state. To go on would hide that.
                self.shared.health.poison("a callback of the log panicked");
            }
            // After the answers: nobody waits for a new segment.
            if result.is_err() || self.rotate().is_err() {
                return;
            }
            self.shared.sync_times.set_busy(false);
        }
    }

    async fn write(
        &mut self,
        records: &[LogRecord],
        bytes: usize,
        has_probe: bool,
    ) -> Result<(), StorageFailed> {
        self.shared.health.check()?;
        if records.is_empty() && !has_probe {
            return Ok(());
        }
        let failed = |error| {
            let reason = format!("the log could not be written: {error}");
            self.shared.health.poison(&reason)
        };
        let began = Instant::now();
        let places = if records.is_empty() {
            self.writer.touch().map(|()| Vec::new())
        } else {
            self.writer.write(records)
        };
        let places = places.map_err(failed)?;
        self.writer.disk.before_sync().await;
        self.writer.sync().map_err(failed)?;
        self.shared.set_synced(self.writer.sequence, places);
        let took = began.elapsed();
        self.shared.sync_times.record(took);
        let counts = &self.shared.counts;
        counts.sync_us.record(took);
        counts.store_syncs.one();
        counts.sync_records.record(records.len());
        counts.sync_bytes.record(bytes);
        Ok(())
    }

    fn rotate(&mut self) -> Result<(), StorageFailed> {
        self.shared.health.check()?;
        self.writer.rotate().map_err(|error| {
            let reason = format!("the log could not go on in a new segment: {error}");
            self.shared.health.poison(&reason)
        })
    }
}

/// Also when it panics, or when the runtime of its task ends.
impl Drop for GroupCommit {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.health.poison("the writer of the log panicked");
        }
        self.shared.end();
    }
}
