//! Verifies the state's files while the voter runs, in bounded steps.
//!
//! Each step opens the files again through an overlay, as a restart would, and reads the next part
//! of a table, which checks its pages against their checksums. It cannot use the voter's own
//! database, because redb fails permanently after one bad read. The voter would stop although it
//! may never need that page, and two such voters would end the quorum that their replacement needs.
//! Comparing the files with the checksums directly would not work either, because a crash leaves
//! free pages that do not match.

use std::sync::Arc;

use redb::{Error, ReadableTable, TableDefinition, TableError};

use super::StateConfig;
use super::database::StateDatabase;
use super::stored::StoredRows;
use super::tables::{BATCHES, Bytes, HEAP, INDEX, META, ROWS};
use crate::engine::storage::disk::Disk;
use crate::engine::storage::error::{OpenError, StorageError};

/// What a row costs to read besides its bytes, so that a step of tiny rows is bounded too.
const ROW_OVERHEAD_BYTES: usize = 64;

/// The tables of rows. Each is read separately, because following the index into the heap would
/// cost a random read per row. Plain rows come first, because they migrate to the other two.
const ROW_TABLES: [TableDefinition<Bytes, Bytes>; 3] = [ROWS, INDEX, HEAP];

/// Where the next step begins. A pass reads the change index, then the rows.
#[derive(Debug, Clone)]
pub(crate) enum ScrubCursor {
    Batch(u64),
    /// A position in [`ROW_TABLES`], and a key of that table.
    Row(usize, Vec<u8>),
}

impl ScrubCursor {
    pub(crate) const START: Self = Self::Batch(0);
    pub(crate) const FIRST_ROW: Self = Self::Row(0, Vec::new());
}

/// Reads about `bytes_max` of the last durable commit, and returns where to continue. No write
/// transaction may run meanwhile, because it could reuse that commit's pages.
///
/// Only [`StorageError::Corrupt`] means that the files are corrupt. Any other error proves nothing.
pub(super) fn step(
    disk: &Arc<dyn Disk>,
    config: StateConfig,
    cursor: &ScrubCursor,
    bytes_max: usize,
) -> Result<Option<ScrubCursor>, StorageError> {
    let database = StateDatabase::inspect(disk, config)
        .and_then(|found| found.ok_or_else(|| OpenError::corrupt("state.head is missing")));
    let database = database.map_err(|error| match (error, cursor) {
        // A failure to open says nothing about the rows, so only the start of a pass reports it as
        // corruption.
        (OpenError::Corrupt { context, .. }, ScrubCursor::Batch(_)) => {
            StorageError::Corrupt(context.into())
        }
        (error, _) => StorageError::Read(error.to_string().into()),
    })?;

    let (_, stored) = database.snapshot()?;
    database.try_operation(|| match cursor {
        ScrubCursor::Batch(start) => read_batches(&stored, *start, bytes_max),
        ScrubCursor::Row(table, start) => read_rows(&stored, *table, start, bytes_max),
    })
}

/// Reads the change index from version `start` on, then the metadata, then the first rows.
fn read_batches(
    stored: &StoredRows,
    start: u64,
    bytes_max: usize,
) -> Result<Option<ScrubCursor>, Error> {
    let mut bytes = 0;
    for batch in stored.transaction.open_table(BATCHES)?.range(start..)? {
        let (version, keys) = batch?;
        if bytes >= bytes_max {
            return Ok(Some(ScrubCursor::Batch(version.value())));
        }
        bytes += ROW_OVERHEAD_BYTES + keys.value().len();
    }

    let meta = stored.transaction.open_table(META)?;
    for entry in meta.iter()? {
        entry?;
    }

    read_rows(stored, 0, &[], bytes_max.saturating_sub(bytes))
}

/// Reads the tables of rows, beginning at key `start` of table number `first_table`.
fn read_rows(
    stored: &StoredRows,
    first_table: usize,
    mut start: &[u8],
    bytes_max: usize,
) -> Result<Option<ScrubCursor>, Error> {
    let mut bytes = 0;
    for (position, definition) in ROW_TABLES.into_iter().enumerate().skip(first_table) {
        let table = match stored.transaction.open_table(definition) {
            Err(TableError::TableDoesNotExist(_)) => continue,
            table => table?,
        };

        // Only the first table that exists begins at `start`. Later ones begin at the empty key.
        for row in table.range(std::mem::take(&mut start)..)? {
            let (key, value) = row?;
            if bytes >= bytes_max {
                return Ok(Some(ScrubCursor::Row(position, key.value().to_vec())));
            }
            bytes += ROW_OVERHEAD_BYTES + key.value().len() + value.value().len();
        }
    }
    Ok(None)
}
