//! What a voter keeps on its disk: the Raft log, the state that the log builds, and who it is.

#[cfg(feature = "testing")]
mod aborting;
mod atomic_file;
mod disk;
mod error;
mod files;
mod health;
mod log;
mod memory;
pub(crate) mod permissions;
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(
    not(test),
    allow(dead_code, reason = "the test kit injects no disk faults")
)]
mod sim;
mod spool;
mod state;

use std::sync::Arc;

#[cfg(feature = "testing")]
pub(crate) use aborting::AbortingFolder;
pub(crate) use atomic_file::SmallFile;
pub(crate) use disk::Disk;
pub(crate) use error::OpenError;
pub use error::StorageFailed;
pub(crate) use files::DiskFolder;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) use log::fuzzing;
pub(crate) use log::{ENTRY_BYTES_MAX, Log, LogConfig, LogWriter, SLOW_SYNC, STALL_TIMEOUT};
pub(crate) use memory::MemoryDisk;
#[cfg(any(test, feature = "testing"))]
pub(crate) use sim::SimDisk;
pub(crate) use spool::{SpoolError, SpoolReader};
pub(crate) use state::{
    AppliedTo, NotInMemory, RowsInMemory, StateConfig, StatePage, StateReader, VoterState,
    WantedPage,
};

use crate::codec::{Decode, Encode};
use crate::id::NodeId;

/// The position of an entry in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct LogPosition {
    /// The term of the leader that wrote the entry.
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// A vote, as in the Raft paper, and whether a majority has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) committed: bool,
}

/// An entry of the Raft log. What the payload means is known above.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) at: LogPosition,
    pub(crate) payload: Arc<[u8]>,
}
