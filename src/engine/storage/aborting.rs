//! Crash injection for tests with real processes: a data directory that aborts the process in the
//! middle of an I/O operation.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::disk::{Disk, DiskFile};
use super::error::OpenError;
use super::files::DataDir;

/// A [`DataDir`] that aborts the process instead of performing its nth change. If that change is a
/// write, half of its bytes are written first (a torn write).
pub(crate) struct AbortingDir {
    inner: DataDir,
    countdown: AbortCountdown,
}

/// The number of changes that may still succeed.
#[derive(Debug, Clone)]
struct AbortCountdown(Arc<AtomicU64>);

impl AbortCountdown {
    /// Counts one change. If the countdown has expired, calls `before_abort` and aborts the
    /// process.
    fn tick(&self, before_abort: impl FnOnce()) {
        if self.0.fetch_sub(1, Ordering::Relaxed) == 0 {
            before_abort();
            std::process::abort();
        }
    }
}

impl AbortingDir {
    /// Opens `dir`. The process aborts after `changes_before_abort` successful changes.
    pub(crate) fn open(dir: &Path, changes_before_abort: u64) -> Result<Self, OpenError> {
        Ok(Self {
            inner: DataDir::open(dir)?,
            countdown: AbortCountdown(Arc::new(AtomicU64::new(changes_before_abort))),
        })
    }
}

impl Disk for AbortingDir {
    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = self.inner.open(name)?;
        let countdown = self.countdown.clone();
        Ok(Box::new(AbortingFile { file, countdown }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.countdown.tick(|| {});
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.countdown.tick(|| {});
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.countdown.tick(|| {});
        self.inner.sync_dir()
    }

    fn random_id(&self) -> u64 {
        self.inner.random_id()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.inner.free_bytes()
    }

    fn close(&self) {
        self.inner.close();
    }
}

#[derive(Debug)]
struct AbortingFile {
    file: Box<dyn DiskFile>,
    countdown: AbortCountdown,
}

impl DiskFile for AbortingFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, out)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let half = &bytes[..bytes.len() / 2];
        // The result is irrelevant, because the process is about to abort.
        self.countdown
            .tick(|| drop(self.file.write_at(offset, half)));
        self.file.write_at(offset, bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.countdown.tick(|| {});
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.countdown.tick(|| {});
        self.file.sync()
    }

    fn unwritten_ranges(&self) -> io::Result<Vec<Range<u64>>> {
        self.file.unwritten_ranges()
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        self.countdown.tick(|| {});
        self.file.punch_hole(range)
    }
}
