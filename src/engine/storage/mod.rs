//! A voter's persistent storage: the Raft log (a segmented write-ahead log), the applied state (in
//! redb) and the voter's identity.

#[cfg(feature = "testing")]
mod aborting;
mod atomic_file;
mod disk;
mod error;
pub(crate) mod file_system;
mod files;
mod health;
mod held_file;
mod log;
mod memory;
mod overlay;
pub(crate) mod permissions;
pub(crate) mod shortage;
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(
    not(test),
    allow(dead_code, reason = "the test kit injects no disk faults")
)]
mod sim;
mod space;
mod spool;
mod state;
mod unwritten;
mod writeback;

use std::sync::Arc;

#[cfg(feature = "testing")]
pub(crate) use aborting::AbortingDir;
pub(crate) use atomic_file::AtomicFile;
pub(crate) use disk::Disk;
#[cfg(test)]
pub(crate) use disk::SyncTarget;
pub(crate) use error::OpenError;
pub use error::StorageError;
pub(crate) use files::{DISPLACED, DataDir, forbid_fsync_on_this_thread};
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) use log::fuzzing;
pub(crate) use log::{
    DEFAULT_SEGMENT_BYTES, ENTRY_BYTES_MAX, HANG_TIMEOUT, Log, LogConfig, LogSummary,
    LogWriterMode, SLOW_FSYNC_THRESHOLD, STALL_TIMEOUT, write_waiter,
};
pub(crate) use memory::MemoryDisk;
pub(crate) use overlay::Overlay;
#[cfg(test)]
pub(crate) use sim::DiskStall;
#[cfg(any(test, feature = "testing"))]
pub(crate) use sim::SimDisk;
pub(crate) use space::DiskSpace;
pub(crate) use spool::{SpoolError, SpoolReader, SpoolWriter};
pub(crate) use state::{
    AppliedTo, FreePages, HIGH_WATER_PERCENT, NotInMemory, PageRequest, Pressure, RowsInMemory,
    ScrubCursor, SnapshotComparison, StateConfig, StatePage, StateReader, VoterState,
};
pub(crate) use writeback::Writeback;

use crate::codec::{Decode, Encode};
use crate::id::NodeId;

/// The position of an entry in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct LogPosition {
    /// The term of the leader that wrote the entry.
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// A vote as in the Raft paper. It is `committed` once a quorum has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) committed: bool,
}

/// An entry of the Raft log. The payload is opaque to this layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) at: LogPosition,
    pub(crate) payload: Arc<[u8]>,
}
