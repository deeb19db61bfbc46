//! One task: how often it may be started, and everything that one can do with it.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use super::attempt::{Attempt, Claimed, Ran};
use super::claim_guard::ClaimGuard;
use super::ensure::{EnsureError, ensure};
use super::run::{PendingReset, RunOptions, run, single_attempt};
use super::status::Status;
use super::steps::Steps;
use super::{ClaimId, Outcome, Policy, TaskError, Tasks};
use crate::engine::state_machine::task::{TaskSpec, TaskStep};

/// A task by its name.
///
/// The policy and the ttl count if this handle creates the task. A task that exists keeps its own:
/// see [`status`](Self::status).
///
/// # Errors
///
/// Every method can return [`TaskError::Offline`] if no leader answered in time,
/// [`TaskError::Invalid`] if the name is not valid, and [`TaskError::NetworkDown`] after shutdown.
/// Methods that change the task can return [`TaskError::Busy`] if others change it all the time.
/// `Offline` then means that the change may still be committed; it is safe to ask again.
///
/// # Cancel safety
///
/// Reading is cancel safe. If you drop a future that changes the task, the change may still be
/// committed. The methods that claim the task say what happens to their claim.
#[derive(Clone)]
pub struct Task {
    steps: Steps,
    options: RunOptions,
}

impl Task {
    pub(super) fn new(tasks: Tasks, name: String) -> Self {
        let steps = Steps::new(tasks, name, TaskSpec::default());
        Self {
            steps,
            options: RunOptions::default(),
        }
    }

    /// The task is started once at most: [`Policy::AtMostOnce`], the default.
    #[must_use]
    pub fn at_most_once(self) -> Self {
        self.policy(Policy::AtMostOnce)
    }

    /// The task is started again after a failure, three times at most: [`Policy::at_least_once`].
    #[must_use]
    pub fn at_least_once(self) -> Self {
        self.policy(Policy::at_least_once())
    }

    /// How often the task may be started.
    #[must_use]
    pub fn policy(mut self, policy: Policy) -> Self {
        self.steps.spec.policy = policy;
        self
    }

