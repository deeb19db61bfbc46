//! Jobs: actions with a schedule. A worker claims each tick before it runs the action.
//!
//! Each step is taken once: a creation, a claim, an outcome. A worker that repeats a step with the
//! same id gets the same answer.
//!
//! Nothing here knows schedules or time zones. A tick is a civil time that a worker has found to be
//! due; the rules only say which worker gets it.

mod archive;
mod audit;
mod notifications;
mod on_failure;
mod record;
mod spec;
mod steps;
mod table;
#[cfg(test)]
mod tests;
mod tick;

use std::fmt;
use std::sync::Arc;

use super::rows::RowsMut;
use super::task::{ClaimId, Failure, HistoryAction, Outcome, check_who};
use crate::codec::{Decode, Encode, Unused};
use crate::id::{GroupId, Version};

pub(crate) use archive::{OutputRow, outputs, past};
pub(crate) use notifications::{
    NotifyCommand, NotifyStep, QUEUE_LEVEL, QueuedNotification, claim_wait_ms, notifications,
};
pub(crate) use on_failure::{ALL_JOBS, may_tell, on_failure};
pub(crate) use record::{
    ERROR_BYTES_MAX, ExecutionEnd, ExecutionPhase, ExecutionResult, ExecutionRow, JobOrigin,
    JobRow, OPERATIONS_MAX, RequestedRun, Retry, Why, check_error,
};
pub use record::{JobId, Slot};
pub(crate) use spec::{Action, JobSpec, SPEC_BYTES_MAX};
pub(crate) use table::{ChangedJobs, changes, created_by, get, named, page};
pub use tick::Tick;

#[cfg(any(test, feature = "jobs"))]
pub(crate) use notifications::{DeliveryResult, FailureKind};
#[cfg(feature = "jobs")]
pub(crate) use notifications::{DestinationId, NotificationRow, failure_of};
#[cfg(feature = "jobs")]
pub(crate) use on_failure::TOLD_PAUSE_MS;
#[cfg(feature = "jobs")]
pub(crate) use spec::{
    ARGUMENTS_MAX, NO_TIMEOUT_MS, TIMEOUT_MS_MAX, TIMEOUT_MS_MIN, URL_FROM_FILE, check_name,
};
#[cfg(any(test, feature = "jobs"))]
pub(crate) use spec::{Call, FirstSpec, JobOptions, Overlap};
#[cfg(feature = "jobs")]
pub use tick::TickError;

use steps::JobTransition;

/// How far the civil time of a tick may be ahead of the leader's clock in UTC: 14 hours for time
/// zones, the rest for clocks that differ. Without this limit, a worker whose clock is years ahead
/// would take all ticks until then.
const AHEAD_MS_MAX: u64 = (14 * 60 + 15) * 60 * 1_000;

/// How far the civil time of a new job may be behind the leader's clock in UTC: 12 hours for time
/// zones, the rest for clocks that differ. A job with an older time would have missed all ticks
/// since then.
const BEHIND_MS_MAX: u64 = (12 * 60 + 15) * 60 * 1_000;

