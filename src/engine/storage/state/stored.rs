//! A snapshot of the rows in redb, in either [layout](super::layout).

use std::ops::Bound;
use std::sync::Arc;

use redb::{
    Database, Error, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable,
    ReadableTableMetadata, TableError,
};

use super::bloom::KeyFilter;
use super::compact::CompactRows;
use super::tables::{
    AppliedTo, BATCHES, Bytes, INCOMING, META, ROWS, StoredRowVisitor, is_compact, read_applied,
    split_row,
};

/// An open read transaction. Until it is dropped, redb cannot reuse the pages of rows that have
/// changed since it began.
pub(super) struct StoredRows {
    plain: ReadOnlyTable<Bytes, Bytes>,
    first_plain_key: Option<Vec<u8>>,
    compact: Option<CompactRows>,

    /// Whether there are plain rows although the format allows compact ones.
    pub(super) needs_migration: bool,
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
        let meta = transaction.open_table(META)?;
        let plain = transaction.open_table(ROWS)?;
        let first_plain_key = plain.first()?.map(|(key, _)| key.value().to_vec());
        let compact = CompactRows::open(&transaction)?;
        let staged_count = match transaction.open_table(INCOMING) {
            Err(TableError::TableDoesNotExist(_)) => 0,
            staged => staged?.len()?,
        };

        Ok(Arc::new(Self {
            needs_migration: first_plain_key.is_some() && is_compact(&meta)?,
            row_count: plain.len()? + compact.as_ref().map_or(0, |rows| rows.row_count),
            plain,
            first_plain_key,
            compact,
            staged_count,
            key_filter,
            applied: read_applied(&transaction.open_table(BATCHES)?, &meta)?,
            transaction,
        }))
    }

    /// Returns whether there definitely is no row with this key, without reading the disk.
    pub(super) fn is_absent(&self, key: &[u8]) -> bool {
        let filter = self.key_filter.as_ref();
        filter.is_some_and(|filter| filter.is_absent(key))
    }

    /// Returns the compact rows, unless they all precede `key`. They do if `key` is at or after the
    /// first plain key.
    fn compact_from(&self, key: &[u8]) -> Option<&CompactRows> {
        let is_plain = self
            .first_plain_key
            .as_deref()
            .is_some_and(|first| first <= key);
        if is_plain {
            None
        } else {
            self.compact.as_ref()
        }
    }

    /// Returns a row's version and value.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<(u64, Vec<u8>)>, Error> {
        if let Some(compact) = self.compact_from(key) {
            return compact.get(key);
        }

        let Some(stored) = self.plain.get(key)? else {
            return Ok(None);
        };
        let (version, value) = split_row(stored.value())?;
        Ok(Some((version, value.to_vec())))
    }

    /// Returns whether there is a row with this key.
    pub(super) fn contains(&self, key: &[u8]) -> Result<bool, Error> {
        match self.compact_from(key) {
            Some(compact) => compact.contains(key),
            None => Ok(self.plain.get(key)?.is_some()),
        }
    }

    /// Visits the rows from `start` up to `end` in key order, until `visit` returns `false`.
    pub(super) fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut StoredRowVisitor<'_>,
    ) -> Result<(), Error> {
        // Every compact key is less than every plain key, so the compact rows come first.
        if let Some(compact) = self.compact_from(start)
            && !compact.scan(start, end, visit)?
        {
            return Ok(());
        }

        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        for row in self.plain.range((Bound::Included(start), end))? {
            let (key, stored) = row?;
            let (version, value) = split_row(stored.value())?;
            if !visit(key.value(), version, value) {
                break;
            }
        }
        Ok(())
    }

    /// Visits the keys from `start` on in order, until `visit` returns `false`.
    pub(super) fn scan_keys(
        &self,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), Error> {
        if let Some(compact) = self.compact_from(start)
            && !compact.scan_keys(start, visit)?
        {
            return Ok(());
        }

        for row in self.plain.range(start..)? {
            if !visit(row?.0.value()) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the size of the pages that the rows and the change index take. Reads all of them.
    pub(super) fn used_bytes(&self) -> Result<u64, Error> {
        let batches = self.transaction.open_table(BATCHES)?;
        let mut tables = vec![self.plain.stats()?, batches.stats()?];
        if let Some(compact) = &self.compact {
            tables.extend([compact.index.stats()?, compact.heap.stats()?]);
        }

        match self.transaction.open_table(INCOMING) {
            Err(redb::TableError::TableDoesNotExist(_)) => {}
            staged => tables.push(staged?.stats()?),
        }

        let sizes = tables
            .iter()
            .map(|table| table.stored_bytes() + table.metadata_bytes() + table.fragmented_bytes());
        Ok(sizes.sum())
    }
}
