//! The status of a task, as people read it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Failure, Outcome, Policy};
use crate::engine::protocol::{Process, Seen};
use crate::engine::server::SILENT_MS;
use crate::engine::state_machine::task::{self, AttemptResult, TaskMetadata, TaskPhase};
use crate::id::Version;

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum State {
    /// No process runs the task: nobody has claimed it, or it waits for a retry.
    Pending,
    /// A process runs the task and reports to the leader.
    Running,
    /// The task has succeeded.
    Succeeded,
    /// The task has failed, and has no retries left.
    Failed,
    /// The process of this at-most-once task has not reported for 15 seconds. If the process is
    /// still alive, its outcome is recorded later.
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
    /// How often the action may start.
    pub policy: Policy,
    /// How long the voters keep the task after its end. `None`: until somebody deletes it.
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
    /// How long the process has not reported to the leader, while the task runs.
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
    /// Who created the task, or reset it last.
    pub created_by: String,
    /// When the task was created or reset, by the leader's clock.
    pub created_at: SystemTime,
    #[doc(hidden)]
    pub metadata: TaskMetadata,
}

impl Status {
    #[doc(hidden)]
    pub fn of(name: String, seen: &Seen) -> Self {
        let task = &seen.task;
        let silent = Duration::from_millis(seen.silent_ms);
        let attempt = task.attempt.as_ref();
        let end = attempt.and_then(|attempt| attempt.end.as_ref());
        Self {
            name,
            generation: task.generation,
            version: task.version(),
            policy: task.spec.policy,
            ttl: task.spec.ttl_ms.map(Duration::from_millis),
            state: state_of(task, silent),
            attempt: attempt.map_or(0, |attempt| attempt.number),
            executor: attempt.map(|attempt| attempt.executor.clone()),
            executed_at: attempt.map(|attempt| at(attempt.at_ms)),
            claimed: attempt.map(|attempt| attempt.version),
            silent_for: task.running().map(|_| silent),
            process: seen.process.clone(),
            outcome: end.map(|end| match &end.how {
                AttemptResult::Ended(outcome) | AttemptResult::Resolved { outcome, .. } => {
                    outcome.clone()
                }
                AttemptResult::Expired => {
                    Outcome::Failed(Failure::Error("its host has stopped reporting".into()))
                }
            }),
            ended_at: end.map(|end| at(end.at_ms)),
            resolved_by: end.and_then(|end| match &end.how {
                AttemptResult::Resolved { by, .. } => Some(by.clone()),
                AttemptResult::Ended(_) | AttemptResult::Expired => None,
            }),
            created_by: task.made.by.clone(),
            created_at: at(task.made.at_ms),
            metadata: task.more.metadata.clone(),
        }
    }

    /// It was claimed in this generation: its action was started, or may have been.
    pub fn executed(&self) -> bool {
        self.attempt > 0
    }

    /// It has an outcome that does not change any more in this generation.
    pub fn has_ended(&self) -> bool {
        matches!(self.state, State::Succeeded | State::Failed)
    }

    /// The same as a list of conditions, in the manner of Kubernetes: each is true or not, for a
    /// reason in one word and in a sentence. As for a Job there, `Complete` means success.
    pub fn conditions(&self) -> Vec<Condition> {
        let who = self.executor.as_deref().unwrap_or("nobody");
        let said = match &self.outcome {
            Some(Outcome::Failed(failure)) => failure.to_string(),
            Some(Outcome::Succeeded { code }) => format!("exit code {code}"),
            None => String::new(),
        };
        let (reason, message) = match self.state {
            State::Pending if self.executed() => (
                "Retrying",
                format!("attempt {} failed: {said}", self.attempt),
            ),
            State::Pending => ("NotClaimed", "it was not started yet".into()),
            State::Running => ("Running", format!("{who} runs it")),
            State::Succeeded => ("Succeeded", said),
            State::Failed => ("Failed", said),
            State::Abandoned => ("ExecutorSilent", format!("{who} has stopped reporting")),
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

/// One thing that is so of a task, or is not.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    /// What: `Ready`, `Executed`, `Complete`, `Failed`, `Abandoned`.
    pub kind: &'static str,
    /// Whether it is so.
    pub holds: bool,
    /// Why, in one word.
    pub reason: &'static str,
    /// Why, in a sentence.
    pub message: String,
}

fn state_of(task: &task::TaskRow, silent: Duration) -> State {
    match (task.phase(), task.spec.policy) {
        (TaskPhase::Pending | TaskPhase::Waiting, _) => State::Pending,
        (TaskPhase::Running, Policy::AtMostOnce) if silent >= Duration::from_millis(SILENT_MS) => {
            State::Abandoned
        }
        (TaskPhase::Running, _) => State::Running,
        (TaskPhase::Succeeded, _) => State::Succeeded,
        (TaskPhase::Failed, _) => State::Failed,
    }
}

/// A clock so wrong that the platform cannot express it carries no information.
pub(super) fn at(ms: u64) -> SystemTime {
    let since_epoch = Duration::from_millis(ms);
    UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH)
}
