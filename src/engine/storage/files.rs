//! A data directory on a real file system, exclusively locked while it is open.

use std::cell::Cell;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
#[cfg(target_os = "linux")]
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::disk::{Disk, DiskFile};
use super::error::OpenError;
use super::held_file::HeldFile;
use super::permissions;

const LOCK: &str = "lock";
const LOG_DIR: &str = "log";

/// Marks an empty directory that has taken the place of a running voter's. It is named like a file
/// of the state, so that no release starts a voter beside it without an identity.
pub(crate) const DISPLACED: &str = "state.displaced";

/// The names of a voter's files, up to the first dot. `http` is the stem of `http.token`, which
/// `once serve` writes.
const OWN_FILE_STEMS: [&str; 5] = [LOCK, LOG_DIR, "identity", "state", "http"];

thread_local! {
    static MAY_FSYNC: Cell<bool> = const { Cell::new(true) };
}

/// Makes every later fsync on this thread panic in debug builds, so that each test on real files
/// checks that a slow disk cannot delay heartbeats.
pub(crate) fn forbid_fsync_on_this_thread() {
    MAY_FSYNC.set(false);
}

/// A data directory. Everything that it creates is accessible only to the owner, regardless of the
/// umask.
///
/// Invariant: it holds the lock on `dir/lock` until it is closed. The lock belongs to the open
/// file, so the OS releases it however the process dies.
pub(crate) struct DataDir {
    dir: PathBuf,
    lock: HeldFile,
    opened_dir: HeldFile,
    /// Whether the voter refuses to bootstrap a cluster in an empty directory.
    is_guarded: bool,
    is_closed: AtomicBool,
    is_read_only: bool,
    /// A missing `log` is created with the first segment, so that a refused start creates nothing.
    has_log_dir: AtomicBool,
}

impl DataDir {
    /// Opens and locks `dir`, creating it if it is missing.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        let unwritable = |source| OpenError::Unwritable {
            dir: dir.to_owned(),
            source,
        };
        let dir = &std::path::absolute(dir).map_err(unwritable)?;

        // A directory with foreign files keeps its permissions, because it may be shared, like
        // `/tmp`.
        if !dir.is_dir() || has_only_own_files(dir).map_err(unwritable)? {
            create_dir(dir).map_err(unwritable)?;
        }
        let has_log_dir = dir.join(LOG_DIR).try_exists().map_err(unwritable)?;
        if has_log_dir {
            create_dir(&dir.join(LOG_DIR)).map_err(unwritable)?;
        }

        let lock = open_file(&dir.join(LOCK)).map_err(unwritable)?;
        check_locked(lock.try_lock(), dir, unwritable)?;
        Ok(Self::new(dir, Some(lock), has_log_dir))
    }

    /// Opens `dir` without changing anything in it, not even a mode, so that it may be on a
    /// read-only file system. A shared lock keeps a voter from starting while it is open.
    pub(crate) fn open_read_only(dir: &Path) -> Result<Self, OpenError> {
        let unreadable = OpenError::io(format!("{} cannot be read", dir.display()));
        let dir = &std::path::absolute(dir).map_err(&unreadable)?;

        let has_log_dir = dir.join(LOG_DIR).try_exists().map_err(&unreadable)?;
        let lock = match File::open(dir.join(LOCK)) {
            // A copy may lack the file, but the directory of a running voter has it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened.map_err(&unreadable)?),
        };
        if let Some(lock) = &lock {
            check_locked(lock.try_lock_shared(), dir, unreadable)?;
        }

        Ok(Self {
            is_read_only: true,
            ..Self::new(dir, lock, has_log_dir)
        })
    }

    /// Sets whether the voter refuses to bootstrap a cluster in an empty directory.
    pub(crate) fn guarded(self, is_guarded: bool) -> Self {
        Self { is_guarded, ..self }
    }

    fn new(dir: &Path, lock: Option<File>, has_log_dir: bool) -> Self {
        Self {
            dir: dir.to_owned(),
            lock: HeldFile::new(dir.join(LOCK), lock),
            opened_dir: HeldFile::new(dir.to_owned(), File::open(dir).ok()),
            is_guarded: false,
            is_closed: AtomicBool::new(false),
            is_read_only: false,
            has_log_dir: has_log_dir.into(),
        }
    }

    /// Returns the path of a file, or an error if the directory is closed or no longer at its path.
    fn path(&self, name: &str) -> io::Result<PathBuf> {
        self.check_open()?;
        Ok(self.dir.join(name))
    }

    fn check_open(&self) -> io::Result<()> {
        if self.is_closed.load(SeqCst) {
            let reason = "the data directory is closed";
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, reason));
        }
        self.check_in_place()
    }
}

