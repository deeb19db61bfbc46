//! What each step makes of a job that is there.

use super::{
    ExecutionEnd, ExecutionPhase, ExecutionResult, ExecutionRow, JobCommand, JobRefusal, JobRow,
    JobStep, OPERATIONS_MAX, RequestedRun, Retry, SkippedTicks, Slot, Tick, is_early, is_made_now,
};
use crate::engine::state_machine::task::{Failure, Outcome};
use crate::id::Version;

/// The changed job. `None`: the step changes nothing.
type JobStepResult = Result<Option<JobRow>, JobRefusal>;

/// A command at its place in the log, and the job as it finds it.
pub(super) struct JobTransition<'a> {
    version: Version,
    command: &'a JobCommand,
    job: &'a JobRow,
}

impl<'a> JobTransition<'a> {
    pub(super) fn new(version: Version, command: &'a JobCommand, job: &'a JobRow) -> Self {
        Self {
            version,
            command,
            job,
        }
    }

    pub(super) fn apply(&self) -> JobStepResult {
        match &self.command.step {
            JobStep::Pause
            | JobStep::Change(_)
            | JobStep::ChangeWith(..)
            | JobStep::ResumeFrom { .. }
            | JobStep::RunNow => self.operate(),
            JobStep::Claim { slot, attempt } => self.claim(*slot, *attempt),
            JobStep::Finish { slot, outcome } => {
                self.finish(*slot, ExecutionResult::Ended(outcome.clone()))
            }
            JobStep::Fail {
                slot,
                failure,
                retry,
            } => {
                let (failure, retry) = (failure.clone(), *retry);
                self.finish(*slot, ExecutionResult::Failed { failure, retry })
            }
            // Another attempt may follow, or none ever does.
            JobStep::Expire { slot } => self.give_up(*slot, true, ExecutionResult::Expired),
            JobStep::Abandon { slot } => self.give_up(*slot, false, ExecutionResult::Abandoned),
            JobStep::Skip(skipped) => self.skip(*skipped),
            JobStep::KeepFailures => Ok(self.keep_failures()),
            JobStep::Succeed { slot, code, .. } => {
                let outcome = Outcome::Succeeded { code: *code };
                self.finish(*slot, ExecutionResult::Ended(outcome))
            }
            JobStep::Create(_)
            | JobStep::CreateWith(..)
            | JobStep::SetOnFailure(_)
            | JobStep::TellFailure { .. }
            | JobStep::Notify(_)
            | JobStep::Delete => Ok(None),
            JobStep::Unused2(never) | JobStep::Unused8(never) => match *never {},
        }
    }

    /// The job with failures that stay failures under any policy, if that is another job.
    fn keep_failures(&self) -> Option<JobRow> {
        let mut kept = self.job.clone();
        for execution in &mut kept.executions {
            if self.job.phase(execution) == ExecutionPhase::Failed
                && let Some(end) = &mut execution.end
            {
                let failure = match &end.how {
                    ExecutionResult::Ended(Outcome::Failed(failure))
                    | ExecutionResult::Failed { failure, .. } => failure.clone(),
                    _ => Failure::Error("the worker has stopped reporting".into()),
                };
                let retry = Retry::Never;
                end.how = ExecutionResult::Failed { failure, retry };
            }
        }
        (kept != *self.job).then_some(kept)
    }

    /// The attempt has ended, as its worker says.
    fn finish(&self, slot: Slot, how: ExecutionResult) -> JobStepResult {
        let execution = self.claimed(slot)?;
        match execution.end.as_ref().map(|end| &end.how) {
            Some(ExecutionResult::Ended(_) | ExecutionResult::Failed { .. }) => Ok(None),
            // It was silent, and alive.
            None | Some(ExecutionResult::Abandoned) => Ok(Some(self.ended(execution, how))),
            // The outcome is late. But no other attempt has started, and nobody was told of another
            // end.
            Some(_) if self.job.phase(execution) == ExecutionPhase::Waiting => {
                Ok(Some(self.ended(execution, how)))
            }
            Some(_) => Err(JobRefusal::Ended),
        }
    }

    /// The leader does not hear from the worker. `is_repeated`: this end is for jobs that run at
    /// least once, and not for the others.
    fn give_up(&self, slot: Slot, is_repeated: bool, how: ExecutionResult) -> JobStepResult {
        let execution = self.claimed(slot)?;
        if execution.end.is_some() {
            Ok(None)
        } else if self.job.is_at_least_once() == is_repeated {
            Ok(Some(self.ended(execution, how)))
        } else {
            Err(JobRefusal::Running)
        }
    }

    /// These ticks are not run.
    fn skip(&self, skipped: SkippedTicks) -> JobStepResult {
        let SkippedTicks {
            first,
            last,
            ticks,
            why,
        } = skipped;
        let slot = Slot::Tick(last);
        if self.claimed(slot).is_ok() {
            return Ok(None);
        }
        // Or somebody has run some of them.
        self.check_tick(first)?;
        self.check_tick(last)?;
        let mut execution = self.started(slot, 0);
        execution.end = Some(ExecutionEnd {
            took_ms: 0,
            version: self.version,
            how: ExecutionResult::Skipped { ticks, why },
        });
        Ok(Some(self.with_tick(last, execution)))
    }

