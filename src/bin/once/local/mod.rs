//! The local backend, used without a ticket: tasks, cells and locks in the user's state directory.
//!
//! ```text
//! LocalTasks -> tasks.rs: one transaction of the state machine
//!                 -> database.rs: rows in SQLite
//!                 -> claim_locks.rs: liveness of claims
//!            -> state_dir.rs: the state directory and its permissions
//! once lock  -> name_lock.rs
//! ```
//!
//! Start reading at [`LocalTasks::write`].

mod cells;
mod claim_locks;
mod database;
mod error;
pub(super) mod lock_heirs;
pub(super) mod name_lock;
pub(super) mod own_voter;
mod state_dir;
mod tasks;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use raft_once::Version;
use raft_once::admin::{GroupId, NodeId};
use raft_once::internal::{
    LocalState, Response, TaskCommand, TaskService, TasksQuery, TasksResponse, lock,
};
use raft_once::task::{ClaimId, TaskError};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub(super) use cells::LocalCells;
pub(super) use claim_locks::{ClaimHolder, write_process};
use database::{DATABASE_FILE, Database, Table};
pub(super) use error::TaskStoreError;
use state_dir::StateDir;
pub(super) use state_dir::{
    create_private_dir, create_state_dir, is_state_dir_named, refuse_container_layer, state_dir,
};
use tasks::{ChangedLocks, Transaction, TransactionLocks};

use crate::error::{CliError, IN_DOUBT};
use crate::resource::desired::{AppliedTask, DesiredTask};
use crate::task_steps::new_claim_id;

const NAMESPACE_BYTES_MAX: usize = 80;

/// The local tasks of one namespace.
#[derive(Debug, Clone)]
pub(super) struct LocalTasks {
    state_dir: PathBuf,
    pub(super) namespace: String,
    group: GroupId,
    /// The name that is recorded as the executor or operator.
    identity: String,
    holder: ClaimHolder,
    /// Cancels a wait for the database lock.
    stop: CancellationToken,
    /// The lock of the claim that the last write has won, which `TaskService` has no way to return.
    /// The claim is alive until this is dropped and the command that inherits it has exited.
    claim_lock: Arc<Mutex<Option<File>>>,
}

impl LocalTasks {
    pub(super) fn open(
        state_dir: &Path,
        namespace: &str,
        identity: &str,
    ) -> Result<Self, CliError> {
        let has_valid_length = (1..=NAMESPACE_BYTES_MAX).contains(&namespace.len());
        if !has_valid_length || namespace.chars().any(char::is_control) {
            return Err(CliError::usage(
                "invalid namespace: it must be 1 to 80 bytes long, without control characters",
            ));
        }

        Ok(Self {
            state_dir: state_dir.into(),
            namespace: namespace.into(),
            group: GroupId::of_tasks(namespace),
            identity: identity.into(),
            holder: ClaimHolder::Process,
            stop: CancellationToken::new(),
            claim_lock: Arc::default(),
        })
    }

    /// Returns a handle to the same tasks for making one claim.
    pub(super) fn for_claim(&self, holder: ClaimHolder, stop: &CancellationToken) -> Self {
        Self {
            holder,
            stop: stop.clone(),
            claim_lock: Arc::default(),
            ..self.clone()
        }
    }

    /// Takes the lock of the most recent claim.
    pub(super) fn take_lock(&self) -> Option<File> {
        lock(&self.claim_lock).take()
    }

