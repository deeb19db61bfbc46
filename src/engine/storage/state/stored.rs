//! What redb has.

use std::sync::Arc;

use redb::{Database, Error, ReadOnlyTable, ReadTransaction, ReadableDatabase};

use super::tables::{AppliedTo, BATCHES, META, ROWS, applied};

/// One moment of redb. Until it is dropped, redb does not use the space of rows again that have
/// changed since.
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
            applied: applied(&batches, &transaction.open_table(META)?)?,
            transaction,
        }))
    }
}