/// What is asked of one job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JobCommand {
    /// Of no meaning to a creation.
    pub(crate) job: JobId,
    /// The id of this command. An outcome or an expiry has the id of its claim.
    pub(crate) id: ClaimId,
    /// Who asks; of a claim, the worker.
    pub(crate) by: String,
    /// The version at which the operator has seen the job. If another operator has changed it
    /// since, the command is refused. Steps of workers need none.
    pub(crate) seen: Version,
    /// The leader's wall clock.
    pub(crate) at_ms: u64,
    pub(crate) step: JobStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum JobStep {
    Create(Arc<JobSpec>),
    /// No tick starts until the job is resumed. Runs that an operator asks for still start.
    Pause,
    Unused2(Unused),
    Delete,
    /// Run it once, whatever its schedule says.
    RunNow,
    /// Start this attempt.
    Claim {
        slot: Slot,
        attempt: u32,
    },
    /// The attempt has ended.
    Finish {
        slot: Slot,
        outcome: Outcome,
    },
    /// The leader has not heard from the worker for too long, so another one may start. Only a
    /// leader proposes this step.
    Expire {
        slot: Slot,
    },
    Unused8(Unused),
    /// Make it another job, with the same id and history.
    Change(Arc<JobSpec>),
    /// Go on with the ticks that are later than this, also with those that a clock that was ahead
    /// has taken already.
    ResumeFrom {
        after: Tick,
    },
    /// The attempt has failed, and the worker says when it may be tried again.
    Fail {
        slot: Slot,
        failure: Failure,
        retry: Retry,
    },
    /// The worker was not heard of for too long, and nobody else may run it. Only a leader proposes
    /// it.
    Abandon {
        slot: Slot,
    },
    /// These ticks are not run.
    Skip(SkippedTicks),
    /// What has failed for good stays so. Without this step before it, a [`Change`](Self::Change)
    /// to more retries would run old failures again.
    KeepFailures,
    /// A job that does this when it fails.
    CreateWith(Arc<JobSpec>, Arc<Action>),
    /// As [`Change`](Self::Change), and also what the job does when it fails.
    ChangeWith(Arc<JobSpec>, Option<Arc<Action>>),
    /// What is done when a job fails that has nothing of its own. Of no job.
    SetOnFailure(Option<Arc<Action>>),
    /// The sender tells somebody that this execution has failed, unless somebody was told already.
    TellFailure {
        slot: Slot,
    },
    /// The attempt has succeeded, and this is the end of its output.
    Succeed {
        slot: Slot,
        code: i32,
        output: String,
    },
    /// A step on one of the job's queued failure notifications.
    Notify(NotifyCommand),
}

/// So many ticks, from the first to the last of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SkippedTicks {
    pub(crate) first: Tick,
    pub(crate) last: Tick,
    pub(crate) ticks: u32,
    pub(crate) why: Why,
}

impl JobStep {
    /// What the history calls it, if an operator does it.
    pub(crate) fn history_action(&self) -> Option<HistoryAction> {
        match self {
            Self::Create(_) | Self::CreateWith(..) => Some(HistoryAction::Created),
            Self::Pause => Some(HistoryAction::Paused),
            Self::Change(_) | Self::ChangeWith(..) | Self::SetOnFailure(_) => {
                Some(HistoryAction::Changed)
            }
            Self::ResumeFrom { .. } => Some(HistoryAction::Resumed),
            Self::Delete => Some(HistoryAction::Deleted),
            Self::RunNow => Some(HistoryAction::RunNow),
            Self::Claim { .. }
            | Self::Finish { .. }
            | Self::Fail { .. }
            | Self::Expire { .. }
            | Self::Abandon { .. }
            | Self::Skip(_)
            | Self::KeepFailures
            | Self::TellFailure { .. }
            | Self::Notify(_)
            | Self::Succeed { .. } => None,
            Self::Unused2(never) | Self::Unused8(never) => match *never {},
        }
    }

    /// What the job becomes by it.
    pub(crate) fn spec(&self) -> Option<&JobSpec> {
        match self {
            Self::Create(spec)
            | Self::Change(spec)
            | Self::CreateWith(spec, _)
            | Self::ChangeWith(spec, _) => Some(spec),
            _ => None,
        }
    }

    /// What is done from now on when the job fails.
    pub(crate) fn on_failure(&self) -> Option<&Action> {
        match self {
            Self::CreateWith(_, action) => Some(action),
            Self::ChangeWith(_, action) | Self::SetOnFailure(action) => action.as_deref(),
            _ => None,
        }
    }

    /// The programs that voters must allow.
    pub(crate) fn programs(&self) -> impl Iterator<Item = &str> {
        let of_job = self.spec().and_then(JobSpec::program);
        of_job
            .into_iter()
            .chain(self.on_failure().and_then(Action::program))
    }

    pub(crate) fn is_of_operator(&self) -> bool {
        self.history_action().is_some()
    }
}

