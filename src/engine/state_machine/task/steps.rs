//! The state transitions of a task, as pure functions of its row and a command.
//!
//! A repeated command is recognized by its ID and changes nothing. Steps that depend on what their
//! sender read use optimistic concurrency control: they are refused if the task has changed since.

use super::{
    AttemptEnd, AttemptResult, AttemptRow, BaseTask, MetadataRow, Outcome, Policy, TaskCommand,
    TaskMetadata, TaskOrigin, TaskPhase, TaskRefusal, TaskRow, TaskSpec, TaskStep,
};
use crate::id::Version;

/// The task after a step, or `None` if it no longer exists. Unlike in `JobStepResult`, `None` does
/// not mean "unchanged".
pub(super) type TaskStepResult = Result<Option<TaskRow>, TaskRefusal>;

pub(super) fn new_task(version: Version, command: &TaskCommand, spec: TaskSpec) -> TaskRow {
    let task = BaseTask {
        generation: version,
        changed: version,
        spec,
        origin: TaskOrigin {
            id: command.id,
            by: command.by.clone(),
            at_ms: command.at_ms,
        },
        attempt: None,
    };
    task.into()
}

pub(super) fn metadata_row(
    version: Version,
    command: &TaskCommand,
    metadata: &TaskMetadata,
) -> MetadataRow {
    MetadataRow {
        metadata: metadata.clone(),
        id: command.id,
        changed: version,
    }
}

pub(super) fn new_attempt(version: Version, command: &TaskCommand, number: u32) -> AttemptRow {
    AttemptRow {
        number,
        claim: command.id,
        executor: command.by.clone(),
        at_ms: command.at_ms,
        version,
        end: None,
    }
}

/// A command, its log index, and the task that it applies to.
pub(super) struct TaskTransition<'a> {
    pub(super) version: Version,
    pub(super) command: &'a TaskCommand,
    pub(super) task: TaskRow,
}

