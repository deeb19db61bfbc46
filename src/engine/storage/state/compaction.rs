//! Compaction of redb's file, which never shrinks by itself. A running voter checks how much of the
//! file is free. If nearly all of it is, the next start compacts it.

use redb::{CompactionMode, Database, Error, ReadableDatabase, ReadableTable};

use super::stored::StoredRows;
use super::tables::{META, MOSTLY_FREE};

/// Smaller files are never compacted.
pub(super) const FILE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// A state with more rows, or more bytes of rows, is never compacted. The check would monopolize
/// the disk, and compaction would keep the voter offline for minutes.
const ROWS_MAX: u64 = 1_000_000;
const ROW_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The largest tolerated ratio of file size to row size. Up to 4 is normal: a snapshot may copy
/// every page, and redb doubles a file that is full.
const FILE_TO_ROWS_MAX: u64 = 8;

/// Returns whether the rows occupy only a small part of `file_bytes`. Reads all rows.
pub(super) fn is_mostly_free(stored: &StoredRows, file_bytes: u64) -> Result<bool, Error> {
    if stored.row_count > ROWS_MAX {
        return Ok(false);
    }
    let used_bytes = stored.used_bytes()?;
    Ok(used_bytes <= ROW_BYTES_MAX && used_bytes < file_bytes / FILE_TO_ROWS_MAX)
}

/// Compacts the file if it was marked as mostly free and still is. A crash during compaction loses
/// no rows.
pub(super) fn compact_if_mostly_free(
    database: &mut Database,
    file_bytes: u64,
) -> Result<(), Error> {
    let meta = database.begin_read()?.open_table(META)?;
    if meta.get(MOSTLY_FREE)?.is_none() {
        return Ok(());
    }
    drop(meta);

    // Clear the mark first, so that a failing compaction does not cause a crash loop.
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    transaction.open_table(META)?.remove(MOSTLY_FREE)?;
    transaction.commit()?;

    // Check again, because the mark may be months old.
    let is_still_free = is_mostly_free(&*StoredRows::open(database, None)?, file_bytes)?;
    if is_still_free {
        database.compact(CompactionMode::Balanced)?;
    }
    Ok(())
}
