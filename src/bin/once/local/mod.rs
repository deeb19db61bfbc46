//! The tasks of one machine, in the user's state directory.
//!
//! ```text
//! LocalTasks -> tasks.rs: one transaction, by the rules of a cluster
//!                 -> database.rs: rows in SQLite
//!                 -> locks.rs: which commands run
//!            -> place.rs: the folder, and whose it is
//! once lock  -> name_lock.rs
//! ```
//!
//! Start reading at [`LocalTasks::write`].

mod cells;
mod claim_locks;
mod database;
mod error;
mod file_system;
pub(super) mod name_lock;
mod state_dir;
mod tasks;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use raft_once::internal::protocol::{Response, TasksAnswer, TasksQuery};
use raft_once::internal::state_machine::task::{self, TaskCommand};
use raft_once::internal::sync::lock;
use raft_once::internal::task::TaskLink;
use raft_once::task::{ClaimId, TaskError};
use raft_once::{GroupId, NodeId, Version};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub(super) use cells::LocalCells;
pub(super) use claim_locks::{Keeper, note};
use database::{Database, Table};
pub(super) use error::TaskStoreError;
use state_dir::Folder;
pub(super) use state_dir::{make, make_anywhere, state_dir};
use tasks::Transaction;

use crate::error::{IN_DOUBT, Problem};
use crate::resource::desired::{AppliedTask, WantedTask};
use crate::task_steps::new_id;

/// The longest name of a namespace, in bytes.
const NAMESPACE_BYTES_MAX: usize = 80;

/// A namespace of this machine.
#[derive(Debug, Clone)]
pub(super) struct LocalTasks {
    state: PathBuf,
    group: GroupId,
    /// Who acts.
    who: String,
    /// Who keeps a task that is claimed.
    keeper: Keeper,
    /// Ends a wait for others who use the file.
    stop: CancellationToken,
    last: Arc<Mutex<LastStep>>,
}

/// What the last step has left, beside its answer.
#[derive(Debug, Default)]
struct LastStep {
    /// Of a claim that holds: until this is dropped, and the command that inherits it has ended.
    lock: Option<File>,
}

impl LocalTasks {
    pub(super) fn open(state: &Path, namespace: &str, who: &str) -> Result<Self, Problem> {
        let is_good = (1..=NAMESPACE_BYTES_MAX).contains(&namespace.len());
        if !is_good || namespace.chars().any(char::is_control) {
            return Err(Problem::usage(
                "a namespace has 1 to 80 bytes and no control characters",
            ));
        }
        Ok(Self {
            state: state.into(),
            group: GroupId::of_tasks(namespace),
            who: who.into(),
            keeper: Keeper::Process,
            stop: CancellationToken::new(),
            last: Arc::default(),
        })
    }

    /// The same tasks, for a claim.
    pub(super) fn claiming(&self, keeper: Keeper, stop: &CancellationToken) -> Self {
        Self {
            keeper,
            stop: stop.clone(),
            last: Arc::default(),
            ..self.clone()
        }
    }

    /// The lock of the claim that was made last.
    pub(super) fn take_lock(&self) -> Option<File> {
        lock(&self.last).lock.take()
    }

