//! The compact layout of rows, from feature level 3 on.
//!
//! ```text
//! index   key -> version, kind, and the value or its ID in the heap
//! heap    ID -> a value of more than 64 bytes; IDs only increase
//! ```
//!
//! Both are tables of front-coded blocks. redb is copy-on-write, so a flush of random keys copies
//! most of the tree that they are in. Here that is only the index, while values are appended to
//! the heap and stay where they are.
//!
//! Invariant: each value in the heap belongs to exactly one row of the index.

mod block_table;
mod record;

use redb::{Error, ReadOnlyTable, ReadTransaction, ReadableTable, WriteTransaction};

use super::page_file::PageFile;
use super::tables::{
    Bytes, BytesTable, COMPACT_TOTALS, HEAP, INDEX, META, RowChange, StoredRowVisitor, decode,
    encode, split_row,
};
use crate::codec::{Decode, Encode};
use block_table::Packer;
use record::RecordFields;

/// A value of up to this size is stored in the index instead of the heap.
const INLINE_BYTES_MAX: usize = 64;

// The kinds of rows in the index.
const INLINE: u8 = 0;
const IN_HEAP: u8 = 1;
const PACKED_RECORD_IN_HEAP: u8 = 2;

#[derive(Default, Encode, Decode)]
struct Totals {
    rows: u64,
    /// The ID of the next value that is appended to the heap.
    next_id: u64,
}

fn read_totals(meta: &impl ReadableTable<&'static str, Bytes>) -> Result<Option<Totals>, Error> {
    let totals = meta.get(COMPACT_TOTALS)?;
    totals.map(|totals| decode(totals.value())).transpose()
}

fn corrupt_row() -> Error {
    Error::Corrupted("a stored row is corrupt".into())
}

/// A row of the index.
struct IndexRow<'a> {
    version: u64,
    kind: u8,
    /// The value, or its ID without leading zeros.
    payload: &'a [u8],
}

impl<'a> IndexRow<'a> {
    fn decode(bytes: &'a [u8]) -> Result<Self, Error> {
        let (version, rest) = split_row(bytes)?;
        let (&kind, payload) = rest.split_first().ok_or_else(corrupt_row)?;
        Ok(Self {
            version,
            kind,
            payload,
        })
    }

    fn encode(&self) -> Vec<u8> {
        [&self.version.to_be_bytes()[..], &[self.kind], self.payload].concat()
    }

    /// Returns the value's key in the heap, or `None` if the value is inline.
    fn heap_key(&self) -> Result<Option<[u8; 8]>, Error> {
        // Restore the ID's leading zeros.
        let mut key = [0; 8];
        match (self.kind, key.len().checked_sub(self.payload.len())) {
            (INLINE, _) => Ok(None),
            (IN_HEAP | PACKED_RECORD_IN_HEAP, Some(zeros)) => {
                key[zeros..].copy_from_slice(self.payload);
                Ok(Some(key))
            }
            _ => Err(corrupt_row()),
        }
    }
}

/// A snapshot of the compact rows.
pub(super) struct CompactRows {
    pub(super) index: ReadOnlyTable<Bytes, Bytes>,
    pub(super) heap: ReadOnlyTable<Bytes, Bytes>,
    pub(super) row_count: u64,
}

impl CompactRows {
    /// Returns `None` if no row has been written in this layout.
    pub(super) fn open(transaction: &ReadTransaction) -> Result<Option<Self>, Error> {
        let Some(totals) = read_totals(&transaction.open_table(META)?)? else {
            return Ok(None);
        };
        Ok(Some(Self {
            index: transaction.open_table(INDEX)?,
            heap: transaction.open_table(HEAP)?,
            row_count: totals.rows,
        }))
    }

    /// Returns a row's version and value.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<(u64, Vec<u8>)>, Error> {
        let row = block_table::get(&self.index, key)?;
        row.map(|row| self.load(&row)).transpose()
    }

    /// Returns whether there is a row with this key, without reading the heap.
    pub(super) fn contains(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(block_table::get(&self.index, key)?.is_some())
    }

    /// Visits the rows from `start` up to `end`. Returns `false` if no later row is wanted.
    pub(super) fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut StoredRowVisitor<'_>,
    ) -> Result<bool, Error> {
        block_table::scan(&self.index, start, &mut |key, row| {
            if end.is_some_and(|end| key >= end) {
                return Ok(false);
            }
            let (version, value) = self.load(row)?;
            Ok(visit(key, version, &value))
        })
    }

    /// Visits the keys from `start` on, without reading the heap. Returns whether it visited all.
    pub(super) fn scan_keys(
        &self,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<bool, Error> {
        block_table::scan(&self.index, start, &mut |key, _| Ok(visit(key)))
    }

    /// Returns the version and value of an encoded index row, reading the heap if necessary.
    fn load(&self, encoded: &[u8]) -> Result<(u64, Vec<u8>), Error> {
        let row = IndexRow::decode(encoded)?;
        let Some(heap_key) = row.heap_key()? else {
            return Ok((row.version, row.payload.to_vec()));
        };

        let mut value = block_table::get(&self.heap, &heap_key)?;
        if row.kind == PACKED_RECORD_IN_HEAP {
            value = value.and_then(|packed| record::unpack(&packed));
        }
        Ok((row.version, value.ok_or_else(corrupt_row)?))
    }
}

