//! Tasks: actions that are claimed before they start.
//!
//! A task is created, an executor claims an attempt, and the attempt gets an outcome. Each step
//! happens once per generation of the task and is idempotent: repeating a command with the same ID
//! gets the same reply.
//!
//! The leader stamps each command with its wall clock, which decides only whether an ended task has
//! expired.

#[cfg(test)]
mod fixture;
#[cfg(feature = "cli")]
pub(crate) mod listing;
mod record;
mod steps;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;

use super::rows::{Rows, RowsMut};
use crate::codec::{Decode, Encode};
use crate::id::{GroupId, Version};
use steps::{TaskStepResult, TaskTransition, metadata_row, new_attempt, new_task};

#[cfg(feature = "jobs")]
pub use record::ACTOR_BYTES_MAX;
pub(crate) use record::{
    AttemptEnd, HistoryRow, MetadataRow, TaskName, TaskPhase, check_actor, check_outcome,
};
pub use record::{
    AttemptResult, AttemptRow, BaseTask, ClaimId, ClaimIdError, Failure, HistoryAction, Outcome,
    Policy, REASON_BYTES_MAX, TaskMetadata, TaskOrigin, TaskRow, TaskSpec, check_name,
};
pub use table::get;
pub(crate) use table::{
    ChangedTasks, append_history, changed_at, changes, history, page, removals,
};
pub(super) use table::{HISTORY_MAX, removed_at};

/// The most tasks in one namespace, including ended tasks that have not expired.
pub const TASKS_MAX: u64 = 10_000;

/// A command on one task.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TaskCommand {
    pub task: TaskName,
    /// The idempotency key. An outcome or expiry carries the ID of its claim.
    pub(crate) id: ClaimId,
    /// The sender: an operator, or the executor that claims.
    pub(crate) by: String,
    /// The version that the sender last read, for optimistic concurrency control. The command has
    /// no effect if the task has changed since, so a late or duplicate command cannot modify a
    /// newer task. Outcomes and expiries are matched by claim instead.
    pub read_version: Version,
    /// The leader's wall clock.
    pub(crate) at_ms: u64,
    pub(crate) step: TaskStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TaskStep {
    Create(TaskSpec),
    /// Starts the next attempt, creating the task if it does not exist.
    Claim(TaskSpec),
    /// Records the attempt's outcome.
    Finish(Outcome),
    /// Ends an at-least-once attempt whose executor missed its heartbeats, so that it may be
    /// retried. Only the leader proposes this.
    Expire,
    /// Records an operator's outcome for a running or abandoned task.
    Resolve(Outcome),
    /// Starts a new generation.
    Reset,
    Delete,
    /// Removes the task if its TTL has elapsed.
    RemoveIfExpired,
    /// Creates a task with labels and annotations.
    CreateWith(TaskSpec, TaskMetadata),
    /// Replaces the labels and annotations.
    SetMetadata(TaskMetadata),
    /// Releases a claim whose action was never started.
    Release(Outcome),
    /// Replaces the TTL, labels and annotations. The new TTL counts from the task's end.
    Update(Option<u64>, TaskMetadata),
}

impl TaskStep {
    /// Returns whether the step is reserved for operators.
    pub(crate) fn needs_admin(&self) -> bool {
        matches!(
            self,
            Self::Resolve(_) | Self::Reset | Self::Delete | Self::SetMetadata(_) | Self::Update(..)
        )
    }

    /// Returns whether the audit history records the sender of this step.
    pub(crate) fn is_operator_action(&self) -> bool {
        self.needs_admin() || self.is_create()
    }

    pub(crate) fn is_create(&self) -> bool {
        matches!(self, Self::Create(_) | Self::CreateWith(..))
    }
}

impl TaskCommand {
    /// Validates the command before it is proposed.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        check_name(&self.task)?;
        check_actor(&self.by)?;
        match &self.step {
            TaskStep::Create(spec) | TaskStep::Claim(spec) => spec.check(),
            TaskStep::CreateWith(spec, metadata) => spec.check().and(metadata.check()),
            TaskStep::SetMetadata(metadata) | TaskStep::Update(_, metadata) => metadata.check(),
            TaskStep::Finish(outcome) | TaskStep::Resolve(outcome) | TaskStep::Release(outcome) => {
                check_outcome(outcome)
            }
            TaskStep::Expire | TaskStep::Reset | TaskStep::Delete | TaskStep::RemoveIfExpired => {
                Ok(())
            }
        }
    }
}

impl fmt::Display for TaskCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let step = match &self.step {
            TaskStep::Create(_) | TaskStep::CreateWith(..) => "create",
            TaskStep::Claim(_) => "claim",
            TaskStep::Finish(outcome) if outcome.is_success() => "finish, succeeded",
            TaskStep::Finish(_) => "finish, failed",
            TaskStep::Expire => "expire",
            TaskStep::Resolve(_) => "resolve",
            TaskStep::Reset => "reset",
            TaskStep::Delete => "delete",
            TaskStep::RemoveIfExpired => "remove if expired",
            TaskStep::SetMetadata(_) => "set metadata",
            TaskStep::Release(_) => "release",
            TaskStep::Update(..) => "set the TTL of",
        };
        write!(f, "{step} {:?} by {:?}", self.task, self.by)
    }
}

/// Why a command was refused. A refused command has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum TaskRefusal {
    /// The task does not exist.
    Missing,
    /// The task already exists.
    Exists,
    /// The namespace is full.
    Full,
    /// The task has changed since the sender read it.
    Changed,
    /// Another claim is running the task.
    Running,
    /// The task already has an outcome.
    Ended,
    /// The claim does not belong to the latest attempt, because of a retry or a new generation. For
    /// a creation: it succeeded earlier, and an operator has since ended that generation.
    Superseded,
    /// No attempt is running.
    NotRunning,
}

