//! redb's file, with a checksum for each page.
//!
//! redb trusts what it reads, unless it reads the whole file at each start. A damaged page could
//! make it panic, loop or tell a wrong value. So each page is compared with its checksum here.
//!
//! ```text
//! state.pages   redb's pages; the first one is not used
//! state.sums    a CRC-32 of each page
//! state.head    redb's first page, which says which commit is the last
//! ```
//!
//! redb never writes over pages of the last durable commit, and `state.head` is replaced after all
//! else is synced. So a crash leaves that commit, with the checksums that belong to it.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use redb::{BackendError, StorageBackend};

use crate::engine::storage::atomic_file::SmallFile;
use crate::engine::storage::disk::{Disk, DiskFile};
use crate::engine::storage::error::OpenError;
use crate::sync::{lock, read, write};

const PAGES: &str = "state.pages";
const SUMS: &str = "state.sums";
const HEAD: &str = "state.head";

/// redb's smallest page. It reads and writes whole pages, but for its header in the first one.
const PAGE_BYTES: usize = 4096;

/// How many checksums are written at once.
const BLOCK_SUMS: usize = 1024;

pub(super) struct PageFile {
    /// Missing after the end.
    files: RwLock<Option<Files>>,
    head: SmallFile,
    known: Mutex<KnownPages>,
    /// Nothing is written before redb has made a new file complete, and after the end.
    is_saved: AtomicBool,
}

#[derive(Clone)]
struct Files {
    pages: Arc<dyn DiskFile>,
    sums: Arc<dyn DiskFile>,
}

#[derive(Default)]
struct KnownPages {
    head: Vec<u8>,
    /// By page.
    sums: Vec<u32>,
    /// Blocks of checksums that differ from the file.
    changed: BTreeSet<usize>,
}

impl PageFile {
    /// Opens the file, or begins an empty one. Also says whether it is new.
    pub(super) fn open(disk: &Arc<dyn Disk>) -> Result<(Arc<Self>, bool), OpenError> {
        let failed = OpenError::io("the state cannot be opened");
        let head = SmallFile::new(disk.clone(), HEAD);
        let saved = head.read()?;
        let is_new = saved.is_none();
        let pages = disk.open(PAGES).map_err(&failed)?;
        let sums = disk.open(SUMS).map_err(&failed)?;
        if is_new {
            // What a crash has left of an earlier beginning.
            pages.set_len(0).map_err(&failed)?;
            sums.set_len(0).map_err(&failed)?;
        }
        let known = KnownPages {
            head: saved.unwrap_or_default(),
            sums: read_sums(pages.as_ref(), sums.as_ref()).map_err(&failed)?,
            changed: BTreeSet::new(),
        };
        let file = Self {
            files: RwLock::new(Some(Files {
                pages: pages.into(),
                sums: sums.into(),
            })),
            head,
            known: Mutex::new(known),
            is_saved: AtomicBool::new(!is_new),
        };
        Ok((Arc::new(file), is_new))
    }

    /// The new file is complete: from now on a start finds it.
    pub(super) fn save(&self) -> io::Result<()> {
        self.is_saved.store(true, Ordering::Relaxed);
        self.sync()
    }

    /// Closes the files. redb would make all commits durable when it closes, and so bring the state
    /// ahead of the Raft log on this disk.
    pub(super) fn close(&self) {
        let mut files = write(&self.files);
        files.take();
    }

    /// How large it is; 0 if it is closed.
    pub(super) fn bytes(&self) -> u64 {
        let files = self.files();
        files.and_then(|files| files.pages.len()).unwrap_or(0)
    }

    pub(super) fn is_closed(&self) -> bool {
        read(&self.files).is_none()
    }

    fn files(&self) -> io::Result<Files> {
        let files = read(&self.files);
        let closed = || io::Error::new(ErrorKind::BrokenPipe, "the state is closed");
        files.clone().ok_or_else(closed)
    }

