//! Size limits of the log, and where its writer runs.

use std::sync::Arc;

use crate::metrics::NodeMetrics;

pub(crate) const DEFAULT_SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

#[derive(Clone, Debug)]
pub(crate) struct LogConfig {
    /// The log rotates to a new segment once the current one reaches this size.
    pub(crate) segment_bytes_max: u64,
    /// The size of the in-memory cache of the newest entries. Entries that are not yet fsynced stay
    /// in memory even beyond it.
    pub(crate) cache_bytes_max: u64,
    /// The metrics of the node that owns the log.
    pub(crate) metrics: Arc<NodeMetrics>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes_max: DEFAULT_SEGMENT_BYTES,
            cache_bytes_max: 8 * 1024 * 1024,
            metrics: Arc::default(),
        }
    }
}

/// Where the group commit loop runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogWriterMode {
    /// A dedicated thread.
    Thread,
    /// A task on the caller's tokio runtime. Only for disks that never block: in-memory disks, and
    /// simulated disks, whose latency is in `Disk::before_sync`.
    Task,
}
