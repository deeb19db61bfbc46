//! Local cells. They are stored next to the local tasks, in the same row format that voters use.

use raft_once::task::TaskError;

use super::LocalTasks;
use crate::cell_value::{CELL_TYPE, decode, encode};
use crate::error::CliError;

pub(crate) struct LocalCells<'a>(pub(crate) &'a LocalTasks);

impl LocalCells<'_> {
    /// Returns the cell's value, or `None` if it is empty.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, CliError> {
        let encoded = self.0.read(|transaction| {
            transaction.check(transaction.state.read_cell(&name.into(), CELL_TYPE))
        })?;
        Ok(encoded.flatten().as_deref().map(decode))
    }

    /// Writes the cell if it is empty, and returns the winning value.
    pub(crate) fn write(&self, name: &str, value: &[u8]) -> Result<Vec<u8>, CliError> {
        // Fast path: the cell is usually written already, and a read needs no fsync.
        if let Some(existing) = self.read(name)? {
            return Ok(existing);
        }

        let encoded = encode(value);
        let winner = self.0.write(|transaction| {
            transaction.check(
                transaction
                    .state
                    .write_cell(name.into(), CELL_TYPE, encoded),
            )
        })?;
        Ok(decode(&winner.ok_or(TaskError::NO_RESPONSE)?))
    }
}
