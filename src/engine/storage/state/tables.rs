//! The redb schema and its encodings.

use redb::{Database, Error, ReadableTable, Table, TableDefinition};

use super::block::{BlockReader, BlockWriter};
use crate::codec::{self, Decode, Encode, MalformedError};
use crate::engine::state_machine::level;
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageError;

pub(super) type Bytes = &'static [u8];
pub(super) type BytesTable<'a> = Table<'a, Bytes, Bytes>;

/// The plain rows. Key -> the version at which the row last changed, and its value.
pub(super) const ROWS: TableDefinition<Bytes, Bytes> = TableDefinition::new("rows");
/// The [compact](super::compact) rows. The tables exist only if `COMPACT_TOTALS` does.
pub(super) const INDEX: TableDefinition<Bytes, Bytes> = TableDefinition::new("index");
pub(super) const HEAP: TableDefinition<Bytes, Bytes> = TableDefinition::new("heap");
/// The change index. Version -> the batch that ends there: the term of its last entry, and the keys
/// that it changed. The last batch gives the applied position.
pub(super) const BATCHES: TableDefinition<u64, Bytes> = TableDefinition::new("batches");
pub(super) const META: TableDefinition<&str, Bytes> = TableDefinition::new("meta");
/// The staged rows of an incoming snapshot. An empty value is a tombstone.
pub(super) const INCOMING: TableDefinition<Bytes, Bytes> = TableDefinition::new("incoming");

/// Keys in [`META`]. `TRANSFER` holds the progress of the snapshot in [`INCOMING`].
pub(super) const MEMBERSHIP: &str = "membership";
pub(super) const TRANSFER: &str = "transfer";
pub(super) const FORMAT: &str = "format";
pub(super) const COMPACT_TOTALS: &str = "compact totals";
/// Present if the next start should compact the file.
pub(super) const MOSTLY_FREE: &str = "mostly free";

/// The version of this module's own encodings.
const FORMAT_VERSION: u8 = 1;

/// The feature level from which rows and batches are compact.
const COMPACT_FORMAT: u8 = 3;

/// The byte after the term that marks a compact batch. In a plain batch, that byte is the high byte
/// of a key's length, which is never this large.
const COMPACT_BATCH: u8 = 0xff;

/// A change of a stored row.
pub(super) struct RowChange<'a> {
    pub(super) key: &'a [u8],
    /// The new version and value, or `None` for a deletion.
    pub(super) row: Option<(u64, &'a [u8])>,
}

/// Receives a row's key, version and value, and returns whether to continue the scan.
pub(super) type StoredRowVisitor<'a> = dyn FnMut(&[u8], u64, &[u8]) -> bool + 'a;

/// The last applied position and membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AppliedTo {
    pub(crate) at: Option<LogPosition>,
    /// The latest applied membership, in the caller's encoding.
    pub(crate) membership: Vec<u8>,
}

/// Raises the format version to the feature level in `level_row`. An older build then rejects this
/// directory, even if no other voter is there to reject that build.
pub(super) fn raise_format(
    meta: &mut Table<&'static str, Bytes>,
    level_row: &[u8],
) -> Result<(), Error> {
    let level =
        level::decode_row(level_row).map_err(|error| Error::Corrupted(error.to_string()))?;
    let format = read_format(meta)?.max(level as u8);
    meta.insert(FORMAT, &[format][..])?;
    Ok(())
}

fn read_format(meta: &impl ReadableTable<&'static str, Bytes>) -> Result<u8, Error> {
    let format_row = meta.get(FORMAT)?;
    let format = format_row.and_then(|row| row.value().first().copied());
    Ok(format.unwrap_or(FORMAT_VERSION))
}

/// Returns whether the compact encodings may be written. It depends on the format version in the
/// same transaction, so no commit has compact data and a version that an older build accepts.
pub(super) fn is_compact(meta: &impl ReadableTable<&'static str, Bytes>) -> Result<bool, Error> {
    Ok(read_format(meta)? >= COMPACT_FORMAT)
}

pub(super) fn create_tables(database: &Database) -> Result<(), Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    transaction.open_table(ROWS)?;
    transaction.open_table(BATCHES)?;
    transaction
        .open_table(META)?
        .insert(FORMAT, &[FORMAT_VERSION][..])?;
    transaction.commit()?;
    Ok(())
}

/// Reads the applied position and membership.
pub(super) fn read_applied(
    batches: &impl ReadableTable<u64, Bytes>,
    meta: &impl ReadableTable<&'static str, Bytes>,
) -> Result<AppliedTo, Error> {
    let at = match batches.last()? {
        None => None,
        Some((index, batch)) => Some(LogPosition {
            term: split_row(batch.value())?.0,
            index: index.value(),
        }),
    };

    let membership = meta.get(MEMBERSHIP)?.map(|bytes| bytes.value().to_vec());
    Ok(AppliedTo {
        at,
        membership: membership.unwrap_or_default(),
    })
}

pub(super) fn encode<T: Encode>(value: &T) -> Vec<u8> {
    codec::encode(FORMAT_VERSION, value)
}

pub(super) fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, Error> {
    codec::decode(FORMAT_VERSION, bytes).map_err(|error| Error::Corrupted(error.to_string()))
}

/// Splits a stored value into its 8-byte prefix (a row's version or a batch's term) and the rest.
pub(super) fn split_row(stored: &[u8]) -> Result<(u64, &[u8]), Error> {
    let parts = stored.split_first_chunk();
    let (number, value) = parts.ok_or(Error::Corrupted("a stored value has no prefix".into()))?;
    Ok((u64::from_be_bytes(*number), value))
}

/// Encodes a batch with sorted `keys`: its term, followed by either a block of the keys or each key
/// with its length.
pub(super) fn encode_batch(term: u64, keys: &[&[u8]], is_compact: bool) -> Vec<u8> {
    let mut batch = term.to_be_bytes().to_vec();

    if is_compact {
        let mut block = BlockWriter::default();
        for key in keys {
            block.push(key, &[]);
        }
        batch.push(COMPACT_BATCH);
        batch.extend(block.bytes());
        return batch;
    }

    for key in keys {
        batch.extend((key.len() as u32).to_be_bytes());
        batch.extend(*key);
    }
    batch
}

/// Returns the keys that a batch changed, in order.
pub(super) fn batch_keys(batch: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let (_term, mut remaining) = split_row(batch)?;
    let mut keys = Vec::new();

    if let [COMPACT_BATCH, block @ ..] = remaining {
        let mut rows = BlockReader::new(block);
        while let Some((key, _)) = rows.next_row()? {
            keys.push(key.to_vec());
        }
        return Ok(keys);
    }

    while let Some((length, tail)) = remaining.split_first_chunk()
        && let Some((key, rest)) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)
    {
        keys.push(key.to_vec());
        remaining = rest;
    }
    Ok(keys)
}

/// Reports a row that this build cannot decode.
impl From<MalformedError> for StorageError {
    fn from(error: MalformedError) -> Self {
        Self::Read(error.to_string().into())
    }
}
