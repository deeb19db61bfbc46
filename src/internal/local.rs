//! The state machine on a single machine, where a database transaction replaces the Raft log.
//!
//! It runs the Raft leader's task logic (`TaskLeader`), so local and clustered tasks follow the same
//! rules. File locks replace heartbeats.

use std::cell::OnceCell;
use std::future::ready;
use std::time::Duration;

use futures::FutureExt;
use rusqlite::ErrorCode;

use crate::clock::Clock;
use crate::engine::protocol::{Process, Response, TasksQuery, TasksResponse};
use crate::engine::server::LIVENESS_TIMEOUT_MS;
use crate::engine::server::leader::LeaderError;
use crate::engine::server::leader::tasks::{TaskBackend, TaskLeader};
use crate::engine::state_machine::task::{self, ClaimId, TaskCommand, TaskRow};
use crate::engine::state_machine::{
    self, CellName, Command, Op, Proposal, Reply, Rows, RowsMut, SlotKey, slots,
};
use crate::engine::storage::StorageError;
use crate::id::{GroupId, NodeId, ProposalId, StoreId, Version};

const LOCAL_ID: NodeId = NodeId::from_u64(0);

/// The file locks that keep local claims alive.
pub trait ClaimLocks {
    /// Returns whether this transaction may not write, and so cannot lock a claim.
    fn is_read_only(&self) -> bool;

    fn has_died(&self, claim: ClaimId) -> bool;

    /// Returns the process that the claim's executor has reported.
    fn process(&self, claim: ClaimId) -> Option<Process>;

    /// Is called after the write at `version`, with its task's running claim before and after it.
    fn on_write(
        &self,
        version: Version,
        before: Option<ClaimId>,
        after: Option<ClaimId>,
    ) -> Result<(), StorageError>;
}

/// One transaction on the local cells and tasks.
pub struct LocalState<R, L> {
    pub rows: R,
    pub locks: L,
    /// The namespace's version before this transaction's first write.
    start_version: OnceCell<Version>,
}

impl<R: RowsMut<Error = StorageError> + Copy, L: ClaimLocks> LocalState<R, L> {
    pub fn new(rows: R, locks: L) -> Self {
        Self {
            rows,
            locks,
            start_version: OnceCell::new(),
        }
    }

    /// Returns the cell's encoded value, or `None` if it is empty.
    pub fn read_cell(
        &self,
        store_id: &StoreId,
        type_name: &str,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let record = slots::record(&self.rows, GroupId::of_once(store_id, type_name), &[])?;
        Ok(record.map(|record| record.proposal.value.to_vec()))
    }

    /// Writes the cell if it is empty, and returns the winning value.
    pub fn write_cell(
        &self,
        store_id: StoreId,
        type_name: &str,
        encoded: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let group = GroupId::of_once(&store_id, type_name);
        let op = Op::Set {
            slot: SlotKey::new(),
            proposal: Proposal {
                id: ProposalId::new(rand::random(), LOCAL_ID, [0; 16], &encoded),
                value: encoded.into(),
                proposed_at_ms: Clock::default().now_ms(),
            },
            name: CellName::new(store_id, type_name).map(Box::new),
        };

        let version = state_machine::version(&self.rows, group)?;
        let reply = self.apply_after(version, &Command { group, op })?;
        Ok(reply.record.map(|record| record.proposal.value.to_vec()))
    }

    pub fn running_claim(
        &self,
        group: GroupId,
        name: &str,
    ) -> Result<Option<ClaimId>, StorageError> {
        Ok(task::get(&self.rows, group, name)?.and_then(|task| task.running_claim()))
    }

    /// Serves a query as a leader would. Returns `None` if a leader would not respond.
    pub fn query(
        &self,
        group: GroupId,
        query: TasksQuery,
    ) -> Result<Option<TasksResponse>, StorageError> {
        resolve_now(TaskLeader(self).handle_query(group, query))
    }

