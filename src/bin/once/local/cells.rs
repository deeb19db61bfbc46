//! The cells of one machine: rows beside those of its tasks, as the voters of a cluster keep them.

use raft_once::internal::clock::Clock;
use raft_once::internal::id::ProposalId;
use raft_once::internal::state_machine::{self, CellName, Command, Op, Proposal, SlotKey, slots};
use raft_once::internal::storage::StorageFailed;
use raft_once::task::TaskError;
use raft_once::{GroupId, NodeId, StoreId, Version};

use super::LocalTasks;
use super::database::Table;
use crate::cell_value::{CELL_TYPE, decode, encode};
use crate::error::Problem;

pub(crate) struct LocalCells<'a>(pub(crate) &'a LocalTasks);

impl LocalCells<'_> {
    /// The value of a cell, if it has one.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Problem> {
        let group = GroupId::of_once(StoreId::from(name), CELL_TYPE);
        let found = self.0.read(|transaction| {
            let table = transaction.table;
            or_fail(&table, slots::record(&table, group, &[]))
        })?;
        let record = found.flatten();
        Ok(record.map(|record| decode(&record.proposal.value)))
    }

    /// Writes a cell, unless it has a value. Returns the value that it has then.
    pub(crate) fn write(&self, name: &str, value: &[u8]) -> Result<Vec<u8>, Problem> {
        // Mostly it has one, and then nobody waits for the disk.
        if let Some(known) = self.read(name)? {
            return Ok(known);
        }
        let id = StoreId::from(name);
        let (group, encoded) = (GroupId::of_once(&id, CELL_TYPE), encode(value));
        let (random, here) = (rand::random(), NodeId::from_u64(0));
        let op = Op::Set {
            slot: SlotKey::new(),
            proposal: Proposal {
                id: ProposalId::new(random, here, [0; 16], &encoded),
                value: encoded.into(),
                proposed_at_ms: Clock::default().now_ms(),
            },
            name: CellName::new(id, CELL_TYPE).map(Box::new),
        };
        let command = Command { group, op };
        let record = self.0.write(|transaction| {
            let mut table = transaction.table;
            let seen = or_fail(&table, state_machine::version(&table, group))?;
            let version = Version::new(seen.as_u64() + 1);
            let applied = state_machine::apply(&mut table, version, &command);
            Ok(or_fail(&table, applied)?.record)
        })?;
        let record = record.ok_or(TaskError::Offline)?;
        Ok(decode(&record.proposal.value))
    }
}

fn or_fail<T>(table: &Table, done: Result<T, StorageFailed>) -> Result<T, Problem> {
    done.map_err(|error| table.describe(error))
}
