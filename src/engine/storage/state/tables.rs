//! The redb schema and its encodings.

use redb::{Database, Error, ReadableTable, Table, TableDefinition};

use crate::codec::{self, Decode, Encode, MalformedError};
use crate::engine::state_machine::level;
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageError;

/// Key -> the version at which the row last changed, and its value.
pub(super) const ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows");
/// The change index. Version -> the batch that ends there: the term of its last entry, and the keys
/// that it changed. The last batch gives the applied position.
pub(super) const BATCHES: TableDefinition<u64, &[u8]> = TableDefinition::new("batches");
pub(super) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// The staged rows of an incoming snapshot. An empty value is a tombstone.
pub(super) const INCOMING: TableDefinition<&[u8], &[u8]> = TableDefinition::new("incoming");

/// Keys in [`META`]. `TRANSFER` holds the progress of the snapshot in [`INCOMING`].
pub(super) const MEMBERSHIP: &str = "membership";
pub(super) const TRANSFER: &str = "transfer";
pub(super) const FORMAT: &str = "format";
/// Present if the next start should compact the file.
pub(super) const MOSTLY_FREE: &str = "mostly free";

/// The version of this module's own encodings.
const FORMAT_VERSION: u8 = 1;

/// The last applied position and membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AppliedTo {
    pub(crate) at: Option<LogPosition>,
    /// The latest applied membership, in the caller's encoding.
    pub(crate) membership: Vec<u8>,
}

/// Sets the format version to the cluster's feature level. An older build then rejects this
/// directory, even if no other voter is there to reject that build.
pub(super) fn set_format_from_level(
    rows: &impl ReadableTable<&'static [u8], &'static [u8]>,
    meta: &mut Table<&'static str, &'static [u8]>,
) -> Result<(), Error> {
    let Some(stored) = rows.get(level::key().as_slice())? else {
        return Ok(());
    };
    let level = level::decode_row(split_row(stored.value())?.1);
    let level = level.map_err(|error| Error::Corrupted(error.to_string()))?;
    meta.insert(FORMAT, &[level as u8][..])?;
    Ok(())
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
    batches: &impl ReadableTable<u64, &'static [u8]>,
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<AppliedTo, Error> {
    let at = match batches.last()? {
        None => None,
        Some((index, batch)) => Some(LogPosition {
            term: split_row(batch.value())?.0,
            index: index.value(),
        }),
    };
    let membership = meta.get(MEMBERSHIP)?;
    let membership = membership.map(|bytes| bytes.value().to_vec());
    Ok(AppliedTo {
        at,
        membership: membership.unwrap_or_default(),
    })
}

pub(super) fn encode<T: Encode>(value: &T) -> Vec<u8> {
    codec::encode(FORMAT_VERSION, value)
}

pub(super) fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, Error> {
    let decoded = codec::decode(FORMAT_VERSION, bytes);
    decoded.map_err(|error| Error::Corrupted(error.to_string()))
}

/// Splits a stored value into its 8-byte prefix (a row's version or a batch's term) and the rest.
pub(super) fn split_row(stored: &[u8]) -> Result<(u64, &[u8]), Error> {
    let parts = stored.split_first_chunk();
    let (number, value) = parts.ok_or(Error::Corrupted("a stored value has no prefix".into()))?;
    Ok((u64::from_be_bytes(*number), value))
}

pub(super) fn encode_batch<'a>(term: u64, keys: impl IntoIterator<Item = &'a Vec<u8>>) -> Vec<u8> {
    let mut batch = term.to_be_bytes().to_vec();
    for key in keys {
        batch.extend((key.len() as u32).to_be_bytes());
        batch.extend(key);
    }
    batch
}

/// Returns the keys that a batch changed, in order.
pub(super) fn batch_keys(batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut remaining = batch.get(8..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (length, tail) = remaining.split_first_chunk()?;
        let (key, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        remaining = tail;
        Some(key)
    })
}

/// Reports a row that this build cannot decode.
impl From<MalformedError> for StorageError {
    fn from(error: MalformedError) -> Self {
        Self::Read(error.to_string().into())
    }
}
