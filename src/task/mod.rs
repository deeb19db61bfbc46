//! Tasks: actions that a whole cluster starts at most once, or until they succeed.
//!
//! A task has a name in a namespace. A process *claims* the task, and a majority of the voters
//! commits the claim, before the action starts. So only one process starts the action. The voters
//! record how the action ended. Other processes can read this, or wait for it.
//!
//! ```
//! use raft_once::Network;
//! use raft_once::task::{Ran, State, Tasks};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! # async fn seed() -> Result<u32, std::io::Error> { Ok(42) }
//! let tasks = Tasks::new(&network, "shop");
//!
//! // The same line on every host. It returns `Ok` when the task has succeeded on one of them.
//! tasks.task("seed-data").ensure(|_| seed()).await?;
//!
//! // `run` also says where it ran, and what the action returned.
//! let task = tasks.task("count");
//! match task.run(|_| seed()).await? {
//!     Ran::Here(here) => println!("counted here: {}", here.result?),
//!     Ran::Elsewhere(status) => println!("{:?} elsewhere", status.state),
//! }
//!
//! // It ran, so it is never started again.
//! let again = task.run(|_| async { unreachable!() as Result<(), std::io::Error> }).await?;
//! let Ran::Elsewhere(status) = again else { unreachable!() };
//! assert_eq!(status.state, State::Succeeded);
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # What is promised
//!
//! In each generation, at most one process starts an *at-most-once* task
//! ([`Policy::AtMostOnce`], the default), even if machines crash or the network fails (P9). If
//! this process dies, the task shows as [`Abandoned`](State::Abandoned). An operator then
//! [resolves](Task::resolve) or [resets](Task::reset) the task.
//!
//! An *at-least-once* task ([`Policy::AtLeastOnce`]) starts again after a failure, or if its
//! process does not report for 15 seconds. That process may still run, so attempts can overlap.
//! Each attempt has a number, and a version that you can use as a fencing token.
//!
//! A task that has failed stays so until it is reset, which [`Task::retry_failed`] does at the next
//! deployment.
//!
//! A *generation* begins when a task is created or reset. A process that was paused before a
//! reset may still start the action once. The voters refuse its outcome.
//!
//! # Cancellation and shutdown
//!
//! A future is dropped when a `timeout` expires, another `select!` branch wins, or a web server's
//! client disconnects. The effect on [`Task::run`] and [`Task::ensure`] depends on the action:
//!
//! | The action | If the future is dropped | If the node shuts down |
//! |---|---|---|
//! | has not started | the claim is released | the claim is released |
//! | is running | it stops, and the attempt fails | it continues, but its outcome may be lost |
//! | has returned | its outcome is recorded | its outcome is recorded |
//!
//! [`Network::shutdown`] waits up to one second for running actions and for these records. If that
//! is not enough, other replicas treat the process as dead, and `ensure` returns
//! [`TaskError::NetworkDown`] even if the action succeeds.
//!
//! To finish an action in either case, spawn the call, and wait for it before you shut down:
//!
//! ```
//! use std::time::Duration;
//!
//! use raft_once::Network;
//! use raft_once::task::{State, Tasks};
//! use tokio_util::task::TaskTracker;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! # async fn charge() -> Result<(), std::io::Error> { Ok(()) }
//! # let tasks = Tasks::new(&network, "shop");
//! let actions = TaskTracker::new();
//!
//! // In a request handler. A timeout drops only the `JoinHandle`, so the action continues.
//! let task = tasks.task("charge/order-17");
//! let charged = actions.spawn(async move { task.ensure(|_| charge()).await });
//! let response = tokio::time::timeout(Duration::from_millis(20), charged).await;
//!
//! // On SIGTERM.
//! actions.close();
//! actions.wait().await;
//! # assert_eq!(tasks.task("charge/order-17").wait().await?.state, State::Succeeded);
//! network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # For scripts
//!
//! If another program does the work, use [`Task::claim`] and [`Task::finish`] instead of
//! [`Task::run`]:
//!
//! ```
//! use raft_once::Network;
//! use raft_once::task::{Claimed, Outcome, State, Tasks};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let task = Tasks::new(&network, "shop").identity("host-7").task("migrate");
//! if let Claimed::Here(attempt) = task.claim().await? {
//!     // Some other program works on it, and says so now and then.
//!     assert!(task.renew(attempt.claim()).await?);
//!     let status = task.finish(attempt.claim(), Outcome::SUCCESS).await?;
//!     assert_eq!((status.state, status.executor.as_deref()), (State::Succeeded, Some("host-7")));
//! }
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod attempt;
mod claim_guard;
mod ensure;
mod error;
mod handle;
mod run;
mod status;
#[cfg_attr(feature = "cli", allow(missing_docs))]
pub(crate) mod steps;
pub(crate) mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use crate::engine::protocol::{Ask, Process, Response, TasksAnswer, TasksQuery};
use crate::engine::state_machine::task::{self, TaskCommand};
use crate::engine::state_machine::{Op, Place};
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::once::When;
use crate::subscription::PlaceHandle;