    /// Describes the state directory's file system if it is ephemeral.
    pub(super) fn ephemeral_storage(&self) -> Option<&'static str> {
        raft_once::internal::file_system::ephemeral_storage(&self.state_dir)
    }

    /// Fails if a write would create a database that is lost with its container.
    pub(super) fn check_may_write(&self) -> Result<(), CliError> {
        refuse_container_layer(&self.state_dir.join(DATABASE_FILE))
    }

    fn transaction<'a>(
        &'a self,
        dir: &'a StateDir,
        table: Table<'a>,
        holder: Option<ClaimHolder>,
    ) -> Transaction<'a> {
        let locks = TransactionLocks {
            dir,
            holder,
            changed: Default::default(),
        };
        Transaction {
            group: self.group,
            identity: &self.identity,
            state: LocalState::new(table, locks),
        }
    }

    /// Runs `query` in a read transaction. Returns `None` if the database does not exist yet.
    fn read<T>(
        &self,
        query: impl FnOnce(&Transaction) -> Result<T, CliError>,
    ) -> Result<Option<T>, CliError> {
        let Some(dir) = StateDir::find(&self.state_dir)? else {
            return Ok(None);
        };

        let _owner = dir.act_as_owner()?;
        let Some(database) = Database::open_to_read(&dir, &self.stop)? else {
            return Ok(None);
        };

        let result = database.read(&self.stop, |table| {
            query(&self.transaction(&dir, table, None))
        });
        result.map(Some)
    }

    /// Runs `change` in a write transaction, then updates the claim files to match its result.
    fn write<T>(
        &self,
        change: impl FnOnce(&Transaction) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        self.check_may_write()?;
        let dir = StateDir::create(&self.state_dir)?;
        let _owner = dir.act_as_owner()?;

        let mut locks = ChangedLocks::default();
        let result = Database::open_to_write(&dir, &self.stop)?.write(&self.stop, |table| {
            let transaction = self.transaction(&dir, table, Some(self.holder));
            let result = change(&transaction);
            locks = transaction.state.locks.changed.take();
            result
        });

        match &result {
            // Release locks only after the commit: a process that finds a lock free must also find
            // the outcome.
            Ok(_) => {
                for claim in locks.freed {
                    claim_locks::release(&dir, claim);
                }
                *lock(&self.claim_lock) = locks.held.map(|(_, lock)| lock);
            }
            // The claim may have been committed, so keep its file.
            Err(error) if error.code == IN_DOUBT => {}
            // Nothing was committed, so remove the file of the new claim.
            Err(_) => {
                if let Some((claim, _)) = &locks.held {
                    claim_locks::release(&dir, *claim);
                }
            }
        }

        result
    }

    /// Runs `work` on a blocking thread, because it may wait for the database lock. A panic is
    /// reported as `IN_DOUBT`.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, CliError> + Send + 'static,
    ) -> Result<T, TaskStoreError> {
        let this = self.clone();
        let result = spawn_blocking(move || work(&this)).await;
        let result = result.unwrap_or_else(|error| Err(CliError::new(IN_DOUBT, error.to_string())));
        result.map_err(TaskStoreError::Local)
    }

    /// Creates or updates all of these tasks atomically.
    pub(super) fn apply(&self, desired: &[DesiredTask]) -> Result<Vec<AppliedTask>, CliError> {
        let desired = desired.iter().map(|task| {
            let tasks = Self::open(&self.state_dir, &task.namespace, &self.identity)?;
            Ok((tasks, task))
        });
        let desired = desired.collect::<Result<Vec<_>, CliError>>()?;

        self.write(|transaction| {
            let applied = desired.iter().map(|(tasks, task)| {
                // The tasks may belong to different namespaces, which share one SQLite transaction.
                let LocalState { rows, locks, .. } = &transaction.state;
                let in_namespace = tasks.transaction(locks.dir, *rows, locks.holder);
                let applied = task.apply(&in_namespace).now_or_never();
                applied.unwrap_or(Err(TaskError::Busy.into()))
            });
            applied.collect()
        })
    }

    /// Returns whether a task is claimed but no process holds its lock, which is always true of a
    /// script's claim.
    pub(super) fn is_unheld(&self, name: &str) -> Result<bool, CliError> {
        let is_unheld = self.read(|transaction| {
            let running = transaction.running_claim(name)?;
            let dir = transaction.state.locks.dir;
            Ok(running.is_some_and(|claim| !claim_locks::is_held(dir, claim)))
        });
        Ok(is_unheld?.unwrap_or(false))
    }

    /// Blocks until the executor of a running task exits. Returns immediately if there is no
    /// process to wait for.
    pub(super) fn wait_for_executor_blocking(&self, name: &str) -> Result<(), CliError> {
        let running = self.read(|transaction| transaction.running_claim(name))?;
        if let Some((claim, dir)) = running.flatten().zip(StateDir::find(&self.state_dir)?) {
            claim_locks::wait_for_release_blocking(&dir, claim);
        }
        Ok(())
    }
}

impl TaskService for LocalTasks {
    type Error = TaskStoreError;

    fn caller(&self) -> &str {
        &self.identity
    }

    fn new_claim_id(&self) -> ClaimId {
        new_claim_id()
    }

    async fn query(&self, query: TasksQuery) -> Result<TasksResponse, TaskStoreError> {
        // The response if the database does not exist yet.
        let empty_response = match &query {
            TasksQuery::Page { .. } => TasksResponse::Page {
                tasks: Vec::new(),
                next: None,
                version: Version::ZERO,
            },
            TasksQuery::History => TasksResponse::History {
                history: Vec::new(),
                leader: NodeId::from_u64(0),
            },
            _ => TasksResponse::Task {
                version: Version::ZERO,
                observed: None,
            },
        };

        let response = self
            .run_blocking(|this| this.read(|transaction| resolve_now(transaction.query(query))));
        Ok(response.await?.unwrap_or(empty_response))
    }

    async fn commit(&self, command: TaskCommand) -> Result<Response, TaskStoreError> {
        let commit =
            |this: &Self| this.write(|transaction| resolve_now(transaction.commit(command)));
        self.run_blocking(commit).await
    }
}

