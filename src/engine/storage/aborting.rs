//! For tests with real processes: a data directory on which the process dies in the middle of its
//! work.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::disk::{Disk, DiskFile};
use super::error::OpenError;
use super::files::DiskFolder;

/// A [`DiskFolder`] that aborts the process in the place of one of its changes. Half of the bytes are
/// written before, if that change is a write.
pub(crate) struct AbortingFolder {
    folder: DiskFolder,
    changes: ChangesLeft,
}

/// The changes that may still be made.
#[derive(Debug, Clone)]
struct ChangesLeft(Arc<AtomicU64>);

impl ChangesLeft {
    /// Calls `half` and ends the process, if this is the change for that.
    fn next(&self, half: impl FnOnce()) {
        if self.0.fetch_sub(1, Ordering::Relaxed) == 0 {
            half();
            std::process::abort();
        }
    }
}

impl AbortingFolder {
    /// `changes`: how many changes are made before the process dies.
    pub(crate) fn open(dir: &Path, changes: u64) -> Result<Self, OpenError> {
        Ok(Self {
            folder: DiskFolder::open(dir)?,
            changes: ChangesLeft(Arc::new(AtomicU64::new(changes))),
        })
    }
}

impl Disk for AbortingFolder {
    fn list(&self) -> io::Result<Vec<String>> {
        self.folder.list()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = self.folder.open(name)?;
        let changes = self.changes.clone();
        Ok(Box::new(AbortingFile { file, changes }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.changes.next(|| {});
        self.folder.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.changes.next(|| {});
        self.folder.remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.changes.next(|| {});
        self.folder.sync_names()
    }

    fn random_id(&self) -> u64 {
        self.folder.random_id()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.folder.free_bytes()
    }

    fn close(&self) {
        self.folder.close();
    }
}

#[derive(Debug)]
struct AbortingFile {
    file: Box<dyn DiskFile>,
    changes: ChangesLeft,
}

impl DiskFile for AbortingFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, out)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let half = &bytes[..bytes.len() / 2];
        // The process dies anyway.
        self.changes.next(|| drop(self.file.write_at(offset, half)));
        self.file.write_at(offset, bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.changes.next(|| {});
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.changes.next(|| {});
        self.file.sync()
    }
}