/// Applies changes that are sorted by key.
pub(super) fn write(
    transaction: &WriteTransaction,
    file: &PageFile,
    changes: &[RowChange<'_>],
) -> Result<(), Error> {
    if changes.is_empty() {
        return Ok(());
    }

    let mut meta = transaction.open_table(META)?;
    let mut totals = read_totals(&meta)?.unwrap_or_default();

    let mut heap = transaction.open_table(HEAP)?;
    let locations = append_values(&mut heap, file, changes, &mut totals.next_id)?;

    let index_rows = changes.iter().zip(locations).map(|(change, location)| {
        let row = change.row.map(|(version, value)| {
            let id_bytes;
            let (kind, payload) = match location {
                Some((kind, id)) => {
                    id_bytes = id.to_be_bytes();
                    (kind, &id_bytes[id.leading_zeros() as usize / 8..])
                }
                None => (INLINE, value),
            };
            let row = IndexRow {
                version,
                kind,
                payload,
            };
            row.encode()
        });
        (change.key, row)
    });

    // Update the index. Every written row counts as new, and each row that is replaced or deleted
    // is subtracted again and leaves its value in the heap unused.
    totals.rows += changes.iter().filter(|change| change.row.is_some()).count() as u64;
    let mut unused = Vec::new();
    block_table::update(
        &mut transaction.open_table(INDEX)?,
        index_rows.inspect(|_| file.sync_early()),
        &mut |old| {
            totals.rows = totals.rows.saturating_sub(1);
            unused.extend(IndexRow::decode(old)?.heap_key()?);
            Ok(())
        },
    )?;

    // Delete the unused values from the heap.
    unused.sort_unstable();
    let deletions = unused.iter().map(|key| (key, None::<&[u8]>));
    let deletions = deletions.inspect(|_| file.sync_early());
    block_table::update(&mut heap, deletions, &mut |_| Ok(()))?;

    meta.insert(COMPACT_TOTALS, encode(&totals).as_slice())?;
    Ok(())
}

/// Appends the large values to the heap. Returns the kind and ID of each change that has one.
fn append_values(
    heap: &mut BytesTable<'_>,
    file: &PageFile,
    changes: &[RowChange<'_>],
    next_id: &mut u64,
) -> Result<Vec<Option<(u8, u64)>>, Error> {
    let mut values = Vec::new();
    for (position, change) in changes.iter().enumerate() {
        if let Some((_, value)) = change.row
            && value.len() > INLINE_BYTES_MAX
        {
            values.push((position, value, RecordFields::parse(value)));
        }
    }

    // Front coding stores a proposer once for all neighbors that share it. The sort is stable, so a
    // scan in key order still reads each proposer's values sequentially.
    values.sort_by_key(|(_, _, record)| record.as_ref().map(|record| record.proposer));

    let mut locations = vec![None; changes.len()];
    let mut packer = Packer::new(next_id.to_be_bytes().to_vec());
    let mut packed = Vec::new();

    for (position, value, record) in values {
        let (kind, stored) = match record {
            Some(record) => {
                record.pack_into(&mut packed);
                (PACKED_RECORD_IN_HEAP, packed.as_slice())
            }
            None => (IN_HEAP, value),
        };
        packer.push(heap, &next_id.to_be_bytes(), stored)?;
        file.sync_early();
        locations[position] = Some((kind, *next_id));
        *next_id += 1;
    }

    packer.finish(heap)?;
    Ok(locations)
}

/// Deletes all compact rows.
pub(super) fn clear(transaction: &WriteTransaction) -> Result<(), Error> {
    transaction.delete_table(INDEX)?;
    transaction.delete_table(HEAP)?;
    transaction.open_table(META)?.remove(COMPACT_TOTALS)?;
    Ok(())
}
