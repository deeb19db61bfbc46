//! The disk abstraction. All of a voter's I/O, for the log and for redb alike, goes through these
//! traits, so that tests can substitute a disk that tears writes, fails or ignores fsync.

use std::fmt;
use std::io;
use std::ops::Range;

use futures::future::{self, BoxFuture, FutureExt};

/// A voter's data directory, as a flat namespace. The names of log segments start with `log/`.
pub(crate) trait Disk: Send + Sync {
    /// Returns the names of all files.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing; creates it, empty, if it is missing.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;
    /// Renames a file, replacing any file at `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Fsyncs the directory, which makes all earlier creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Fails if the directory's path now leads to another directory. Files are opened by path, so
    /// every other method checks this too: a voter would otherwise spread its files over both
    /// directories, and corrupt both. An empty one is only marked if the voter has no guard.
    fn check_in_place(&self) -> io::Result<()> {
        Ok(())
    }
    /// Returns an ID that no segment on this disk has had. The disk supplies it so that simulations
    /// control all randomness.
    fn random_id(&self) -> u64;
    /// Returns the free disk space, or `None` if it is unknown.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// Releases the data directory to other processes. Afterward, this handle cannot list, open,
    /// rename or remove files, nor fsync the directory.
    fn close(&self) {}
    /// Waits for simulated fsync latency. Async callers await this before they fsync, because
    /// simulated time does not advance while a thread is blocked.
    fn before_sync(&self, _target: SyncTarget) -> BoxFuture<'_, ()> {
        future::ready(()).boxed()
    }
}

/// The store whose files are about to be fsynced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncTarget {
    Log,
    State,
}

/// An open file. Writes are durable only after the next `sync`; a crash before it may preserve any
/// subset of the written pages.
pub(crate) trait DiskFile: fmt::Debug + Send + Sync {
    fn len(&self) -> io::Result<u64>;
    /// Returns the disk space that the file takes, which is less than its length if it is sparse.
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len()
    }
    /// Fills all of `out`, or fails.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes`; a gap before `offset` reads as zeros.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    /// Returns the blocks that the file system has allocated but marks as unwritten, if a failed
    /// writeback can leave them so: see [`super::unwritten`].
    fn unwritten_ranges(&self) -> io::Result<Vec<Range<u64>>> {
        Ok(Vec::new())
    }
    /// Frees whole blocks and drops their cached pages, so that they read as zeros. Only a file
    /// that reports unwritten blocks must support this.
    fn punch_hole(&self, _: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
