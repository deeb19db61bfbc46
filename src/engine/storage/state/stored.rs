//! A snapshot of the rows in redb.

use std::sync::Arc;

use redb::{Database, Error, ReadOnlyTable, ReadTransaction, ReadableDatabase};

use super::tables::{AppliedTo, BATCHES, META, ROWS, read_applied};

/// An open read transaction. Until it is dropped, redb cannot reuse the pages of rows that have
/// changed since it began.
pub(super) struct StoredRows {
    pub(super) rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    pub(super) applied: AppliedTo,
    pub(super) transaction: ReadTransaction,
}

impl StoredRows {
    pub(super) fn open(database: &Database) -> Result<Arc<Self>, Error> {
        let transaction = database.begin_read()?;
        let batches = transaction.open_table(BATCHES)?;
        Ok(Arc::new(Self {
            rows: transaction.open_table(ROWS)?,
            applied: read_applied(&batches, &transaction.open_table(META)?)?,
            transaction,
        }))
    }
}
