//! A small file that is replaced whole or not at all, whatever happens meanwhile.

use std::io;
use std::sync::Arc;

use super::disk::Disk;
use super::error::OpenError;

const MAGIC: [u8; 8] = *b"oncefile";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 16;

/// The most that such a file holds, in bytes.
const CONTENTS_BYTES_MAX: usize = 64 * 1024;

/// ```text
/// magic 8 | version 1 | zeros 3 | crc 4 | contents
/// ```
pub(crate) struct SmallFile {
    disk: Arc<dyn Disk>,
    name: &'static str,
}

impl SmallFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, name: &'static str) -> Self {
        Self { disk, name }
    }

    /// What was last written; `None` if nothing ever was. What it returns is durable.
    pub(crate) fn read(&self) -> Result<Option<Vec<u8>>, OpenError> {
        let failed = OpenError::io(format!("{} cannot be read", self.name));
        // The process that wrote it may have died before it synced the new name.
        self.disk.sync_names().map_err(&failed)?;
        let names = self.disk.list().map_err(&failed)?;
        if !names.iter().any(|name| name == self.name) {
            return Ok(None);
        }
        let file = self.disk.open(self.name).map_err(&failed)?;
        let length = file.len().map_err(&failed)?;
        let length_max = (HEADER_BYTES + CONTENTS_BYTES_MAX) as u64;
        let mut bytes = vec![0; length.min(length_max) as usize];
        file.read_at(0, &mut bytes).map_err(&failed)?;
        self.decode(&bytes).map(Some)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Vec<u8>, OpenError> {
        let damaged = || OpenError::corrupt(format!("{} is damaged", self.name));
        let (header, contents) = bytes.split_first_chunk().ok_or_else(damaged)?;
        let version = header[8];
        if *header != make_header(version, contents) {
            return Err(damaged());
        }
        if version != VERSION {
            return Err(OpenError::Version {
                found: version.into(),
                known: VERSION.into(),
            });
        }
        Ok(contents.to_vec())
    }

    /// Replaces the contents; they are durable when this returns. After an error or a crash the
    /// file holds the old contents or the new ones.
    pub(crate) fn replace(&self, contents: &[u8]) -> Result<(), OpenError> {
        let written = self.write(contents);
        written.map_err(OpenError::io(format!("{} cannot be written", self.name)))
    }

    fn write(&self, contents: &[u8]) -> io::Result<()> {
        if contents.len() > CONTENTS_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let new = format!("{}.new", self.name);
        let file = self.disk.open(&new)?;
        // It may be left from a crash.
        file.set_len(0)?;
        let header = make_header(VERSION, contents);
        file.write_at(0, &[&header, contents].concat())?;
        file.sync()?;
        self.disk.rename(&new, self.name)?;
        self.disk.sync_names()
    }
}

fn make_header(version: u8, contents: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8] = version;
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header);
    hasher.update(contents);
    header[12..].copy_from_slice(&hasher.finalize().to_le_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::SimDisk;

    fn open(disk: &SimDisk) -> SmallFile {
        SmallFile::new(Arc::new(disk.clone()), "identity")
    }

    #[test]
    fn it_holds_what_was_written_last() {
        let file = open(&SimDisk::new(1));
        assert_eq!(file.read().unwrap(), None);
        for contents in [&b"a long first version"[..], b"short", b""] {
            file.replace(contents).unwrap();
            assert_eq!(file.read().unwrap().as_deref(), Some(contents));
        }
        assert!(file.replace(&[0; CONTENTS_BYTES_MAX + 1]).is_err());
        assert_eq!(file.read().unwrap().as_deref(), Some(&b""[..]));
    }

    #[test]
    fn a_crash_leaves_the_old_contents_or_the_new_ones() {
        let old = vec![1; 3_000];
        let new = vec![2; 2_000];
        let mut found = [0, 0];
        for seed in 0..300 {
            let disk = SimDisk::new(seed);
            open(&disk).replace(&old).unwrap();
            disk.fail_after_changes(seed % 8);
            let is_written = open(&disk).replace(&new).is_ok();
            let disk = match seed % 3 {
                0 => disk.kill(),
                _ => disk.cut_power(),
            };
            let contents = open(&disk).read().unwrap().unwrap();
            assert!(contents == new || contents == old && !is_written, "{seed}");
            found[usize::from(contents == new)] += 1;
            // What was read once stays, whatever comes.
            assert_eq!(open(&disk.cut_power()).read().unwrap(), Some(contents));
        }
        assert!(found.iter().all(|&times| times > 50), "{found:?}");
    }

    #[test]
    fn damage_and_a_newer_version_are_errors() {
        let disk = SimDisk::new(1);
        open(&disk).replace(b"contents").unwrap();
        let bytes = disk.bytes("identity");
        for bit in 0..bytes.len() * 8 {
            let copy = disk.copy();
            copy.flip_bit("identity", bit);
            let error = open(&copy).read().unwrap_err();
            assert!(matches!(error, OpenError::Corrupt { .. }), "{error}");
        }
        for length in 0..bytes.len() {
            let copy = disk.copy();
            copy.truncate("identity", length);
            assert!(open(&copy).read().is_err());
        }
        disk.damage("identity", |bytes| {
            let newer = make_header(2, b"contents");
            bytes[..HEADER_BYTES].copy_from_slice(&newer);
        });
        let error = open(&disk).read().unwrap_err();
        assert!(
            matches!(error, OpenError::Version { found: 2, .. }),
            "{error}"
        );
    }

    #[test]
    fn the_largest_contents_are_read_back() {
        let (file, largest) = (open(&SimDisk::new(1)), vec![7; CONTENTS_BYTES_MAX]);
        file.replace(&largest).unwrap();
        assert_eq!(file.read().unwrap(), Some(largest));
    }
}