    /// Applies a command as a leader would. Returns `None` if a leader would not respond.
    pub fn commit(
        &self,
        group: GroupId,
        command: TaskCommand,
    ) -> Result<Option<Response>, StorageError> {
        resolve_now(TaskLeader(self).commit(group, command))
    }

    /// Applies `command` at the version that follows `version`, as the next log entry would be.
    fn apply_after(&self, version: Version, command: &Command) -> Result<Reply, StorageError> {
        let mut rows = self.rows;
        state_machine::apply(&mut rows, Version::new(version.as_u64() + 1), command)
    }

    fn write_task(&self, mut command: Command) -> Result<Reply, StorageError> {
        let group = command.group;
        let version = state_machine::version(&self.rows, group)?;

        // A read-only transaction skips the write, which the next claim makes instead.
        if self.locks.is_read_only() {
            return Ok(Reply::empty(version));
        }
        let Op::Task(step) = &mut command.op else {
            return Ok(Reply::empty(version));
        };

        // The transaction's own earlier writes must not fail the optimistic version check.
        let start_version = *self.start_version.get_or_init(|| version);
        if step.read_version == start_version {
            step.read_version = version;
        }

        let before = self.running_claim(group, &step.task)?;
        let reply = self.apply_after(version, &command)?;
        let after = reply
            .task
            .as_ref()
            .and_then(|task_reply| task_reply.task.as_ref()?.running_claim());
        self.locks
            .on_write(Version::new(version.as_u64() + 1), before, after)?;

        Ok(reply)
    }
}

/// Returns the result of `request`, which is ready because nothing in a transaction is asynchronous.
fn resolve_now<T>(
    request: impl Future<Output = Result<T, LeaderError>>,
) -> Result<Option<T>, StorageError> {
    match request.now_or_never() {
        Some(Ok(response)) => Ok(Some(response)),
        Some(Err(LeaderError::Storage(error))) => Err(error),
        _ => Ok(None),
    }
}

impl<R: RowsMut<Error = StorageError> + Copy, L: ClaimLocks> TaskBackend for LocalState<R, L> {
    fn local_id(&self) -> NodeId {
        LOCAL_ID
    }

    fn rows(&self) -> Result<impl Rows<Error = StorageError>, LeaderError> {
        Ok(self.rows)
    }

    fn read_barrier(&self) -> impl Future<Output = Result<Version, LeaderError>> + Send {
        ready(Ok(Version::ZERO))
    }

    fn write(&self, command: Command) -> impl Future<Output = Result<Reply, LeaderError>> + Send {
        ready(self.write_task(command).map_err(LeaderError::from))
    }

    fn now_ms(&self) -> Result<u64, LeaderError> {
        Ok(Clock::default().now_ms())
    }

    fn heartbeat_age(&self, _: GroupId, _: &str, task: &TaskRow) -> (Duration, Option<Process>) {
        let Some(claim) = task.running_claim() else {
            return (Duration::ZERO, None);
        };

        // A dead executor counts as unresponsive immediately, and a live one never does.
        let heartbeat_age = if self.locks.has_died(claim) {
            Duration::from_millis(LIVENESS_TIMEOUT_MS)
        } else {
            Duration::ZERO
        };
        (heartbeat_age, self.locks.process(claim))
    }

    fn backoff(
        &self,
        _: GroupId,
        _: &str,
        task: &TaskRow,
    ) -> Result<Option<Duration>, LeaderError> {
        let Some(last) = &task.attempt else {
            return Ok(None);
        };
        let Some(end) = &last.end else {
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

// The orphan rule keeps this conversion out of the command.
impl From<rusqlite::Error> for StorageError {
    fn from(error: rusqlite::Error) -> Self {
        let reason = error.to_string().into();
        if is_corruption(&error) {
            Self::Read(reason)
        } else {
            Self::Poisoned(reason)
        }
    }
}

pub fn is_corruption(error: &rusqlite::Error) -> bool {
    let code = error.sqlite_error_code();
    matches!(
        code,
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    )
}
