//! redb's file never shrinks by itself, however many rows go. So a voter that runs looks how much of
//! it is free, and the next start makes the file smaller if that is nearly all.

use redb::{
    CompactionMode, Database, Error, ReadableDatabase, ReadableTable, ReadableTableMetadata,
};

use super::stored::StoredRows;
use super::tables::{BATCHES, META, MOSTLY_FREE};

/// A smaller file stays as it is, in bytes.
pub(super) const FILE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// A state with more rows, or more bytes of them, keeps the size of its file. To look at it would
/// take the disk from others for long, and its voter would be away for minutes.
const ROWS_MAX: u64 = 1_000_000;
const ROW_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// So many times its rows a file may take. Up to four times is ordinary: a snapshot may write each
/// page anew beside the old one, and redb doubles a file that is full.
const FILE_TO_ROWS_MAX: u64 = 8;

/// Whether rows take little of a file of this size. This reads all of them.
pub(super) fn is_mostly_free(stored: &StoredRows, file_bytes: u64) -> Result<bool, Error> {
    if stored.rows.len()? > ROWS_MAX {
        return Ok(false);
    }
    let batches = stored.transaction.open_table(BATCHES)?.stats()?;
    let used = [stored.rows.stats()?, batches]
        .iter()
        .map(|table| table.stored_bytes() + table.metadata_bytes() + table.fragmented_bytes())
        .sum::<u64>();
    Ok(used <= ROW_BYTES_MAX && used < file_bytes / FILE_TO_ROWS_MAX)
}

/// Makes the file smaller if it was found to be mostly free, and still is. A crash leaves all rows,
/// as ever.
pub(super) fn compact_if_mostly_free(
    database: &mut Database,
    file_bytes: u64,
) -> Result<(), Error> {
    let meta = database.begin_read()?.open_table(META)?;
    if meta.get(MOSTLY_FREE)?.is_none() {
        return Ok(());
    }
    drop(meta);
    // First, so that a start which fails here does not fail again and again.
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    transaction.open_table(META)?.remove(MOSTLY_FREE)?;
    transaction.commit()?;
    // The voter may have run for months since it looked.
    let is_still_free = is_mostly_free(&*StoredRows::open(database)?, file_bytes)?;
    if is_still_free {
        database.compact(CompactionMode::Balanced)?;
    }
    Ok(())
}
