//! Tasks: actions that are claimed before they start.
//!
//! A task is created, a worker claims an attempt, and the attempt has an outcome. Each step is
//! taken once in a generation of the task. A worker that repeats a step with the same id gets the
//! same answer.
//!
//! The leader stamps each command with the time. The time decides one thing only: whether a task
//! that has ended is forgotten.

#[cfg(test)]
mod fixture;
#[cfg(feature = "cli")]
pub(crate) mod listing;
mod record;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;

use super::rows::{Rows, RowsMut};
use crate::codec::{Decode, Encode};
use crate::id::{GroupId, Version};

#[cfg(feature = "jobs")]
pub use record::WHO_BYTES_MAX;
pub(crate) use record::{
    AttemptEnd, HistoryRow, Notes, TaskName, TaskPhase, check_outcome, check_who,
};
pub use record::{
    AttemptResult, AttemptRow, ClaimId, ClaimIdError, Failure, FirstTask, HistoryAction, Outcome,
    Policy, REASON_BYTES_MAX, TaskMetadata, TaskOrigin, TaskRow, TaskSpec, check_name,
};
pub use table::get;
pub(crate) use table::{ChangedTasks, changes, history, note_history, page};

/// The most tasks of one namespace, those that have ended and are kept included.
pub const TASKS_MAX: u64 = 10_000;

/// What is asked of one task.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TaskCommand {
    pub task: TaskName,
    /// The id of this command. An outcome or an expiry has the id of its claim.
    pub(crate) id: ClaimId,
    /// Who asks; of a claim, the executor.
    pub(crate) by: String,
    /// The version of the task that the sender has seen. If another command has changed the task
    /// since, this command does nothing. So a late or repeated command cannot change a newer task.
    /// Outcomes and expiries name a claim instead.
    pub seen: Version,
    /// The leader's wall clock.
    pub(crate) at_ms: u64,
    pub(crate) step: TaskStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TaskStep {
    Create(TaskSpec),
    /// Start the next attempt. A task that is not there is created.
    Claim(TaskSpec),
    /// The attempt has ended.
    Finish(Outcome),
    /// The leader has not heard from the executor for too long, so another one may start. Only a
    /// leader proposes this step.
    Expire,
    /// An operator says how a task that runs, or did, has ended.
    Resolve(Outcome),
    /// Begin a new generation.
    Reset,
    Delete,
    /// Forget it if it is over.
    Judge,
    /// As `Create`, with labels and annotations.
    CreateWith(TaskSpec, TaskMetadata),
    /// Replace the labels and annotations.
    SetMetadata(TaskMetadata),
    /// The executor has started nothing under this claim, and gives it back. Older networks log the
    /// outcome instead.
    Release(Outcome),
    /// Replace the TTL, the labels and the annotations. The new TTL counts from the task's end.
    Update(Option<u64>, TaskMetadata),
}

impl TaskStep {
    /// Operators do it, and executors do not.
    pub(crate) fn needs_admin(&self) -> bool {
        matches!(
            self,
            Self::Resolve(_) | Self::Reset | Self::Delete | Self::SetMetadata(_) | Self::Update(..)
        )
    }

    /// The history says who did it.
    pub(crate) fn is_of_operator(&self) -> bool {
        self.needs_admin() || self.is_create()
    }

    fn is_create(&self) -> bool {
        matches!(self, Self::Create(_) | Self::CreateWith(..))
    }
}

impl TaskCommand {
    /// Why no honest node proposes it.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        check_name(&self.task)?;
        check_who(&self.by)?;
        match &self.step {
            TaskStep::Create(spec) | TaskStep::Claim(spec) => spec.check(),
            TaskStep::CreateWith(spec, metadata) => spec.check().and(metadata.check()),
            TaskStep::SetMetadata(metadata) | TaskStep::Update(_, metadata) => metadata.check(),
            TaskStep::Finish(outcome) | TaskStep::Resolve(outcome) | TaskStep::Release(outcome) => {
                check_outcome(outcome)
            }
            TaskStep::Expire | TaskStep::Reset | TaskStep::Delete | TaskStep::Judge => Ok(()),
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
            TaskStep::Judge => "judge",
            TaskStep::SetMetadata(_) => "set metadata",
            TaskStep::Release(_) => "release",
            TaskStep::Update(..) => "set the TTL of",
        };
        write!(f, "{step} {:?} by {:?}", self.task, self.by)
    }
}