    /// Why what is kept here will soon be forgotten.
    pub(super) fn is_short_lived(&self) -> Option<&'static str> {
        state_dir::is_short_lived(&self.state)
    }

    fn on<'a>(
        &'a self,
        folder: &'a Folder,
        table: Table<'a>,
        keeper: Option<Keeper>,
    ) -> Transaction<'a> {
        Transaction {
            group: self.group,
            who: &self.who,
            folder,
            table,
            keeper,
            locks: Default::default(),
            began: Default::default(),
        }
    }

    /// `None` if there is no task at all.
    fn read<T>(
        &self,
        look: impl FnOnce(&Transaction) -> Result<T, Problem>,
    ) -> Result<Option<T>, Problem> {
        let Some(folder) = Folder::find(&self.state)? else {
            return Ok(None);
        };
        let _owner = folder.act_as_owner()?;
        let Some(database) = Database::open_to_read(&folder, &self.stop)? else {
            return Ok(None);
        };
        let seen = database.read(&self.stop, |table| look(&self.on(&folder, table, None)));
        seen.map(Some)
    }

    fn write<T>(
        &self,
        change: impl FnOnce(&Transaction) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let folder = Folder::make(&self.state)?;
        let _owner = folder.act_as_owner()?;
        let mut locks = Default::default();
        let changed = Database::open_to_write(&folder, &self.stop)?.write(&self.stop, |table| {
            let transaction = self.on(&folder, table, Some(self.keeper));
            let changed = change(&transaction);
            locks = transaction.locks.take();
            changed
        });
        match &changed {
            // Only after that is recorded: a process that finds a lock free must find the outcome,
            // too.
            Ok(_) => {
                let freed = locks.freed.into_iter();
                freed.for_each(|claim| claim_locks::release(&folder, claim));
                lock(&self.last).lock = locks.held.map(|(_, lock)| lock);
            }
            // The claim may be recorded.
            Err(problem) if problem.code == IN_DOUBT => {}
            Err(_) => {
                let held = locks.held.iter();
                held.for_each(|(claim, _)| claim_locks::release(&folder, *claim));
            }
        }
        changed
    }

    /// Does it on a thread that may wait for others who use the file.
    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, TaskStoreError> {
        let this = self.clone();
        let done = spawn_blocking(move || work(&this)).await;
        let done = done.unwrap_or_else(|error| Err(Problem::new(IN_DOUBT, error.to_string())));
        done.map_err(TaskStoreError::Local)
    }

    /// Creates and updates all of these tasks, or none.
    pub(super) fn apply(&self, wanted: &[WantedTask]) -> Result<Vec<AppliedTask>, Problem> {
        let wanted = wanted.iter().map(|task| {
            let tasks = Self::open(&self.state, &task.namespace, &self.who)?;
            Ok((tasks, task))
        });
        let wanted = wanted.collect::<Result<Vec<_>, Problem>>()?;
        self.write(|transaction| {
            let applied = wanted.iter().map(|(tasks, task)| {
                let (folder, table) = (transaction.folder, transaction.table);
                let transaction = tasks.on(folder, table, transaction.keeper);
                let applied = task.apply(&transaction).now_or_never();
                applied.unwrap_or(Err(TaskError::Busy.into()))
            });
            applied.collect()
        })
    }

    fn running(transaction: &Transaction, name: &str) -> Result<Option<ClaimId>, Problem> {
        let task = task::get(&transaction.table, transaction.group, name);
        let task = task.map_err(|error| transaction.table.describe(error))?;
        Ok(task.and_then(|task| task.running()))
    }

    /// Whether a task is claimed and nobody holds its lock. A script's claim has none that tells of
    /// its end.
    pub(super) fn is_free(&self, name: &str) -> Result<bool, Problem> {
        let is_free = self.read(|transaction| {
            let running = Self::running(transaction, name)?;
            Ok(running.is_some_and(|claim| !claim_locks::is_held(transaction.folder, claim)))
        });
        Ok(is_free?.unwrap_or(false))
    }

    /// Blocks until the executor of the task that runs has ended or died, if that can be waited
    /// for.
    pub(super) fn wait_for_executor(&self, name: &str) -> Result<(), Problem> {
        let running = self.read(|transaction| Self::running(transaction, name))?;
        if let Some((claim, folder)) = running.flatten().zip(Folder::find(&self.state)?) {
            claim_locks::wait(&folder, claim);
        }
        Ok(())
    }
}

impl TaskLink for LocalTasks {
    type Error = TaskStoreError;

    fn who(&self) -> &str {
        &self.who
    }

    fn new_claim_id(&self) -> ClaimId {
        new_id()
    }

    async fn ask(&self, query: TasksQuery) -> Result<TasksAnswer, TaskStoreError> {
        let nothing = match &query {
            TasksQuery::Page { .. } => TasksAnswer::Page {
                tasks: Vec::new(),
                next: None,
                version: Version::ZERO,
            },
            TasksQuery::History => TasksAnswer::History {
                history: Vec::new(),
                leader: NodeId::from_u64(0),
            },
            _ => TasksAnswer::Seen {
                version: Version::ZERO,
                seen: None,
            },
        };
        let answer =
            self.on_thread(|this| this.read(|transaction| at_once(transaction.ask(query))));
        Ok(answer.await?.unwrap_or(nothing))
    }

    async fn commit(&self, command: TaskCommand) -> Result<Response, TaskStoreError> {
        let committed =
            |this: &Self| this.write(|transaction| at_once(transaction.commit(command)));
        self.on_thread(committed).await
    }
}

