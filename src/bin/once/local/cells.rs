//! Local cells. They are stored next to the local tasks, in the same row format that voters use.

use raft_once::internal::clock::Clock;
use raft_once::internal::id::ProposalId;
use raft_once::internal::state_machine::{self, CellName, Command, Op, Proposal, SlotKey, slots};
use raft_once::internal::storage::StorageError;
use raft_once::task::TaskError;
use raft_once::{GroupId, NodeId, StoreId, Version};

use super::LocalTasks;
use super::database::Table;
use crate::cell_value::{CELL_TYPE, decode, encode};
use crate::error::CliError;

pub(crate) struct LocalCells<'a>(pub(crate) &'a LocalTasks);

impl LocalCells<'_> {
    /// Returns the cell's value, or `None` if it is empty.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, CliError> {
        let group = GroupId::of_once(StoreId::from(name), CELL_TYPE);
        let record = self.0.read(|transaction| {
            let table = transaction.table;
            to_cli_result(&table, slots::record(&table, group, &[]))
        })?;
        let record = record.flatten();
        Ok(record.map(|record| decode(&record.proposal.value)))
    }

    /// Writes the cell if it is empty, and returns the winning value.
    pub(crate) fn write(&self, name: &str, value: &[u8]) -> Result<Vec<u8>, CliError> {
        // Fast path: the cell is usually written already, and a read needs no fsync.
        if let Some(existing) = self.read(name)? {
            return Ok(existing);
        }
        let id = StoreId::from(name);
        let group = GroupId::of_once(&id, CELL_TYPE);
        let encoded = encode(value);
        let random = rand::random();
        let local_id = NodeId::from_u64(0);
        let op = Op::Set {
            slot: SlotKey::new(),
            proposal: Proposal {
                id: ProposalId::new(random, local_id, [0; 16], &encoded),
                value: encoded.into(),
                proposed_at_ms: Clock::default().now_ms(),
            },
            name: CellName::new(id, CELL_TYPE).map(Box::new),
        };
        let command = Command { group, op };
        let record = self.0.write(|transaction| {
            let mut table = transaction.table;
            let current_version = to_cli_result(&table, state_machine::version(&table, group))?;
            let version = Version::new(current_version.as_u64() + 1);
            let applied = state_machine::apply(&mut table, version, &command);
            Ok(to_cli_result(&table, applied)?.record)
        })?;
        let record = record.ok_or(TaskError::Offline)?;
        Ok(decode(&record.proposal.value))
    }
}

fn to_cli_result<T>(table: &Table, result: Result<T, StorageError>) -> Result<T, CliError> {
    result.map_err(|error| table.to_cli_error(error))
}
