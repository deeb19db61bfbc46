//! The public status of a task, derived from its replicated row and the leader's liveness data.

use std::time::{Duration, SystemTime};

use super::{Outcome, Policy};
use crate::clock::system_time;
use crate::engine::protocol::{ObservedTask, Process};
use crate::engine::server::LIVENESS_TIMEOUT_MS;
use crate::engine::state_machine::task::{self, AttemptResult, TaskMetadata, TaskPhase};
use crate::id::Version;

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum State {
    /// The task has not been claimed, or is waiting for a retry.
    Pending,
    /// A process is running the task and sending heartbeats.
    Running,
    /// The task has succeeded.
    Succeeded,
    /// The task has failed, and has no retries left.
    Failed,
    /// The executor of this at-most-once task has sent no heartbeat for 15 seconds. If it is still
    /// alive, its late outcome is recorded.
    Abandoned,
}

/// The status of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The name of the task in its namespace.
    pub name: String,
    /// The version at which the current generation began.
    pub generation: Version,
    /// The version of the last change.
    pub version: Version,
    /// The retry policy.
    pub policy: Policy,
    /// How long the task is kept after it ends, or `None` to keep it until it is deleted.
    pub ttl: Option<Duration>,
    /// The state of the task.
    pub state: State,
    /// The number of attempts in this generation.
    pub attempt: u32,
    /// The name of the process that claimed the task last.
    pub executor: Option<String>,
    /// When the last attempt began, by the leader's clock.
    pub executed_at: Option<SystemTime>,
    /// The fencing token of the last attempt.
    pub claimed: Option<Version>,
    /// The time since the executor's last heartbeat, while the task is running.
    pub silent_for: Option<Duration>,
    /// The process that runs the action.
    #[doc(hidden)]
    pub process: Option<Process>,
    /// How the last attempt ended.
    pub outcome: Option<Outcome>,
    /// When the last attempt ended, by the leader's clock.
    pub ended_at: Option<SystemTime>,
    /// The operator who resolved the task, if one did.
    pub resolved_by: Option<String>,
    /// The identity that created or last reset the task.
    pub created_by: String,
    /// When the task was created or reset, by the leader's clock.
    pub created_at: SystemTime,
    #[doc(hidden)]
    pub metadata: TaskMetadata,
}

impl Status {
    pub(crate) fn new(name: String, observed: &ObservedTask) -> Self {
        let task = &observed.task;
        let heartbeat_age = Duration::from_millis(observed.heartbeat_age_ms);
        let attempt = task.attempt.as_ref();
        let end = attempt.and_then(|attempt| attempt.end.as_ref());

        Self {
            name,
            generation: task.generation,
            version: task.version(),
            policy: task.spec.policy,
            ttl: task.spec.ttl_ms.map(Duration::from_millis),
            state: state_of(task, heartbeat_age),
            attempt: attempt.map_or(0, |attempt| attempt.number),
            executor: attempt.map(|attempt| attempt.executor.clone()),
            executed_at: attempt.map(|attempt| system_time(attempt.at_ms)),
            claimed: attempt.map(|attempt| attempt.version),
            silent_for: task.running_claim().map(|_| heartbeat_age),
            process: observed.process.clone(),
            outcome: end.map(|end| match &end.result {
                AttemptResult::Ended(outcome) | AttemptResult::Resolved { outcome, .. } => {
                    outcome.clone()
                }
                AttemptResult::Expired => Outcome::failed("its host has stopped reporting"),
            }),
            ended_at: end.map(|end| system_time(end.at_ms)),
            resolved_by: end.and_then(|end| match &end.result {
                AttemptResult::Resolved { by, .. } => Some(by.clone()),
                AttemptResult::Ended(_) | AttemptResult::Expired => None,
            }),
            created_by: task.origin.by.clone(),
            created_at: system_time(task.origin.at_ms),
            metadata: task.extension.metadata.clone(),
        }
    }

    /// Returns `true` if the task was claimed in this generation, so its action may have started.
    pub fn executed(&self) -> bool {
        self.attempt > 0
    }

    /// Returns `true` if the task has a final outcome in this generation.
    pub fn has_ended(&self) -> bool {
        matches!(self.state, State::Succeeded | State::Failed)
    }

    /// Returns the status as Kubernetes-style conditions. As for a Kubernetes Job, `Complete` means
    /// success.
    pub fn conditions(&self) -> Vec<Condition> {
        let executor = self.executor.as_deref().unwrap_or("nobody");
        let outcome = match &self.outcome {
            Some(Outcome::Failed(failure)) => failure.to_string(),
            Some(Outcome::Succeeded { code }) => format!("exit code {code}"),
            None => String::new(),
        };

        let (reason, message) = match self.state {
            State::Pending if self.executed() => (
                "Retrying",
                format!("attempt {} failed: {outcome}", self.attempt),
            ),
            State::Pending => ("NotClaimed", "it was not started yet".into()),
            State::Running => ("Running", format!("{executor} runs it")),
            State::Succeeded => ("Succeeded", outcome),
            State::Failed => ("Failed", outcome),
            State::Abandoned => (
                "ExecutorSilent",
                format!("{executor} has stopped reporting"),
            ),
        };

        let condition = |kind, holds| Condition {
            kind,
            holds,
            reason,
            message: message.clone(),
        };
        vec![
            Condition {
                kind: "Ready",
                holds: true,
                reason: "OnceReady",
                message: String::new(),
            },
            condition("Executed", self.executed()),
            condition("Complete", self.state == State::Succeeded),
            condition("Failed", self.state == State::Failed),
            condition("Abandoned", self.state == State::Abandoned),
        ]
    }
}

/// A Kubernetes-style condition of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    /// The condition type: `Ready`, `Executed`, `Complete`, `Failed` or `Abandoned`.
    pub kind: &'static str,
    /// Whether the condition is true.
    pub holds: bool,
    /// A machine-readable reason in CamelCase.
    pub reason: &'static str,
    /// A human-readable explanation.
    pub message: String,
}

/// Derives the public state. Abandonment is not stored, but follows from the heartbeat age.
fn state_of(task: &task::TaskRow, heartbeat_age: Duration) -> State {
    match (task.phase(), task.spec.policy) {
        (TaskPhase::Pending | TaskPhase::Waiting, _) => State::Pending,
        (TaskPhase::Running, Policy::AtMostOnce)
            if heartbeat_age >= Duration::from_millis(LIVENESS_TIMEOUT_MS) =>
        {
            State::Abandoned
        }
        (TaskPhase::Running, _) => State::Running,
        (TaskPhase::Succeeded, _) => State::Succeeded,
        (TaskPhase::Failed, _) => State::Failed,
    }
}