/// Returns the result of a request within a transaction, whose future is always ready.
fn resolve_now<T>(
    response: impl Future<Output = Result<T, TaskStoreError>>,
) -> Result<T, CliError> {
    Ok(response.now_or_never().ok_or(TaskError::NO_RESPONSE)??)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_once::internal::{AttemptRow, TaskClaim, TaskClient, TaskSpec};
    use raft_once::task::{Outcome, Policy, State};

    fn open(dir: &Path) -> LocalTasks {
        LocalTasks::open(dir, "default", "tests").unwrap()
    }

    fn task(tasks: &LocalTasks, name: &str, spec: TaskSpec) -> TaskClient<LocalTasks> {
        TaskClient::new(tasks.clone(), name.into(), spec)
    }

    async fn claim(task: &TaskClient<LocalTasks>) -> TaskClaim {
        task.claim(new_claim_id()).await.unwrap()
    }

    async fn expect_claimed(task: &TaskClient<LocalTasks>) -> AttemptRow {
        match claim(task).await {
            TaskClaim::Here(attempt) => attempt,
            TaskClaim::Elsewhere(status) => panic!("claimed elsewhere: {status:?}"),
            TaskClaim::RetryAfter(delay) => panic!("unexpected retry delay: {delay:?}"),
        }
    }

    async fn state(task: &TaskClient<LocalTasks>) -> State {
        task.status().await.unwrap().unwrap().state
    }

    #[tokio::test]
    async fn claim_is_abandoned_when_its_lock_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = open(dir.path());
        let [a, b] = ["a", "b"].map(|name| task(&tasks, name, TaskSpec::default()));
        let attempt = expect_claimed(&a).await;
        let lock = tasks.take_lock().unwrap();
        assert_eq!(state(&a).await, State::Running);
        let is_elsewhere = async |state| matches!(claim(&a).await, TaskClaim::Elsewhere(status) if status.state == state);
        assert!(is_elsewhere(State::Running).await);
        assert!(b.finish(attempt.claim, Outcome::SUCCESS).await.is_err());
        assert_eq!(state(&a).await, State::Running);
        drop(lock);
        assert!(is_elsewhere(State::Abandoned).await);
        // A late outcome is still recorded.
        a.finish(attempt.claim, Outcome::SUCCESS).await.unwrap();
        assert_eq!(state(&a).await, State::Succeeded);
    }

    #[tokio::test]
    async fn at_least_once_task_is_retried_after_its_executor_dies() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = open(dir.path());
        let policy = Policy::AtLeastOnce {
            retries_max: 1,
            backoff_first_ms: 0,
            backoff_max_ms: 0,
        };
        let spec = TaskSpec {
            policy,
            ttl_ms: None,
        };
        let a = task(&tasks, "a", spec);
        expect_claimed(&a).await;
        assert!(matches!(claim(&a).await, TaskClaim::Elsewhere(_)));
        drop(tasks.take_lock());
        assert_eq!(expect_claimed(&a).await.number, 2);
        drop(tasks.take_lock());
        // The retries are exhausted.
        assert!(matches!(claim(&a).await, TaskClaim::Elsewhere(_)));
        assert_eq!(state(&a).await, State::Failed);
    }

    #[tokio::test]
    async fn script_claim_stays_running_until_finished_or_resolved() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = open(dir.path()).for_claim(ClaimHolder::Script, &CancellationToken::new());
        let [a, b] = ["a", "b"].map(|name| task(&tasks, name, TaskSpec::default()));
        let first = expect_claimed(&a).await.claim;
        drop(tasks.take_lock());
        assert_eq!(state(&a).await, State::Running);
        a.finish(first, Outcome::SUCCESS).await.unwrap();
        expect_claimed(&b).await;
        drop(tasks.take_lock());
        let is_unheld = tasks.is_unheld("b").unwrap();
        b.resolve(Outcome::SUCCESS, is_unheld).await.unwrap();
        assert_eq!(state(&a).await, State::Succeeded);
        assert_eq!(state(&b).await, State::Succeeded);
        let is_unheld = tasks.is_unheld("a").unwrap();
        assert!(a.resolve(Outcome::SUCCESS, is_unheld).await.is_err());
    }

    #[tokio::test]
    async fn expired_task_runs_again() {
        let dir = tempfile::tempdir().unwrap();
        let spec = TaskSpec {
            ttl_ms: Some(0),
            ..TaskSpec::default()
        };
        let a = task(&open(dir.path()), "a", spec);
        for _ in 0..3 {
            let claim = expect_claimed(&a).await.claim;
            a.finish(claim, Outcome::SUCCESS).await.unwrap();
            assert!(a.status().await.unwrap().is_none());
        }
    }
}