/// Returns the result of a request within a transaction, whose future is always ready.
fn at_once<T>(response: impl Future<Output = Result<T, TaskStoreError>>) -> Result<T, Problem> {
    Ok(response.now_or_never().ok_or(TaskError::Offline)??)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_once::internal::state_machine::task::{AttemptRow, TaskSpec};
    use raft_once::internal::task::steps::{Steps, TaskClaim};
    use raft_once::task::{Outcome, Policy, State};

    fn open(folder: &Path) -> LocalTasks {
        LocalTasks::open(folder, "default", "tests").unwrap()
    }

    fn task(tasks: &LocalTasks, name: &str, spec: TaskSpec) -> Steps<LocalTasks> {
        Steps::new(tasks.clone(), name.into(), spec)
    }

    async fn claim(task: &Steps<LocalTasks>) -> TaskClaim {
        task.claim(new_id()).await.unwrap()
    }

    async fn held(task: &Steps<LocalTasks>) -> AttemptRow {
        match claim(task).await {
            TaskClaim::Here(attempt) => attempt,
            TaskClaim::Elsewhere(status) => panic!("claimed elsewhere: {status:?}"),
            TaskClaim::RetryAfter(pause) => panic!("not yet: {pause:?}"),
        }
    }

    async fn state(task: &Steps<LocalTasks>) -> State {
        task.status().await.unwrap().unwrap().state
    }

    #[tokio::test]
    async fn a_claim_stands_while_its_lock_is_held_and_is_abandoned_then() {
        let folder = tempfile::tempdir().unwrap();
        let tasks = open(folder.path());
        let [a, b] = ["a", "b"].map(|name| task(&tasks, name, TaskSpec::default()));
        let mine = held(&a).await;
        let lock = tasks.take_lock().unwrap();
        assert_eq!(state(&a).await, State::Running);
        let is_elsewhere = async |state| matches!(claim(&a).await, TaskClaim::Elsewhere(status) if status.state == state);
        assert!(is_elsewhere(State::Running).await);
        assert!(b.finish(mine.claim, Outcome::SUCCESS).await.is_err());
        assert_eq!(state(&a).await, State::Running);
        drop(lock);
        assert!(is_elsewhere(State::Abandoned).await);
        // Late, and recorded all the same.
        a.finish(mine.claim, Outcome::SUCCESS).await.unwrap();
        assert_eq!(state(&a).await, State::Succeeded);
    }

    #[tokio::test]
    async fn a_dead_executor_is_followed_if_the_task_may_be_started_again() {
        let folder = tempfile::tempdir().unwrap();
        let tasks = open(folder.path());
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
        held(&a).await;
        assert!(matches!(claim(&a).await, TaskClaim::Elsewhere(_)));
        drop(tasks.take_lock());
        assert_eq!(held(&a).await.number, 2);
        drop(tasks.take_lock());
        // It was started as often as it may be.
        assert!(matches!(claim(&a).await, TaskClaim::Elsewhere(_)));
        assert_eq!(state(&a).await, State::Failed);
    }

    #[tokio::test]
    async fn a_script_s_claim_stands_until_it_is_finished_or_resolved() {
        let folder = tempfile::tempdir().unwrap();
        let tasks = open(folder.path()).claiming(Keeper::Script, &CancellationToken::new());
        let [a, b] = ["a", "b"].map(|name| task(&tasks, name, TaskSpec::default()));
        let first = held(&a).await.claim;
        drop(tasks.take_lock());
        assert_eq!(state(&a).await, State::Running);
        a.finish(first, Outcome::SUCCESS).await.unwrap();
        held(&b).await;
        drop(tasks.take_lock());
        let is_free = tasks.is_free("b").unwrap();
        b.resolve(Outcome::SUCCESS, is_free).await.unwrap();
        assert_eq!(state(&a).await, State::Succeeded);
        assert_eq!(state(&b).await, State::Succeeded);
        let is_free = tasks.is_free("a").unwrap();
        assert!(a.resolve(Outcome::SUCCESS, is_free).await.is_err());
    }

    #[tokio::test]
    async fn a_task_that_is_over_runs_again() {
        let folder = tempfile::tempdir().unwrap();
        let spec = TaskSpec {
            ttl_ms: Some(0),
            ..TaskSpec::default()
        };
        let a = task(&open(folder.path()), "a", spec);
        for _ in 0..3 {
            let claim = held(&a).await.claim;
            a.finish(claim, Outcome::SUCCESS).await.unwrap();
            assert!(a.status().await.unwrap().is_none());
        }
    }
}
