//! A local transaction on the tasks of one namespace, and the claim locks that it changes.

use std::cell::RefCell;
use std::fs::File;
use std::future::ready;

use raft_once::Version;
use raft_once::admin::GroupId;
use raft_once::internal::{
    ClaimLocks, LocalState, Process, Response, StorageError, TaskCommand, TaskService, TasksQuery,
    TasksResponse,
};
use raft_once::task::{ClaimId, TaskError};

use super::claim_locks::{self, ClaimHolder};
use super::database::Table;
use super::error::TaskStoreError;
use super::state_dir::StateDir;
use crate::error::CliError;
use crate::task_steps::new_claim_id;

/// Stale claim files are swept once per this many versions.
const VERSIONS_PER_SWEEP: u64 = 256;

pub(super) struct Transaction<'a> {
    pub(super) group: GroupId,
    /// The name that is recorded as the executor or operator.
    pub(super) identity: &'a str,
    pub(super) state: LocalState<Table<'a>, TransactionLocks<'a>>,
}

pub(super) struct TransactionLocks<'a> {
    pub(super) dir: &'a StateDir,
    /// What keeps a new claim alive. `None` in a read-only transaction.
    pub(super) holder: Option<ClaimHolder>,
    pub(super) changed: RefCell<ChangedLocks>,
}

/// The claim locks that a transaction acquires and releases.
#[derive(Default)]
pub(super) struct ChangedLocks {
    /// A new claim, and its lock.
    pub(super) held: Option<(ClaimId, File)>,
    /// Claims that are no longer running.
    pub(super) freed: Vec<ClaimId>,
}

impl ClaimLocks for TransactionLocks<'_> {
    fn is_read_only(&self) -> bool {
        self.holder.is_none()
    }

    fn has_died(&self, claim: ClaimId) -> bool {
        claim_locks::has_died(self.dir, claim)
    }

    fn process(&self, claim: ClaimId) -> Option<Process> {
        claim_locks::read_process(self.dir, claim)
    }

    fn on_write(
        &self,
        version: Version,
        before: Option<ClaimId>,
        after: Option<ClaimId>,
    ) -> Result<(), StorageError> {
        if version.as_u64().is_multiple_of(VERSIONS_PER_SWEEP) {
            claim_locks::sweep(self.dir);
        }

        if before == after {
            return Ok(());
        }

        let mut changed = self.changed.borrow_mut();
        changed.freed.extend(before);
        if let Some((claim, holder)) = after.zip(self.holder) {
            let lock = claim_locks::acquire(self.dir, claim, holder).map_err(|error| {
                let reason = format!("cannot lock the claim file ({error})");
                StorageError::Poisoned(reason.into())
            })?;
            changed.held = Some((claim, lock));
        }

        Ok(())
    }
}

impl Transaction<'_> {
    /// Gives a storage error in this transaction its message and exit code.
    pub(super) fn check<T>(&self, result: Result<T, StorageError>) -> Result<T, CliError> {
        result.map_err(|error| self.state.rows.to_cli_error(error))
    }

    pub(super) fn running_claim(&self, name: &str) -> Result<Option<ClaimId>, CliError> {
        self.check(self.state.running_claim(self.group, name))
    }

    fn respond<T>(&self, result: Result<Option<T>, StorageError>) -> Result<T, TaskStoreError> {
        let response = self.check(result).map_err(TaskStoreError::Local)?;
        Ok(response.ok_or(TaskError::NO_RESPONSE)?)
    }
}

/// Nothing inside a transaction is asynchronous, so each future is immediately ready.
impl TaskService for &Transaction<'_> {
    type Error = TaskStoreError;

    fn caller(&self) -> &str {
        self.identity
    }

    fn new_claim_id(&self) -> ClaimId {
        new_claim_id()
    }

    fn query(
        &self,
        query: TasksQuery,
    ) -> impl Future<Output = Result<TasksResponse, TaskStoreError>> + Send {
        ready(self.respond(self.state.query(self.group, query)))
    }

    fn commit(
        &self,
        command: TaskCommand,
    ) -> impl Future<Output = Result<Response, TaskStoreError>> + Send {
        ready(self.respond(self.state.commit(self.group, command)))
    }
}
