//! redb's tables, and how things are stored there.

use redb::{Database, Error, ReadableTable, Table, TableDefinition};

use crate::codec::{self, Decode, Encode, MalformedError};
use crate::engine::state_machine::level;
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageFailed;

/// Key -> the version at which the row last changed, and its value.
pub(super) const ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows");
/// Version -> the batch that was applied up to there: the term of its last entry, and the keys of
/// the rows that it changed. The last one says how far the state is.
pub(super) const BATCHES: TableDefinition<u64, &[u8]> = TableDefinition::new("batches");
pub(super) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// Rows of another voter's state. An empty value stands for a row that is gone.
pub(super) const INCOMING: TableDefinition<&[u8], &[u8]> = TableDefinition::new("incoming");

/// In [`META`]: the membership, and what is in [`INCOMING`].
pub(super) const MEMBERSHIP: &str = "membership";
pub(super) const TRANSFER: &str = "transfer";
pub(super) const FORMAT: &str = "format";
/// It is there if the next start shall make the file smaller.
pub(super) const MOSTLY_FREE: &str = "mostly free";

/// The format of what this module itself encodes.
const FORMAT_VERSION: u8 = 1;

/// How far a state is applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AppliedTo {
    pub(crate) at: Option<LogPosition>,
    /// The last one up to there, as the caller encoded it.
    pub(crate) membership: Vec<u8>,
}

/// Makes the format that of the network's level. So an older build refuses this directory, also
/// where no other voter could refuse that build.
pub(super) fn mark_level(
    rows: &impl ReadableTable<&'static [u8], &'static [u8]>,
    meta: &mut Table<&'static str, &'static [u8]>,
) -> Result<(), Error> {
    let Some(stored) = rows.get(level::key().as_slice())? else {
        return Ok(());
    };
    let level = level::of_row(split_row(stored.value())?.1);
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

/// How far the state in these tables is applied.
pub(super) fn applied(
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

/// The number in front of a stored value, and the value.
pub(super) fn split_row(stored: &[u8]) -> Result<(u64, &[u8]), Error> {
    let parts = stored.split_first_chunk();
    let (number, value) = parts.ok_or(Error::Corrupted("a row without a number".into()))?;
    Ok((u64::from_be_bytes(*number), value))
}

pub(super) fn make_batch<'a>(term: u64, keys: impl IntoIterator<Item = &'a Vec<u8>>) -> Vec<u8> {
    let mut batch = term.to_be_bytes().to_vec();
    for key in keys {
        batch.extend((key.len() as u32).to_be_bytes());
        batch.extend(key);
    }
    batch
}

/// The keys of the rows that a batch has changed, in order.
pub(super) fn keys_of(batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = batch.get(8..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (length, behind) = rest.split_first_chunk()?;
        let (key, behind) = behind.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        rest = behind;
        Some(key)
    })
}

/// A row that means nothing to this build.
impl From<MalformedError> for StorageFailed {
    fn from(error: MalformedError) -> Self {
        Self::Read(error.to_string().into())
    }
}
