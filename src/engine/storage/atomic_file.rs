//! A small checksummed file that is replaced atomically: write a temporary file, fsync it, rename
//! it, and fsync the directory.

use std::io;
use std::sync::Arc;

use super::disk::Disk;
use super::error::OpenError;
use super::shortage::wait_for_descriptor;

const MAGIC: [u8; 8] = *b"oncefile";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 16;

const CONTENTS_BYTES_MAX: usize = 64 * 1024;

/// A file that holds either its old or its new contents after a crash. Its format is:
///
/// ```text
/// magic 8 | version 1 | zeros 3 | crc 4 | contents
/// ```
pub(crate) struct AtomicFile {
    disk: Arc<dyn Disk>,
    name: &'static str,
}

impl AtomicFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, name: &'static str) -> Self {
        Self { disk, name }
    }

    /// Returns the current contents, or `None` if the file was never written. The returned contents
    /// are durable.
    pub(crate) fn read(&self) -> Result<Option<Vec<u8>>, OpenError> {
        let io_error = OpenError::io(format!("{} cannot be read", self.name));

        // The previous process may have crashed between the rename and the directory fsync.
        self.disk.sync_dir().map_err(&io_error)?;

        let names = self.disk.list().map_err(&io_error)?;
        if !names.iter().any(|name| name == self.name) {
            return Ok(None);
        }

        let file = self.disk.open(self.name).map_err(&io_error)?;
        let length = file.len().map_err(&io_error)?;
        let length_max = (HEADER_BYTES + CONTENTS_BYTES_MAX) as u64;
        let mut bytes = vec![0; length.min(length_max) as usize];
        file.read_at(0, &mut bytes).map_err(&io_error)?;
        self.decode(&bytes).map(Some)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Vec<u8>, OpenError> {
        let corrupt = || OpenError::corrupt(format!("{} is corrupt", self.name));
        let (header, contents) = bytes.split_first_chunk().ok_or_else(corrupt)?;

        let version = header[8];
        if *header != make_header(version, contents) {
            return Err(corrupt());
        }

        if version != VERSION {
            return Err(OpenError::Version {
                found: version.into(),
                supported: VERSION.into(),
            });
        }
        Ok(contents.to_vec())
    }

    /// Replaces the contents; they are durable when this returns. After an error or a crash the
    /// file holds the old contents or the new ones. Blocks while no file descriptor is free.
    pub(crate) fn replace(&self, contents: &[u8]) -> Result<(), OpenError> {
        self.write(contents)
            .map_err(OpenError::io(format!("{} cannot be written", self.name)))
    }

    fn write(&self, contents: &[u8]) -> io::Result<()> {
        if contents.len() > CONTENTS_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        let temp_name = format!("{}.new", self.name);
        let file = wait_for_descriptor(|| self.disk.open(&temp_name))?;
        // A crash may have left an earlier temporary file.
        file.set_len(0)?;
        let header = make_header(VERSION, contents);
        file.write_at(0, &[&header, contents].concat())?;
        file.sync()?;
        // If descriptors are scarce, opening the directory for its fsync may need this one.
        drop(file);

        self.disk.rename(&temp_name, self.name)?;
        wait_for_descriptor(|| self.disk.sync_dir())
    }
}

/// Builds the header, whose checksum covers the header (with a zero checksum) and the contents.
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

    fn open(disk: &SimDisk) -> AtomicFile {
        AtomicFile::new(Arc::new(disk.clone()), "identity")
    }

    #[test]
    fn read_returns_last_written_contents() {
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
    fn crash_leaves_old_or_new_contents() {
        let old = vec![1; 3_000];
        let new = vec![2; 2_000];
        let mut outcomes = [0, 0];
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
            outcomes[usize::from(contents == new)] += 1;
            // Contents that were read once must survive a power cut.
            assert_eq!(open(&disk.cut_power()).read().unwrap(), Some(contents));
        }
        assert!(outcomes.iter().all(|&times| times > 50), "{outcomes:?}");
    }

    #[test]
    fn corruption_and_newer_version_are_errors() {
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
        disk.corrupt("identity", |bytes| {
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
    fn largest_contents_round_trip() {
        let (file, largest) = (open(&SimDisk::new(1)), vec![7; CONTENTS_BYTES_MAX]);
        file.replace(&largest).unwrap();
        assert_eq!(file.read().unwrap(), Some(largest));
    }
}
