//! A redb storage backend with a checksum for each page.
//!
//! redb verifies pages only if it reads the whole file at startup. A corrupt page could make it
//! panic, loop or return a wrong value, so this backend verifies each page when it is read.
//!
//! ```text
//! state.pages   redb's pages; the first one is not used
//! state.sums    a CRC-32 of each page
//! state.head    redb's first page, which identifies the last commit
//! ```
//!
//! Crash safety: redb is copy-on-write and never overwrites pages of the last durable commit, and
//! `state.head` is replaced atomically after everything else is fsynced. A crash therefore leaves
//! that commit with matching checksums.
//!
//! Invariant: after a failed write or fsync, every call fails. redb discards the errors of the
//! writes that its readers make, and Linux reports a failed writeback only once, so a later commit
//! would succeed without those pages.
//!
//! Invariant: a write never fsyncs. redb writes while it holds a lock that its readers take, and a
//! reader may be the Raft thread. Transactions call [`PageFile::sync_early`] between their steps
//! instead.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};

use redb::{BackendError, StorageBackend};

use crate::engine::storage::atomic_file::AtomicFile;
use crate::engine::storage::disk::{Disk, DiskFile};
use crate::engine::storage::error::OpenError;
use crate::engine::storage::unwritten;
use crate::engine::storage::writeback::Writeback;
use crate::sync::{lock, read, write};

const PAGES: &str = "state.pages";
const CHECKSUMS: &str = "state.sums";
const HEAD: &str = "state.head";

/// redb's smallest page. redb reads and writes whole pages, except for its header in the first.
const PAGE_BYTES: usize = 4096;

/// The error number of a failed read from a device, on every Unix.
const EIO: i32 = 5;

/// The size of a stored checksum.
const CHECKSUM_BYTES: usize = size_of::<u32>();

/// Checksums are written in blocks of this many.
const CHECKSUMS_PER_BLOCK: usize = 1024;

pub(super) struct PageFile {
    /// `None` once closed.
    files: RwLock<Option<Files>>,
    head: AtomicFile,
    metadata: Mutex<PageMetadata>,

    /// Whether redb has finished creating the database. Until then `state.head` is not written, so
    /// a crash starts over.
    is_initialized: AtomicBool,

    /// Locked during an early fsync, so only write transactions may use it.
    writeback: Mutex<Writeback>,
    /// The bytes written that `writeback` has not counted yet.
    uncounted_bytes: AtomicUsize,

    /// The first failed write or fsync.
    failure: OnceLock<String>,
}

#[derive(Clone)]
struct Files {
    pages: Arc<dyn DiskFile>,
    checksums: Arc<dyn DiskFile>,
}

#[derive(Default)]
struct PageMetadata {
    head: Vec<u8>,
    /// Indexed by page.
    checksums: Vec<u32>,
    /// Whether this process has written a page. Indexed by page.
    is_written: Vec<bool>,
    /// The blocks of checksums that have changed since the last fsync.
    dirty_blocks: BTreeSet<usize>,
}

impl PageFile {
    /// Opens the file, or creates an empty one. Also returns whether it is new.
    pub(super) fn open(disk: &Arc<dyn Disk>) -> Result<(Arc<Self>, bool), OpenError> {
        let io_error = OpenError::io("the state cannot be opened");
        let head = AtomicFile::new(disk.clone(), HEAD);
        let saved_head = head.read()?;
        let is_new = saved_head.is_none();

        let pages = disk.open(PAGES).map_err(&io_error)?;
        let checksums = disk.open(CHECKSUMS).map_err(&io_error)?;
        if is_new {
            // Discard what an interrupted earlier creation has left.
            pages.set_len(0).map_err(&io_error)?;
            checksums.set_len(0).map_err(&io_error)?;
        }

        // The next flush writes to the same pages as one that has failed.
        unwritten::repair(pages.as_ref(), PAGES).map_err(&io_error)?;
        unwritten::repair(checksums.as_ref(), CHECKSUMS).map_err(&io_error)?;

        let metadata = PageMetadata {
            head: saved_head.unwrap_or_default(),
            checksums: read_checksums(pages.as_ref(), checksums.as_ref()).map_err(&io_error)?,
            ..PageMetadata::default()
        };
        let file = Self {
            files: RwLock::new(Some(Files {
                pages: pages.into(),
                checksums: checksums.into(),
            })),
            head,
            metadata: Mutex::new(metadata),
            is_initialized: AtomicBool::new(!is_new),
            writeback: Mutex::default(),
            uncounted_bytes: AtomicUsize::new(0),
            failure: OnceLock::new(),
        };
        Ok((Arc::new(file), is_new))
    }

