//! Run-once tasks: actions that a cluster starts at most once, or retries until they succeed.
//!
//! A task has a name within a namespace. Before the action starts, a process *claims* the task and
//! a quorum commits the claim, so only one process starts it. The voters then record the outcome,
//! which other processes can read or wait for.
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
//! // Run this on every host. It returns `Ok` once the task has succeeded on one of them.
//! tasks.task("seed-data").ensure(|_| seed()).await?;
//!
//! // `run` also reports where the action ran, and what it returned.
//! let task = tasks.task("count");
//! match task.run(|_| seed()).await? {
//!     Ran::Here(here) => println!("counted here: {}", here.result?),
//!     Ran::Elsewhere(status) => println!("{:?} elsewhere", status.state),
//! }
//!
//! // The task has run, so it is never started again.
//! let again = task.run(|_| async { unreachable!() as Result<(), std::io::Error> }).await?;
//! let Ran::Elsewhere(status) = again else { unreachable!() };
//! assert_eq!(status.state, State::Succeeded);
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! In each generation, at most one process starts an *at-most-once* task ([`Policy::AtMostOnce`],
//! the default), regardless of crashes and partitions (P9). If that process dies, the task shows as
//! [`Abandoned`](State::Abandoned) until an operator [resolves](Task::resolve) or
//! [resets](Task::reset) it.
//!
//! An *at-least-once* task ([`Policy::AtLeastOnce`]) is retried after a failure, or if its process
//! sends no heartbeat for 15 seconds. That process may still be running, so attempts can overlap.
//! Each attempt has a number, and a version that serves as a fencing token.
//!
//! A failed task stays failed until it is reset, which [`Task::retry_failed`] does at the next
//! deployment.
//!
//! A *generation* begins when a task is created or reset. A process that was paused before a reset
//! may still start the action once, but the voters reject its outcome.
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
//! [`Network::shutdown`] gives running actions its
//! [grace period](crate::NetworkBuilder::shutdown_grace), 30 seconds by default, and then commits
//! their outcomes. If an action takes much longer, other replicas treat the process as dead, and
//! `ensure` returns [`TaskError::NetworkDown`] even if the action succeeds.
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
//! # Running the action in another program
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
//!     // Send heartbeats while the other program works.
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
#[allow(missing_docs)]
pub(crate) mod client;
mod ensure;
mod error;
mod expiries;
mod handle;
mod run;
mod status;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use crate::clock::system_time;
use crate::engine::protocol::{Process, RequestBody, Response, TasksQuery, TasksResponse};
use crate::engine::state_machine::task::{HistoryRow, TaskCommand};
use crate::engine::state_machine::{Op, WatchKey, job};
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::once::When;
use crate::subscription::Subscription;

pub use crate::engine::state_machine::task::{
    ClaimId, ClaimIdError, Failure, HistoryAction, Outcome, Policy,
};
pub use attempt::{Attempt, Claimed, Here, Ran};
pub(crate) use client::{TaskService, history, page_at};
pub use ensure::EnsureError;
pub use error::TaskError;
pub use handle::Task;
pub use status::{Condition, State, Status};
pub use watch::{TaskChange, Watch};

/// A handle to a namespace of tasks.
///
/// Clones share their state and keep the node running. Handles with the same name refer to the same
/// namespace, and have the same group ID, on every node. A namespace holds at most 10,000 tasks.
#[derive(Clone)]
pub struct Tasks {
    shared: Arc<SharedTasks>,
}

struct SharedTasks {
    subscription: Arc<Subscription>,
    when: When,
    /// The name recorded as executor and in the history.
    identity: String,
}

/// An audit record of an operator's action on a task or job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// The name of the task or job, or the number of a job that is unnamed or deleted.
    pub task: String,
    /// The action.
    pub kind: HistoryAction,
    /// The caller's identity, or the name of its ticket if it joined with one.
    pub by: String,
    /// When the action was taken, by the leader's wall clock.
    pub at: SystemTime,
    /// The task's generation before the action. Jobs have no generations.
    pub generation: Version,
    /// The namespace version at which the action was committed.
    pub version: Version,
    /// Whether the action stopped a job's executions. Its `kind` is then `Changed`.
    pub is_stop: bool,
}

impl HistoryEntry {
    pub(crate) fn from_row(row: HistoryRow) -> Self {
        Self {
            task: row.task,
            kind: row.kind,
            by: row.by,
            at: system_time(row.at_ms),
            generation: row.generation,
            version: row.version,
            is_stop: job::Marker::Stop.is_on(row.id),
        }
    }
}

impl Tasks {
    /// Opens a namespace. Returns immediately while the node connects in the background: see
    /// [`when`](Self::when).
    ///
    /// Operations are attributed to this node unless you set an [`identity`](Self::identity).
    pub fn new(network: &Network, namespace: impl AsRef<str>) -> Self {
        let key = WatchKey::for_group(GroupId::of_tasks(namespace.as_ref()));
        let subscription = Arc::new(Subscription::new(network, key));
        Self::with_identity(subscription, network.node_name())
    }

