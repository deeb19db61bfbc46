//! A sliding read buffer over a file, which bounds the memory that recovery needs.

use std::io;

use crate::engine::storage::disk::DiskFile;

/// The size of the buffer, unless a caller needs more bytes at once.
const READ_BYTES: u64 = 4 * 1024 * 1024;

pub(super) struct ReadWindow<'a> {
    file: &'a dyn DiskFile,
    file_bytes: u64,
    /// The offset in the file at which `bytes` begins.
    start: u64,
    bytes: Vec<u8>,
}

impl<'a> ReadWindow<'a> {
    pub(super) fn new(file: &'a dyn DiskFile) -> io::Result<Self> {
        Ok(Self {
            file,
            file_bytes: file.len()?,
            start: 0,
            bytes: Vec::new(),
        })
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Returns at least `min_bytes` bytes starting at `offset`, or fewer at the end of the file.
    pub(super) fn read(&mut self, offset: u64, min_bytes: usize) -> io::Result<&[u8]> {
        let offset = offset.min(self.file_bytes);
        let end = self.file_bytes.min(offset + min_bytes as u64);

        let is_buffered = self.start <= offset && end <= self.start + self.bytes.len() as u64;
        if !is_buffered {
            let length = (self.file_bytes - offset).min(READ_BYTES.max(min_bytes as u64));
            self.bytes.resize(length as usize, 0);
            self.start = offset;
            self.file.read_at(offset, &mut self.bytes)?;
        }

        Ok(&self.bytes[(offset - self.start) as usize..])
    }

    /// Returns the offset just past the last nonzero byte, or `from` if only zeros follow it.
    pub(super) fn end_of_data(&mut self, from: u64) -> io::Result<u64> {
        const ZEROS: [u8; 4096] = [0; 4096];

        let mut offset = from;
        let mut end = from;
        while offset < self.file_bytes {
            let bytes = self.read(offset, ZEROS.len())?;
            let page = &bytes[..bytes.len().min(ZEROS.len())];

            // Comparing a whole page is much faster than scanning it byte by byte.
            if *page != ZEROS[..page.len()]
                && let Some(last) = page.iter().rposition(|&byte| byte != 0)
            {
                end = offset + last as u64 + 1;
            }
            offset += page.len() as u64;
        }
        Ok(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::{Disk, SimDisk};

    fn file(disk: &SimDisk, bytes: u64, parts: &[(u64, &str)]) -> Box<dyn DiskFile> {
        let file = disk.open("file").unwrap();
        file.set_len(bytes).unwrap();
        for (offset, part) in parts {
            file.write_at(*offset, part.as_bytes()).unwrap();
        }
        file
    }

    #[test]
    fn window_seeks_forward_and_backward() {
        let parts = [(0, "front"), (READ_BYTES - 2, "across"), (9, "back")];
        let file = file(&SimDisk::new(1), READ_BYTES + 100, &parts);
        let mut window = ReadWindow::new(&*file).unwrap();
        for (offset, part) in parts {
            let bytes = window.read(offset, part.len()).unwrap();
            assert!(bytes.starts_with(part.as_bytes()), "{part}");
        }
    }

    /// Otherwise recovery would read megabytes for each record.
    #[test]
    fn buffered_bytes_are_not_reread() {
        for start in [0, 10] {
            let disk = SimDisk::new(1);
            let file = file(&disk, 100, &[]);
            let mut window = ReadWindow::new(&*file).unwrap();
            disk.fail_reads(1, 1);
            for offset in [start, start, 50, 99] {
                assert_eq!(window.read(offset, 5).unwrap().len() as u64, 100 - offset);
            }
        }
    }

    #[test]
    fn data_ends_after_last_nonzero_byte() {
        let file = file(&SimDisk::new(1), 20_000, &[(10, "a"), (9_000, "bc")]);
        let mut window = ReadWindow::new(&*file).unwrap();
        let ends = [5, 9_001, 9_002, 15_000].map(|from| window.end_of_data(from).unwrap());
        assert_eq!(ends, [9_002, 9_002, 9_002, 15_000]);
    }
}
