//! `Task`, the public handle to a single task.

use std::fmt;
use std::time::Duration;

use super::attempt::{Attempt, Claimed, Ran};
use super::claim_guard::ClaimGuard;
use super::client::TaskClient;
use super::ensure::{EnsureError, ensure};
use super::run::{PendingReset, RunOptions, run, single_attempt};
use super::status::Status;
use super::{ClaimId, Outcome, Policy, TaskError, Tasks};
use crate::engine::client::Call;
use crate::engine::state_machine::task::{TaskMetadata, TaskSpec};

/// A handle to a named task.
///
/// The policy and TTL apply only if this handle creates the task. An existing task keeps its own:
/// see [`status`](Self::status). Even then, a handle that is [at most once](Self::at_most_once)
/// starts no second attempt, and gets [`TaskError::AlreadyStarted`] instead.
///
/// # Errors
///
/// Every method can return [`TaskError::Offline`] if no leader responds in time,
/// [`TaskError::Invalid`] if the name is invalid, and [`TaskError::NetworkDown`] after shutdown.
/// Methods that change the task can also return [`TaskError::Busy`] under heavy contention. For
/// them, `Offline` means that the change may still commit, and retrying is safe.
///
/// # Cancel safety
///
/// Reading is cancel safe. If you drop a future that changes the task, the change may still commit.
/// Methods that claim the task document what happens to their claim.
#[derive(Clone)]
pub struct Task {
    client: TaskClient,
    options: RunOptions,
}

impl Task {
    pub(super) fn new(tasks: Tasks, name: String) -> Self {
        let client = TaskClient::new(tasks, name, TaskSpec::default());
        Self {
            client,
            options: RunOptions::default(),
        }
    }

    /// Starts the task at most once. This is the default: see [`Policy::AtMostOnce`].
    #[must_use]
    pub fn at_most_once(self) -> Self {
        self.policy(Policy::AtMostOnce)
    }

    /// Retries the task after a failure, with the defaults of [`Policy::at_least_once`].
    #[must_use]
    pub fn at_least_once(self) -> Self {
        self.policy(Policy::at_least_once())
    }

    /// Sets the retry policy.
    #[must_use]
    pub fn policy(mut self, policy: Policy) -> Self {
        self.client.spec.policy = policy;
        self
    }

