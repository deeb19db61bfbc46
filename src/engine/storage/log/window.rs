//! Reads a file from front to back, a part at a time, so that a start needs little memory.

use std::io;

use crate::engine::storage::disk::DiskFile;

const READ_BYTES: u64 = 4 * 1024 * 1024;

pub(super) struct Window<'a> {
    file: &'a dyn DiskFile,
    file_bytes: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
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

    /// The bytes from `at` on: `least` or more, fewer only at the end of the file.
    pub(super) fn read(&mut self, at: u64, least: usize) -> io::Result<&[u8]> {
        let at = at.min(self.file_bytes);
        let end = self.file_bytes.min(at + least as u64);
        if at < self.start || end > self.start + self.bytes.len() as u64 {
            let length = (self.file_bytes - at).min(READ_BYTES.max(least as u64));
            self.bytes.resize(length as usize, 0);
            self.start = at;
            self.file.read_at(at, &mut self.bytes)?;
        }
        Ok(&self.bytes[(at - self.start) as usize..])
    }

    /// Where the last byte after `from` ends that is not zero; `from` if there is none.
    pub(super) fn end_of_data(&mut self, from: u64) -> io::Result<u64> {
        const ZEROS: [u8; 4096] = [0; 4096];
        let (mut at, mut end) = (from, from);
        while at < self.file_bytes {
            let bytes = self.read(at, ZEROS.len())?;
            let page = &bytes[..bytes.len().min(ZEROS.len())];
            // Comparing all at once is much faster than looking at each byte.
            if *page != ZEROS[..page.len()]
                && let Some(last) = page.iter().rposition(|&byte| byte != 0)
            {
                end = at + last as u64 + 1;
            }
            at += page.len() as u64;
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
        for (at, part) in parts {
            file.write_at(*at, part.as_bytes()).unwrap();
        }
        file
    }

    #[test]
    fn a_window_moves_forth_and_back() {
        let parts = [(0, "front"), (READ_BYTES - 2, "across"), (9, "back")];
        let file = file(&SimDisk::new(1), READ_BYTES + 100, &parts);
        let mut window = Window::new(&*file).unwrap();
        for (at, part) in parts {
            let bytes = window.read(at, part.len()).unwrap();
            assert!(bytes.starts_with(part.as_bytes()), "{part}");
        }
    }

    /// Else a start would read megabytes for each record.
    #[test]
    fn what_is_in_the_window_is_not_read_again() {
        for start in [0, 10] {
            let disk = SimDisk::new(1);
            let file = file(&disk, 100, &[]);
            let mut window = Window::new(&*file).unwrap();
            disk.fail_reads(1, 1);
            for at in [start, start, 50, 99] {
                assert_eq!(window.read(at, 5).unwrap().len() as u64, 100 - at);
            }
        }
    }

    #[test]
    fn data_ends_behind_the_last_byte_that_is_not_zero() {
        let file = file(&SimDisk::new(1), 20_000, &[(10, "a"), (9_000, "bc")]);
        let mut window = Window::new(&*file).unwrap();
        let ends = [5, 9_001, 9_002, 15_000].map(|from| window.end_of_data(from).unwrap());
        assert_eq!(ends, [9_002, 9_002, 9_002, 15_000]);
    }
}