pub use crate::engine::state_machine::task::{
    ClaimId, ClaimIdError, Failure, HistoryAction, Outcome, Policy,
};
pub use attempt::{Attempt, Claimed, Here, Ran};
pub use ensure::EnsureError;
pub use error::TaskError;
pub use handle::Task;
pub use status::{Condition, State, Status};
pub(crate) use steps::{TaskLink, history, page_at};
pub use watch::{TaskChange, Watch};

/// The tasks of one namespace.
///
/// A handle: clones share it, and it keeps the node alive. The namespace has one group ID, and
/// handles with one name are one namespace, on whatever node they are opened. It holds 10,000 tasks
/// at most.
#[derive(Clone)]
pub struct Tasks {
    shared: Arc<SharedTasks>,
}

struct SharedTasks {
    hold: Arc<PlaceHandle>,
    when: When,
    /// Who acts.
    who: String,
}

/// What an operator did to a task, or to a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// The name of the task or of the job, or the number of a job that has no name or was deleted.
    pub task: String,
    /// What was done.
    pub kind: HistoryAction,
    /// By whom: the name of the ticket, if it came from a node that joined by one.
    pub by: String,
    /// When, by the leader's wall clock.
    pub at: SystemTime,
    /// The generation that the task was in before. Jobs have none.
    pub generation: Version,
    /// Where in the history of the namespace.
    pub version: Version,
}

impl HistoryEntry {
    pub(crate) fn of(entry: task::HistoryRow) -> Self {
        Self {
            task: entry.task,
            kind: entry.kind,
            by: entry.by,
            at: status::at(entry.at_ms),
            generation: entry.generation,
            version: entry.version,
        }
    }
}

impl Tasks {
    /// Opens a namespace. It returns at once: the node connects in the background, see
    /// [`when`](Self::when).
    ///
    /// What is done through it is done in the name of this node; see [`identity`](Self::identity).
    pub fn new(network: &Network, namespace: impl AsRef<str>) -> Self {
        let node = network.node_id();
        let who = network.name_of(node).unwrap_or_else(|| node.to_string());
        let group = GroupId::of_tasks(namespace.as_ref());
        let hold = Arc::new(PlaceHandle::new(network, Place::of_group(group)));
        Self {
            shared: Arc::new(SharedTasks {
                when: When::new(hold.view().clone(), hold.clone()),
                hold,
                who,
            }),
        }
    }

    /// The same namespace, with another name for this process. Tasks and the history show the name.
    /// It decides nothing.
    #[must_use]
    pub fn identity(&self, who: impl Into<String>) -> Self {
        Self {
            shared: Arc::new(SharedTasks {
                hold: self.shared.hold.clone(),
                when: When::new(self.hold().view().clone(), self.shared.hold.clone()),
                who: who.into(),
            }),
        }
    }

    /// The task with this name. It need not exist yet.
    pub fn task(&self, name: impl Into<String>) -> Task {
        Task::new(self.clone(), name.into())
    }

