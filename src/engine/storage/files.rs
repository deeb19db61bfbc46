//! A data directory on a real file system, locked for as long as it is open.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use super::disk::{Disk, DiskFile};
use super::error::OpenError;
use super::permissions;

use crate::sync::lock;

const LOCK: &str = "lock";
const LOG_DIR: &str = "log";

/// What the files of a voter are called, up to the first dot. `http.token` is that of `once serve`.
const NAMES: [&str; 5] = [LOCK, LOG_DIR, "identity", "state", "http"];

/// Marks a data directory in a pre-release format, which is refused.
const STATE_OF_OLDER_BUILDS: &str = "checkpoint.redb";

/// Invariant: until it is closed it holds the lock on `dir/lock`. The lock belongs to the open
/// file, so the system releases it when the process dies, however it dies.
///
/// What it creates belongs to the owner alone, whatever the umask is.
pub(crate) struct DiskFolder {
    dir: PathBuf,
    lock: Mutex<Option<File>>,
}

impl DiskFolder {
    /// Creates `dir` if it is missing.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        let unwritable = |source| OpenError::Unwritable {
            dir: dir.to_owned(),
            source,
        };
        let dir = &std::path::absolute(dir).map_err(unwritable)?;
        // To ignore the old files would begin a new network, in which nothing is decided.
        if dir.join(STATE_OF_OLDER_BUILDS).exists() {
            return Err(OpenError::OlderBuild);
        }
        // If the directory has other files, its rights stay as they are: it may be `/tmp`.
        if !dir.is_dir() || is_ours(dir).map_err(unwritable)? {
            create_dir(dir).map_err(unwritable)?;
        }
        create_dir(&dir.join(LOG_DIR)).map_err(unwritable)?;
        let lock = open_file(&dir.join(LOCK)).map_err(unwritable)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(OpenError::InUse {
                    dir: dir.to_owned(),
                });
            }
            Err(TryLockError::Error(source)) => return Err(unwritable(source)),
        }
        Ok(Self {
            dir: dir.to_owned(),
            lock: Mutex::new(Some(lock)),
        })
    }

    /// No panic leaves it half changed.
    fn lock(&self) -> MutexGuard<'_, Option<File>> {
        lock(&self.lock)
    }

    /// Where a file is, while the lock is held.
    fn path(&self, name: &str) -> io::Result<PathBuf> {
        match *self.lock() {
            Some(_) => Ok(self.dir.join(name)),
            None => Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the data directory is closed",
            )),
        }
    }
}

impl Disk for DiskFolder {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for (dir, prefix) in [(self.dir.clone(), ""), (self.dir.join(LOG_DIR), "log/")] {
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                // A name that is not UTF-8 is none of ours.
                if entry.file_type()?.is_file()
                    && let Some(name) = entry.file_name().to_str()
                {
                    names.push(format!("{prefix}{name}"));
                }
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(OpenFile(open_file(&self.path(name)?)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from)?, self.path(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name)?)
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_dir(&self.dir.join(LOG_DIR))?;
        sync_dir(&self.dir)
    }

    fn random_id(&self) -> u64 {
        rand::random()
    }

    #[cfg(unix)]
    fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.dir).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn close(&self) {
        self.lock().take();
    }
}

/// Creates a directory and those above it, durably. What is there already becomes private.
fn create_dir(dir: &Path) -> io::Result<()> {
    let is_new = !dir.is_dir();
    let parent = dir.parent().filter(|_| is_new);
    if let Some(parent) = parent.filter(|parent| !parent.is_dir()) {
        create_dir(parent)?;
    }
    // Another process may be faster. The lock decides between the two.
    permissions::create_dir(dir)?;
    parent.map_or(Ok(()), sync_dir)
}

/// Whether a directory has no other files than a voter's.
fn is_ours(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let known = name.to_str().and_then(|name| name.split('.').next());
        if !known.is_some_and(|known| NAMES.contains(&known)) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn open_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    permissions::open(options.read(true).write(true).create(true), path)
}

#[cfg(unix)]
fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Elsewhere a folder cannot be opened as a file, and its entries are journaled.
#[cfg(not(unix))]
fn sync_dir(_: &Path) -> io::Result<()> {
    Ok(())
}

