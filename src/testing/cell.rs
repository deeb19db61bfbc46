//! A history partitioned by cell, which is the unit that every check works on.

use std::collections::BTreeMap;

use super::operation::Operation;

/// The subhistory of one cell.
pub(super) struct CellHistory<'a> {
    pub(super) number: u32,
    pub(super) operations: Vec<&'a Operation>,
}

impl<'a> CellHistory<'a> {
    /// Groups operations by cell, preserving the order in which they were recorded.
    pub(super) fn split(operations: &'a [Operation]) -> Vec<Self> {
        let mut cells = BTreeMap::<u32, Vec<&Operation>>::new();
        for operation in operations {
            cells.entry(operation.cell).or_default().push(operation);
        }
        cells
            .into_iter()
            .map(|(number, cell_operations)| Self {
                number,
                operations: cell_operations,
            })
            .collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &'a Operation> {
        self.operations.iter().copied()
    }

    /// Returns the first operation that reveals the cell's value, and that value.
    pub(super) fn value(&self) -> Option<(&'a Operation, u64)> {
        self.iter().find_map(|op| Some((op, op.observed_value()?)))
    }

    /// Returns the call that proposed `value`. Proposed values are unique.
    pub(super) fn proposer(&self, value: u64) -> Option<&'a Operation> {
        self.iter().find(|op| op.call.proposes() == Some(value))
    }
}