    /// Persists a newly created database, so that the next start finds it.
    pub(super) fn mark_initialized(&self) -> io::Result<()> {
        self.is_initialized.store(true, Ordering::Relaxed);
        self.change(|files| self.sync(files))
    }

    /// Closes the files before redb does. redb would make all commits durable on close, which could
    /// put the state ahead of the durable Raft log.
    pub(super) fn close(&self) {
        write(&self.files).take();
    }

    /// Returns the size of the page file, or 0 if it is closed or has failed.
    pub(super) fn bytes(&self) -> u64 {
        let files = self.files();
        files.and_then(|files| files.pages.len()).unwrap_or(0)
    }

    /// Returns the disk space of the page file, or 0 if it is closed or has failed.
    pub(super) fn allocated_bytes(&self) -> u64 {
        let files = self.files();
        files
            .and_then(|files| files.pages.allocated_bytes())
            .unwrap_or(0)
    }

    pub(super) fn is_closed(&self) -> bool {
        read(&self.files).is_none()
    }

    /// Fsyncs the pages if enough have been written: see [`Writeback`]. A write transaction calls
    /// this between two calls into redb, where it holds no lock that a reader needs.
    pub(super) fn sync_early(&self) {
        let bytes = self.uncounted_bytes.swap(0, Ordering::Relaxed);
        if bytes == 0 {
            return;
        }

        // A failure is remembered, and fails the transaction at its next access to the file.
        let _ = self.change(|files| lock(&self.writeback).on_write(bytes, || files.pages.sync()));
    }

    /// Fails if any write or fsync has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        match self.failure.get() {
            Some(reason) => Err(io::Error::other(reason.clone())),
            None => Ok(()),
        }
    }

    /// Runs an operation that changes the files, and remembers its failure.
    fn change(&self, operation: impl FnOnce(Files) -> io::Result<()>) -> io::Result<()> {
        operation(self.files()?).inspect_err(|error| {
            self.failure.get_or_init(|| error.to_string());
        })
    }

    fn files(&self) -> io::Result<Files> {
        self.check()?;
        let files = read(&self.files);
        let closed = || io::Error::new(ErrorKind::BrokenPipe, "the state is closed");
        files.clone().ok_or_else(closed)
    }

    /// Returns whether the file already has `data`, whose pages have these checksums.
    ///
    /// A commit reads back each page that has left redb's small write buffer, to hash it, and then
    /// writes it again unchanged. That would double the I/O of a large flush. Pages that an earlier
    /// process wrote do not count, because they may be only in the page cache after a failed fsync.
    fn has_written(&self, offset: u64, data: &[u8], checksums: &[u32]) -> io::Result<bool> {
        let pages = page_at(offset)..page_at(offset) + checksums.len();
        let metadata = self.metadata();
        let is_written = metadata.is_written.get(pages.clone());
        let is_likely = is_written.is_some_and(|flags| !flags.contains(&false))
            && metadata.checksums.get(pages) == Some(checksums);
        drop(metadata);

        let file = self.files()?.pages;
        if !is_likely {
            return Ok(false);
        }

        // Different pages can have the same CRC-32, so compare the bytes.
        let mut stored = vec![0; data.len()];
        Ok(file.read_at(offset, &mut stored).is_ok() && stored == data)
    }

    /// Makes the pages and their checksums durable, and then commits them by replacing the head.
    fn sync(&self, Files { pages, checksums }: Files) -> io::Result<()> {
        // Copy what must be written, so that readers do not wait for the lock during the I/O.
        let (head, dirty_blocks) = {
            let mut metadata = self.metadata();
            let dirty_blocks = std::mem::take(&mut metadata.dirty_blocks);
            let blocks = dirty_blocks
                .into_iter()
                .map(|block| (block, metadata.block(block)));
            (metadata.head.clone(), blocks.collect::<Vec<_>>())
        };

        for (block, bytes) in dirty_blocks {
            let offset = block * CHECKSUMS_PER_BLOCK * CHECKSUM_BYTES;
            checksums.write_at(offset as u64, &bytes)?;
        }

        pages.sync()?;
        checksums.sync()?;

        if self.is_initialized.load(Ordering::Relaxed) {
            self.head.replace(&head).map_err(OpenError::into_io)
        } else {
            Ok(())
        }
    }

    fn metadata(&self) -> MutexGuard<'_, PageMetadata> {
        lock(&self.metadata)
    }
}