    /// What an operator does.
    fn operate(&self) -> JobStepResult {
        let command = self.command;
        if self.job.operations.contains(&command.id) {
            return Ok(None);
        }
        if self.job.operated > command.seen {
            return Err(JobRefusal::Changed);
        }
        let mut job = self.job.clone();
        match &command.step {
            JobStep::Pause => job.is_paused = true,
            JobStep::Change(spec) | JobStep::ChangeWith(spec, _) => {
                // Else its ticks go on as if nothing had happened.
                if !spec.has_schedule_of(&job.spec) {
                    if !is_made_now(command, spec) {
                        return Err(JobRefusal::Early);
                    }
                    job.is_over = false;
                    begin_after(&mut job, spec.after);
                }
                job.spec = spec.clone();
            }
            JobStep::ResumeFrom { after } => {
                if is_early(command, *after) {
                    return Err(JobRefusal::Early);
                }
                // A tick that is due and not taken yet is not lost.
                if job.is_paused || job.last > *after {
                    begin_after(&mut job, *after);
                }
                job.is_paused = false;
            }
            _ if job.requested().is_some() => return Err(JobRefusal::Running),
            _ => {
                job.asked = Some(RequestedRun {
                    version: self.version,
                    is_taken: false,
                });
            }
        }
        job.operated = self.version;
        job.operations.push(command.id);
        if job.operations.len() > OPERATIONS_MAX {
            job.operations.remove(0);
        }
        Ok(Some(job))
    }

    fn claim(&self, slot: Slot, attempt: u32) -> JobStepResult {
        let (job, next) = (self.job, self.started(slot, attempt));
        if let Some(last) = job.execution(slot) {
            return match job.phase(last) {
                ExecutionPhase::Running if last.claim == self.command.id => Ok(None),
                ExecutionPhase::Running => Err(JobRefusal::Running),
                // This claim has started an attempt already, and a claim starts only one.
                ExecutionPhase::Waiting if last.claim == self.command.id => {
                    Err(JobRefusal::Superseded)
                }
                ExecutionPhase::Waiting if job.is_paused && matches!(slot, Slot::Tick(_)) => {
                    Err(JobRefusal::Paused)
                }
                ExecutionPhase::Waiting if attempt == last.attempt + 1 => Ok(Some(self.with(next))),
                _ => Err(JobRefusal::Ended),
            };
        }
        match slot {
            _ if attempt != 1 => Err(JobRefusal::Ended),
            Slot::Tick(tick) => {
                self.check_tick(tick)?;
                Ok(Some(self.with_tick(tick, next)))
            }
            Slot::Now(asked) if job.requested() == Some(asked) => {
                self.check_free()?;
                let mut started = self.with(next);
                started.asked = Some(RequestedRun {
                    version: asked,
                    is_taken: true,
                });
                Ok(Some(started))
            }
            Slot::Now(_) => Err(JobRefusal::Ended),
        }
    }

    /// Whether a tick is there to be taken.
    fn check_tick(&self, tick: Tick) -> Result<(), JobRefusal> {
        if self.job.is_over || tick <= self.job.last {
            return Err(JobRefusal::Ended);
        }
        if self.job.is_paused {
            return Err(JobRefusal::Paused);
        }
        if is_early(self.command, tick) {
            return Err(JobRefusal::Early);
        }
        self.check_free()
    }

    fn check_free(&self) -> Result<(), JobRefusal> {
        if self.job.spec.runs_alone() && self.job.open().next().is_some() {
            Err(JobRefusal::Running)
        } else {
            Ok(())
        }
    }

    /// The execution of a slot, if it is under the claim of this command.
    fn claimed(&self, slot: Slot) -> Result<&'a ExecutionRow, JobRefusal> {
        let execution = self.job.execution(slot).ok_or(JobRefusal::Missing)?;
        if execution.claim == self.command.id {
            Ok(execution)
        } else {
            Err(JobRefusal::Superseded)
        }
    }

    fn started(&self, slot: Slot, attempt: u32) -> ExecutionRow {
        ExecutionRow {
            slot,
            attempt,
            claim: self.command.id,
            worker: self.command.by.clone(),
            at_ms: self.command.at_ms,
            version: self.version,
            end: None,
        }
    }

    fn ended(&self, execution: &ExecutionRow, how: ExecutionResult) -> JobRow {
        let mut execution = execution.clone();
        execution.end = Some(ExecutionEnd {
            took_ms: self.command.at_ms.saturating_sub(execution.at_ms),
            version: self.version,
            how,
        });
        self.with(execution)
    }

    /// Replaces the execution of the same slot. If there is none, adds this one at the end.
    fn with(&self, execution: ExecutionRow) -> JobRow {
        let mut job = self.job.clone();
        let mut latest_first = job.executions.iter_mut().rev();
        match latest_first.find(|known| known.slot == execution.slot) {
            Some(known) => *known = execution,
            None => job.executions.push(execution),
        }
        job
    }

    fn with_tick(&self, tick: Tick, execution: ExecutionRow) -> JobRow {
        let mut job = self.with(execution);
        job.last = tick;
        job.is_over |= !job.spec.is_recurring;
        job
    }
}

/// The next tick is later than this one, and than those that run.
fn begin_after(job: &mut JobRow, after: Tick) {
    let running = job.open().filter_map(|open| match open.slot {
        Slot::Tick(tick) => Some(tick),
        Slot::Now(_) => None,
    });
    job.last = running.fold(after, Tick::max);
}