/// Why nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum TaskRefusal {
    /// There is no such task.
    Missing,
    /// The task is there already.
    Exists,
    /// There is no room for another task.
    Full,
    /// It has changed since it was seen.
    Changed,
    /// Somebody else runs it.
    Running,
    /// It has an outcome.
    Ended,
    /// The claim is not that of the last attempt: it was taken over, or another generation began.
    /// Or what was to be created was, and somebody has ended it since.
    Superseded,
    /// Nobody runs it.
    NotRunning,
}

/// Why the command was refused, if it was, and the task after the command.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TaskReply {
    pub refused: Option<TaskRefusal>,
    pub task: Option<TaskRow>,
}

/// Applies the command at log index `version` to the tasks of a group.
///
/// Total: any command in any state has an answer, and one that is applied again changes nothing.
pub(crate) fn apply<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &TaskCommand,
) -> Result<TaskReply, R::Error> {
    let name = &command.task;
    let mut known = table::get(rows, group, name)?;
    if let Some(task) = known.take_if(|task| task.is_over(command.at_ms)) {
        table::remove(rows, group, name, &task, version)?;
    }
    if was_done(rows, group, command)? {
        return Ok(TaskReply {
            refused: command.step.is_create().then_some(TaskRefusal::Superseded),
            task: known,
        });
    }
    let done = match (known.clone(), &command.step) {
        (None, TaskStep::Create(spec) | TaskStep::CreateWith(spec, _) | TaskStep::Claim(spec)) => {
            begin(rows, group, version, command, *spec)?
        }
        (None, TaskStep::Delete | TaskStep::Judge | TaskStep::Release(_)) => Ok(None),
        (None, _) => Err(TaskRefusal::Missing),
        (Some(task), _) => {
            let change = TaskTransition {
                version,
                command,
                task,
            };
            change.apply()
        }
    };
    let task = match done {
        Ok(task) => task,
        Err(refusal) => {
            return Ok(TaskReply {
                refused: Some(refusal),
                task: known,
            });
        }
    };
    if task != known {
        match (&known, &task) {
            (_, Some(task)) => table::put(rows, group, name, known.as_ref(), task)?,
            (Some(known), None) => table::remove(rows, group, name, known, version)?,
            (None, None) => {}
        }
        if let (Some(before), Some(kind)) = (&known, action_of(&command.step)) {
            table::note_history(rows, group, &history_entry(version, command, before, kind))?;
        }
    }
    Ok(TaskReply {
        refused: None,
        task,
    })
}

/// Whether a copy of this command has taken its effect. The task may be another since.
fn was_done<R: Rows>(rows: &R, group: GroupId, command: &TaskCommand) -> Result<bool, R::Error> {
    let kind = action_of(&command.step);
    let is_create = command.step.is_create();
    if kind.is_none() && !is_create {
        return Ok(false);
    }
    let is_same = |entry: &HistoryRow| {
        if is_create {
            entry.made == command.id
        } else {
            entry.id == command.id && Some(entry.kind) == kind
        }
    };
    let history = table::history(rows, group)?;
    Ok(history
        .iter()
        .any(|entry| entry.task == command.task && is_same(entry)))
}

type TaskStepResult = Result<Option<TaskRow>, TaskRefusal>;

fn action_of(step: &TaskStep) -> Option<HistoryAction> {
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
        | TaskStep::Judge
        | TaskStep::Release(_) => None,
    }
}

