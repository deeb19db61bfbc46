//! One transaction on the tasks of a namespace, by the rules of a cluster.

use std::cell::{OnceCell, RefCell};
use std::fs::File;
use std::future::ready;
use std::time::Duration;

use futures::FutureExt;
use raft_once::internal::clock::Clock;
use raft_once::internal::protocol::{Process, Response, TasksAnswer, TasksQuery};
use raft_once::internal::server::SILENT_MS;
use raft_once::internal::server::leader::Failed;
use raft_once::internal::server::leader::tasks::{TaskBackend, TaskLeader};
use raft_once::internal::state_machine::task::{self, TaskCommand, TaskRow};
use raft_once::internal::state_machine::{self, Command, Op, Reply, Rows};
use raft_once::internal::storage::StorageFailed;
use raft_once::internal::task::TaskLink;
use raft_once::task::{ClaimId, TaskError};
use raft_once::{GroupId, NodeId, Version};

use super::claim_locks::{self, Keeper};
use super::database::Table;
use super::error::TaskStoreError;
use super::state_dir::Folder;
use crate::task_steps::new_id;

/// How often, in changes, files of claims that were left behind are looked for.
const SWEEP_EVERY: u64 = 256;

pub(super) struct Transaction<'a> {
    pub(super) group: GroupId,
    /// Who acts.
    pub(super) who: &'a str,
    pub(super) folder: &'a Folder,
    pub(super) table: Table<'a>,
    /// Who keeps a task that is claimed. `None`: it only reads.
    pub(super) keeper: Option<Keeper>,
    pub(super) locks: RefCell<ChangedLocks>,
    /// Up to which version others have changed the tasks.
    pub(super) began: OnceCell<Version>,
}

/// What a transaction changes about the locks of claims.
#[derive(Default)]
pub(super) struct ChangedLocks {
    /// A new claim, and its lock.
    pub(super) held: Option<(ClaimId, File)>,
    /// Nobody runs these any more.
    pub(super) freed: Vec<ClaimId>,
}

impl Transaction<'_> {
    fn apply(&self, mut command: Command) -> Result<Reply, Failed> {
        let (mut rows, group) = (self.table, command.group);
        let seen = state_machine::version(&rows, group)?;
        let (Op::Task(step), Some(keeper)) = (&mut command.op, self.keeper) else {
            // The next claim does it.
            return Ok(Reply::at(seen));
        };
        // What this transaction itself has changed needs no other look.
        if step.seen == *self.began.get_or_init(|| seen) {
            step.seen = seen;
        }
        let before = task::get(&rows, group, &step.task)?.and_then(|task| task.running());
        let version = Version::new(seen.as_u64() + 1);
        if version.as_u64().is_multiple_of(SWEEP_EVERY) {
            claim_locks::sweep(self.folder);
        }
        let reply = state_machine::apply(&mut rows, version, &command)?;
        let changed = reply.task.as_ref().and_then(|answer| answer.task.as_ref());
        let after = changed.and_then(|task| task.running());
        if after != before {
            let mut locks = self.locks.borrow_mut();
            locks.freed.extend(before);
            if let Some(claim) = after {
                let lock = claim_locks::hold(self.folder, claim, keeper).map_err(|error| {
                    let reason = format!("a claim cannot be locked ({error})");
                    StorageFailed::Poisoned(reason.into())
                })?;
                locks.held = Some((claim, lock));
            }
        }
        Ok(reply)
    }

    fn to_error(&self, failed: Failed) -> TaskStoreError {
        match failed {
            Failed::Storage(error) => TaskStoreError::Local(self.table.describe(error)),
            _ => TaskError::Offline.into(),
        }
    }
}

impl TaskBackend for Transaction<'_> {
    fn me(&self) -> NodeId {
        NodeId::from_u64(0)
    }

    fn rows(&self) -> Result<impl Rows<Error = StorageFailed>, Failed> {
        Ok(self.table)
    }

    fn confirm(&self) -> impl Future<Output = Result<Version, Failed>> + Send {
        ready(Ok(Version::ZERO))
    }

    fn write(&self, command: Command) -> impl Future<Output = Result<Reply, Failed>> + Send {
        ready(self.apply(command))
    }

    fn now_ms(&self) -> Result<u64, Failed> {
        Ok(Clock::default().now_ms())
    }

    fn silence(&self, _: GroupId, _: &str, task: &TaskRow) -> (Duration, Option<Process>) {
        let Some(claim) = task.running() else {
            return (Duration::ZERO, None);
        };
        let silent = if claim_locks::has_died(self.folder, claim) {
            Duration::from_millis(SILENT_MS)
        } else {
            Duration::ZERO
        };
        (silent, claim_locks::process(self.folder, claim))
    }

    fn backoff(&self, _: GroupId, _: &str, task: &TaskRow) -> Result<Option<Duration>, Failed> {
        let last = task.attempt.as_ref();
        let Some((last, end)) = last.and_then(|last| Some((last, last.end.as_ref()?))) else {
            return Ok(None);
        };
        // Once the clock was set back, nobody knows how much time has passed.
        let passed_ms = self.now_ms()?.checked_sub(end.at_ms).unwrap_or(u64::MAX);
        let pause_ms = task.spec.policy.backoff_ms(last.number);
        let left_ms = pause_ms.saturating_sub(passed_ms);
        Ok((left_ms > 0).then(|| Duration::from_millis(left_ms)))
    }

    /// Its lock says it.
    fn renew(&self, _: GroupId, _: &str, _: &TaskRow, _: Option<Process>) {}
}

/// Nothing is waited for within a transaction, so each future is ready at once.
impl TaskLink for &Transaction<'_> {
    type Error = TaskStoreError;

    fn who(&self) -> &str {
        self.who
    }

    fn new_claim_id(&self) -> ClaimId {
        new_id()
    }

    fn ask(
        &self,
        query: TasksQuery,
    ) -> impl Future<Output = Result<TasksAnswer, TaskStoreError>> + Send {
        let answer = TaskLeader(*self).answer(self.group, query).now_or_never();
        ready(
            answer
                .unwrap_or(Err(Failed::Unclear))
                .map_err(|failed| self.to_error(failed)),
        )
    }

    fn commit(
        &self,
        command: TaskCommand,
    ) -> impl Future<Output = Result<Response, TaskStoreError>> + Send {
        let answer = TaskLeader(*self).commit(self.group, command).now_or_never();
        ready(
            answer
                .unwrap_or(Err(Failed::Unclear))
                .map_err(|failed| self.to_error(failed)),
        )
    }
}