    /// The status of all tasks, by name.
    ///
    /// Each status is current, but they are not from the same moment.
    ///
    /// # Errors
    ///
    /// [`TaskError::Offline`], [`TaskError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub async fn list(&self) -> Result<Vec<Status>, TaskError> {
        Ok(self.page("", usize::MAX).await?.0)
    }

    /// One page of tasks, by name: at most `at_most` tasks, from the name `from` on. Also returns
    /// the name at which the next page begins.
    ///
    /// # Errors
    ///
    /// [`TaskError::Invalid`] if `from` is longer than 1,024 bytes. [`TaskError::Offline`],
    /// [`TaskError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub async fn page(
        &self,
        from: &str,
        at_most: usize,
    ) -> Result<(Vec<Status>, Option<String>), TaskError> {
        let (page, next, _) = self.page_at(from, at_most).await?;
        Ok((page, next))
    }

    /// As [`page`](Self::page), and a version: later changes of these tasks may be missing.
    #[doc(hidden)]
    pub async fn page_at(
        &self,
        from: &str,
        at_most: usize,
    ) -> Result<(Vec<Status>, Option<String>, Version), TaskError> {
        // The leader's refusal would be reported as `Offline`, which invites a retry.
        let first_page = Ask::Tasks {
            group: self.group_id(),
            query: TasksQuery::Page { from: from.into() },
        };
        first_page.check().map_err(error::invalid)?;
        page_at(self, from, at_most).await
    }

    /// What operators did: the last 256 times that a task was reset, deleted or resolved.
    ///
    /// # Errors
    ///
    /// [`TaskError::Offline`], [`TaskError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub async fn history(&self) -> Result<Vec<HistoryEntry>, TaskError> {
        history(self).await
    }

    /// A stream of what changes: first all tasks as they stand, then each that has changed, as soon
    /// as this node hears of it. See [`Watch`].
    pub fn watch(&self) -> Watch {
        Watch::new(self.clone())
    }

    /// Futures for what happens to the namespace.
    pub fn when(&self) -> &When {
        &self.shared.when
    }

    /// The highest version of the namespace that this node has seen.
    pub fn version(&self) -> Version {
        self.hold().view().version()
    }

    /// Returns the group ID of this namespace.
    pub fn group_id(&self) -> GroupId {
        self.hold().group()
    }

    fn hold(&self) -> &PlaceHandle {
        &self.shared.hold
    }

    /// A new random claim id for [`Task::claim_as`]. Use it if you must store the id before you
    /// claim.
    pub fn new_claim_id(&self) -> ClaimId {
        TaskLink::new_claim_id(self)
    }

    /// Says that the executor with this claim is at work, and perhaps what runs there. Returns
    /// whether the task still runs under this claim.
    #[doc(hidden)]
    pub async fn renew(
        &self,
        task: &str,
        claim: ClaimId,
        process: Option<Process>,
    ) -> Result<bool, TaskError> {
        let task = task.to_string();
        let renew = match process {
            None => TasksQuery::Renew { task, claim },
            Some(process) => TasksQuery::Report {
                task,
                claim,
                process,
            },
        };
        match self.ask(renew).await? {
            TasksAnswer::Renewed(is_running) => Ok(is_running),
            _ => Err(TaskError::Offline),
        }
    }
}

impl TaskLink for Tasks {
    type Error = TaskError;

    fn who(&self) -> &str {
        &self.shared.who
    }

    fn new_claim_id(&self) -> ClaimId {
        ClaimId(self.hold().network().random_id())
    }

    async fn ask(&self, query: TasksQuery) -> Result<TasksAnswer, TaskError> {
        let group = self.group_id();
        let answer = self.hold().ask(Ask::Tasks { group, query }).await?;
        if let TasksAnswer::Seen { version, .. } = &answer {
            self.hold().observe_version(*version, None);
        }
        Ok(answer)
    }

    async fn commit(&self, command: TaskCommand) -> Result<Response, TaskError> {
        let answer = self.hold().commit(Op::Task(command)).await?;
        if let Response::Committed { reply, .. } = &answer {
            self.hold().observe_version(reply.version, None);
        }
        Ok(answer)
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks")
            .field("group", &self.group_id())
            .field("version", &self.version())
            .field("who", &self.shared.who)
            .finish()
    }
}
