//! The seam to the disk. All that a voter keeps passes through these calls, the log and redb's file
//! alike, so that a disk that lies, tears and fails can stand in for a real one.

use std::fmt;
use std::io;

use futures::future::{self, BoxFuture, FutureExt};

/// The data directory of one voter: a flat set of names. Those of log segments start with `log/`.
pub(crate) trait Disk: Send + Sync {
    /// The names of all files.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing; creates it, empty, if it is missing.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;
    /// Replaces whatever is at `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes all creations, renames and removals so far durable.
    fn sync_names(&self) -> io::Result<()>;
    /// A number that no segment of this disk had before. It comes from the disk because all
    /// chance comes from outside.
    fn random_id(&self) -> u64;
    /// How much room is left. `None`: nobody knows.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// Lets others use the data directory. Nothing can be opened or changed by this handle any
    /// more.
    fn close(&self) {}
    /// A task that must not block its thread awaits this before it syncs. Simulated disks take
    /// their time here, because simulated time stands still while a thread is blocked.
    fn before_sync(&self) -> BoxFuture<'_, ()> {
        future::ready(()).boxed()
    }
}

/// One open file. Nothing written is durable before the next `sync`, and until then any subset
/// of the written pages may be.
pub(crate) trait DiskFile: fmt::Debug + Send + Sync {
    fn len(&self) -> io::Result<u64>;
    /// Fills `out`, or fails.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes`; a gap before `offset` reads as zeros.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}
