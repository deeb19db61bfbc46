//! A state that counts what is read from it, for the tests of costs.

use std::cell::Cell;
use std::collections::BTreeMap;

use crate::codec::MalformedError;
use crate::engine::state_machine::{KeyRange, Rows};

#[derive(Default)]
pub(crate) struct CountingRows {
    pub(crate) rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The calls of `get`.
    pub(crate) lookups: Cell<usize>,
    /// The size of the values that they have returned.
    pub(crate) bytes: Cell<usize>,
}

impl Rows for CountingRows {
    type Error = MalformedError;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MalformedError> {
        let value = self.rows.get(key);
        self.lookups.update(|lookups| lookups + 1);
        self.bytes.update(|bytes| bytes + value.map_or(0, Vec::len));
        Ok(value.cloned())
    }

    fn contains(&self, key: &[u8]) -> Result<bool, MalformedError> {
        Ok(self.rows.contains_key(key))
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), MalformedError> {
        self.rows.scan(range, visit)
    }
}
