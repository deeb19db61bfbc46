//! A copy-on-write view of a disk: reads see the files, and changes stay in memory.
//!
//! redb and the log both write while they open. Through an overlay, the same code can inspect a
//! data directory without changing it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::{Arc, Mutex};

use super::disk::{Disk, DiskFile};
use crate::sync::lock;

/// The unit of copying.
const BLOCK_BYTES: u64 = 4096;

pub(crate) struct Overlay {
    base: Arc<dyn Disk>,
    /// The files that have been opened, renamed or removed. `None` hides a file of `base`.
    files: Mutex<BTreeMap<String, Option<OverlayFile>>>,
}

impl Overlay {
    pub(crate) fn over(base: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(Self {
            base,
            files: Mutex::default(),
        })
    }

    /// Returns the file with this name, if there is one.
    fn find(&self, name: &str) -> io::Result<Option<OverlayFile>> {
        if let Some(known) = lock(&self.files).get(name) {
            return Ok(known.clone());
        }

        // Opening a missing file would create it.
        if !self.base.list()?.iter().any(|listed| listed == name) {
            return Ok(None);
        }

        let base = self.base.open(name)?;
        let len = base.len()?;
        let contents = Contents {
            base: Some(base),
            base_len: len,
            len,
            blocks: BTreeMap::new(),
        };
        Ok(Some(OverlayFile(Arc::new(Mutex::new(contents)))))
    }

    fn set(&self, name: &str, file: Option<OverlayFile>) {
        lock(&self.files).insert(name.into(), file);
    }
}

impl Disk for Overlay {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = self.base.list()?;
        let files = lock(&self.files);
        names.retain(|name| !files.contains_key(name));
        let existing = files.iter().filter(|(_, file)| file.is_some());
        names.extend(existing.map(|(name, _)| name.clone()));
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = self.find(name)?.unwrap_or_default();
        self.set(name, Some(file.clone()));
        Ok(Box::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let file = self.find(from)?.ok_or(io::ErrorKind::NotFound)?;
        self.set(from, None);
        self.set(to, Some(file));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.find(name)?.ok_or(io::ErrorKind::NotFound)?;
        self.set(name, None);
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn random_id(&self) -> u64 {
        self.base.random_id()
    }

    fn close(&self) {
        self.base.close();
    }
}

#[derive(Clone, Debug, Default)]
struct OverlayFile(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    base: Option<Box<dyn DiskFile>>,
    /// How much of `base` is still part of the file. Beyond it, unwritten blocks are zeros.
    base_len: u64,
    len: u64,
    /// The written blocks, by number. Their bytes beyond `len` are zeros.
    blocks: BTreeMap<u64, Vec<u8>>,
}

/// Fills `out` with the bytes at `offset` of a file that has `len` bytes, followed by zeros.
fn read_padded(
    file: Option<&dyn DiskFile>,
    len: u64,
    offset: u64,
    out: &mut [u8],
) -> io::Result<()> {
    let stored_bytes = len.saturating_sub(offset).min(out.len() as u64);
    let (stored, padding) = out.split_at_mut(stored_bytes as usize);
    padding.fill(0);
    match file {
        Some(file) if !stored.is_empty() => file.read_at(offset, stored),
        _ => Ok(()),
    }
}

impl DiskFile for OverlayFile {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.0).len)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let file = lock(&self.0);
        let end = offset.saturating_add(out.len() as u64);
        if end > file.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        // Read the base, then copy the written blocks over it.
        read_padded(file.base.as_deref(), file.base_len, offset, out)?;
        let numbers = offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
        for (number, block) in file.blocks.range(numbers) {
            let start = number * BLOCK_BYTES;
            let from = offset.max(start);
            let to = end.min(start + BLOCK_BYTES);
            out[(from - offset) as usize..(to - offset) as usize]
                .copy_from_slice(&block[(from - start) as usize..(to - start) as usize]);
        }
        Ok(())
    }

    fn write_at(&self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        let file = &mut *lock(&self.0);
        while !bytes.is_empty() {
            let number = offset / BLOCK_BYTES;
            let skipped = offset % BLOCK_BYTES;

            // The first write to a block copies it from the base.
            let block = match file.blocks.entry(number) {
                Entry::Occupied(written) => written.into_mut(),
                Entry::Vacant(unwritten) => {
                    let mut block = vec![0; BLOCK_BYTES as usize];
                    let base = file.base.as_deref();
                    read_padded(base, file.base_len, offset - skipped, &mut block)?;
                    unwritten.insert(block)
                }
            };

            let (part, rest) = bytes.split_at(bytes.len().min((BLOCK_BYTES - skipped) as usize));
            block[skipped as usize..][..part.len()].copy_from_slice(part);
            offset += part.len() as u64;
            file.len = file.len.max(offset);
            bytes = rest;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut file = lock(&self.0);
        file.len = len;
        file.base_len = file.base_len.min(len);

        // Discard everything beyond the new end, so that it reads as zeros if the file grows again.
        drop(file.blocks.split_off(&len.div_ceil(BLOCK_BYTES)));
        if let Some(last) = file.blocks.get_mut(&(len / BLOCK_BYTES)) {
            last[(len % BLOCK_BYTES) as usize..].fill(0);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::engine::storage::{DataDir, MemoryDisk};

    fn contents(disk: &dyn Disk) -> BTreeMap<String, Vec<u8>> {
        let read = |name: String| {
            let file = disk.open(&name).unwrap();
            let mut bytes = vec![1; file.len().unwrap() as usize];
            // In two parts, so that reads start and end inside blocks.
            let middle = bytes.len() / 3;
            file.read_at(0, &mut bytes[..middle]).unwrap();
            file.read_at(middle as u64, &mut bytes[middle..]).unwrap();
            assert!(file.read_at(bytes.len() as u64, &mut [0]).is_err());
            (name, bytes)
        };
        disk.list().unwrap().into_iter().map(read).collect()
    }

    #[test]
    fn overlay_behaves_like_a_copy_and_leaves_its_base_unchanged() {
        for seed in 0..20 {
            let mut rng = StdRng::seed_from_u64(seed);
            let [base, copy] = [(); 2].map(|()| Arc::new(MemoryDisk::default()) as Arc<dyn Disk>);
            for (disk, name) in [(&base, "a"), (&base, "b"), (&copy, "a"), (&copy, "b")] {
                disk.open(name).unwrap().write_at(9, &[7; 9_000]).unwrap();
            }
            let before = contents(&*base);
            let overlay = Overlay::over(base.clone());
            for step in 0..40 {
                let [name, other] = [(); 2].map(|()| ["a", "b", "c"][rng.random_range(0..3)]);
                let (offset, len) = (rng.random_range(0..15_000), rng.random_range(1..6_000));
                let operation = rng.random_range(0..10);
                let [actual, expected] = [&overlay, &copy].map(|disk| match operation {
                    0 => disk.remove(name),
                    1 => disk.rename(name, other),
                    2..5 => disk.open(name)?.set_len(offset),
                    _ => disk.open(name)?.write_at(offset, &vec![step; len]),
                });
                assert_eq!(actual.is_ok(), expected.is_ok(), "seed {seed}");
                assert!(contents(&*overlay) == contents(&*copy), "seed {seed}");
            }
            assert!(contents(&*base) == before, "seed {seed}");
        }
    }

    #[test]
    fn close_also_closes_the_base() {
        let dir = tempfile::tempdir().unwrap();
        let base = Arc::new(DataDir::open(dir.path()).unwrap());
        Overlay::over(base.clone()).close();
        assert!(base.open("state").is_err());
    }
}