    /// The voters forget the task so long after its end. **The next claim runs the task again.**
    /// Without a ttl they keep the task until somebody deletes it.
    ///
    /// The wall clocks of leaders count. A task that has not ended is never forgotten.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.steps.spec.ttl_ms = Some(ttl.as_millis().try_into().unwrap_or(u64::MAX));
        self
    }

    /// How long [`run`](Self::run) and [`ensure`](Self::ensure) wait for another process that runs
    /// the task, and `ensure` for a majority of the voters. The default is for ever.
    #[must_use]
    pub fn wait_at_most(mut self, patience: Duration) -> Self {
        self.options.timeout = Some(patience);
        self
    }

    /// Makes [`run`](Self::run) and [`ensure`](Self::ensure) start over if the task had already failed
    /// when they were called, so that the next deployment retries a failed migration without an operator.
    ///
    /// Each call [resets](Self::reset) the task at most once, and keeps its policy. An abandoned task is
    /// not reset, because its action may still be running; [`at_least_once`](Self::at_least_once) covers
    /// that case. A reset needs the secret or an admin ticket, and otherwise fails with
    /// [`TaskError::Denied`].
    #[must_use]
    pub fn retry_failed(mut self) -> Self {
        self.options.reset = PendingReset::IfFailed;
        self
    }

    /// Its name within the namespace.
    pub fn name(&self) -> &str {
        &self.steps.name
    }

    /// Runs the action, if no other process has run it or runs it. Else waits for the other
    /// process, and for at most [`wait_at_most`](Self::wait_at_most).
    ///
    /// A majority commits the claim before the action starts. The outcome is recorded: `Ok` as
    /// success; `Err`, with its message, and a panic as failure. If the task may be started more
    /// than once ([`Policy::AtLeastOnce`]), it is started again after a failure, here or elsewhere,
    /// after a pause that doubles. A task that has ended costs one question to the leader.
    ///
    /// # Errors
    ///
    /// [`TaskError::Offline`] if nothing was claimed. [`TaskError::InDoubt`] if the claim may hold,
    /// but nothing was started. [`TaskError::Panicked`] if the action panicked.
    /// [`TaskError::Full`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future before the action starts, its claim is released in the background
    /// and the next caller runs the action. A cluster that has not
    /// [finalized](crate::Network::finalize_upgrade) its upgrade from 0.1.0 cannot release a claim,
    /// and records the failure "cancelled before the action started" instead.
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
        let mut guard = ClaimGuard::new(&self.steps);
        let ran = run(&self.steps, &mut { self.options }, &mut guard, action).await;
        ran.map_err(|error| guard.returning(error))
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

    /// Returns `Ok` when the task has succeeded, here or on another node. Runs the action if nobody
    /// has run it, and waits for another node that runs it.
    ///
    /// Call it on every replica before the replica serves:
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
    /// [`ensure_once`](Self::ensure_once). A failure is permanent until the task is reset, unless you
    /// choose [`retry_failed`](Self::retry_failed).
    ///
    /// If no majority of the voters answers within a second, a voter looks at its own disk. So a
    /// replica can start again in an outage, if the task had succeeded before. (The disk learns that
    /// with the next write, at shutdown, or after ten idle seconds.) It may miss a reset that others
    /// have made since. Otherwise this waits until a majority answers, for as long as
    /// [`wait_at_most`](Self::wait_at_most) allows. A ticket that the voters refuse ends the wait.
    ///
    /// # Errors
    ///
    /// [`EnsureError`]. The task then has not succeeded, or nobody knows it: do not go on.
    /// [`TaskError::NetworkDown`] is also returned if the action succeeded here but the node shut
    /// down before it could record that.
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
        ensure(&self.steps, self.options, action).await
    }

    /// Works like [`ensure`](Self::ensure) with an action that is called at most once, and can
    /// therefore borrow mutably or consume what it captures.
    ///
    /// If an at-least-once task fails here, this returns the error and leaves the remaining attempts to
    /// other replicas or to your next call, which waits for the backoff.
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

    /// Claims the task, and creates it if it does not exist. For each attempt, one caller gets
    /// [`Claimed::Here`].
    ///
    /// The claim is committed before this returns. [`renew`](Self::renew) it every few seconds
    /// while the action runs, and [`finish`](Self::finish) it.
    ///
    /// # Errors
    ///
    /// [`TaskError::Offline`] if nothing was claimed. [`TaskError::InDoubt`] if the claim may hold:
    /// call [`claim_as`](Self::claim_as) with its id. [`TaskError::Full`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, its claim is released in the background. Until then, other callers
    /// see the task as running.
    pub async fn claim(&self) -> Result<Claimed, TaskError> {
        let mut guard = ClaimGuard::new(&self.steps);
        let claimed = guard.claim().await;
        if claimed.is_ok() {
            guard.hand_over();
        }
        claimed.map_err(|error| guard.returning(error))
    }

    /// Claims the task with an id of [`Tasks::new_claim_id`]. If you used the id before and that
    /// claim holds, you get [`Claimed::Here`] again. Use one id for one attempt of one process: two
    /// processes with the same id would both run.
    ///
    /// # Errors
    ///
    /// As [`claim`](Self::claim). [`TaskError::Offline`] says that *this call* claimed nothing: an
    /// earlier claim may still hold. [`TaskError::Superseded`] if the attempt of this id is over
    /// and another one may follow.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the claim may still commit. It is **not** released, because an
    /// earlier call with this ID may have started the action. Call `claim_as` again with the same
    /// ID to learn the result.
    pub async fn claim_as(&self, claim: ClaimId) -> Result<Claimed, TaskError> {
        self.steps.claim_as(claim, |_| Ok(())).await
    }

    /// Tells the leader that the process with this claim is at work. `false` if the claim no longer
    /// runs the task: the task has ended, or somebody took it over, reset or deleted it.
    pub async fn renew(&self, claim: ClaimId) -> Result<bool, TaskError> {
        self.steps.renew(claim).await
    }

    /// Records how the attempt with this claim ended. The first outcome stays, so it is safe to
    /// repeat the call. The outcome of an abandoned task is still recorded, unless an operator or
    /// another attempt was faster.
    ///
    /// # Errors
    ///
    /// [`TaskError::Superseded`], [`TaskError::Ended`] or [`TaskError::Missing`] if the outcome was
    /// not recorded. [`TaskError::Offline`] if nobody knows: try again.
    pub async fn finish(&self, claim: ClaimId, outcome: Outcome) -> Result<Status, TaskError> {
        self.steps.finish(claim, outcome).await
    }

    /// Creates the task, to be run later.
    ///
    /// # Errors
    ///
    /// [`TaskError::Exists`] with the status of the task that exists. [`TaskError::Full`].
    /// [`TaskError::Missing`] if somebody deleted or reset the task at once.
    pub async fn create(&self) -> Result<Status, TaskError> {
        self.steps.create(TaskStep::Create(self.steps.spec)).await
    }

    /// The task's status as of now, or `None` if there is no such task. It includes everything that
    /// was acknowledged before this call.
    pub async fn status(&self) -> Result<Option<Status>, TaskError> {
        self.steps.status().await
    }

    /// Waits until the task has ended or is abandoned, however long that takes, also if it does not
    /// exist yet. Never returns [`TaskError::Offline`].
    pub async fn wait(&self) -> Result<Status, TaskError> {
        self.steps.wait().await
    }

    /// Makes the task as new: it begins a new generation. A process that runs the task goes on, but
    /// its outcome is refused. A process that was paused just before its start may **still start
    /// once** for the old generation.
    ///
    /// [`history`](super::Tasks::history) shows who did it.
    ///
    /// # Errors
    ///
    /// [`TaskError::Missing`].
    pub async fn reset(&self) -> Result<Status, TaskError> {
        self.steps.reset().await
    }

    /// Deletes the task in any state. `false` if it did not exist. The next claim begins a new
    /// generation, as after a [`reset`](Self::reset).
    pub async fn delete(&self) -> Result<bool, TaskError> {
        self.steps.delete().await
    }

    /// Records how an abandoned task ended, in place of the process that ran it. The outcome of
    /// that process is refused from then on. To run the task again, [`reset`](Self::reset) it.
    ///
    /// # Errors
    ///
    /// [`TaskError::NotAbandoned`] if the task does not run, or the leader hears from the process
    /// that runs it. [`TaskError::Missing`].
    pub async fn resolve(&self, outcome: Outcome) -> Result<Status, TaskError> {
        self.steps.resolve(outcome, false).await
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task")
            .field("name", &self.steps.name)
            .field("spec", &self.steps.spec)
            .finish_non_exhaustive()
    }
}
