//! The state transitions of an existing job, as pure functions of its row and the command.

use super::{
    ExecutionEnd, ExecutionPhase, ExecutionResult, ExecutionRow, JobCommand, JobRefusal, JobRow,
    JobStep, OPERATIONS_MAX, RequestedRun, Retry, SkippedTicks, Slot, Tick, has_plausible_start,
    is_too_far_ahead,
};
use crate::engine::state_machine::task::{Failure, Outcome};
use crate::id::Version;

/// The updated job, or `None` if the step is a no-op.
type JobStepResult = Result<Option<JobRow>, JobRefusal>;

/// A command, its log index, and the job that it applies to.
pub(super) struct JobTransition<'a> {
    pub(super) version: Version,
    pub(super) command: &'a JobCommand,
    pub(super) job: &'a JobRow,
}

impl JobTransition<'_> {
    pub(super) fn apply(&self) -> JobStepResult {
        match &self.command.step {
            JobStep::Pause
            | JobStep::Change(_)
            | JobStep::ChangeWith(..)
            | JobStep::ResumeFrom { .. }
            | JobStep::RunNow => self.apply_operator_step(),
            JobStep::Claim { slot, attempt } => self.claim(*slot, *attempt),
            JobStep::Finish { slot, outcome } => {
                self.finish(*slot, ExecutionResult::Ended(outcome.clone()))
            }
            JobStep::Fail {
                slot,
                failure,
                retry,
            } => {
                let result = ExecutionResult::Failed {
                    failure: failure.clone(),
                    retry: *retry,
                };
                self.finish(*slot, result)
            }
            // `Expire` applies to at-least-once jobs and `Abandon` to at-most-once jobs.
            JobStep::Expire { slot } => self.time_out(*slot, true, ExecutionResult::Expired),
            JobStep::Abandon { slot } => self.time_out(*slot, false, ExecutionResult::Abandoned),
            JobStep::Skip(skipped) => self.skip(*skipped),
            JobStep::FinalizeFailures => Ok(self.finalize_failures()),
            JobStep::Succeed { slot, code, .. } => {
                let outcome = Outcome::Succeeded { code: *code };
                self.finish(*slot, ExecutionResult::Ended(outcome))
            }
            // `job::apply` handles these steps itself.
            JobStep::Create(_)
            | JobStep::CreateWith(..)
            | JobStep::SetOnFailure(_)
            | JobStep::ClaimFailureReport { .. }
            | JobStep::Notify(_)
            | JobStep::Delete => Ok(None),
            JobStep::Unused2(never) | JobStep::Unused8(never) => match *never {},
        }
    }

    /// Marks all failed executions as never to be retried. Returns `None` if that changes nothing.
    fn finalize_failures(&self) -> Option<JobRow> {
        let mut job = self.job.clone();
        for execution in &mut job.executions {
            if self.job.phase(execution) == ExecutionPhase::Failed
                && let Some(end) = &mut execution.end
            {
                let reported = end.result.failure().cloned();
                let failure =
                    reported.unwrap_or(Failure::Error("the worker has stopped reporting".into()));
                end.result = ExecutionResult::Failed {
                    failure,
                    retry: Retry::Never,
                };
            }
        }

        (job != *self.job).then_some(job)
    }

    /// Records the result that the worker reports.
    fn finish(&self, slot: Slot, result: ExecutionResult) -> JobStepResult {
        let execution = self.claimed_execution(slot)?;
        match execution.result() {
            Some(ExecutionResult::Ended(_) | ExecutionResult::Failed { .. }) => Ok(None),
            // An abandoned attempt's late outcome counts: its worker was alive after all.
            None | Some(ExecutionResult::Abandoned) => {
                Ok(Some(self.with_result(execution, result)))
            }
            // The attempt has expired, but its late outcome still counts because no retry has
            // started and no final result was published.
            Some(_) if self.job.phase(execution) == ExecutionPhase::Waiting => {
                Ok(Some(self.with_result(execution, result)))
            }
            Some(_) => Err(JobRefusal::Ended),
        }
    }

    /// Ends an attempt whose worker missed its heartbeats. Refused unless `at_least_once` matches
    /// the job's policy.
    fn time_out(&self, slot: Slot, at_least_once: bool, result: ExecutionResult) -> JobStepResult {
        let execution = self.claimed_execution(slot)?;
        if execution.end.is_some() {
            Ok(None)
        } else if self.job.is_at_least_once() == at_least_once {
            Ok(Some(self.with_result(execution, result)))
        } else {
            Err(JobRefusal::Running)
        }
    }

    /// Records a run of skipped ticks as one execution.
    fn skip(&self, skipped: SkippedTicks) -> JobStepResult {
        let SkippedTicks {
            first,
            last,
            ticks,
            reason,
        } = skipped;
        let slot = Slot::Tick(last);

        // A duplicate of this command has already recorded the ticks.
        if self.claimed_execution(slot).is_ok() {
            return Ok(None);
        }

        // Checking `first` refuses the range if any of its ticks has already been claimed.
        self.check_tick(first)?;
        self.check_tick(last)?;

        let mut execution = self.new_execution(slot, 0);
        execution.end = Some(ExecutionEnd {
            duration_ms: 0,
            version: self.version,
            result: ExecutionResult::Skipped { ticks, reason },
        });
        Ok(Some(self.with_tick(last, execution)))
    }

    /// Applies an operator's step, with deduplication and a version check.
    fn apply_operator_step(&self) -> JobStepResult {
        let command = self.command;
        if self.job.operations.contains(&command.id) {
            return Ok(None);
        }
        if self.job.operator_version > command.read_version {
            return Err(JobRefusal::Changed);
        }

        let mut job = self.job.clone();
        match &command.step {
            JobStep::Pause => job.is_paused = true,
            JobStep::Change(spec) | JobStep::ChangeWith(spec, _) => {
                // With an unchanged schedule, ticks continue where they were.
                if !spec.has_same_schedule(&job.spec) {
                    if !has_plausible_start(command, spec) {
                        return Err(JobRefusal::ClockSkew);
                    }
                    job.is_exhausted = false;
                    reset_last_tick(&mut job, spec.after);
                }
                job.spec = spec.clone();
            }
            JobStep::ResumeFrom { after } => {
                if is_too_far_ahead(command, *after) {
                    return Err(JobRefusal::ClockSkew);
                }
                // The high-water mark moves only if the job is paused or the mark is ahead.
                // Otherwise a tick that is due but not yet claimed would be lost.
                if job.is_paused || job.last_tick > *after {
                    reset_last_tick(&mut job, *after);
                }
                job.is_paused = false;
            }
            // The remaining step is `RunNow`.
            _ if job.pending_manual_run().is_some() => return Err(JobRefusal::Running),
            _ => {
                job.manual_run = Some(RequestedRun {
                    version: self.version,
                    is_claimed: false,
                });
            }
        }

        job.operator_version = self.version;
        job.operations.push(command.id);
        if job.operations.len() > OPERATIONS_MAX {
            job.operations.remove(0);
        }
        Ok(Some(job))
    }

    /// Starts attempt number `attempt` of a tick or a manual run.
    fn claim(&self, slot: Slot, attempt: u32) -> JobStepResult {
        let job = self.job;
        let next = self.new_execution(slot, attempt);

        // A slot that already has an execution can only be claimed for its next retry.
        if let Some(latest) = job.execution(slot) {
            return match job.phase(latest) {
                ExecutionPhase::Running if latest.claim == self.command.id => Ok(None),
                ExecutionPhase::Running => Err(JobRefusal::Running),
                // This claim has already started an attempt, and a claim starts only one.
                ExecutionPhase::Waiting if latest.claim == self.command.id => {
                    Err(JobRefusal::Superseded)
                }
                ExecutionPhase::Waiting if job.is_paused_for(slot) => Err(JobRefusal::Paused),
                ExecutionPhase::Waiting if attempt == latest.attempt + 1 => {
                    Ok(Some(self.with_execution(next)))
                }
                _ => Err(JobRefusal::Ended),
            };
        }

        // Otherwise this must be the first attempt.
        match slot {
            _ if attempt != 1 => Err(JobRefusal::Ended),
            Slot::Tick(tick) => {
                self.check_tick(tick)?;
                Ok(Some(self.with_tick(tick, next)))
            }
            Slot::Now(requested_at) if job.pending_manual_run() == Some(requested_at) => {
                self.check_no_overlap()?;
                let mut started = self.with_execution(next);
                started.manual_run = Some(RequestedRun {
                    version: requested_at,
                    is_claimed: true,
                });
                Ok(Some(started))
            }
            Slot::Now(_) => Err(JobRefusal::Ended),
        }
    }

    /// Checks that `tick` can be claimed or skipped.
    fn check_tick(&self, tick: Tick) -> Result<(), JobRefusal> {
        if self.job.is_exhausted || tick <= self.job.last_tick {
            return Err(JobRefusal::Ended);
        }
        if self.job.is_paused {
            return Err(JobRefusal::Paused);
        }
        if is_too_far_ahead(self.command, tick) {
            return Err(JobRefusal::ClockSkew);
        }
        self.check_no_overlap()
    }

    fn check_no_overlap(&self) -> Result<(), JobRefusal> {
        let is_idle = self.job.exclusive_run().is_none();
        is_idle.ok_or(JobRefusal::Running)
    }

    /// Returns the slot's execution if this command holds its claim.
    fn claimed_execution(&self, slot: Slot) -> Result<&ExecutionRow, JobRefusal> {
        let execution = self.job.execution(slot).ok_or(JobRefusal::Missing)?;
        if execution.claim == self.command.id {
            Ok(execution)
        } else {
            Err(JobRefusal::Superseded)
        }
    }

    fn new_execution(&self, slot: Slot, attempt: u32) -> ExecutionRow {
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

    fn with_result(&self, execution: &ExecutionRow, result: ExecutionResult) -> JobRow {
        let mut execution = execution.clone();
        execution.end = Some(ExecutionEnd {
            duration_ms: self.command.at_ms.saturating_sub(execution.at_ms),
            version: self.version,
            result,
        });
        self.with_execution(execution)
    }

    /// Returns the job with this execution, which replaces that of the same slot or is appended.
    fn with_execution(&self, execution: ExecutionRow) -> JobRow {
        let mut job = self.job.clone();
        let mut latest_first = job.executions.iter_mut().rev();
        match latest_first.find(|existing| existing.slot == execution.slot) {
            Some(existing) => *existing = execution,
            None => job.executions.push(execution),
        }
        job
    }

    /// Returns the job with this execution, and with `tick` as its high-water mark.
    fn with_tick(&self, tick: Tick, execution: ExecutionRow) -> JobRow {
        let mut job = self.with_execution(execution);
        job.last_tick = tick;
        if !job.spec.is_recurring {
            job.is_exhausted = true;
        }
        job
    }
}

/// Moves the tick high-water mark to `after`, but never before an active execution's tick.
fn reset_last_tick(job: &mut JobRow, after: Tick) {
    let active_ticks = job
        .active_executions()
        .filter_map(|execution| match execution.slot {
            Slot::Tick(tick) => Some(tick),
            Slot::Now(_) => None,
        });
    job.last_tick = active_ticks.fold(after, Tick::max);
}
