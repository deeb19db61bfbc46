//! One attempt at a task, and what became of it.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::status::Status;
use super::{ClaimId, Failure, Outcome, Tasks};
use crate::engine::server::RENEW_MS;
use crate::engine::state_machine::task;
use crate::executor::sleep;
use crate::id::Version;

/// The answer to a [`claim`](super::Task::claim).
#[derive(Debug, Clone)]
pub enum Claimed {
    /// This claim holds: start the action, once, and [`finish`](super::Task::finish) the task.
    Here(Attempt),
    /// Somebody else runs the task, or it has ended: do not start the action.
    Elsewhere(Box<Status>),
    /// The last attempt failed. Claim the next one after this pause.
    RetryAfter(Duration),
}

/// The result of a [`run`](super::Task::run).
#[derive(Debug)]
pub enum Ran<T, E> {
    /// This process ran the action.
    Here(Here<T, E>),
    /// Another process ran the action, or runs it: the task's status.
    Elsewhere(Box<Status>),
}

/// The result of an action that ran here.
#[derive(Debug)]
pub struct Here<T, E> {
    /// What the action returned: the last time, if it was started more than once.
    pub result: Result<T, E>,
    /// The task's status, with the outcome recorded.
    ///
    /// `None` if no majority took the outcome within a minute. This node goes on to record it until
    /// it is shut down. If your process ends before, the task shows as abandoned: record the
    /// outcome later, with [`Task::finish`](super::Task::finish) and the [`claim`](Attempt::claim)
    /// of this attempt. Also `None` if somebody reset, deleted or took over the task.
    pub status: Option<Box<Status>>,
    /// The attempt that this was.
    pub attempt: Attempt,
}

/// One committed start of an action. The action receives it.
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
    pub(super) fn new(tasks: Tasks, name: String, attempt: &task::AttemptRow) -> Self {
        Self {
            tasks,
            name,
            claim: attempt.claim,
            number: attempt.number,
            version: attempt.version,
            superseded: watch::Sender::new(false),
        }
    }

    /// The name of the task.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The id of the claim.
    pub fn claim(&self) -> ClaimId {
        self.claim
    }

    /// The number of the attempt in its generation, from 1.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// A fencing token: greater than that of every attempt before, also of earlier generations.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Resolves when the leader says that this claim no longer runs the task: somebody has taken
    /// over, reset, resolved or deleted it. It works while [`Task::run`](super::Task::run) renews
    /// the attempt.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn superseded(&self) {
        let mut superseded = self.superseded.subscribe();
        // It cannot fail: the sender lives in `self`.
        let _ = superseded.wait_for(|superseded| *superseded).await;
    }

    /// Renews the lease until the guard is dropped, or the node is shut down.
    pub(super) fn keep_renewed(&self) -> DropGuard {
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        let this = self.clone();
        let renewing = async move {
            loop {
                sleep(Duration::from_millis(RENEW_MS)).await;
                if let Ok(false) = this.tasks.renew(&this.name, this.claim, None).await {
                    this.superseded.send_replace(true);
                    return;
                }
            }
        };
        // A task of its own: the lease is renewed even if the action blocks its thread.
        self.tasks.hold().network().spawn(async move {
            let _ = ended.run_until_cancelled(renewing).await;
        });
        guard
    }

    /// Runs the action. Returns its result, or the message of its panic, and the outcome to record.
    pub(super) async fn run<T, E, F, Fut>(
        &self,
        action: &mut F,
    ) -> (Result<Result<T, E>, String>, Outcome)
    where
        F: FnMut(Self) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: fmt::Display,
    {
        // The closure may panic as well as the future that it makes.
        let running = async { action(self.clone()).await };
        let ended = AssertUnwindSafe(running).catch_unwind().await;
        let ended = ended.map_err(|panic| message_of(&panic));
        let failed = |reason: String| Outcome::Failed(Failure::Error(reason));
        let outcome = match &ended {
            Ok(Ok(_)) => Outcome::SUCCESS,
            Ok(Err(error)) => failed(format!("{error:#}")),
            Err(panic) => failed(format!("panic: {panic}")),
        };
        (ended, outcome)
    }
}

fn message_of(panic: &Box<dyn Any + Send>) -> String {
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