/// Converts the result of an attempt to lock `dir`.
fn check_locked(
    result: Result<(), TryLockError>,
    dir: &Path,
    to_error: impl Fn(io::Error) -> OpenError,
) -> Result<(), OpenError> {
    result.map_err(|error| match error {
        TryLockError::WouldBlock => OpenError::InUse { dir: dir.into() },
        TryLockError::Error(source) => to_error(source),
    })
}

impl Disk for DataDir {
    fn list(&self) -> io::Result<Vec<String>> {
        self.check_open()?;

        let mut names = Vec::new();
        for (dir, prefix) in [(self.dir.clone(), ""), (self.dir.join(LOG_DIR), "log/")] {
            let is_log_dir = !prefix.is_empty();
            if is_log_dir && !self.has_log_dir.load(SeqCst) {
                continue;
            }
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                // All of our file names are UTF-8.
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
        let path = self.path(name)?;
        if self.is_read_only {
            return Ok(Box::new(OpenFile(File::open(path)?)));
        }

        if name.starts_with("log/") && !self.has_log_dir.load(SeqCst) {
            create_dir(&self.dir.join(LOG_DIR))?;
            self.has_log_dir.store(true, SeqCst);
        }
        Ok(Box::new(OpenFile(open_file(&path)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from)?, self.path(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name)?)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.check_open()?;
        if self.has_log_dir.load(SeqCst) {
            sync_dir(&self.dir.join(LOG_DIR))?;
        }
        sync_dir(&self.dir)
    }

    fn check_in_place(&self) -> io::Result<()> {
        // A copy of the data may lack the lock. Without a guard, an empty directory does not count,
        // because the voter could not restart in it.
        let is_worth_a_restart = || self.is_guarded || self.dir.join(LOG_DIR).is_dir();
        let is_displaced = self.opened_dir.is_displaced();

        if self.lock.is_displaced() || (is_displaced && is_worth_a_restart()) {
            return Err(io::Error::other(
                "another directory has taken the place of the data directory; if you have moved \
                 the files, put them back. If a volume was mounted late, restart the voter, and let \
                 it wait for its mount",
            ));
        }

        // Keep a restart from bootstrapping a second cluster. It cannot write there if this fails.
        if is_displaced && !self.is_read_only {
            let _ = open_file(&self.dir.join(DISPLACED));
        }
        Ok(())
    }

    fn random_id(&self) -> u64 {
        rand::random()
    }

    #[cfg(unix)]
    fn free_bytes(&self) -> Option<u64> {
        let stats = rustix::fs::statvfs(&self.dir).ok()?;

        // A file system without a fixed size, such as ramfs, reports no blocks at all.
        (stats.f_blocks > 0).then(|| stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    fn close(&self) {
        // This marks a directory that has appeared since the last check.
        let _ = self.check_in_place();

        self.is_closed.store(true, SeqCst);
        self.lock.close();
        self.opened_dir.close();
    }
}

/// Durably creates a directory and any missing ancestors. If `dir` exists, it is made private.
fn create_dir(dir: &Path) -> io::Result<()> {
    // Only a new directory needs its parent to be created and fsynced.
    let parent = if dir.is_dir() { None } else { dir.parent() };
    if let Some(parent) = parent
        && !parent.is_dir()
    {
        create_dir(parent)?;
    }

    // Another process may create it first. The lock file decides which of the two may use it.
    permissions::create_dir(dir)?;

    if let Some(parent) = parent {
        sync_dir(parent)?;
    }
    Ok(())
}

/// Returns whether `dir` contains only a voter's files.
fn has_only_own_files(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let stem = name.to_str().and_then(|name| name.split('.').next());
        if !stem.is_some_and(|stem| OWN_FILE_STEMS.contains(&stem)) {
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
    debug_assert!(MAY_FSYNC.get(), "an fsync on the Raft thread");
    File::open(dir)?.sync_all()
}

/// Does nothing: on other platforms a directory cannot be opened as a file, and its entries are
/// journaled.
#[cfg(not(unix))]
fn sync_dir(_: &Path) -> io::Result<()> {
    Ok(())
}

#[derive(Debug)]
struct OpenFile(File);

/// Returns whether a sandbox, or the file system below an overlay, does not offer a system call.
#[cfg(target_os = "linux")]
fn is_unavailable(error: &io::Error) -> bool {
    use rustix::io::Errno;

    matches!(
        Errno::from_io_error(error),
        Some(Errno::OPNOTSUPP | Errno::NOTTY | Errno::NOSYS | Errno::PERM | Errno::ACCESS)
    )
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    #[cfg(unix)]
    fn allocated_bytes(&self) -> io::Result<u64> {
        // The unit is the same on every file system.
        Ok(std::os::unix::fs::MetadataExt::blocks(&self.0.metadata()?) * 512)
    }

    #[cfg(unix)]
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        std::os::unix::fs::FileExt::read_exact_at(&self.0, out, offset)
    }

    #[cfg(unix)]
    fn write_at(&self, mut offset: u64, bytes: &[u8]) -> io::Result<()> {
        use std::os::unix::fs::FileExt;

        // Linux caches a large write in equally large folios, and each later write or fsync that
        // touches one visits all of its blocks. That would slow every append to the log's
        // preallocated zeros.
        const CHUNK_BYTES: usize = 64 * 1024;
        for chunk in bytes.chunks(CHUNK_BYTES) {
            self.0.write_all_at(chunk, offset)?;
            offset += chunk.len() as u64;
        }
        Ok(())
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

    #[cfg(target_os = "linux")]
    fn unwritten_ranges(&self) -> io::Result<Vec<Range<u64>>> {
        use fiemap::{Fiemap, FiemapExtentFlags, FiemapFlags};
        use rustix::fs::FsWord;

        // Only ext4 needs the repair, and overlayfs may be on top of it. Elsewhere the question
        // could delay a start: XFS has unwritten blocks without any failure, and btrfs is slow to
        // list extents.
        const EXT4: FsWord = 0xef53;
        const OVERLAYFS: FsWord = 0x794c_7630;
        if !matches!(rustix::fs::fstatfs(&self.0)?.f_type, EXT4 | OVERLAYFS) {
            return Ok(Vec::new());
        }

        // Healthy blocks are unwritten too until their writeback ends, for example in a directory
        // that was just copied. `SYNC` completes that writeback first, so only the blocks of a
        // failed one and those that never held data keep the flag.
        let mut ranges = Vec::new();
        for extent in Fiemap::with_flags(&self.0, FiemapFlags::SYNC) {
            let extent = match extent {
                Err(error) if is_unavailable(&error) => break,
                result => result?,
            };
            if extent.fe_flags.contains(FiemapExtentFlags::UNWRITTEN) {
                ranges.push(extent.fe_logical..extent.fe_logical + extent.fe_length);
            }
        }
        Ok(ranges)
    }

    #[cfg(target_os = "linux")]
    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};

        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let bytes = range.end - range.start;
        let punched = rustix::io::retry_on_intr(|| fallocate(&self.0, mode, range.start, bytes));
        match punched.map_err(io::Error::from) {
            Err(error) if is_unavailable(&error) => {
                static WARNING: std::sync::Once = std::sync::Once::new();
                WARNING.call_once(|| {
                    tracing::warn!(
                        %error,
                        "cannot repair unwritten blocks without `fallocate`; if this voter has \
                         stopped for an I/O error, remount its file system and start it again"
                    );
                });
                Ok(())
            }
            result => result,
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        debug_assert!(MAY_FSYNC.get(), "an fsync on the Raft thread");
        self.0.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[cfg(unix)]
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn locked_dir_cannot_be_opened_twice() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DataDir::open(dir.path()).unwrap();
        let error = DataDir::open(dir.path()).err().unwrap();
        assert!(matches!(error, OpenError::InUse { .. }), "{error}");
        drop(disk);
        DataDir::open(dir.path()).unwrap();
    }

    #[test]
    fn close_releases_lock_and_rejects_changes() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DataDir::open(dir.path()).unwrap();
        disk.open("state").unwrap();
        disk.close();
        let next = DataDir::open(dir.path()).unwrap();
        assert!(disk.open("other").is_err());
        assert!(disk.rename("state", "other").is_err());
        assert!(disk.remove("state").is_err());
        // A wait for a descriptor relies on these.
        assert!(disk.list().is_err() && disk.sync_dir().is_err());
        assert!(next.list().unwrap().contains(&"state".into()));
    }

    #[test]
    fn large_write_arrives_whole_at_its_offset() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DataDir::open(dir.path()).unwrap();
        let bytes: Vec<u8> = (0..50_001_u32).flat_map(u32::to_le_bytes).collect();
        disk.open("state").unwrap().write_at(3, &bytes).unwrap();
        assert!(fs::read(dir.path().join("state")).unwrap()[3..] == bytes);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn hole_reads_as_zeros_and_keeps_the_rest_of_the_file() {
        const BLOCK: usize = 4_096;
        let file = OpenFile(tempfile::tempfile().unwrap());
        let mut expected = vec![7; 4 * BLOCK];
        file.write_at(0, &expected).unwrap();

        file.punch_hole(BLOCK as u64..3 * BLOCK as u64).unwrap();

        expected[BLOCK..3 * BLOCK].fill(0);
        let mut actual = vec![1; file.len().unwrap() as usize];
        file.read_at(0, &mut actual).unwrap();
        assert!(actual == expected);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn failure_to_punch_a_hole_is_ignored_only_if_the_call_is_unavailable() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let read_only = OpenFile(File::open(&path).unwrap());
        assert!(read_only.punch_hole(0..4_096).is_err());

        // procfs has no `fallocate`.
        let unsupported = File::options().write(true).open("/proc/self/comm");
        OpenFile(unsupported.unwrap()).punch_hole(0..4_096).unwrap();
    }

    /// Preallocated blocks have the same flag as those of a failed writeback.
    #[cfg(target_os = "linux")]
    #[test]
    fn unwritten_blocks_are_reported_on_ext4() {
        use rustix::fs::{FallocateFlags, fallocate, fstatfs};

        let file = OpenFile(tempfile::tempfile().unwrap());
        file.write_at(0, &[7; 4_096]).unwrap();
        file.0.sync_all().unwrap();
        assert_eq!(file.unwritten_ranges().unwrap(), []);

        if fstatfs(&file.0).unwrap().f_type == 0xef53 {
            let range = 65_536..196_608;
            let bytes = range.end - range.start;
            fallocate(&file.0, FallocateFlags::empty(), range.start, bytes).unwrap();
            assert_eq!(file.unwritten_ranges().unwrap(), [range]);

            // Data that is only waiting for its writeback must not be taken for lost.
            file.write_at(65_536, &[7; 65_536]).unwrap();
            let never_written = 131_072..196_608;
            assert_eq!(file.unwritten_ranges().unwrap(), [never_written]);
        }
    }

    #[test]
    fn uncreatable_dir_is_unwritable() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = DataDir::open(file.path()).err().unwrap();
        assert!(matches!(error, OpenError::Unwritable { .. }), "{error}");
    }

    #[test]
    fn files_are_listed_renamed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DataDir::open(dir.path()).unwrap();
        for name in ["state", "log/1", "log/2"] {
            let file = disk.open(name).unwrap();
            file.write_at(3, name.as_bytes()).unwrap();
            assert_eq!(file.len().unwrap(), 3 + name.len() as u64);
        }
        disk.rename("log/2", "log/1").unwrap();
        disk.remove("state").unwrap();
        disk.sync_dir().unwrap();
        let mut names = disk.list().unwrap();
        names.sort_unstable();
        assert_eq!(names, ["lock", "log/1"]);
        let mut bytes = [7; 8];
        disk.open("log/1").unwrap().read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"\0\0\0log/2");
    }

