//! Detects that another file or directory has taken the path of one that this process holds open,
//! as after a mount or a rename. It compares the device and the inode. Only Unix has those.

use std::fs::{self, File, Metadata};
use std::path::PathBuf;
use std::sync::Mutex;

use crate::sync::lock;

/// An open file or directory, with the path at which it was opened.
pub(super) struct HeldFile {
    path: PathBuf,
    file: Mutex<Option<File>>,
    id: Option<FileId>,
}

impl HeldFile {
    /// Without a `file`, nothing is ever detected.
    pub(super) fn new(path: PathBuf, file: Option<File>) -> Self {
        let metadata = file.as_ref().and_then(|file| file.metadata().ok());
        Self {
            path,
            file: Mutex::new(file),
            id: metadata.as_ref().and_then(file_id),
        }
    }

    /// Returns whether the path leads to another file, while this one still exists under some name.
    ///
    /// A deleted file does not count: only this process still has its data, and must keep running
    /// for as long as it can.
    pub(super) fn is_displaced(&self) -> bool {
        let Ok(at_path) = fs::metadata(&self.path) else {
            return false;
        };
        if file_id(&at_path) == self.id {
            return false;
        }

        let held = lock(&self.file).as_ref().map(File::metadata);
        held.is_some_and(|held| held.is_ok_and(|held| is_linked(&held)))
    }

    pub(super) fn close(&self) {
        lock(&self.file).take();
    }
}

/// A device and an inode.
type FileId = (u64, u64);

#[cfg(unix)]
fn file_id(metadata: &Metadata) -> Option<FileId> {
    use std::os::unix::fs::MetadataExt;

    Some((metadata.dev(), metadata.ino()))
}

#[cfg(not(unix))]
fn file_id(_: &Metadata) -> Option<FileId> {
    None
}

#[cfg(unix)]
fn is_linked(metadata: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(metadata) > 0
}

#[cfg(not(unix))]
fn is_linked(_: &Metadata) -> bool {
    true
}