fn history_entry(
    version: Version,
    command: &TaskCommand,
    before: &TaskRow,
    kind: HistoryAction,
) -> HistoryRow {
    HistoryRow {
        version,
        at_ms: command.at_ms,
        by: command.by.clone(),
        task: command.task.clone(),
        generation: before.generation,
        kind,
        id: command.id,
        made: before.made.id,
    }
}

fn made(version: Version, command: &TaskCommand, spec: TaskSpec) -> TaskRow {
    let task = FirstTask {
        generation: version,
        changed: version,
        spec,
        made: TaskOrigin {
            id: command.id,
            by: command.by.clone(),
            at_ms: command.at_ms,
        },
        attempt: None,
    };
    task.into()
}

fn notes(version: Version, command: &TaskCommand, metadata: &TaskMetadata) -> Notes {
    Notes {
        metadata: metadata.clone(),
        id: command.id,
        changed: version,
    }
}

/// A task that is not there is created, and claimed if that is what was asked for.
fn begin<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &TaskCommand,
    spec: TaskSpec,
) -> Result<TaskStepResult, R::Error> {
    if table::totals(rows, group)?.removed > command.seen {
        return Ok(Err(TaskRefusal::Changed));
    }
    if table::totals(rows, group)?.tasks >= TASKS_MAX {
        table::remove_over(rows, group, command.at_ms, version)?;
        if table::totals(rows, group)?.tasks >= TASKS_MAX {
            return Ok(Err(TaskRefusal::Full));
        }
    }
    let mut task = made(version, command, spec);
    match &command.step {
        TaskStep::Claim(_) => task.attempt = Some(attempt(version, command, 1)),
        TaskStep::CreateWith(_, metadata) => task.more = notes(version, command, metadata),
        _ => {}
    }
    Ok(Ok(Some(task)))
}

fn attempt(version: Version, command: &TaskCommand, number: u32) -> AttemptRow {
    AttemptRow {
        number,
        claim: command.id,
        executor: command.by.clone(),
        at_ms: command.at_ms,
        version,
        end: None,
    }
}

/// A command at its place in the log, and the task as it finds it.
struct TaskTransition<'a> {
    version: Version,
    command: &'a TaskCommand,
    task: TaskRow,
}