#[derive(Debug)]
struct OpenFile(File);

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    #[cfg(unix)]
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        std::os::unix::fs::FileExt::read_exact_at(&self.0, out, offset)
    }

    #[cfg(unix)]
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        std::os::unix::fs::FileExt::write_all_at(&self.0, bytes, offset)
    }

    #[cfg(windows)]
    fn read_at(&self, mut offset: u64, mut out: &mut [u8]) -> io::Result<()> {
        use std::os::windows::fs::FileExt;
        while !out.is_empty() {
            match self.0.seek_read(out, offset)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => {
                    out = &mut out[read..];
                    offset += read as u64;
                }
            }
        }
        Ok(())
    }

    #[cfg(windows)]
    fn write_at(&self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        use std::os::windows::fs::FileExt;
        while !bytes.is_empty() {
            match self.0.seek_write(bytes, offset)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => {
                    bytes = &bytes[written..];
                    offset += written as u64;
                }
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[cfg(unix)]
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_directory_in_use_is_not_opened_twice() {
        let dir = tempfile::tempdir().unwrap();
        let folder = DiskFolder::open(dir.path()).unwrap();
        let error = DiskFolder::open(dir.path()).err().unwrap();
        assert!(matches!(error, OpenError::InUse { .. }), "{error}");
        drop(folder);
        DiskFolder::open(dir.path()).unwrap();
    }

    #[test]
    fn a_closed_directory_is_free_for_others_and_not_changed_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let folder = DiskFolder::open(dir.path()).unwrap();
        folder.open("state").unwrap();
        folder.close();
        let next = DiskFolder::open(dir.path()).unwrap();
        assert!(folder.open("other").is_err());
        assert!(folder.rename("state", "other").is_err());
        assert!(folder.remove("state").is_err());
        assert!(next.list().unwrap().contains(&"state".into()));
    }

    #[test]
    fn a_directory_that_cannot_be_made_is_unwritable() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = DiskFolder::open(file.path()).err().unwrap();
        assert!(matches!(error, OpenError::Unwritable { .. }), "{error}");
    }

    #[test]
    fn a_directory_of_an_older_build_is_refused_and_left_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(STATE_OF_OLDER_BUILDS), "old").unwrap();
        let error = DiskFolder::open(dir.path()).err().unwrap();
        assert!(matches!(error, OpenError::OlderBuild), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn files_are_listed_renamed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let folder = DiskFolder::open(dir.path()).unwrap();
        for name in ["state", "log/1", "log/2"] {
            let file = folder.open(name).unwrap();
            file.write_at(3, name.as_bytes()).unwrap();
            assert_eq!(file.len().unwrap(), 3 + name.len() as u64);
        }
        folder.rename("log/2", "log/1").unwrap();
        folder.remove("state").unwrap();
        folder.sync_names().unwrap();
        let mut names = folder.list().unwrap();
        names.sort();
        assert_eq!(names, ["lock", "log/1"]);
        let mut bytes = [7; 8];
        folder
            .open("log/1")
            .unwrap()
            .read_at(0, &mut bytes)
            .unwrap();
        assert_eq!(&bytes, b"\0\0\0log/2");
    }

    #[cfg(unix)]
    #[test]
    fn what_it_creates_belongs_to_the_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("made/on/the/way");
        let folder = DiskFolder::open(&data).unwrap();
        folder.open("state").unwrap();
        folder.open("log/1").unwrap();
        let mode = |name: &str| fs::metadata(data.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!([mode(""), mode("log")], [0o700; 2]);
        assert_eq!([mode("lock"), mode("state"), mode("log/1")], [0o600; 3]);
    }

    #[cfg(unix)]
    #[test]
    fn a_directory_with_files_of_others_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let mode = || fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777;
        let set_mode = |mode| fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode));
        for (other, expected) in [("state.head.new", 0o700), ("notes", 0o755)] {
            fs::write(dir.path().join(other), "").unwrap();
            set_mode(0o755).unwrap();
            drop(DiskFolder::open(dir.path()).unwrap());
            assert_eq!(mode(), expected, "{other}");
        }
    }

    #[test]
    fn random_ids_of_a_folder_differ() {
        let dir = tempfile::tempdir().unwrap();
        let folder = DiskFolder::open(dir.path()).unwrap();
        assert_ne!(folder.random_id(), folder.random_id());
    }

    #[cfg(unix)]
    #[test]
    fn a_folder_knows_that_it_has_room() {
        let dir = tempfile::tempdir().unwrap();
        let free = DiskFolder::open(dir.path()).unwrap().free_bytes();
        assert!(free > Some(4_096), "{free:?}");
    }

    #[cfg(unix)]
    #[test]
    fn names_in_a_folder_that_is_gone_are_not_said_to_be_durable() {
        let dir = tempfile::tempdir().unwrap();
        let folder = DiskFolder::open(dir.path()).unwrap();
        fs::remove_dir(dir.path().join(LOG_DIR)).unwrap();
        assert!(folder.sync_names().is_err());
    }

    /// The system refuses to sync a pipe. So this shows that it is asked.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_sync_that_the_system_refuses_is_an_error() {
        let (_reader, writer) = io::pipe().unwrap();
        let file = OpenFile(std::os::fd::OwnedFd::from(writer).into());
        assert!(file.sync().is_err());
    }
}
