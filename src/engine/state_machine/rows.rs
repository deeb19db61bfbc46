//! The state as ordered rows, each a key and a value.
//!
//! A key starts with a byte for its table. In all tables but [`NAME`] the id of the group follows.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::codec::{self, Decode, Encode, MalformedError};
use crate::id::GroupId;

/// One list makes the constants and [`TABLES`], so a new table cannot be missing there.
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
    /// Store id, 0, type name -> nothing: the names of decided cells.
    NAME = b'n';
    /// Nothing -> version and size of the group.
    HEAD = b'h';
    /// Version -> the slot, task or job that changed there.
    CHANGE = b'c';
    /// Name -> task.
    TASK = b't';
    /// Nothing -> how many tasks there are.
    TASK_TOTALS = b's';
    /// Time, name -> nothing: when tasks may be forgotten.
    TASK_EXPIRY = b'e';
    /// Version -> what an operator did to a task.
    TASK_HISTORY = b'd';
    /// Id -> job.
    JOB = b'j';
    /// Nothing -> how many jobs there are.
    JOB_TOTALS = b'k';
    /// Time, id -> nothing: when jobs that were to run once may make room.
    JOB_EXPIRY = b'f';
    /// Id of the creating command -> id of the job.
    JOB_CREATION = b'm';
    /// Name -> id of the job.
    JOB_NAME = b'a';
    /// Id, number of a row -> executions that the job itself has no room for.
    JOB_PAST = b'p';
    /// Id, or 0 for all -> what is done when a job fails.
    JOB_ON_FAILURE = b'q';
    /// Id -> the last failure of which somebody was told.
    JOB_TOLD = b'w';
    /// Id, kind of failure -> a notification that has not been delivered.
    JOB_NOTIFICATION = b'A';
    /// Id, kind of failure -> the quiet period after a delivered notification.
    JOB_QUIET = b'Q';
    /// Nothing -> the destinations of notifications that are busy.
    JOB_DESTINATIONS = b'D';
    /// Id, number of a row -> the end of the output of an execution that has succeeded.
    JOB_OUTPUT = b'o';
    /// Name -> lease.
    LEASE = b'L';
    /// Nothing -> how many leases there are.
    LEASE_TOTALS = b'N';
    /// Session -> its time to live.
    SESSION = b'S';
    /// Session, name -> nothing: the leases of a session.
    SESSION_LEASE = b'T';
    /// Nothing -> the level of the network.
    LEVEL = b'V';
}

/// The format of the values.
const VALUE_VERSION: u8 = 1;

/// The most rows of a page.
pub(super) const PAGE_ROWS: usize = 1_024;

/// A page ends with the row that brings it to so many bytes.
pub(super) const PAGE_BYTES: usize = 256 * 1024;

/// Keys from `start` on and before `end`. None, if `end` is not after `start`.
pub type KeyRange = Range<Vec<u8>>;

pub(crate) type KeyedRow = (Vec<u8>, Vec<u8>);

/// The first of many, and the next one if there are more.
pub(crate) type Page<T, K> = (Vec<T>, Option<K>);

/// One moment of the state.
pub trait Rows {
    /// Why rows could not be read, or mean nothing to this build.
    type Error: From<MalformedError>;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Self::Error>;

    /// Shows the rows of a range in the order of their keys, until `visit` returns `false`.
    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Self::Error>;
}

/// A state that is being changed. Changes are seen at once.
pub trait RowsMut: Rows {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>);

    fn delete(&mut self, key: Vec<u8>);
}