impl JobCommand {
    /// Why no honest node proposes it.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        check_who(&self.by)?;
        if let Some(action) = self.step.on_failure() {
            on_failure::check(action)?;
        }
        if let Some(spec) = self.step.spec() {
            return spec.check();
        }
        match &self.step {
            JobStep::Succeed { output, .. } if output.len() > ERROR_BYTES_MAX => {
                Err("the output of a job that is kept has 256 bytes at most")
            }
            JobStep::Notify(notify) => notify.check(),
            JobStep::Finish { outcome, .. } => check_error(outcome),
            JobStep::Fail { failure, .. } => check_error(&Outcome::Failed(failure.clone())),
            JobStep::Skip(SkippedTicks { first, last, .. })
                if !first.is_sound() || !last.is_sound() || first > last =>
            {
                Err("there are no such ticks")
            }
            JobStep::ResumeFrom { after: tick }
            | JobStep::Claim {
                slot: Slot::Tick(tick),
                ..
            } if !tick.is_sound() => Err("there is no such tick"),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for JobCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.step {
            JobStep::Create(_) | JobStep::CreateWith(..) => f.write_str("create")?,
            JobStep::Pause => f.write_str("pause")?,
            JobStep::Change(_) | JobStep::ChangeWith(..) => f.write_str("change")?,
            JobStep::SetOnFailure(_) => f.write_str("set what is done after failures of")?,
            JobStep::TellFailure { slot } => write!(f, "tell of the failure {slot} of")?,
            JobStep::Notify(_) => f.write_str("notify of a failure of")?,
            JobStep::Succeed { slot, .. } => write!(f, "finish {slot}, succeeded, of")?,
            JobStep::ResumeFrom { .. } => f.write_str("resume")?,
            JobStep::Delete => f.write_str("delete")?,
            JobStep::RunNow => f.write_str("run now")?,
            JobStep::Claim { slot, attempt } => write!(f, "claim {slot}, attempt {attempt}, of")?,
            JobStep::Finish { slot, outcome } if outcome.is_success() => {
                write!(f, "finish {slot}, succeeded, of")?;
            }
            JobStep::Finish { slot, .. } | JobStep::Fail { slot, .. } => {
                write!(f, "finish {slot}, failed, of")?;
            }
            JobStep::Expire { slot } => write!(f, "expire {slot} of")?,
            JobStep::Abandon { slot } => write!(f, "abandon {slot} of")?,
            JobStep::Skip(SkippedTicks { last, ticks, .. }) => {
                write!(f, "skip {ticks} ticks up to {last} of")?;
            }
            JobStep::KeepFailures => f.write_str("keep the failures of")?,
            JobStep::Unused2(never) | JobStep::Unused8(never) => match *never {},
        }
        match self.step {
            // It has no number yet.
            JobStep::Create(_) | JobStep::CreateWith(..) => f.write_str(" job")?,
            JobStep::SetOnFailure(_) if self.job == ALL_JOBS => f.write_str(" all jobs")?,
            _ => write!(f, " job {}", self.job)?,
        }
        if let Some(name) = self.step.spec().and_then(JobSpec::name) {
            write!(f, " {name:?}")?;
        }
        write!(f, " by {:?}", self.by)
    }
}

/// Why nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum JobRefusal {
    /// There is no such job, or none of its executions that are remembered is this one.
    Missing,
    /// There is no room for another job, and no ended job can make room.
    Full,
    /// Somebody has acted on it since it was seen.
    Changed,
    /// Nothing is started.
    Paused,
    /// Somebody else runs it, or it was asked for already.
    Running,
    /// The tick was taken, or is over.
    Ended,
    /// The claim is not that of the last attempt.
    Superseded,
    /// The time is too far from the leader's: that of a tick in the future.
    Early,
    /// The job has a command, and the leader allows none.
    CommandsNotAllowed,
    /// Another job has this name.
    NameTaken,
    /// An older release could not read it, and a voter may still go back to one.
    NotFinalized,
}

/// Why the command was refused, if it was, and the job after the command.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobReply {
    pub(crate) refused: Option<JobRefusal>,
    pub(crate) job: Option<Arc<JobRow>>,
}