    #[cfg(unix)]
    #[test]
    fn created_files_are_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("made/on/the/way");
        let disk = DataDir::open(&data).unwrap();
        disk.open("state").unwrap();
        disk.open("log/1").unwrap();
        let mode = |name: &str| fs::metadata(data.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!([mode(""), mode("log")], [0o700; 2]);
        assert_eq!([mode("lock"), mode("state"), mode("log/1")], [0o600; 3]);
    }

    #[cfg(unix)]
    #[test]
    fn dir_with_foreign_files_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let mode = || fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777;
        let set_mode = |mode| fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode));
        for (other, expected) in [("state.head.new", 0o700), ("notes", 0o755)] {
            fs::write(dir.path().join(other), "").unwrap();
            set_mode(0o755).unwrap();
            drop(DataDir::open(dir.path()).unwrap());
            assert_eq!(mode(), expected, "{other}");
        }
    }

    #[test]
    fn random_ids_differ() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DataDir::open(dir.path()).unwrap();
        assert_ne!(disk.random_id(), disk.random_id());
    }

    #[cfg(unix)]
    #[test]
    fn free_space_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let free = DataDir::open(dir.path()).unwrap().free_bytes();
        assert!(free > Some(4_096), "{free:?}");
    }

    #[cfg(unix)]
    #[test]
    fn sync_names_fails_if_dir_was_removed() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DataDir::open(dir.path()).unwrap();
        disk.open("log/1").unwrap();
        fs::remove_dir_all(dir.path().join(LOG_DIR)).unwrap();
        assert!(disk.sync_dir().is_err());
    }

    /// Linux rejects fsync on a pipe, so the error proves that the system call is made.
    #[cfg(target_os = "linux")]
    #[test]
    fn fsync_error_is_propagated() {
        let (_reader, writer) = io::pipe().unwrap();
        let file = OpenFile(std::os::fd::OwnedFd::from(writer).into());
        assert!(file.sync().is_err());
    }

    #[cfg(debug_assertions)]
    #[test]
    fn fsync_panics_only_on_a_thread_that_forbids_it() {
        let file = OpenFile(tempfile::tempfile().unwrap());
        let forbidden = || {
            forbid_fsync_on_this_thread();
            file.sync()
        };
        assert!(std::thread::scope(|scope| scope.spawn(forbidden).join()).is_err());
        file.sync().unwrap();
    }

    #[test]
    fn log_dir_is_created_only_with_the_first_segment() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DataDir::open(dir.path()).unwrap();
        for (name, exists) in [("identity", false), ("log/1", true)] {
            disk.open(name).unwrap();
            assert_eq!(dir.path().join(LOG_DIR).exists(), exists);
        }
    }

    /// Opens the directory `data` with a log, and then runs `script` beside it.
    #[cfg(target_os = "linux")]
    fn open_and_run(script: &str, is_guarded: bool) -> (tempfile::TempDir, DataDir) {
        let root = tempfile::tempdir().unwrap();
        let disk = DataDir::open(&root.path().join("data")).unwrap();
        let disk = disk.guarded(is_guarded);
        disk.open("log/1").unwrap();

        let mut shell = std::process::Command::new("sh");
        let status = shell.args(["-ec", script]).current_dir(&root).status();
        assert!(status.unwrap().success(), "{script}");

        (root, disk)
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn only_other_files_at_its_path_displace_a_dir() {
        // What happens, and the result without and with a guard.
        let cases = [
            ("mv data own; cp -a own data", [true, true]),
            ("mv data own; cp -a own data; rm data/lock", [true, true]),
            ("rm data/lock; mv data own; cp -a own data", [true, true]),
            ("mkdir own; mv data/* own; cp -a own/* data", [true, true]),
            ("mv data own; mkdir data", [false, true]),
            ("mv data own", [false, false]),
            ("mv data own; ln -s own data", [false, false]),
            ("mv data/lock data/lock.bak", [false, false]),
            ("cp -al data copy; rm data/lock data/log/1", [false, false]),
            ("cp -a data copy; rm -r data; mv copy data", [false, false]),
        ];

        for (script, expected) in cases {
            let actual = [false, true].map(|is_guarded| {
                let (_root, disk) = open_and_run(script, is_guarded);
                disk.check_in_place().is_err()
            });
            assert_eq!(actual, expected, "{script}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn only_an_empty_dir_that_displaces_an_unguarded_one_is_marked() {
        // Any of these may be a voter's last use of its directory.
        let operations: [fn(&DataDir); 5] = [
            |disk| _ = disk.open("log/2"),
            |disk| _ = disk.rename("state.head.new", "state.head"),
            |disk| _ = disk.sync_dir(),
            |disk| _ = disk.check_in_place(),
            |disk| disk.close(),
        ];
        // What happens, whether the voter is guarded, and whether the directory is marked.
        let cases = [
            ("mv data own; mkdir data", false, true),
            ("mv data own; mkdir data", true, false),
            ("mv data own; cp -a own data", false, false),
            ("rm -r data; mkdir data", false, false),
            (":", false, false),
        ];

        for (script, is_guarded, is_marked) in cases {
            for (number, operation) in operations.iter().enumerate() {
                let (root, disk) = open_and_run(script, is_guarded);
                operation(&disk);

                let mark = root.path().join("data").join(DISPLACED);
                assert_eq!(mark.exists(), is_marked, "{script}: {number}");
            }
        }
    }

    /// A running voter may hold a lock file that cannot be opened.
    #[cfg(unix)]
    #[test]
    fn read_only_open_accepts_a_missing_lock_file_but_not_an_unreadable_one() {
        let dir = tempfile::tempdir().unwrap();
        DataDir::open_read_only(dir.path()).unwrap();
        // Unlike a mode, a link to itself also stops root.
        std::os::unix::fs::symlink(LOCK, dir.path().join(LOCK)).unwrap();
        let error = DataDir::open_read_only(dir.path()).err().unwrap();
        assert!(matches!(error, OpenError::Io { .. }), "{error}");
    }
}