/// A state in memory.
impl Rows for BTreeMap<Vec<u8>, Vec<u8>> {
    type Error = MalformedError;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MalformedError> {
        Ok(self.get(key).cloned())
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), MalformedError> {
        if !range.is_empty() {
            self.range(range.clone())
                .all(|(key, value)| visit(key, value));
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

pub(super) fn key(table: u8, group: GroupId, rest: &[u8]) -> Vec<u8> {
    [&[table], &group.as_bytes()[..], rest].concat()
}

/// All keys of a table that belong to a group.
pub(super) fn keys_of(table: u8, group: GroupId) -> KeyRange {
    keys_from(table, group, &[])
}

/// Those from one on.
pub(super) fn keys_from(table: u8, group: GroupId, rest: &[u8]) -> KeyRange {
    key(table, group, rest)..end_of(key(table, group, &[]))
}

/// Those that begin with a number up to this one.
pub(super) fn keys_upto(table: u8, group: GroupId, number: u64) -> KeyRange {
    let mut keys = keys_of(table, group);
    if let Some(next) = number.checked_add(1) {
        keys.end = key(table, group, &next.to_be_bytes());
    }
    keys
}

/// The first key after all that start with `prefix`. Its first byte is a table's, so there is one.
pub(super) fn end_of(mut prefix: Vec<u8>) -> Vec<u8> {
    while prefix.pop_if(|last| *last == u8::MAX).is_some() {}
    if let Some(last) = prefix.last_mut() {
        *last += 1;
    }
    prefix
}

/// What follows the group in a key.
pub(super) fn rest_of(key: &[u8]) -> &[u8] {
    key.get(1 + size_of::<GroupId>()..).unwrap_or_default()
}

pub(super) fn pack<T: Encode>(value: &T) -> Vec<u8> {
    codec::encode(VALUE_VERSION, value)
}

pub(super) fn unpack<T: Decode<()>>(bytes: &[u8]) -> Result<T, MalformedError> {
    codec::decode(VALUE_VERSION, bytes)
}

pub(super) fn find<T: Decode<()>, R: Rows>(rows: &R, key: &[u8]) -> Result<Option<T>, R::Error> {
    let found = rows.get(key)?;
    Ok(found.map(|bytes| unpack(&bytes)).transpose()?)
}

/// The first rows of a range, and the key of the next one if there are more.
pub(super) fn page<R: Rows>(
    rows: &R,
    range: &KeyRange,
) -> Result<Page<KeyedRow, Vec<u8>>, R::Error> {
    let (mut page, mut bytes, mut next) = (Vec::new(), 0, None);
    rows.scan(range, &mut |key, value| {
        if page.len() == PAGE_ROWS || bytes >= PAGE_BYTES {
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
    fn a_prefix_ends_before_the_next_one() {
        assert_eq!(end_of(vec![7, 1]), [7, 2]);
        assert_eq!(end_of(vec![7, 255, 255]), [8]);
        let last = GroupId::from_bytes([255; 32]);
        let all = keys_of(RECORD, last);
        assert!(all.contains(&key(RECORD, last, &[255; 9])));
        assert!(!all.contains(&key(RECORD + 1, GroupId::from_bytes([0; 32]), &[])));
    }

    #[test]
    fn a_page_is_bounded_in_rows_and_in_bytes_and_says_where_to_go_on() {
        let all = vec![0]..vec![9];
        let small = (0..3_000_u16).map(|n| (n.to_be_bytes().to_vec(), vec![1]));
        let small: BTreeMap<_, _> = small.collect();
        let (found, next) = page(&small, &all).unwrap();
        assert_eq!(found.len(), PAGE_ROWS);
        assert_eq!(next, Some((PAGE_ROWS as u16).to_be_bytes().to_vec()));
        let large = (0..9_u8).map(|n| (vec![n], vec![n; PAGE_BYTES / 2]));
        let large: BTreeMap<_, _> = large.collect();
        let (found, next) = page(&large, &all).unwrap();
        assert_eq!((found.len(), next), (2, Some(vec![2])));
        let (found, next) = page(&large, &(vec![8]..vec![9])).unwrap();
        assert_eq!((found.len(), next), (1, None));
        assert_eq!(page(&large, &(vec![8]..vec![3])).unwrap().0, []);
    }
}