impl TaskTransition<'_> {
    /// Applies the command's step. The order of the arms matters: a repeated command is recognized
    /// before the version check, which it would fail because it has itself raised the version.
    pub(super) fn apply(mut self) -> TaskStepResult {
        let id = self.command.id;
        let is_creator = self.task.origin.id == id;

        match &self.command.step {
            TaskStep::Create(_) | TaskStep::CreateWith(..) if is_creator => self.keep_version(),
            TaskStep::Create(_) | TaskStep::CreateWith(..) => Err(TaskRefusal::Exists),
            TaskStep::Claim(_) => self.claim(),
            TaskStep::Finish(_) | TaskStep::Expire if !self.owns_last_attempt() => {
                Err(TaskRefusal::Superseded)
            }
            TaskStep::Finish(outcome) => self.finish(outcome),
            TaskStep::Expire => match (self.task.phase(), self.task.spec.policy) {
                (TaskPhase::Running, Policy::AtLeastOnce { .. }) => {
                    self.end_attempt(AttemptResult::Expired)
                }
                // An at-most-once attempt never expires, because it must not be retried.
                (TaskPhase::Running, Policy::AtMostOnce) => Err(TaskRefusal::Running),
                _ => self.keep_version(),
            },
            TaskStep::Release(_) => self.release(),
            TaskStep::Resolve(outcome) => self.resolve(outcome),
            TaskStep::Reset if is_creator => self.keep_version(),
            TaskStep::SetMetadata(_) | TaskStep::Update(..) if self.task.extension.id == id => {
                self.keep_version()
            }
            TaskStep::Reset
            | TaskStep::Delete
            | TaskStep::SetMetadata(_)
            | TaskStep::Update(..)
                if !self.is_up_to_date() =>
            {
                Err(TaskRefusal::Changed)
            }
            TaskStep::Reset => {
                let spec = self.task.spec;
                self.task.base = new_task(self.version, self.command, spec).base;
                self.keep_version()
            }
            TaskStep::Delete => Ok(None),
            TaskStep::RemoveIfExpired => self.keep_version(),
            TaskStep::SetMetadata(metadata) => {
                self.task.extension = metadata_row(self.version, self.command, metadata);
                self.keep_version()
            }
            TaskStep::Update(ttl_ms, metadata) => {
                self.task.spec.ttl_ms = *ttl_ms;
                self.task.extension = metadata_row(self.version, self.command, metadata);
                self.keep_version()
            }
        }
    }

    /// Returns whether the sender has read the task's current version.
    fn is_up_to_date(&self) -> bool {
        self.task.version() <= self.command.read_version
    }

    /// Returns whether this command's claim started the latest attempt.
    fn owns_last_attempt(&self) -> bool {
        let last = self.task.attempt.as_ref();
        last.is_some_and(|last| last.claim == self.command.id)
    }

    fn claim(mut self) -> TaskStepResult {
        match self.task.phase() {
            TaskPhase::Running if self.owns_last_attempt() => self.keep_version(),
            TaskPhase::Running => Err(TaskRefusal::Running),
            TaskPhase::Succeeded | TaskPhase::Failed => Err(TaskRefusal::Ended),
            // This claim has already started an attempt, and a claim starts only one.
            TaskPhase::Waiting if self.owns_last_attempt() => Err(TaskRefusal::Superseded),
            TaskPhase::Pending | TaskPhase::Waiting if !self.is_up_to_date() => {
                Err(TaskRefusal::Changed)
            }
            TaskPhase::Pending | TaskPhase::Waiting => {
                let previous_number = self.task.attempt.as_ref().map_or(0, |last| last.number);
                let attempt = new_attempt(self.version, self.command, previous_number + 1);
                self.task.attempt = Some(attempt);
                self.bump_version()
            }
        }
    }

    fn finish(self, outcome: &Outcome) -> TaskStepResult {
        match self.task.last_result() {
            Some(AttemptResult::Ended(_)) => self.keep_version(),
            Some(_) if self.task.has_ended() => Err(TaskRefusal::Ended),
            // Even if the attempt has expired, its late outcome counts, because no retry has
            // started and no final result was published.
            _ => self.end_attempt(AttemptResult::Ended(outcome.clone())),
        }
    }

    /// Undoes a claim whose action never started, so that it does not use up an attempt.
    fn release(mut self) -> TaskStepResult {
        if self.task.running_claim() != Some(self.command.id) {
            // The claim has already ended or been superseded.
            return self.keep_version();
        }

        if self.task.origin.id == self.command.id {
            // The claim created the task, so releasing it removes the task too.
            return Ok(None);
        }

        // Roll back to the previous attempt, if any. Its result was overwritten, so it is recorded
        // as expired.
        match &mut self.task.attempt {
            Some(last) if last.number > 1 => last.number -= 1,
            _ => self.task.attempt = None,
        }
        self.end_attempt(AttemptResult::Expired)
    }

    fn resolve(self, outcome: &Outcome) -> TaskStepResult {
        match self.task.last_result() {
            Some(AttemptResult::Resolved { id, .. }) if *id == self.command.id => {
                self.keep_version()
            }
            _ if self.task.phase() != TaskPhase::Running => Err(TaskRefusal::NotRunning),
            _ if !self.is_up_to_date() => Err(TaskRefusal::Changed),
            _ => {
                let result = AttemptResult::Resolved {
                    id: self.command.id,
                    outcome: outcome.clone(),
                    by: self.command.by.clone(),
                };
                self.end_attempt(result)
            }
        }
    }

    /// Ends the latest attempt, if there is one.
    fn end_attempt(mut self, result: AttemptResult) -> TaskStepResult {
        if let Some(last) = &mut self.task.attempt {
            let at_ms = self.command.at_ms;
            last.end = Some(AttemptEnd { at_ms, result });
        }
        self.bump_version()
    }

    fn bump_version(mut self) -> TaskStepResult {
        self.task.changed = self.version;
        self.keep_version()
    }

    /// Returns the task without updating its `changed` version.
    fn keep_version(self) -> TaskStepResult {
        Ok(Some(self.task))
    }
}