impl TaskTransition<'_> {
    fn apply(mut self) -> TaskStepResult {
        let id = self.command.id;
        let is_made_by_it = self.task.made.id == id;
        match &self.command.step {
            TaskStep::Create(_) | TaskStep::CreateWith(..) if is_made_by_it => self.unchanged(),
            TaskStep::Create(_) | TaskStep::CreateWith(..) => Err(TaskRefusal::Exists),
            TaskStep::Claim(_) => self.claim(),
            TaskStep::Finish(_) | TaskStep::Expire if !self.is_of_last() => {
                Err(TaskRefusal::Superseded)
            }
            TaskStep::Finish(outcome) => self.finish(outcome),
            TaskStep::Expire => match (self.task.phase(), self.task.spec.policy) {
                (TaskPhase::Running, Policy::AtLeastOnce { .. }) => {
                    self.ended(AttemptResult::Expired)
                }
                (TaskPhase::Running, Policy::AtMostOnce) => Err(TaskRefusal::Running),
                _ => self.unchanged(),
            },
            TaskStep::Release(_) => self.release(),
            TaskStep::Resolve(outcome) => self.resolve(outcome),
            TaskStep::Reset if is_made_by_it => self.unchanged(),
            TaskStep::SetMetadata(_) | TaskStep::Update(..) if self.task.more.id == id => {
                self.unchanged()
            }
            TaskStep::Reset
            | TaskStep::Delete
            | TaskStep::SetMetadata(_)
            | TaskStep::Update(..)
                if !self.is_seen() =>
            {
                Err(TaskRefusal::Changed)
            }
            TaskStep::Reset => {
                let spec = self.task.spec;
                self.task.base = made(self.version, self.command, spec).base;
                self.unchanged()
            }
            TaskStep::Delete => Ok(None),
            TaskStep::Judge => self.unchanged(),
            TaskStep::SetMetadata(metadata) => {
                self.task.more = notes(self.version, self.command, metadata);
                self.unchanged()
            }
            TaskStep::Update(ttl_ms, metadata) => {
                self.task.spec.ttl_ms = *ttl_ms;
                self.task.more = notes(self.version, self.command, metadata);
                self.unchanged()
            }
        }
    }

    /// The sender knows the task as it is.
    fn is_seen(&self) -> bool {
        self.task.version() <= self.command.seen
    }

    /// The last attempt was started by the claim of this command.
    fn is_of_last(&self) -> bool {
        let last = self.task.attempt.as_ref();
        last.is_some_and(|last| last.claim == self.command.id)
    }

    fn claim(mut self) -> TaskStepResult {
        match self.task.phase() {
            TaskPhase::Running if self.is_of_last() => self.unchanged(),
            TaskPhase::Running => Err(TaskRefusal::Running),
            TaskPhase::Succeeded | TaskPhase::Failed => Err(TaskRefusal::Ended),
            // This claim has started an attempt already, and a claim starts only one.
            TaskPhase::Waiting if self.is_of_last() => Err(TaskRefusal::Superseded),
            TaskPhase::Pending | TaskPhase::Waiting if !self.is_seen() => Err(TaskRefusal::Changed),
            TaskPhase::Pending | TaskPhase::Waiting => {
                let before = self.task.attempt.as_ref().map_or(0, |last| last.number);
                self.task.attempt = Some(attempt(self.version, self.command, before + 1));
                self.changed()
            }
        }
    }

    fn finish(self, outcome: &Outcome) -> TaskStepResult {
        match self.task.last_end() {
            None => self.ended(AttemptResult::Ended(outcome.clone())),
            Some(AttemptResult::Ended(_)) => self.unchanged(),
            // The outcome is late. But no other attempt has started, and nobody was told of
            // another end.
            Some(_) if self.task.phase() == TaskPhase::Waiting => {
                self.ended(AttemptResult::Ended(outcome.clone()))
            }
            Some(_) => Err(TaskRefusal::Ended),
        }
    }

    fn release(mut self) -> TaskStepResult {
        if !self.is_of_last() || self.task.phase() != TaskPhase::Running {
            // It holds no more, by whatever came first.
            return self.unchanged();
        }
        if self.task.made.id == self.command.id {
            // The claim has made the task: nothing is left of both.
            return Ok(None);
        }
        // A retry has an attempt before it. What became of that one is not known any more.
        self.task.attempt = self.task.base.attempt.take().filter(|last| last.number > 1);
        if let Some(last) = &mut self.task.attempt {
            last.number -= 1;
        }
        self.ended(AttemptResult::Expired)
    }

    fn resolve(self, outcome: &Outcome) -> TaskStepResult {
        match self.task.last_end() {
            Some(AttemptResult::Resolved { id, .. }) if *id == self.command.id => self.unchanged(),
            _ if self.task.phase() != TaskPhase::Running => Err(TaskRefusal::NotRunning),
            _ if !self.is_seen() => Err(TaskRefusal::Changed),
            _ => {
                let how = AttemptResult::Resolved {
                    id: self.command.id,
                    outcome: outcome.clone(),
                    by: self.command.by.clone(),
                };
                self.ended(how)
            }
        }
    }

    /// The last attempt, if there is one, ends now.
    fn ended(mut self, how: AttemptResult) -> TaskStepResult {
        if let Some(last) = &mut self.task.attempt {
            let at_ms = self.command.at_ms;
            last.end = Some(AttemptEnd { at_ms, how });
        }
        self.changed()
    }

    fn changed(mut self) -> TaskStepResult {
        self.task.changed = self.version;
        self.unchanged()
    }

    /// Its version stays as it is.
    fn unchanged(self) -> TaskStepResult {
        Ok(Some(self.task))
    }
}