    fn with_identity(subscription: Arc<Subscription>, identity: String) -> Self {
        let when = When::new(subscription.view().clone(), subscription.clone());
        let shared = Arc::new(SharedTasks {
            subscription,
            when,
            identity,
        });
        Self { shared }
    }

    /// Returns a handle to the same namespace that attributes its operations to `identity`. The
    /// name appears in task statuses and the history, and has no other effect.
    #[must_use]
    pub fn identity(&self, identity: impl Into<String>) -> Self {
        Self::with_identity(self.shared.subscription.clone(), identity.into())
    }

    /// Returns a handle to the task with this name, which need not exist yet.
    pub fn task(&self, name: impl Into<String>) -> Task {
        Task::new(self.clone(), name.into())
    }

    /// Returns the status of every task, ordered by name.
    ///
    /// Each status is current, but the list is not a consistent snapshot.
    ///
    /// # Errors
    ///
    /// [`TaskError::Offline`], [`TaskError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn list(&self) -> Result<Vec<Status>, TaskError> {
        let (statuses, _) = self.page("", usize::MAX).await?;
        Ok(statuses)
    }

    /// Returns up to `limit` tasks in name order, starting at `from`, and the name at which the
    /// next page starts.
    ///
    /// # Errors
    ///
    /// [`TaskError::Invalid`] if `from` is longer than 1,024 bytes. [`TaskError::Offline`],
    /// [`TaskError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn page(
        &self,
        from: &str,
        limit: usize,
    ) -> Result<(Vec<Status>, Option<String>), TaskError> {
        let (page, next, _) = self.page_at(from, limit).await?;
        Ok((page, next))
    }

    /// Returns a page like [`page`](Self::page), with the version that it is at least as recent as.
    #[doc(hidden)]
    pub async fn page_at(
        &self,
        from: &str,
        limit: usize,
    ) -> Result<(Vec<Status>, Option<String>, Version), TaskError> {
        // Validate here, because the leader's refusal would be reported as `Offline`, which invites
        // a retry.
        let first_page = RequestBody::Tasks {
            group: self.group_id(),
            query: TasksQuery::Page { from: from.into() },
        };
        first_page.validate().map_err(error::invalid)?;

        page_at(self, from, limit).await
    }

    /// Returns the audit history: the last 256 resets, deletions and resolutions.
    ///
    /// # Errors
    ///
    /// [`TaskError::Offline`], [`TaskError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn history(&self) -> Result<Vec<HistoryEntry>, TaskError> {
        history(self).await
    }

    /// Returns a stream that yields every existing task, then each change as it reaches this node.
    /// See [`Watch`].
    pub fn watch(&self) -> Watch {
        Watch::new(self.clone())
    }

    /// Returns a [`When`] for waiting on this namespace's events.
    pub fn when(&self) -> &When {
        &self.shared.when
    }

    /// Returns the highest version of the namespace that this node has seen. On a voter, this
    /// [can block](crate::Once#blocking) like a cell's first read.
    pub fn version(&self) -> Version {
        self.subscription().view().version()
    }

    /// Returns the group ID of this namespace.
    pub fn group_id(&self) -> GroupId {
        self.subscription().group()
    }

    fn subscription(&self) -> &Subscription {
        &self.shared.subscription
    }

    /// Generates a random claim ID for [`Task::claim_as`], for callers that must persist the ID
    /// before claiming.
    pub fn new_claim_id(&self) -> ClaimId {
        TaskService::new_claim_id(self)
    }

    /// Sends a heartbeat for `claim`, optionally describing the process that runs the action.
    /// Returns whether the task is still running under this claim.
    #[doc(hidden)]
    pub async fn renew(
        &self,
        task: &str,
        claim: ClaimId,
        process: Option<Process>,
    ) -> Result<bool, TaskError> {
        let task = task.to_string();
        let query = match process {
            None => TasksQuery::Renew { task, claim },
            Some(process) => TasksQuery::Report {
                task,
                claim,
                process,
            },
        };

        match self.query(query).await? {
            TasksResponse::Renewed(is_running) => Ok(is_running),
            _ => Err(TaskError::NO_RESPONSE),
        }
    }
}

#[doc(hidden)]
impl TaskService for Tasks {
    type Error = TaskError;

    fn caller(&self) -> &str {
        &self.shared.identity
    }

    fn new_claim_id(&self) -> ClaimId {
        ClaimId(self.subscription().network().random_id())
    }

    async fn query(&self, query: TasksQuery) -> Result<TasksResponse, TaskError> {
        let group = self.group_id();
        let response = self
            .subscription()
            .request(RequestBody::Tasks { group, query })
            .await?;

        if let TasksResponse::Task { version, .. } = &response {
            self.subscription().observe_version(*version, None);
        }
        Ok(response)
    }

    async fn commit(&self, command: TaskCommand) -> Result<Response, TaskError> {
        let response = self.subscription().commit(Op::Task(command)).await?;

        if let Response::Committed { reply, .. } = &response {
            self.subscription().observe_version(reply.version, None);
        }
        Ok(response)
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks")
            .field("group", &self.group_id())
            .field("version", &self.version())
            .field("who", &self.shared.identity)
            .finish()
    }
}
