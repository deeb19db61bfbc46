//! A state that counts what is read from it, for the tests of costs.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use crate::codec::MalformedError;
use crate::engine::state_machine::{KeyRange, Rows, RowsMut};

#[derive(Default)]
pub(crate) struct CountingRows {
    pub(crate) rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The calls of `get`.
    pub(crate) lookups: Cell<usize>,
    /// The size of the values that they have returned.
    pub(crate) bytes: Cell<usize>,
    /// The keys of the deleted rows, which a memtable keeps as tombstones.
    pub(crate) deleted: BTreeSet<Vec<u8>>,
    /// How many of those the scans have passed.
    pub(crate) tombstones: Cell<usize>,
}

impl Rows for CountingRows {
    type Error = MalformedError;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, MalformedError> {
        let value = self.rows.get(key);
        self.lookups.update(|lookups| lookups + 1);
        self.bytes.update(|bytes| bytes + value.map_or(0, Vec::len));
        Ok(value.map(Cow::from))
    }

    fn contains(&self, key: &[u8]) -> Result<bool, MalformedError> {
        Ok(self.rows.contains_key(key))
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), MalformedError> {
        let mut scanned = range.clone();
        self.rows.scan(range, &mut |key, value| {
            let should_continue = visit(key, value);
            if !should_continue {
                scanned.end = key.to_vec();
            }
            should_continue
        })?;

        if !scanned.is_empty() {
            let passed = self.deleted.range(scanned).count();
            self.tombstones.update(|tombstones| tombstones + passed);
        }
        Ok(())
    }
}

impl RowsMut for CountingRows {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.deleted.remove(&key);
        self.rows.insert(key, value);
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.rows.remove(&key);
        self.deleted.insert(key);
    }
}
