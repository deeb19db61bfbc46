//! A history partitioned by cell, which is the unit that every check works on.

use std::collections::BTreeMap;

use super::operation::Operation;

/// All that happened to one cell.
pub(super) struct Cell<'a> {
    pub(super) number: u32,
    pub(super) operations: Vec<&'a Operation>,
}

impl<'a> Cell<'a> {
    /// The operations of each cell, in the order of their recording.
    pub(super) fn split(operations: &'a [Operation]) -> Vec<Self> {
        let mut cells = BTreeMap::<u32, Vec<&Operation>>::new();
        for operation in operations {
            cells.entry(operation.cell).or_default().push(operation);
        }
        cells
            .into_iter()
            .map(|(number, of_cell)| Self {
                number,
                operations: of_cell,
            })
            .collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &'a Operation> {
        self.operations.iter().copied()
    }

    /// The first operation that tells the cell's value, and the value.
    pub(super) fn value(&self) -> Option<(&'a Operation, u64)> {
        self.iter().find_map(|op| Some((op, op.seen()?)))
    }

    /// The call that proposed `value`. Values are unique.
    pub(super) fn proposer(&self, value: u64) -> Option<&'a Operation> {
        self.iter().find(|op| op.call.proposes() == Some(value))
    }
}
