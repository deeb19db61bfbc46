//! A snapshot of the rows in redb.

use std::ops::Bound;
use std::sync::Arc;

use redb::{
    Database, Error, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable,
    ReadableTableMetadata, TableError,
};

use super::bloom::KeyFilter;
use super::tables::{AppliedTo, BATCHES, INCOMING, META, ROWS, read_applied};

/// An open read transaction. Until it is dropped, redb cannot reuse the pages of rows that have
/// changed since it began.
pub(super) struct StoredRows {
    pub(super) rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    pub(super) row_count: u64,
    /// The number of rows in the staged pages of an incoming snapshot.
    pub(super) staged_count: u64,
    /// Covers the stored and the staged rows.
    pub(super) key_filter: Option<Arc<KeyFilter>>,
    pub(super) applied: AppliedTo,
    pub(super) transaction: ReadTransaction,
}

impl StoredRows {
    pub(super) fn open(
        database: &Database,
        key_filter: Option<Arc<KeyFilter>>,
    ) -> Result<Arc<Self>, Error> {
        let transaction = database.begin_read()?;
        let batches = transaction.open_table(BATCHES)?;
        let rows = transaction.open_table(ROWS)?;
        let staged_count = match transaction.open_table(INCOMING) {
            Err(TableError::TableDoesNotExist(_)) => 0,
            staged => staged?.len()?,
        };
        Ok(Arc::new(Self {
            row_count: rows.len()?,
            rows,
            staged_count,
            key_filter,
            applied: read_applied(&batches, &transaction.open_table(META)?)?,
            transaction,
        }))
    }

    /// Returns whether there definitely is no row with this key, without reading the disk.
    pub(super) fn is_absent(&self, key: &[u8]) -> bool {
        let filter = self.key_filter.as_ref();
        filter.is_some_and(|filter| filter.is_absent(key))
    }

    /// Visits the keys from `start` on in order, until `visit` returns `false`.
    pub(super) fn scan_keys(
        &self,
        start: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), Error> {
        for row in self.rows.range((start, Bound::Unbounded))? {
            if !visit(row?.0.value()) {
                break;
            }
        }
        Ok(())
    }
}