/// Applies the command at log index `version` to the jobs of a group. The history remembers what
/// operators have changed.
///
/// Total: any command in any state has an answer, and one that is applied again changes nothing.
pub(crate) fn apply<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
) -> Result<JobReply, R::Error> {
    let known = match command.step {
        JobStep::Create(_) | JobStep::CreateWith(..) => table::created_by(rows, group, command.id)?,
        _ => table::get(rows, group, command.job)?,
    };
    let done = match (&known, &command.step) {
        (_, JobStep::SetOnFailure(action)) => {
            let set = on_failure::set_for_all(rows, group, version, command, action.as_deref())?;
            if set == Ok(true) {
                audit::record(rows, group, version, command, None)?;
            }
            let (refused, job) = (set.err(), None);
            return Ok(JobReply { refused, job });
        }
        (job, JobStep::TellFailure { slot }) => {
            let refused =
                notifications::claim_directly(rows, group, job.as_deref(), command, *slot)?;
            return Ok(JobReply {
                refused,
                job: known,
            });
        }
        (_, JobStep::Notify(notify)) => {
            return Ok(JobReply {
                refused: notifications::apply(rows, group, command, notify)?,
                job: known,
            });
        }
        (Some(_), JobStep::Create(_) | JobStep::CreateWith(..)) | (None, JobStep::Delete) => {
            Ok(None)
        }
        (None, JobStep::Create(spec) | JobStep::CreateWith(spec, _)) => {
            create(rows, group, version, command, spec)?.map(Some)
        }
        (None, _) => Err(JobRefusal::Missing),
        (Some(job), JobStep::Delete) if job.operated > command.seen => Err(JobRefusal::Changed),
        (Some(job), JobStep::Delete) => {
            table::remove(rows, group, job, version)?;
            audit::record(rows, group, version, command, Some(job))?;
            return Ok(JobReply {
                refused: None,
                job: None,
            });
        }
        (Some(job), JobStep::Change(spec) | JobStep::ChangeWith(spec, _)) => {
            match table::may_become(rows, group, job, spec)? {
                Some(refusal) if !job.operations.contains(&command.id) => Err(refusal),
                _ => JobTransition::new(version, command, job).apply(),
            }
        }
        (Some(job), _) => JobTransition::new(version, command, job).apply(),
    };
    let (refused, job) = match done {
        Ok(Some(mut next)) => {
            next.changed = version;
            if let Some(before) = &known {
                notifications::enqueue(rows, group, command.at_ms, before, &next)?;
            }
            let past = next.trim();
            table::put(rows, group, known.as_deref(), &next)?;
            archive::keep(rows, group, next.id, &past)?;
            keep_more(rows, group, version, command, &next)?;
            audit::record(rows, group, version, command, Some(&next))?;
            (None, Some(next.into()))
        }
        Ok(None) => (None, known),
        Err(refusal) => (Some(refusal), known),
    };
    Ok(JobReply { refused, job })
}

/// Keeps what came with a step, and has no room in the row of the job.
fn keep_more<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
    job: &JobRow,
) -> Result<(), R::Error> {
    match &command.step {
        step @ (JobStep::CreateWith(..) | JobStep::ChangeWith(..)) => {
            on_failure::put(rows, group, version, job.id, command.id, step.on_failure());
        }
        JobStep::Succeed { slot, output, .. } => {
            if let Some(execution) = job.execution(*slot) {
                let output = OutputRow {
                    version: execution.version,
                    text: output.clone(),
                };
                archive::keep_output(rows, group, job.id, output)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn create<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
    spec: &Arc<JobSpec>,
) -> Result<Result<JobRow, JobRefusal>, R::Error> {
    if table::totals(rows, group)?.removed > command.seen {
        return Ok(Err(JobRefusal::Changed));
    }
    if let Some(name) = spec.name()
        && table::named(rows, group, name)?.is_some()
    {
        return Ok(Err(JobRefusal::NameTaken));
    }
    if !is_made_now(command, spec) {
        return Ok(Err(JobRefusal::Early));
    }
    if !table::make_room(rows, group, JobRow::bytes_max(spec), command.at_ms, version)? {
        return Ok(Err(JobRefusal::Full));
    }
    Ok(Ok(JobRow {
        id: JobId::of(version),
        spec: spec.clone(),
        made: JobOrigin {
            id: command.id,
            by: command.by.clone(),
            at_ms: command.at_ms,
        },
        changed: version,
        operations: vec![command.id],
        operated: version,
        is_paused: false,
        is_over: false,
        last: spec.after,
        asked: None,
        executions: Vec::new(),
    }))
}

fn is_early(command: &JobCommand, tick: Tick) -> bool {
    let ahead = command.at_ms.saturating_add(AHEAD_MS_MAX);
    Tick::of_utc(ahead).is_none_or(|latest| tick > latest)
}

/// By the leader's clock the job was made just now, somewhere on Earth.
fn is_made_now(command: &JobCommand, spec: &JobSpec) -> bool {
    let behind = command.at_ms.saturating_sub(BEHIND_MS_MAX);
    let is_late = Tick::of_utc(behind).is_some_and(|earliest| spec.after < earliest);
    !is_late && !is_early(command, spec.after)
}
