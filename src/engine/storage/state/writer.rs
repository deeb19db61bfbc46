//! The state as a batch of log entries makes it.

use super::memtable::{ChangedRow, RowChanges, RowVisitor, scan_over};
use super::reader::StateReader;
use crate::engine::state_machine::{KeyRange, Rows, RowsMut};
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageFailed;

/// The last commit, and the changes above it. There is one writer at a time: who applies the log.
pub(crate) struct StateWriter {
    last: StateReader,
    changes: RowChanges,
}

impl StateWriter {
    pub(super) fn new(last: StateReader) -> Self {
        Self {
            last,
            changes: RowChanges::new(),
        }
    }

    /// Makes the changes readable, but not durable. They are the effect of the log up to `at`,
    /// which is after all that was committed before.
    pub(crate) fn commit(
        self,
        at: LogPosition,
        new_membership: Option<&[u8]>,
    ) -> Result<(), StorageFailed> {
        let shared = self.last.shared().clone();
        // Else the rows that it reads would be kept as they are.
        drop(self.last);
        shared.commit(self.changes, at, new_membership)
    }
}

impl Rows for StateWriter {
    type Error = StorageFailed;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageFailed> {
        match self.changes.get(key) {
            Some(changed) => Ok(changed.value.clone()),
            None => self.last.get(key),
        }
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageFailed> {
        let below = |visitor: &mut RowVisitor<'_>| self.last.scan(range, visitor);
        scan_over(&self.changes, range, below, visit)
    }
}

impl RowsMut for StateWriter {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changes.insert(key, ChangedRow::new(Some(value)));
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.changes.insert(key, ChangedRow::new(None));
    }
}
