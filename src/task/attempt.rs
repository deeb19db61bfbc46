//! A single attempt at a task: its identity, its heartbeats and its result.

use std::any::Any;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::status::Status;
use super::{ClaimId, Outcome, Tasks};
use crate::engine::server::HEARTBEAT_INTERVAL_MS;
use crate::engine::state_machine::task;
use crate::executor::sleep;
use crate::id::Version;

/// The result of a [`claim`](super::Task::claim).
#[derive(Debug, Clone)]
pub enum Claimed {
    /// The claim succeeded. Start the action once, then [`finish`](super::Task::finish) the task.
    Here(Attempt),
    /// Another process is running the task, or it has ended. Do not start the action.
    Elsewhere(Box<Status>),
    /// The last attempt failed. Claim again after this backoff.
    RetryAfter(Duration),
}

/// The result of a [`run`](super::Task::run).
#[derive(Debug)]
#[must_use = "the action may have failed: check the result, or use `ensure` to get an error"]
pub enum Ran<T, E> {
    /// This process ran the action.
    Here(Here<T, E>),
    /// Another process ran or is running the action. Contains the task's status.
    Elsewhere(Box<Status>),
}

/// The result of an action that ran in this process.
#[derive(Debug)]
pub struct Here<T, E> {
    /// The action's return value, from its last attempt if there were several.
    pub result: Result<T, E>,
    /// The task's status after the outcome was recorded.
    ///
    /// `None` if the task was reset, deleted or taken over, or if no quorum committed the outcome
    /// within a minute. In the latter case the node keeps retrying until it shuts down. If the
    /// process exits first, the task shows as abandoned; record the outcome later by passing this
    /// attempt's [`claim`](Attempt::claim) to [`Task::finish`](super::Task::finish).
    pub status: Option<Box<Status>>,
    /// The attempt that produced this result.
    pub attempt: Attempt,
}

/// One committed start of an action, passed to the action as its argument.
#[derive(Clone)]
pub struct Attempt {
    tasks: Tasks,
    name: String,
    claim: ClaimId,
    number: u32,
    version: Version,
    superseded: watch::Sender<bool>,
}

impl Attempt {
    pub(super) fn new(tasks: Tasks, name: String, row: &task::AttemptRow) -> Self {
        Self {
            tasks,
            name,
            claim: row.claim,
            number: row.number,
            version: row.version,
            superseded: watch::Sender::new(false),
        }
    }

    /// Returns the name of the task.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the ID of the claim.
    pub fn claim(&self) -> ClaimId {
        self.claim
    }

    /// Returns the number of this attempt within its generation, starting at 1.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns a fencing token that is greater than that of every earlier attempt, in any
    /// generation.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Waits until the leader reports that this claim no longer runs the task, because the task was
    /// taken over, reset, resolved or deleted. This is detected only while
    /// [`Task::run`](super::Task::run) is sending heartbeats for the attempt.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn superseded(&self) {
        let mut superseded = self.superseded.subscribe();
        // Cannot fail, because `self` owns the sender.
        let _ = superseded.wait_for(|superseded| *superseded).await;
    }

    /// Sends heartbeats until the guard is dropped, the attempt is superseded, or the node shuts
    /// down.
    pub(super) fn spawn_heartbeats(&self) -> DropGuard {
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();

        let attempt = self.clone();
        let heartbeats = async move {
            loop {
                sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS)).await;

                // Only the leader's verdict ends the heartbeats. An error may be a passing outage.
                let renewed = attempt
                    .tasks
                    .renew(&attempt.name, attempt.claim, None)
                    .await;
                if let Ok(false) = renewed {
                    attempt.superseded.send_replace(true);
                    return;
                }
            }
        };

        // Use a separate tokio task, so that heartbeats continue if the action blocks its thread.
        self.tasks.subscription().network().spawn(async move {
            stop.run_until_cancelled(heartbeats).await;
        });
        guard
    }

    /// Runs the action. Returns its result or its panic message, and the outcome to record.
    pub(super) async fn run<T, E, F, Fut>(
        &self,
        action: &mut F,
    ) -> (Result<Result<T, E>, String>, Outcome)
    where
        F: FnMut(Self) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: fmt::Display,
    {
        // Call the closure inside the future, so that its own panic is caught too.
        let future = async { action(self.clone()).await };
        let result = AssertUnwindSafe(future).catch_unwind().await;
        let result = result.map_err(|panic| panic_message(&panic));

        let outcome = match &result {
            Ok(Ok(_)) => Outcome::SUCCESS,
            Ok(Err(error)) => Outcome::failed(format!("{error:#}")),
            Err(panic) => Outcome::failed(format!("panic: {panic}")),
        };
        (result, outcome)
    }
}

fn panic_message(panic: &Box<dyn Any + Send>) -> String {
    let message = panic.downcast_ref::<&str>().map(ToString::to_string);
    let message = message.or_else(|| panic.downcast_ref::<String>().cloned());
    message.unwrap_or_else(|| "without a message".into())
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt")
            .field("task", &self.name)
            .field("claim", &self.claim)
            .field("number", &self.number)
            .field("version", &self.version)
            .finish()
    }
}