impl PageMetadata {
    /// Returns a block of checksums as it is stored.
    fn block(&self, number: usize) -> Vec<u8> {
        self.checksums
            .iter()
            .skip(number * CHECKSUMS_PER_BLOCK)
            .take(CHECKSUMS_PER_BLOCK)
            .flat_map(|checksum| checksum.to_le_bytes())
            .collect()
    }
}

/// Returns whether a state has been created on this disk, and still has the file that commits it.
pub(super) fn has_head(disk: &dyn Disk) -> Result<bool, OpenError> {
    has_file(disk, HEAD)
}

pub(super) fn has_pages(disk: &dyn Disk) -> Result<bool, OpenError> {
    has_file(disk, PAGES)
}

fn has_file(disk: &dyn Disk, name: &str) -> Result<bool, OpenError> {
    let names = disk
        .list()
        .map_err(OpenError::io("the state cannot be opened"))?;
    Ok(names.iter().any(|listed| listed == name))
}

/// Reads the stored checksums, ignoring any beyond the last page.
fn read_checksums(pages: &dyn DiskFile, checksums: &dyn DiskFile) -> io::Result<Vec<u32>> {
    let bytes_max = pages.len()?.div_ceil(PAGE_BYTES as u64) * CHECKSUM_BYTES as u64;
    let mut bytes = vec![0; checksums.len()?.min(bytes_max) as usize];
    checksums.read_at(0, &mut bytes)?;

    let (words, _) = bytes.as_chunks();
    Ok(words
        .iter()
        .map(|checksum| u32::from_le_bytes(*checksum))
        .collect())
}

fn page_checksums(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.chunks(PAGE_BYTES).map(crc32fast::hash)
}

/// The adapter to redb's `StorageBackend`. It needs no file locks, because the data directory is
/// locked.
#[derive(Clone)]
pub(super) struct Backend(pub(super) Arc<PageFile>);

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(PAGES)
    }
}