/// The refusal, if any, and the task after the command.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TaskReply {
    pub refusal: Option<TaskRefusal>,
    pub task: Option<TaskRow>,
}

/// Applies the command at log index `version` to a group's tasks.
///
/// Every command has a reply in every state, and is idempotent: applying it again changes nothing.
pub(crate) fn apply<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &TaskCommand,
) -> Result<TaskReply, R::Error> {
    let name = &command.task;
    let mut existing = table::get(rows, group, name)?;

    // Expiry is lazy: any command on an expired task removes it first.
    if let Some(task) = existing.take_if(|task| task.is_expired(command.at_ms)) {
        table::remove(rows, group, name, &task, version)?;
    }

    // A duplicate of an operator's action succeeds without effect. A duplicate creation is refused,
    // because the history shows that an operator has since ended the generation that it created.
    if is_duplicate(rows, group, command)? {
        return Ok(TaskReply {
            refusal: command.step.is_create().then_some(TaskRefusal::Superseded),
            task: existing,
        });
    }

    let result = match (existing.clone(), &command.step) {
        (None, TaskStep::Create(spec) | TaskStep::CreateWith(spec, _) | TaskStep::Claim(spec)) => {
            create(rows, group, version, command, *spec)?
        }
        (None, TaskStep::Delete | TaskStep::RemoveIfExpired | TaskStep::Release(_)) => Ok(None),
        (None, _) => Err(TaskRefusal::Missing),
        (Some(task), _) => {
            let transition = TaskTransition {
                version,
                command,
                task,
            };
            transition.apply()
        }
    };

    let task = match result {
        Ok(task) => task,
        Err(refusal) => {
            return Ok(TaskReply {
                refusal: Some(refusal),
                task: existing,
            });
        }
    };

    if task != existing {
        match (&existing, &task) {
            (_, Some(task)) => table::put(rows, group, name, existing.as_ref(), task)?,
            (Some(existing), None) => table::remove(rows, group, name, existing, version)?,
            (None, None) => {}
        }

        if let (Some(before), Some(kind)) = (&existing, history_action(&command.step)) {
            let entry = HistoryRow {
                version,
                at_ms: command.at_ms,
                by: command.by.clone(),
                task: name.clone(),
                generation: before.generation,
                kind,
                id: command.id,
                origin_id: before.origin.id,
            };
            table::append_history(rows, group, &entry)?;
        }
    }

    Ok(TaskReply {
        refusal: None,
        task,
    })
}

/// Returns the tasks that the command may change if it is applied next.
pub(crate) fn affected_by<R: Rows>(
    rows: &R,
    group: GroupId,
    command: &TaskCommand,
) -> Result<Vec<TaskName>, R::Error> {
    let mut names = vec![command.task.clone()];

    // A creation in a full namespace also removes the expired tasks.
    let may_create = command.step.is_create() || matches!(command.step, TaskStep::Claim(_));
    if may_create
        && table::totals(rows, group)?.tasks >= TASKS_MAX
        && table::get(rows, group, &command.task)?.is_none()
    {
        let expired = table::expired(rows, group, command.at_ms)?;
        names.extend(expired.into_iter().map(|(_, name)| name));
    }
    Ok(names)
}

/// Returns whether the audit history shows that this command was already applied, possibly to an
/// earlier generation.
fn is_duplicate<R: Rows>(
    rows: &R,
    group: GroupId,
    command: &TaskCommand,
) -> Result<bool, R::Error> {
    let kind = history_action(&command.step);
    let is_create = command.step.is_create();
    if kind.is_none() && !is_create {
        return Ok(false);
    }

    let is_same = |entry: &HistoryRow| {
        if is_create {
            entry.origin_id == command.id
        } else {
            entry.id == command.id && Some(entry.kind) == kind
        }
    };
    let history = table::history(rows, group)?;
    Ok(history
        .iter()
        .any(|entry| entry.task == command.task && is_same(entry)))
}

fn history_action(step: &TaskStep) -> Option<HistoryAction> {
    match step {
        TaskStep::Reset => Some(HistoryAction::Reset),
        TaskStep::Delete => Some(HistoryAction::Deleted),
        TaskStep::Resolve(_) => Some(HistoryAction::Resolved),
        TaskStep::Create(_)
        | TaskStep::CreateWith(..)
        | TaskStep::SetMetadata(_)
        | TaskStep::Update(..)
        | TaskStep::Claim(_)
        | TaskStep::Finish(_)
        | TaskStep::Expire
        | TaskStep::RemoveIfExpired
        | TaskStep::Release(_) => None,
    }
}

/// Creates a task that does not exist, and starts its first attempt if the step is a claim.
fn create<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &TaskCommand,
    spec: TaskSpec,
) -> Result<TaskStepResult, R::Error> {
    // Removed tasks leave no tombstones, so after any removal this could be a late duplicate that
    // would resurrect one.
    let totals = table::totals(rows, group)?;
    if totals.removed > command.read_version {
        return Ok(Err(TaskRefusal::Changed));
    }

    // Expired tasks count toward the limit until they are removed.
    if totals.tasks >= TASKS_MAX {
        table::remove_expired(rows, group, command.at_ms, version)?;
        if table::totals(rows, group)?.tasks >= TASKS_MAX {
            return Ok(Err(TaskRefusal::Full));
        }
    }

    let mut task = new_task(version, command, spec);
    match &command.step {
        TaskStep::Claim(_) => task.attempt = Some(new_attempt(version, command, 1)),
        TaskStep::CreateWith(_, metadata) => {
            task.extension = metadata_row(version, command, metadata);
        }
        _ => {}
    }
    Ok(Ok(Some(task)))
}
