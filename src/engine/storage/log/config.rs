//! How large things may grow, and who writes.

use std::sync::Arc;

use crate::metrics::Counts;

#[derive(Clone, Debug)]
pub(crate) struct LogConfig {
    /// The log goes on in a new segment when the last one has so many bytes.
    pub(crate) segment_bytes_max: u64,
    /// So many bytes of the newest entries stay in memory, and all that are not synced yet.
    pub(crate) recent_bytes_max: u64,
    /// Whose figures the log's are a part of.
    pub(crate) counts: Arc<Counts>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes_max: 64 * 1024 * 1024,
            recent_bytes_max: 8 * 1024 * 1024,
            counts: Arc::default(),
        }
    }
}

/// Who writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogWriter {
    /// A thread of its own.
    Thread,
    /// A task on the caller's tokio runtime. For disks that never block: those in memory, and
    /// those of simulations, which take their time in `Disk::before_sync`.
    Task,
}
