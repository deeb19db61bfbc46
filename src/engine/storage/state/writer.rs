//! A write buffer for one batch of log entries, with read-your-writes semantics.

use std::borrow::Cow;
use std::ops::Bound;

use super::memtable::{RowChanges, RowVisitor, scan_over};
use super::reader::StateReader;
use crate::engine::state_machine::{KeyRange, Rows, RowsMut};
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageError;

/// Uncommitted changes on top of the last commit. Only the apply loop writes, so there is one at a
/// time.
pub(crate) struct StateWriter {
    base: StateReader,
    changes: RowChanges,
}

impl StateWriter {
    pub(super) fn new(base: StateReader) -> Self {
        Self {
            base,
            changes: RowChanges::new(),
        }
    }

    /// Makes the changes visible, but not durable. They are the effect of the log up to `at`, which
    /// must be later than every earlier commit.
    pub(crate) fn commit(
        self,
        at: LogPosition,
        new_membership: Option<&[u8]>,
    ) -> Result<(), StorageError> {
        let shared = self.base.shared.clone();
        // Release the snapshot first, so that the memtable need not copy its list of runs.
        drop(self.base);
        shared.commit(&self.changes, at, new_membership)
    }
}

impl Rows for StateWriter {
    type Error = StorageError;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, StorageError> {
        match self.changes.get(key) {
            Some(value) => Ok(value.as_deref().map(Cow::Borrowed)),
            None => self.base.get(key),
        }
    }

    fn may_contain(&self, prefix: &[u8]) -> bool {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let next = self.changes.range::<[u8], _>(from).next();
        next.is_some_and(|(key, _)| key.starts_with(prefix)) || self.base.may_contain(prefix)
    }

    fn scan(&self, range: &KeyRange, visit: &mut RowVisitor<'_>) -> Result<(), StorageError> {
        let below = |visitor: &mut RowVisitor<'_>| self.base.scan(range, visitor);
        let changes = self.changes.range::<Vec<u8>, _>(&range.start..);
        let changes = changes.map(|(key, value)| (key.as_slice(), value.as_deref()));
        scan_over(changes, range, below, visit)
    }
}

impl RowsMut for StateWriter {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changes.insert(key, Some(value));
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.changes.insert(key, None);
    }
}