    /// Makes the task expire this long after it ends. **The next claim then runs it again.**
    /// Without a TTL, the task is kept until it is deleted.
    ///
    /// The TTL is measured by the leaders' wall clocks. A task that has not ended never expires.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.client.spec.ttl_ms = Some(ttl.as_millis().try_into().unwrap_or(u64::MAX));
        self
    }

    /// Limits how long [`run`](Self::run) and [`ensure`](Self::ensure) wait for another process
    /// that is running the task, and how long `ensure` waits for a quorum. By default they wait
    /// indefinitely.
    #[must_use]
    pub fn wait_at_most(mut self, timeout: Duration) -> Self {
        self.options.timeout = Some(timeout);
        self
    }

    /// Makes [`run`](Self::run) and [`ensure`](Self::ensure) start over if the task had already
    /// failed when they were called, so that the next deployment retries a failed migration without
    /// an operator.
    ///
    /// Each call [resets](Self::reset) the task at most once, and keeps its policy. An abandoned
    /// task is not reset, because its action may still be running;
    /// [`at_least_once`](Self::at_least_once) covers that case. A reset needs the secret or an
    /// admin ticket, and otherwise fails with [`TaskError::Denied`].
    #[must_use]
    pub fn retry_failed(mut self) -> Self {
        self.options.reset = PendingReset::IfFailed;
        self
    }

    /// Returns the task's name within its namespace.
    pub fn name(&self) -> &str {
        &self.client.name
    }

    /// Runs the action unless another process has run it or is running it. In the latter case,
    /// waits for that process, for up to [`wait_at_most`](Self::wait_at_most).
    ///
    /// A quorum commits the claim before the action starts. `Ok` is recorded as a success; `Err`,
    /// with its message, and a panic are recorded as failures. Under [`Policy::AtLeastOnce`], a
    /// failed action is retried here or elsewhere with exponential backoff. If the task has already
    /// ended, the call costs one request to the leader.
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Offline`] if nothing was claimed, [`TaskError::InDoubt`] if the claim
    /// may have committed but the action was not started, [`TaskError::Panicked`] if the action
    /// panicked, and [`TaskError::Full`] if the namespace is full.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future before the action starts, its claim is released in the background
    /// and the next caller runs the action.
    ///
    /// **Not cancel safe once the action has started.** Dropping the future stops the action at its
    /// current await point and records the attempt as failed, like a panic. An at-most-once task
    /// then stays failed until it is [reset](Self::reset); an at-least-once task is retried. To
    /// let the action finish, see [Cancellation and shutdown](super#cancellation-and-shutdown).
    pub async fn run<T, E, F, Fut>(&self, action: F) -> Result<Ran<T, E>, TaskError>
    where
        F: FnMut(Attempt) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: fmt::Display,
    {
        let mut guard = ClaimGuard::new(&self.client);
        let mut options = self.options;
        let result = Call::waiting(run(&self.client, &mut options, &mut guard, action)).await;
        result.map_err(|error| guard.hand_over_if_in_doubt(error))
    }

    /// Works like [`run`](Self::run) with an action that is called at most once, and can therefore
    /// borrow mutably or consume what it captures. See [`ensure_once`](Self::ensure_once).
    pub async fn run_once<T, E, F, Fut>(&self, action: F) -> Result<Ran<T, E>, TaskError>
    where
        F: FnOnce(Attempt) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: fmt::Display,
    {
        self.with_single_attempt().run(single_attempt(action)).await
    }

    /// Returns `Ok` once the task has succeeded on any node. Runs the action if no node has, and
    /// waits if another node is running it.
    ///
    /// Call it on every replica before the replica starts serving:
    ///
    /// ```
    /// use raft_once::Network;
    /// use raft_once::task::Tasks;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// # async fn migrate() -> Result<(), std::io::Error> { Ok(()) }
    /// let tasks = Tasks::new(&network, "shop");
    /// tasks.task("migrate to 7").ensure(|_| migrate()).await?;
    /// // The tables are there.
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If the action needs a `&mut` connection or consumes a value, use
    /// [`ensure_once`](Self::ensure_once). A failure is permanent until the task is reset, unless
    /// you choose [`retry_failed`](Self::retry_failed).
    ///
    /// If no quorum responds within a second, a voter checks its own disk, so a replica can restart
    /// during an outage if the task had already succeeded. (The disk has that success after the
    /// next write, at shutdown, or after ten idle seconds.) This stale read may miss a later reset.
    /// Otherwise the call waits for a quorum, for up to [`wait_at_most`](Self::wait_at_most). It
    /// stops waiting if the voters reject this node.
    ///
    /// If the action has succeeded on this node, the call tries for 60 s to record that. It then
    /// returns `Ok` even if the outage continues, and likewise if its ticket was revoked or has
    /// expired meanwhile. Other replicas may see the task as abandoned, which
    /// `once resolve NAME --succeeded` corrects.
    ///
    /// # Errors
    ///
    /// An [`EnsureError`] means that the task has not succeeded or that its outcome is unknown, so
    /// do not proceed. [`TaskError::NetworkDown`] is also returned if the action succeeded here but
    /// the node shut down before it could record that.
    ///
    /// # Cancel safety
    ///
    /// **Not cancel safe once the action has started**: see [`run`](Self::run).
    pub async fn ensure<T, E, F, Fut>(&self, action: F) -> Result<(), EnsureError<E>>
    where
        F: FnMut(Attempt) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: fmt::Display,
    {
        Call::waiting(ensure(&self.client, self.options, action)).await
    }

    /// Works like [`ensure`](Self::ensure) with an action that is called at most once, and can
    /// therefore borrow mutably or consume what it captures.
    ///
    /// If an at-least-once task fails here, this returns the error and leaves the remaining
    /// attempts to other replicas or to your next call, which waits for the backoff.
    ///
    /// ```
    /// # use raft_once::{Network, task::Tasks};
    /// # struct Connection;
    /// # async fn migrate(_: &mut Connection) -> Result<(), std::io::Error> { Ok(()) }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// # let mut connection = Connection;
    /// let task = Tasks::new(&network, "shop").task("migrate to 7");
    /// task.ensure_once(|_| migrate(&mut connection)).await?;
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn ensure_once<T, E, F, Fut>(&self, action: F) -> Result<(), EnsureError<E>>
    where
        F: FnOnce(Attempt) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: fmt::Display,
    {
        self.with_single_attempt()
            .ensure(single_attempt(action))
            .await
    }

    fn with_single_attempt(&self) -> Self {
        let mut task = self.clone();
        task.options.is_single_attempt = true;
        task
    }

    /// Claims the task, creating it if it does not exist. For each attempt, exactly one caller gets
    /// [`Claimed::Here`].
    ///
    /// The claim is committed before this returns. Call [`renew`](Self::renew) every few seconds
    /// while the action runs, and [`finish`](Self::finish) when it ends.
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Offline`] if nothing was claimed, and [`TaskError::Full`] if the
    /// namespace is full. Returns [`TaskError::InDoubt`] if the claim may have committed; pass its
    /// ID to [`claim_as`](Self::claim_as) to find out.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, its claim is released in the background. Until then, other callers
    /// see the task as running.
    pub async fn claim(&self) -> Result<Claimed, TaskError> {
        let mut guard = ClaimGuard::new(&self.client);
        let result = guard.claim().await;
        if result.is_ok() {
            guard.hand_over();
        }
        result.map_err(|error| guard.hand_over_if_in_doubt(error))
    }

    /// Claims the task with an ID from [`Tasks::new_claim_id`]. The call is idempotent: if an
    /// earlier claim with this ID is still active, it returns [`Claimed::Here`] again. Use each ID
    /// for one attempt of one process, because two processes with the same ID would both run the
    /// action.
    ///
    /// # Errors
    ///
    /// Fails like [`claim`](Self::claim), except that [`TaskError::Offline`] means only that *this
    /// call* claimed nothing; an earlier claim may still be active. Returns
    /// [`TaskError::Superseded`] if the attempt with this ID has ended and another may follow.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the claim may still commit. It is **not** released, because an
    /// earlier call with this ID may have started the action. Call `claim_as` again with the same
    /// ID to learn the result.
    pub async fn claim_as(&self, claim: ClaimId) -> Result<Claimed, TaskError> {
        self.client.claim_as(claim, |_| Ok(())).await
    }

    /// Sends a heartbeat for `claim` to the leader. Returns `false` if the claim no longer runs the
    /// task, because the task has ended or was taken over, reset or deleted.
    pub async fn renew(&self, claim: ClaimId) -> Result<bool, TaskError> {
        self.client.check()?;
        self.client.backend.renew(self.name(), claim, None).await
    }

    /// Records the outcome of the attempt with this claim. The first outcome is final, so the call
    /// is idempotent. The late outcome of an abandoned task is still recorded, unless an operator
    /// or another attempt got there first.
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Superseded`], [`TaskError::Ended`] or [`TaskError::Missing`] if the
    /// outcome was not recorded. After [`TaskError::Offline`] the result is unknown, so retry.
    pub async fn finish(&self, claim: ClaimId, outcome: Outcome) -> Result<Status, TaskError> {
        self.client.finish(claim, outcome).await
    }

    /// Creates the task without running it.
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Exists`] with the status of an existing task, [`TaskError::Full`] if
    /// the namespace is full, and [`TaskError::Missing`] if the task was concurrently deleted or
    /// reset.
    pub async fn create(&self) -> Result<Status, TaskError> {
        self.client.create(TaskMetadata::default()).await
    }

    /// Returns the task's status, or `None` if it does not exist. The read is linearizable: it
    /// reflects everything that was acknowledged before this call.
    pub async fn status(&self) -> Result<Option<Status>, TaskError> {
        self.client.status().await
    }

    /// Waits until the task has ended or is abandoned, even if it does not exist yet. There is no
    /// timeout, so this never returns [`TaskError::Offline`].
    pub async fn wait(&self) -> Result<Status, TaskError> {
        self.client.wait().await
    }

    /// Starts a new generation, so that the task can run again. A process that is running the task
    /// continues, but its outcome is rejected. A process that was paused just before starting the
    /// action may **still start it once** for the old generation.
    ///
    /// The reset is recorded in [`history`](super::Tasks::history).
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Missing`] if the task does not exist.
    pub async fn reset(&self) -> Result<Status, TaskError> {
        self.client.reset().await
    }

    /// Deletes the task in any state, and returns whether it existed. The next claim starts a new
    /// generation, as after a [`reset`](Self::reset).
    pub async fn delete(&self) -> Result<bool, TaskError> {
        self.client.delete().await
    }

    /// Records the outcome of an abandoned task on behalf of its executor, whose own outcome is
    /// rejected from then on. To run the task again instead, [`reset`](Self::reset) it.
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::NotAbandoned`] if the task is not running or its executor is still
    /// sending heartbeats, and [`TaskError::Missing`] if it does not exist.
    pub async fn resolve(&self, outcome: Outcome) -> Result<Status, TaskError> {
        self.client.resolve(outcome, false).await
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task")
            .field("name", &self.client.name)
            .field("spec", &self.client.spec)
            .finish_non_exhaustive()
    }
}