    fn sync(&self) -> io::Result<()> {
        let Files { pages, sums } = self.files()?;
        let (head, changed) = {
            let mut known = self.known();
            let changed = std::mem::take(&mut known.changed);
            let blocks = changed.into_iter().map(|block| (block, known.block(block)));
            (known.head.clone(), blocks.collect::<Vec<_>>())
        };
        for (block, bytes) in changed {
            sums.write_at((block * BLOCK_SUMS * 4) as u64, &bytes)?;
        }
        pages.sync()?;
        sums.sync()?;
        if self.is_saved.load(Ordering::Relaxed) {
            self.head.replace(&head).map_err(io::Error::other)
        } else {
            Ok(())
        }
    }

    /// No panic leaves it half changed.
    fn known(&self) -> MutexGuard<'_, KnownPages> {
        lock(&self.known)
    }
}

impl KnownPages {
    fn block(&self, number: usize) -> Vec<u8> {
        let sums = self.sums.iter().skip(number * BLOCK_SUMS).take(BLOCK_SUMS);
        sums.flat_map(|sum| sum.to_le_bytes()).collect()
    }
}

fn read_sums(pages: &dyn DiskFile, sums: &dyn DiskFile) -> io::Result<Vec<u32>> {
    let bytes_max = pages.len()?.div_ceil(PAGE_BYTES as u64) * 4;
    let mut bytes = vec![0; sums.len()?.min(bytes_max) as usize];
    sums.read_at(0, &mut bytes)?;
    let (words, _) = bytes.as_chunks();
    Ok(words.iter().map(|sum| u32::from_le_bytes(*sum)).collect())
}

fn sums_of(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.chunks(PAGE_BYTES).map(crc32fast::hash)
}

/// redb's own seam to its file. It needs no locks: the data directory is locked.
#[derive(Clone)]
pub(super) struct Backend(pub(super) Arc<PageFile>);

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(PAGES)
    }
}

/// Divides before the cast, because offsets beyond 4 GiB do not fit a 32-bit `usize`.
fn page_at(offset: u64) -> usize {
    (offset / PAGE_BYTES as u64) as usize
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.files()?.pages.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            let known = self.0.known();
            let head = known.head.get(..out.len());
            out.copy_from_slice(head.ok_or(io::Error::from(ErrorKind::UnexpectedEof))?);
            return Ok(());
        }
        self.0.files()?.pages.read_at(offset, out)?;
        for (page, sum) in (page_at(offset)..).zip(sums_of(out)) {
            if self.0.known().sums.get(page) != Some(&sum) {
                let what = format!("page {page} of {PAGES} is damaged");
                return Err(io::Error::new(ErrorKind::InvalidData, what).into());
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.files()?.pages.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let pages = self.0.files()?.pages;
        if offset == 0 {
            self.0.known().head = data.to_vec();
            return Ok(());
        }
        pages.write_at(offset, data)?;
        let first = page_at(offset);
        let mut known = self.0.known();
        for (page, sum) in (first..).zip(sums_of(data)) {
            if known.sums.len() <= page {
                known.sums.resize(page + 1, 0);
            }
            known.sums[page] = sum;
            known.changed.insert(page / BLOCK_SUMS);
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
    fn pages_of_several_blocks_keep_their_checksums_over_a_start() {
        let disk = SimDisk::new(1);
        let pages =
            [1, BLOCK_SUMS + 2].map(|page| ((page * PAGE_BYTES) as u64, [page as u8; PAGE_BYTES]));
        let file = open(&disk);
        for (offset, page) in &pages {
            file.write(*offset, page).unwrap();
        }
        file.0.save().unwrap();
        let file = open(&disk.cut_power());
        assert_eq!(file.0.bytes(), pages[1].0 + PAGE_BYTES as u64);
        for (offset, page) in pages {
            let mut found = [0; PAGE_BYTES];
            file.read(offset, &mut found).unwrap();
            assert!(found == page);
        }
    }

    #[test]
    fn syncs_count_from_the_moment_at_which_a_new_file_is_saved() {
        let mut disk = SimDisk::new(1);
        let is_found_after_a_sync = |disk: &mut SimDisk, head: u8| {
            let file = open(disk);
            file.write(0, &[head]).unwrap();
            file.sync_data().unwrap();
            *disk = disk.cut_power();
            open(disk).0.known().head == [head]
        };
        assert!(!is_found_after_a_sync(&mut disk, 1));
        open(&disk).0.save().unwrap();
        assert!(is_found_after_a_sync(&mut disk, 2));
    }
}
