//! Writes each row in the plain or the [compact](super::compact) layout, and migrates plain rows.
//!
//! Invariants: there are no compact rows below format 3, and every compact key is less than every
//! plain key. The first plain key is therefore the migration's progress, and shows in which layout
//! any row is. A full snapshot is installed as plain rows, which migrate in the same way.

use std::ops::Bound;

use redb::{Error, ReadableTable, WriteTransaction};

use super::compact;
use super::page_file::PageFile;
use super::tables::{Bytes, BytesTable, INCOMING, META, ROWS, RowChange, is_compact, split_row};

/// Rows are written in chunks, which bounds the temporary memory. The size limit applies to rows
/// that are copied out of redb.
const CHUNK_ROWS_MAX: usize = 16_384;
const CHUNK_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Applies changes that are sorted by key.
pub(super) fn write_rows<'a>(
    transaction: &WriteTransaction,
    file: &PageFile,
    changes: impl Iterator<Item = RowChange<'a>>,
) -> Result<(), Error> {
    let may_be_compact = is_compact(&transaction.open_table(META)?)?;
    let mut plain = transaction.open_table(ROWS)?;
    let first_plain_key = plain.first()?.map(|(key, _)| key.value().to_vec());

    let mut chunk = Vec::new();
    for change in changes {
        let is_plain = first_plain_key
            .as_deref()
            .is_some_and(|first| first <= change.key);
        if is_plain || !may_be_compact {
            write_plain(&mut plain, &change)?;
            file.sync_early();
            continue;
        }

        chunk.push(change);
        if chunk.len() == CHUNK_ROWS_MAX {
            compact::write(transaction, file, &chunk)?;
            chunk.clear();
        }
    }

    compact::write(transaction, file, &chunk)
}

fn write_plain(plain: &mut BytesTable<'_>, change: &RowChange<'_>) -> Result<(), Error> {
    let Some((version, value)) = change.row else {
        plain.remove(change.key)?;
        return Ok(());
    };

    let version = version.to_be_bytes();
    let mut stored = plain.insert_reserve(change.key, version.len() + value.len())?;
    let (version_bytes, value_bytes) = stored.as_mut().split_at_mut(version.len());
    version_bytes.copy_from_slice(&version);
    value_bytes.copy_from_slice(value);
    Ok(())
}

/// Moves up to `rows_max` of the first plain rows to the compact layout. Requires format 3.
pub(super) fn migrate(
    transaction: &WriteTransaction,
    file: &PageFile,
    rows_max: usize,
) -> Result<(), Error> {
    let mut plain = transaction.open_table(ROWS)?;
    let chunk = Chunk::read(&plain, Bound::Unbounded, rows_max)?;
    if let Some(last) = chunk.last_key() {
        compact::write(transaction, file, &chunk.changes()?)?;
        plain.retain_in(..=last, |_, _| false)?;
    }
    Ok(())
}

/// Applies the staged rows of an incremental snapshot.
pub(super) fn merge_staged(transaction: &WriteTransaction, file: &PageFile) -> Result<(), Error> {
    let staged = transaction.open_table(INCOMING)?;
    let mut chunk = Chunk::read(&staged, Bound::Unbounded, CHUNK_ROWS_MAX)?;
    while let Some(last) = chunk.last_key() {
        write_rows(transaction, file, chunk.changes()?.into_iter())?;
        chunk = Chunk::read(&staged, Bound::Excluded(last), CHUNK_ROWS_MAX)?;
    }

    drop(staged);
    transaction.delete_table(INCOMING)?;
    Ok(())
}

/// Replaces all rows with the staged rows of a full snapshot.
pub(super) fn replace_with_staged(transaction: &WriteTransaction) -> Result<(), Error> {
    compact::clear(transaction)?;
    transaction.delete_table(ROWS)?;
    transaction.rename_table(INCOMING, ROWS)?;
    Ok(())
}

/// Consecutive plain or staged rows, with their version prefix.
struct Chunk(Vec<(Vec<u8>, Vec<u8>)>);

impl Chunk {
    fn read(
        table: &impl ReadableTable<Bytes, Bytes>,
        start: Bound<&[u8]>,
        rows_max: usize,
    ) -> Result<Self, Error> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for row in table.range((start, Bound::Unbounded))?.take(rows_max) {
            let (key, stored) = row?;
            bytes += key.value().len() + stored.value().len();
            rows.push((key.value().to_vec(), stored.value().to_vec()));
            if bytes >= CHUNK_BYTES_MAX {
                break;
            }
        }
        Ok(Self(rows))
    }

    fn last_key(&self) -> Option<&[u8]> {
        self.0.last().map(|(key, _)| key.as_slice())
    }

    fn changes(&self) -> Result<Vec<RowChange<'_>>, Error> {
        let changes = self.0.iter().map(|(key, stored)| {
            // An empty value is a tombstone.
            let row = if stored.is_empty() {
                None
            } else {
                Some(split_row(stored)?)
            };
            Ok(RowChange { key, row })
        });
        changes.collect()
    }
}