/// Returns the number of the page at `offset`. It divides before the cast, because offsets beyond
/// 4 GiB do not fit a 32-bit `usize`.
fn page_at(offset: u64) -> usize {
    (offset / PAGE_BYTES as u64) as usize
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.files()?.pages.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        // The first page is kept in memory and stored in `state.head`.
        if offset == 0 {
            let metadata = self.0.metadata();
            let head = metadata.head.get(..out.len());
            out.copy_from_slice(head.ok_or(io::Error::from(ErrorKind::UnexpectedEof))?);
            return Ok(());
        }

        let read = self.0.files()?.pages.read_at(offset, out);
        read.map_err(|error| match error.raw_os_error() {
            // A bad sector loses the page, as a wrong checksum does.
            Some(EIO) if cfg!(unix) => {
                let message = format!("page {} of {PAGES} is unreadable: {error}", page_at(offset));
                io::Error::new(ErrorKind::InvalidData, message)
            }
            _ => error,
        })?;

        for (page, checksum) in (page_at(offset)..).zip(page_checksums(out)) {
            if self.0.metadata().checksums.get(page) != Some(&checksum) {
                let message = format!("page {page} of {PAGES} is corrupt");
                return Err(io::Error::new(ErrorKind::InvalidData, message).into());
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.change(|files| files.pages.set_len(len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.change(|files| self.0.sync(files))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        // The first page reaches the disk only with the next `sync`, but a closed or failed file
        // must still refuse the write.
        if offset == 0 {
            self.0.files()?;
            self.0.metadata().head = data.to_vec();
            return Ok(());
        }

        let checksums: Vec<u32> = page_checksums(data).collect();
        if self.0.has_written(offset, data, &checksums)? {
            return Ok(());
        }

        self.0.change(|files| files.pages.write_at(offset, data))?;
        self.0
            .uncounted_bytes
            .fetch_add(data.len(), Ordering::Relaxed);

        let first = page_at(offset);
        let mut metadata = self.0.metadata();
        for (page, checksum) in (first..).zip(checksums) {
            if metadata.checksums.len() <= page {
                metadata.checksums.resize(page + 1, 0);
            }
            if metadata.is_written.len() <= page {
                metadata.is_written.resize(page + 1, false);
            }
            metadata.is_written[page] = true;
            metadata.checksums[page] = checksum;
            metadata.dirty_blocks.insert(page / CHECKSUMS_PER_BLOCK);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::SimDisk;

    fn open(disk: &SimDisk) -> Backend {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        Backend(PageFile::open(&disk).unwrap().0)
    }

    #[test]
    fn checksums_in_several_blocks_survive_restart() {
        let disk = SimDisk::new(1);
        let pages = [1, CHECKSUMS_PER_BLOCK + 2]
            .map(|page| ((page * PAGE_BYTES) as u64, [page as u8; PAGE_BYTES]));
        let file = open(&disk);
        for (offset, page) in &pages {
            file.write(*offset, page).unwrap();
        }
        file.0.mark_initialized().unwrap();
        let file = open(&disk.cut_power());
        assert_eq!(file.0.bytes(), pages[1].0 + PAGE_BYTES as u64);
        for (offset, page) in pages {
            let mut actual = [0; PAGE_BYTES];
            file.read(offset, &mut actual).unwrap();
            assert!(actual == page);
        }
    }

    #[test]
    fn unchanged_page_is_written_once_by_each_process() {
        let mut disk = SimDisk::new(1);
        for _ in 0..2 {
            let file = open(&disk);
            let writes = [7, 7, 8, 7].map(|byte| {
                let changes = disk.changes();
                file.write(PAGE_BYTES as u64, &[byte; PAGE_BYTES]).unwrap();
                disk.changes() - changes
            });
            assert_eq!(writes, [1, 0, 1, 1]);
            file.0.mark_initialized().unwrap();
            disk = disk.kill();
        }
    }

    #[test]
    fn head_is_persisted_only_after_initialization() {
        let mut disk = SimDisk::new(1);
        let head_survives_sync = |disk: &mut SimDisk, head: u8| {
            let file = open(disk);
            file.write(0, &[head]).unwrap();
            file.sync_data().unwrap();
            *disk = disk.cut_power();
            open(disk).0.metadata().head == [head]
        };
        assert!(!head_survives_sync(&mut disk, 1));
        open(&disk).0.mark_initialized().unwrap();
        assert!(head_survives_sync(&mut disk, 2));
    }

    #[test]
    fn changed_page_with_the_same_checksum_is_written() {
        // All messages that end with their own CRC have the same CRC.
        let [old, new] = [7, 8].map(|byte| {
            let body = [byte; PAGE_BYTES - 4];
            [&body[..], &crc32fast::hash(&body).to_le_bytes()].concat()
        });
        assert!(page_checksums(&old).eq(page_checksums(&new)));
        let disk = SimDisk::new(1);
        let file = open(&disk);
        file.write(PAGE_BYTES as u64, &old).unwrap();
        file.write(PAGE_BYTES as u64, &new).unwrap();
        assert!(disk.bytes(PAGES)[PAGE_BYTES..] == new);
    }

    #[derive(Debug)]
    struct BadSectors;

    impl DiskFile for BadSectors {
        fn len(&self) -> io::Result<u64> {
            Ok(u64::MAX)
        }

        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            Err(io::Error::from_raw_os_error(EIO))
        }

        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn bad_sector_is_corruption_on_unix() {
        let file = open(&SimDisk::new(1));
        write(&file.0.files).as_mut().unwrap().pages = Arc::new(BadSectors);
        let Err(BackendError::Io(error)) = file.read(PAGE_BYTES as u64, &mut [0; PAGE_BYTES])
        else {
            panic!("expected an I/O error");
        };
        assert_eq!(error.kind() == ErrorKind::InvalidData, cfg!(unix));
    }
}
