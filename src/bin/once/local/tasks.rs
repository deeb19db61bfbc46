//! A local transaction on the tasks of one namespace.
//!
//! It runs the Raft leader's task logic (`TaskLeader`) against SQLite, so local and clustered tasks
//! follow the same rules. File locks take the place of heartbeats.

use std::cell::{OnceCell, RefCell};
use std::fs::File;
use std::future::ready;
use std::time::Duration;

use futures::FutureExt;
use raft_once::internal::clock::Clock;
use raft_once::internal::protocol::{Process, Response, TasksQuery, TasksResponse};
use raft_once::internal::server::LIVENESS_TIMEOUT_MS;
use raft_once::internal::server::leader::LeaderError;
use raft_once::internal::server::leader::tasks::{TaskBackend, TaskLeader};
use raft_once::internal::state_machine::task::{self, TaskCommand, TaskRow};
use raft_once::internal::state_machine::{self, Command, Op, Reply, Rows};
use raft_once::internal::storage::StorageError;
use raft_once::internal::task::TaskService;
use raft_once::task::{ClaimId, TaskError};
use raft_once::{GroupId, NodeId, Version};

use super::claim_locks::{self, ClaimHolder};
use super::database::Table;
use super::error::TaskStoreError;
use super::state_dir::StateDir;
use crate::task_steps::new_claim_id;

/// Stale claim files are swept once per this many versions.
const VERSIONS_PER_SWEEP: u64 = 256;

pub(super) struct Transaction<'a> {
    pub(super) group: GroupId,
    /// The name that is recorded as the executor or operator.
    pub(super) identity: &'a str,
    pub(super) dir: &'a StateDir,
    pub(super) table: Table<'a>,
    /// What keeps a new claim alive. `None` in a read-only transaction.
    pub(super) holder: Option<ClaimHolder>,
    pub(super) locks: RefCell<ChangedLocks>,
    /// The version before this transaction's first write.
    pub(super) start_version: OnceCell<Version>,
}

/// The claim locks that a transaction acquires and releases.
#[derive(Default)]
pub(super) struct ChangedLocks {
    /// A new claim, and its lock.
    pub(super) held: Option<(ClaimId, File)>,
    /// Claims that are no longer running.
    pub(super) freed: Vec<ClaimId>,
}

impl Transaction<'_> {
    fn apply(&self, mut command: Command) -> Result<Reply, LeaderError> {
        let mut rows = self.table;
        let group = command.group;
        let current_version = state_machine::version(&rows, group)?;
        let (Op::Task(step), Some(holder)) = (&mut command.op, self.holder) else {
            // A read-only transaction skips the write, which the next claim makes instead.
            return Ok(Reply::empty(current_version));
        };
        // The transaction's own earlier writes must not fail the optimistic version check.
        if step.read_version == *self.start_version.get_or_init(|| current_version) {
            step.read_version = current_version;
        }
        let previous_claim =
            task::get(&rows, group, &step.task)?.and_then(|task| task.running_claim());
        let version = Version::new(current_version.as_u64() + 1);
        if version.as_u64().is_multiple_of(VERSIONS_PER_SWEEP) {
            claim_locks::sweep(self.dir);
        }
        let reply = state_machine::apply(&mut rows, version, &command)?;
        let updated_task = reply
            .task
            .as_ref()
            .and_then(|task_reply| task_reply.task.as_ref());
        let current_claim = updated_task.and_then(|task| task.running_claim());
        if current_claim != previous_claim {
            let mut locks = self.locks.borrow_mut();
            locks.freed.extend(previous_claim);
            if let Some(claim) = current_claim {
                let lock = claim_locks::acquire(self.dir, claim, holder).map_err(|error| {
                    let reason = format!("cannot lock the claim file ({error})");
                    StorageError::Poisoned(reason.into())
                })?;
                locks.held = Some((claim, lock));
            }
        }
        Ok(reply)
    }

    fn convert_error(&self, failure: LeaderError) -> TaskStoreError {
        match failure {
            LeaderError::Storage(error) => TaskStoreError::Local(self.table.to_cli_error(error)),
            _ => TaskError::Offline.into(),
        }
    }
}

impl TaskBackend for Transaction<'_> {
    fn local_id(&self) -> NodeId {
        NodeId::from_u64(0)
    }

    fn rows(&self) -> Result<impl Rows<Error = StorageError>, LeaderError> {
        Ok(self.table)
    }

    fn read_barrier(&self) -> impl Future<Output = Result<Version, LeaderError>> + Send {
        ready(Ok(Version::ZERO))
    }

    fn write(&self, command: Command) -> impl Future<Output = Result<Reply, LeaderError>> + Send {
        ready(self.apply(command))
    }

    fn now_ms(&self) -> Result<u64, LeaderError> {
        Ok(Clock::default().now_ms())
    }

    fn heartbeat_age(&self, _: GroupId, _: &str, task: &TaskRow) -> (Duration, Option<Process>) {
        let Some(claim) = task.running_claim() else {
            return (Duration::ZERO, None);
        };
        let heartbeat_age = if claim_locks::has_died(self.dir, claim) {
            Duration::from_millis(LIVENESS_TIMEOUT_MS)
        } else {
            Duration::ZERO
        };
        (heartbeat_age, claim_locks::read_process(self.dir, claim))
    }

    fn backoff(
        &self,
        _: GroupId,
        _: &str,
        task: &TaskRow,
    ) -> Result<Option<Duration>, LeaderError> {
        let last = task.attempt.as_ref();
        let Some((last, end)) = last.and_then(|last| Some((last, last.end.as_ref()?))) else {
            return Ok(None);
        };
        // If the clock was set back, the elapsed time is unknown, so treat the backoff as over.
        let elapsed_ms = self.now_ms()?.checked_sub(end.at_ms).unwrap_or(u64::MAX);
        let backoff_ms = task.spec.policy.backoff_ms(last.number);
        let remaining_ms = backoff_ms.saturating_sub(elapsed_ms);
        Ok((remaining_ms > 0).then(|| Duration::from_millis(remaining_ms)))
    }

    /// Does nothing, because the claim's file lock already proves liveness.
    fn record_heartbeat(&self, _: GroupId, _: &str, _: &TaskRow, _: Option<Process>) {}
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
        let response = TaskLeader(*self)
            .handle_query(self.group, query)
            .now_or_never();
        ready(
            response
                .unwrap_or(Err(LeaderError::Indeterminate))
                .map_err(|failure| self.convert_error(failure)),
        )
    }

    fn commit(
        &self,
        command: TaskCommand,
    ) -> impl Future<Output = Result<Response, TaskStoreError>> + Send {
        let response = TaskLeader(*self).commit(self.group, command).now_or_never();
        ready(
            response
                .unwrap_or(Err(LeaderError::Indeterminate))
                .map_err(|failure| self.convert_error(failure)),
        )
    }
}
