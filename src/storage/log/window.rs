//! Reads a file from front to back, a part at a time, so that a start needs little memory.

use std::io;

use crate::storage::disk::DiskFile;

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
