//! Repairs the blocks that a failed writeback has left only in the page cache.
//!
//! ext4 allocates a new block as *unwritten*, so that it reads as zeros, and clears that flag once
//! the data has reached the disk. If the write fails, the flag stays, but the cached page forgets
//! it. Any process can then rewrite the page and fsync it without an error, and the block still
//! reads as zeros as soon as the page leaves the cache.
//!
//! A hole punched over such a block changes nothing on the disk, and makes the next write allocate
//! it again. `POSIX_FADV_DONTNEED` would be no substitute: it skips pages that are dirty or mapped,
//! and a large state would start with an empty cache.
//!
//! A failed write to any other block needs no repair, because writing it again is enough. The log
//! does that for its last write, and the state never reads pages that it has not committed.

use std::io;

use super::disk::DiskFile;

/// How much is held in memory at a time. A multiple of every block size, because only whole blocks
/// are freed.
const CHUNK_BYTES: u64 = 1024 * 1024;

/// Makes the unwritten blocks of `file` durable, with the contents that they have in the page
/// cache. Call it before the first write to a file of an earlier process. After an ordinary stop
/// there are no such blocks, and nothing is read or written.
///
/// The contents are kept because they may have been acknowledged: a release before 0.1.6 writes to
/// these blocks after its restart. A crash or a full disk during the repair can lose one chunk of
/// them. That is acceptable only because `unwritten_ranges` omits every block that a writeback can
/// still save, so any reboot would have lost them all.
pub(super) fn repair(file: &dyn DiskFile, name: &str) -> io::Result<()> {
    let file_bytes = file.len()?;
    let mut repaired_bytes = 0;

    for range in file.unwritten_ranges()? {
        // The last block can extend beyond the end of the file.
        let data_end = range.end.min(file_bytes);

        for start in (range.start..data_end).step_by(CHUNK_BYTES as usize) {
            let end = range.end.min(start + CHUNK_BYTES);
            let mut cached = vec![0; (end.min(data_end) - start) as usize];
            file.read_at(start, &mut cached)?;

            file.punch_hole(start..end)?;
            file.write_at(start, &cached)?;
            repaired_bytes += cached.len();
        }
    }

    if repaired_bytes > 0 {
        file.sync()?;
        tracing::info!(
            file = name,
            bytes = repaired_bytes,
            "rewrote blocks that had not reached the disk"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::{Disk, SimDisk};

    #[test]
    fn unwritten_blocks_become_durable_with_their_cached_contents() {
        // Several chunks, and a last block that is not full.
        let words = 0..CHUNK_BYTES as u32 / 2 + 3;
        let contents: Vec<u8> = words.flat_map(u32::to_le_bytes).collect();
        let disk = SimDisk::with_unwritten_file("file", &contents);

        repair(&*disk.open("file").unwrap(), "file").unwrap();

        assert!(disk.cut_power().bytes("file") == contents);
    }

    #[test]
    fn intact_file_is_neither_read_nor_written() {
        let disk = SimDisk::with_unwritten_file("file", b"contents").copy();
        let file = disk.open("file").unwrap();
        disk.fail_reads(0, 1);

        repair(&*file, "file").unwrap();

        assert_eq!(disk.changes(), 0);
    }
}
