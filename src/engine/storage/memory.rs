//! An in-memory disk, for voters without persistence.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, RwLock};

use super::disk::{Disk, DiskFile};

use crate::sync::{lock, read, write};

/// A disk whose contents are lost when it is dropped.
#[derive(Default)]
pub(crate) struct MemoryDisk {
    files: Mutex<BTreeMap<String, MemoryFile>>,
}

impl Disk for MemoryDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.files).keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut files = lock(&self.files);
        let file = files.entry(name.to_owned()).or_default();
        Ok(Box::new(file.clone()))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = lock(&self.files);
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        // The binding frees the contents only after the lock is released.
        let _removed = lock(&self.files)
            .remove(name)
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn random_id(&self) -> u64 {
        rand::random()
    }
}

#[derive(Clone, Debug, Default)]
struct MemoryFile(Arc<RwLock<Vec<u8>>>);

impl DiskFile for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        let bytes = read(&self.0);
        Ok(bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let bytes = read(&self.0);
        let from = offset as usize;
        let part = bytes.get(from..from + out.len());
        out.copy_from_slice(part.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let from = offset as usize;
        let to = from + bytes.len();
        let mut contents = write(&self.0);
        if contents.len() < to {
            contents.resize(to, 0);
        }
        contents[from..to].copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        write(&self.0).resize(len as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_renamed_and_removed() {
        let disk = MemoryDisk::default();
        for name in ["a", "bb", "ccc"] {
            disk.open(name)
                .unwrap()
                .write_at(0, name.as_bytes())
                .unwrap();
        }
        disk.rename("bb", "a").unwrap();
        disk.remove("ccc").unwrap();
        assert_eq!(disk.list().unwrap(), ["a"]);
        assert_eq!(disk.open("a").unwrap().len().unwrap(), 2);
    }

    #[test]
    fn random_ids_differ() {
        let disk = MemoryDisk::default();
        assert_ne!(disk.random_id(), disk.random_id());
    }
}
