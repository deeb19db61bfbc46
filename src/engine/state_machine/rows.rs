//! The state machine's storage interface and key schema: an ordered map from byte keys to byte
//! values.
//!
//! A key starts with a one-byte table tag. In every table except `NAME` and `DEADLINE`, the group
//! ID follows. Each table's comment reads "rest of the key -> value".

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use crate::codec::{self, Decode, Encode, MalformedError};
use crate::id::GroupId;

/// Defines the table constants and `TABLES` from one list, so that they cannot diverge.
macro_rules! tables {
    ($($(#[$doc:meta])* $table:ident = $byte:literal;)*) => {
        $($(#[$doc])* pub(super) const $table: u8 = $byte;)*
        /// All tables that this build knows.
        pub(super) const TABLES: &[u8] = &[$($table),*];
    };
}

tables! {
    /// Slot -> record. The slot of a cell is empty.
    RECORD = b'r';
    /// Store ID, 0, type name -> nothing: the names of decided cells.
    NAME = b'n';
    /// Nothing -> version and size of the group.
    HEAD = b'h';
    /// Version -> the slot, task or job that changed at that version.
    CHANGE = b'c';
    /// Slot -> the lifetime of an entry of an expiring map, or its tombstone.
    LIFETIME = b'l';
    /// Time, group ID, slot -> nothing: when lifetimes end, across all maps.
    DEADLINE = b'x';
    /// Nothing -> the highest claim version among an expiring map's purged slots. It fences stale
    /// claims of slots that have no `LIFETIME` row.
    PURGED = b'y';
    /// Name -> task.
    TASK = b't';
    /// Nothing -> task totals.
    TASK_TOTALS = b's';
    /// Time, name -> nothing: when tasks expire.
    TASK_EXPIRY = b'e';
    /// Version -> an operator action on a task or job.
    TASK_HISTORY = b'd';
    /// ID -> job.
    JOB = b'j';
    /// Nothing -> job totals.
    JOB_TOTALS = b'k';
    /// Time, ID -> nothing: when one-time jobs become evictable.
    JOB_EXPIRY = b'f';
    /// ID of the creating command -> job ID.
    JOB_CREATION = b'm';
    /// Name -> job ID.
    JOB_NAME = b'a';
    /// ID, ring index -> an execution evicted from the job's row.
    JOB_ARCHIVE = b'p';
    /// ID, or 0 for the default -> the on-failure action.
    JOB_ON_FAILURE = b'q';
    /// ID -> the last failure that was reported without the queue.
    JOB_LAST_REPORT = b'w';
    /// ID, failure kind -> an undelivered notification.
    JOB_NOTIFICATION = b'A';
    /// ID, failure kind -> the quiet period after a delivered notification.
    JOB_QUIET = b'Q';
    /// Nothing -> the busy notification destinations.
    JOB_DESTINATIONS = b'D';
    /// ID, ring index -> the output tail of a successful execution.
    JOB_OUTPUT = b'o';
    /// Name -> lease.
    LEASE = b'L';
    /// Nothing -> lease totals.
    LEASE_TOTALS = b'N';
    /// Session -> its TTL.
    SESSION = b'S';
    /// Session, name -> nothing: the leases of a session.
    SESSION_LEASE = b'T';
    /// Nothing -> the cluster's feature level.
    LEVEL = b'V';
}

/// Returns the bytes that represent a row in the filter of existing keys, or `None` for the large
/// tables that are only scanned. A record and its lifetime share those bytes, so an expiring entry
/// takes one key of the filter instead of four. All names of one store ID share them too, so the
/// filter shows whether that has any cell.
pub(crate) fn filter_key(key: &[u8]) -> Option<&[u8]> {
    match key {
        // Matches every row of both tables, because neither has a key that is only the tag.
        [CHANGE | DEADLINE, _, ..] => None,
        [RECORD | LIFETIME, group_and_slot @ ..] => Some(group_and_slot),
        [NAME, ..] => key.split(|byte| *byte == 0).next(),
        _ => Some(key),
    }
}

/// The format version of row values.
const VALUE_VERSION: u8 = 1;

/// The most rows in a page.
pub(super) const PAGE_ROWS: usize = 1_024;

/// A page ends with the row that brings it to this size.
pub(super) const PAGE_BYTES: usize = 256 * 1024;

/// A half-open range of keys. It is empty unless `end` is after `start`.
pub type KeyRange = Range<Vec<u8>>;

pub(crate) type KeyedRow = (Vec<u8>, Vec<u8>);

/// A page of items, and the cursor of the next page if there is one.
pub(crate) type Page<T, K> = (Vec<T>, Option<K>);

/// A consistent, read-only view of the state.
pub trait Rows {
    /// A failure to read or decode rows.
    type Error: From<MalformedError>;

    /// Returns a row's value, which is borrowed if it is in memory.
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Self::Error>;

    /// Returns whether a row exists. An implementation can do that without loading the value.
    fn contains(&self, key: &[u8]) -> Result<bool, Self::Error> {
        Ok(self.get(key)?.is_some())
    }

    /// Returns `false` only if no row has a key that starts with `prefix`, which saves a scan. All
    /// such keys must have the same `filter_key`.
    fn may_contain(&self, _prefix: &[u8]) -> bool {
        true
    }

    /// Visits the rows of a range in key order, until `visit` returns `false`.
    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Self::Error>;
}

/// A writable view of the state. Reads see earlier writes.
pub trait RowsMut: Rows {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>);

    fn delete(&mut self, key: Vec<u8>);
}

/// An in-memory state.
impl Rows for BTreeMap<Vec<u8>, Vec<u8>> {
    type Error = MalformedError;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, MalformedError> {
        Ok(self.get(key).map(Cow::from))
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), MalformedError> {
        // `BTreeMap::range` panics if the start is after the end.
        if range.is_empty() {
            return Ok(());
        }

        for (key, value) in self.range(range.clone()) {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

impl RowsMut for BTreeMap<Vec<u8>, Vec<u8>> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.insert(key, value);
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.remove(&key);
    }
}

pub(super) fn key(table: u8, group: GroupId, suffix: &[u8]) -> Vec<u8> {
    [&[table], &group.as_bytes()[..], suffix].concat()
}

/// Returns all keys of a table.
pub(super) fn table_keys(table: u8) -> KeyRange {
    vec![table]..vec![table + 1]
}

/// Returns the range of a group's keys in a table.
pub(super) fn group_keys(table: u8, group: GroupId) -> KeyRange {
    keys_from(table, group, &[])
}

/// Returns the range of a group's keys in a table, starting at `suffix`.
pub(super) fn keys_from(table: u8, group: GroupId, suffix: &[u8]) -> KeyRange {
    key(table, group, suffix)..prefix_end(key(table, group, &[]))
}

/// Returns the range of a group's keys whose suffix starts with a big-endian number of at most
/// `number`.
pub(super) fn keys_upto(table: u8, group: GroupId, number: u64) -> KeyRange {
    let mut keys = group_keys(table, group);
    if let Some(next) = number.checked_add(1) {
        keys.end = key(table, group, &next.to_be_bytes());
    }
    keys
}

/// Returns the first key after all keys that start with `prefix`. There always is one, because no
/// table tag is 0xff.
pub(super) fn prefix_end(mut prefix: Vec<u8>) -> Vec<u8> {
    // Increment the prefix as a number: drop the trailing bytes that would carry.
    while prefix.last() == Some(&u8::MAX) {
        prefix.pop();
    }
    if let Some(last) = prefix.last_mut() {
        *last += 1;
    }
    prefix
}

/// Returns the part of a key after the table tag and group ID.
pub(super) fn key_suffix(key: &[u8]) -> &[u8] {
    key.get(1 + size_of::<GroupId>()..).unwrap_or_default()
}

pub(super) fn pack<T: Encode>(value: &T) -> Vec<u8> {
    codec::encode(VALUE_VERSION, value)
}

pub(super) fn unpack<T: Decode<()>>(bytes: &[u8]) -> Result<T, MalformedError> {
    codec::decode(VALUE_VERSION, bytes)
}

/// Decodes the value with which `bytes` begin, and returns it with the remaining bytes.
pub(super) fn unpack_prefix<T: Decode<()>>(bytes: &[u8]) -> Result<(T, &[u8]), MalformedError> {
    codec::decode_prefix(VALUE_VERSION, bytes)
}

/// Reads and decodes the row with this key.
pub(super) fn find<T: Decode<()>, R: Rows>(rows: &R, key: &[u8]) -> Result<Option<T>, R::Error> {
    let value = rows.get(key)?;
    Ok(value.map(|bytes| unpack(&bytes)).transpose()?)
}

/// Returns the first page of a range, and the key at which the next page starts.
pub(crate) fn page<R: Rows>(
    rows: &R,
    range: &KeyRange,
) -> Result<Page<KeyedRow, Vec<u8>>, R::Error> {
    page_of_at_most(rows, range, PAGE_ROWS)
}

/// Works like [`page`], but ends after `limit` rows. A page has at least one row if the range has.
pub(super) fn page_of_at_most<R: Rows>(
    rows: &R,
    range: &KeyRange,
    limit: usize,
) -> Result<Page<KeyedRow, Vec<u8>>, R::Error> {
    let rows_max = limit.clamp(1, PAGE_ROWS);
    let mut page = Vec::new();
    let mut bytes = 0;
    let mut next = None;
    rows.scan(range, &mut |key, value| {
        if page.len() == rows_max || bytes >= PAGE_BYTES {
            next = Some(key.to_vec());
            return false;
        }

        bytes += key.len() + value.len();
        page.push((key.to_vec(), value.to_vec()));
        true
    })?;
    Ok((page, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_first_key_after_prefix() {
        assert_eq!(prefix_end(vec![7, 1]), [7, 2]);
        assert_eq!(prefix_end(vec![7, 255, 255]), [8]);
        let last = GroupId::from_bytes([255; 32]);
        let range = group_keys(RECORD, last);
        assert!(range.contains(&key(RECORD, last, &[255; 9])));
        assert!(!range.contains(&key(RECORD + 1, GroupId::from_bytes([0; 32]), &[])));
    }

    #[test]
    fn page_is_bounded_by_rows_and_bytes_and_returns_cursor() {
        let range = vec![0]..vec![9];
        let small = (0..3_000_u16).map(|n| (n.to_be_bytes().to_vec(), vec![1]));
        let small: BTreeMap<_, _> = small.collect();
        let (entries, next) = page(&small, &range).unwrap();
        assert_eq!(entries.len(), PAGE_ROWS);
        assert_eq!(next, Some((PAGE_ROWS as u16).to_be_bytes().to_vec()));
        let large = (0..9_u8).map(|n| (vec![n], vec![n; PAGE_BYTES / 2]));
        let large: BTreeMap<_, _> = large.collect();
        let (entries, next) = page(&large, &range).unwrap();
        assert_eq!((entries.len(), next), (2, Some(vec![2])));
        let (entries, next) = page(&large, &(vec![8]..vec![9])).unwrap();
        assert_eq!((entries.len(), next), (1, None));
        assert_eq!(page(&large, &(vec![8]..vec![3])).unwrap().0, []);
    }
}
