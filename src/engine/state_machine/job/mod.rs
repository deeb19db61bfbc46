//! Jobs: scheduled actions. A worker claims each tick before running the action.
//!
//! Creations, claims and outcomes are idempotent: repeating a command with the same ID has no
//! second effect and gets the same reply.
//!
//! The state machine does not interpret schedules or time zones. A tick is a civil time that a
//! worker found to be due, and these rules only decide which worker gets it.

mod archive;
mod audit;
mod marker;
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

use super::rows::{JOB_ARCHIVE, JOB_OUTPUT, RowsMut};
use super::task::{ClaimId, Failure, HistoryAction, Outcome, check_actor};
use crate::codec::{Decode, Encode, Unused};
use crate::id::{GroupId, Version};

pub(crate) use archive::{OutputRow, archived_executions, outputs};
pub(crate) use marker::{Marker, SHUTDOWN_REASON, requester, stopped_by};
pub(crate) use notifications::{
    NotifyCommand, NotifyStep, QueuedNotification, claim_wait_ms, notifications,
};
pub(crate) use on_failure::{ALL_JOBS, check_report, on_failure};
pub(crate) use record::{
    ERROR_BYTES_MAX, ExecutionEnd, ExecutionPhase, ExecutionResult, ExecutionRow, JobOrigin,
    JobRow, OPERATIONS_MAX, RequestedRun, Retry, SkipReason,
};
pub use record::{JobId, Slot};
pub(crate) use spec::{Action, JobSpec, SPEC_BYTES_MAX};
pub(super) use table::removed_at;
pub(crate) use table::{ChangedJobs, changes, get, get_by_creation_id, get_by_name, page};
pub use tick::Tick;

#[cfg(any(test, feature = "jobs"))]
pub(crate) use notifications::{DeliveryResult, FailureKind};
#[cfg(feature = "jobs")]
pub(crate) use notifications::{DestinationId, NotificationRow, failure_of};
#[cfg(feature = "jobs")]
pub(crate) use on_failure::REPORT_INTERVAL_MS;
#[cfg(feature = "jobs")]
pub(crate) use spec::{
    ARGUMENTS_MAX, NO_TIMEOUT_MS, TIMEOUT_MS_MAX, TIMEOUT_MS_MIN, URL_FROM_FILE, check_name,
};
#[cfg(any(test, feature = "jobs"))]
pub(crate) use spec::{BaseSpec, HttpCall, JobOptions, Overlap};
#[cfg(feature = "jobs")]
pub use tick::TickError;

use steps::JobTransition;

/// How far a tick's civil time may be ahead of the leader's UTC clock: 14 hours for time zones,
/// plus 15 minutes for clock skew. Without this limit, a worker whose clock is years ahead would
/// consume every tick until then.
const AHEAD_MS_MAX: u64 = (14 * 60 + 15) * 60 * 1_000;

/// How far a new job's civil time may be behind the leader's UTC clock: 12 hours for time zones,
/// plus 15 minutes for clock skew. A job with an older time would count every tick since then as
/// missed.
const BEHIND_MS_MAX: u64 = (12 * 60 + 15) * 60 * 1_000;

/// A command on one job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JobCommand {
    /// Ignored when creating a job.
    pub(crate) job: JobId,
    /// The idempotency key. An outcome or expiry carries the ID of its claim.
    pub(crate) id: ClaimId,
    /// The sender: an operator, or the worker that claims.
    pub(crate) by: String,
    /// The version that the operator last read, for optimistic concurrency control. The command is
    /// refused if another operator has changed the job since. Worker steps ignore it.
    pub(crate) read_version: Version,
    /// The leader's wall clock.
    pub(crate) at_ms: u64,
    pub(crate) step: JobStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum JobStep {
    Create(Arc<JobSpec>),
    /// Starts no ticks until the job is resumed. Manual runs still start.
    Pause,
    Unused2(Unused),
    Delete,
    /// Requests one manual run, regardless of the schedule.
    RunNow,
    /// Starts this attempt.
    Claim {
        slot: Slot,
        attempt: u32,
    },
    /// Records the attempt's outcome.
    Finish {
        slot: Slot,
        outcome: Outcome,
    },
    /// Ends an at-least-once attempt whose worker missed its heartbeats, so that it may be retried.
    /// Only the leader proposes this.
    Expire {
        slot: Slot,
    },
    Unused8(Unused),
    /// Replaces the spec, keeping the job's ID and history.
    Change(Arc<JobSpec>),
    /// Resumes with the ticks later than `after`, including any that were already consumed by a
    /// worker whose clock was ahead.
    ResumeFrom {
        after: Tick,
    },
    /// Records a failure, with the worker's decision on when to retry.
    Fail {
        slot: Slot,
        failure: Failure,
        retry: Retry,
    },
    /// Ends an at-most-once attempt whose worker missed its heartbeats. It is never retried. Only
    /// the leader proposes this.
    Abandon {
        slot: Slot,
    },
    /// Records ticks that will not run.
    Skip(SkippedTicks),
    /// Makes past failures final. Without this step, a `Change` that allows more retries would run
    /// them again.
    FinalizeFailures,
    /// Creates a job with an on-failure action.
    CreateWith(Arc<JobSpec>, Arc<Action>),
    /// Replaces the spec and the on-failure action.
    ChangeWith(Arc<JobSpec>, Option<Arc<Action>>),
    /// Sets the namespace's default on-failure action, for jobs without their own.
    SetOnFailure(Option<Arc<Action>>),
    /// Claims the right to send this execution's failure notification without the queue, unless it
    /// was already claimed.
    ClaimFailureReport {
        slot: Slot,
    },
    /// Records a success with the tail of its output.
    Succeed {
        slot: Slot,
        code: i32,
        output: String,
    },
    /// A step on one of the job's queued failure notifications.
    Notify(NotifyCommand),
}

/// A run of `ticks` skipped ticks, from `first` to `last` inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SkippedTicks {
    pub(crate) first: Tick,
    pub(crate) last: Tick,
    pub(crate) ticks: u32,
    pub(crate) reason: SkipReason,
}

impl JobStep {
    /// Returns the audit action, or `None` if this is not an operator's step.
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
            | Self::FinalizeFailures
            | Self::ClaimFailureReport { .. }
            | Self::Notify(_)
            | Self::Succeed { .. } => None,
            Self::Unused2(never) | Self::Unused8(never) => match *never {},
        }
    }

    /// Returns the spec that this step installs.
    pub(crate) fn spec(&self) -> Option<&JobSpec> {
        match self {
            Self::Create(spec)
            | Self::Change(spec)
            | Self::CreateWith(spec, _)
            | Self::ChangeWith(spec, _) => Some(spec),
            _ => None,
        }
    }

    /// Returns the on-failure action that this step installs.
    pub(crate) fn on_failure(&self) -> Option<&Action> {
        match self {
            Self::CreateWith(_, action) => Some(action),
            Self::ChangeWith(_, action) | Self::SetOnFailure(action) => action.as_deref(),
            _ => None,
        }
    }

    /// Returns the programs that this step needs the voters to allow.
    pub(crate) fn programs(&self) -> impl Iterator<Item = &str> {
        let job_program = self.spec().and_then(JobSpec::program);
        job_program
            .into_iter()
            .chain(self.on_failure().and_then(Action::program))
    }

    pub(crate) fn is_operator_action(&self) -> bool {
        self.history_action().is_some()
    }
}

impl JobCommand {
    /// Validates the command before it is proposed.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        check_actor(&self.by)?;
        if let Some(action) = self.step.on_failure() {
            on_failure::check(action)?;
        }
        if let Some(spec) = self.step.spec() {
            return spec.check();
        }

        match &self.step {
            JobStep::Succeed { output, .. } if output.len() > ERROR_BYTES_MAX => {
                Err("a job's stored output must be at most 256 bytes")
            }
            JobStep::Notify(notify) => notify.check(),
            JobStep::Finish {
                outcome: Outcome::Failed(failure),
                ..
            }
            | JobStep::Fail { failure, .. }
                if let Failure::Error(reason) = failure
                    && reason.len() > ERROR_BYTES_MAX =>
            {
                Err("a job's failure reason must be at most 256 bytes")
            }
            JobStep::Skip(SkippedTicks { first, last, .. })
                if !first.is_valid() || !last.is_valid() || first > last =>
            {
                Err("invalid tick range")
            }
            JobStep::ResumeFrom { after: tick }
            | JobStep::Claim {
                slot: Slot::Tick(tick),
                ..
            } if !tick.is_valid() => Err("invalid tick"),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for JobCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text is the step, the job, and the sender, such as `pause job 7 by "ana"`.
        match &self.step {
            JobStep::Create(_) | JobStep::CreateWith(..) => f.write_str("create"),
            JobStep::Pause if Marker::Delete.is_on(self.id) => f.write_str("stop and delete"),
            JobStep::Pause => f.write_str("pause"),
            JobStep::Change(_) if Marker::Stop.is_on(self.id) => f.write_str("stop"),
            JobStep::Change(_) | JobStep::ChangeWith(..) => f.write_str("change"),
            JobStep::SetOnFailure(_) => f.write_str("set what is done after failures of"),
            JobStep::ClaimFailureReport { slot } => write!(f, "claim the failure report {slot} of"),
            JobStep::Notify(_) => f.write_str("notify of a failure of"),
            JobStep::ResumeFrom { .. } => f.write_str("resume"),
            JobStep::Delete => f.write_str("delete"),
            JobStep::RunNow => f.write_str("run now"),
            JobStep::Claim { slot, attempt } => write!(f, "claim {slot}, attempt {attempt}, of"),
            JobStep::Succeed { slot, .. }
            | JobStep::Finish {
                slot,
                outcome: Outcome::Succeeded { .. },
            } => write!(f, "finish {slot}, succeeded, of"),
            JobStep::Finish { slot, .. } | JobStep::Fail { slot, .. } => {
                write!(f, "finish {slot}, failed, of")
            }
            JobStep::Expire { slot } => write!(f, "expire {slot} of"),
            JobStep::Abandon { slot } => write!(f, "abandon {slot} of"),
            JobStep::Skip(SkippedTicks { last, ticks, .. }) => {
                write!(f, "skip {ticks} ticks up to {last} of")
            }
            JobStep::FinalizeFailures => f.write_str("finalize the failures of"),
            JobStep::Unused2(never) | JobStep::Unused8(never) => match *never {},
        }?;

        match self.step {
            // The job has no ID yet.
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

/// Why a command was refused. A refused command has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum JobRefusal {
    /// The job does not exist, or no longer has this execution.
    Missing,
    /// The namespace is full, and evicting ended jobs would not free enough space.
    Full,
    /// The job has changed since the sender read it.
    Changed,
    /// The job is paused.
    Paused,
    /// Another attempt is running, or a manual run is already pending.
    Running,
    /// The tick was already claimed or has passed.
    Ended,
    /// The claim does not belong to the latest attempt.
    Superseded,
    /// The command's time is too far from the leader's clock, such as a tick in the future.
    ClockSkew,
    /// The job runs a command, which the leader does not allow.
    CommandsNotAllowed,
    /// Another job has this name.
    NameTaken,
    /// The command needs a higher feature level. No voter sends this, but it is part of the wire
    /// format.
    NotFinalized,
}

/// The refusal, if any, and the job after the command.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct JobReply {
    pub(crate) refusal: Option<JobRefusal>,
    pub(crate) job: Option<Arc<JobRow>>,
}

/// Applies the command at log index `version` to a group's jobs, recording operator actions in the
/// audit history.
///
/// Every command has a reply in every state, and is idempotent: applying it again changes nothing.
pub(crate) fn apply<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
) -> Result<JobReply, R::Error> {
    // A creation has no job ID yet, so a duplicate finds its job by the ID of the command.
    let existing = match command.step {
        JobStep::Create(_) | JobStep::CreateWith(..) => {
            table::get_by_creation_id(rows, group, command.id)?
        }
        _ => table::get(rows, group, command.job)?,
    };

    // The steps of the first three arms never change the job's own row.
    let result = match (&existing, &command.step) {
        (_, JobStep::SetOnFailure(action)) => {
            let result = on_failure::set_default(rows, group, version, command, action.as_deref())?;
            if result == Ok(true) {
                audit::record(rows, group, version, command, None)?;
            }
            return Ok(JobReply {
                refusal: result.err(),
                job: None,
            });
        }
        (job, JobStep::ClaimFailureReport { slot }) => {
            let refusal =
                notifications::claim_directly(rows, group, job.as_deref(), command, *slot)?;
            refusal.map_or(Ok(None), Err)
        }
        (_, JobStep::Notify(notify)) => {
            let refusal = notifications::apply(rows, group, command, notify)?;
            refusal.map_or(Ok(None), Err)
        }
        // The job has already been created or deleted.
        (Some(_), JobStep::Create(_) | JobStep::CreateWith(..)) | (None, JobStep::Delete) => {
            Ok(None)
        }
        (None, JobStep::Create(spec) | JobStep::CreateWith(spec, _)) => {
            create(rows, group, version, command, spec)?.map(Some)
        }
        (None, _) => Err(JobRefusal::Missing),
        (Some(job), JobStep::Delete) if job.operator_version > command.read_version => {
            Err(JobRefusal::Changed)
        }
        (Some(job), JobStep::Delete) => {
            table::remove(rows, group, job, version)?;
            audit::record(rows, group, version, command, Some(job))?;
            return Ok(JobReply {
                refusal: None,
                job: None,
            });
        }
        // A duplicate of a change that was already applied succeeds, even if its name is taken by
        // now.
        (Some(job), JobStep::Change(spec) | JobStep::ChangeWith(spec, _))
            if let Some(refusal) = table::check_change(rows, group, job, spec)?
                && !job.operations.contains(&command.id) =>
        {
            Err(refusal)
        }
        (Some(job), _) => JobTransition {
            version,
            command,
            job,
        }
        .apply(),
    };

    // `Ok(Some(_))` is the updated job, and `Ok(None)` means that the command changes nothing.
    let (refusal, job) = match result {
        Ok(Some(mut updated)) => {
            updated.changed = version;

            // Queue notifications before `trim`, which may evict the execution that has failed.
            if let Some(before) = &existing {
                notifications::enqueue(rows, group, command.at_ms, before, &updated)?;
            }

            let evicted = updated.trim();
            table::put(rows, group, existing.as_deref(), &updated)?;
            archive::append(rows, JOB_ARCHIVE, group, updated.id, &evicted)?;
            put_side_rows(rows, group, version, command, &updated)?;
            audit::record(rows, group, version, command, Some(&updated))?;
            (None, Some(updated.into()))
        }
        Ok(None) => (None, existing),
        Err(refusal) => (Some(refusal), existing),
    };
    Ok(JobReply { refusal, job })
}

/// Stores the parts of a step that live outside the job's row: the on-failure action or the output.
fn put_side_rows<R: RowsMut>(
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
        JobStep::Succeed { slot, output, .. } if let Some(execution) = job.execution(*slot) => {
            let output = OutputRow {
                version: execution.version,
                text: output.clone(),
            };
            archive::append(rows, JOB_OUTPUT, group, job.id, &[output])?;
        }
        _ => {}
    }
    Ok(())
}

/// Builds the row of a new job, evicting ended jobs if the namespace is full. The caller stores it.
fn create<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
    spec: &Arc<JobSpec>,
) -> Result<Result<JobRow, JobRefusal>, R::Error> {
    // Removed jobs leave no tombstones, so after any removal this could be a late duplicate that
    // would resurrect one.
    if table::totals(rows, group)?.removed > command.read_version {
        return Ok(Err(JobRefusal::Changed));
    }

    if let Some(name) = spec.name()
        && table::get_by_name(rows, group, name)?.is_some()
    {
        return Ok(Err(JobRefusal::NameTaken));
    }
    if !has_plausible_start(command, spec) {
        return Ok(Err(JobRefusal::ClockSkew));
    }
    if !table::make_room(rows, group, JobRow::bytes_max(spec), command.at_ms, version)? {
        return Ok(Err(JobRefusal::Full));
    }

    Ok(Ok(JobRow {
        id: JobId::from_version(version),
        spec: spec.clone(),
        origin: JobOrigin {
            id: command.id,
            by: command.by.clone(),
            at_ms: command.at_ms,
        },
        changed: version,
        operations: vec![command.id],
        operator_version: version,
        is_paused: false,
        is_exhausted: false,
        last_tick: spec.after,
        manual_run: None,
        executions: Vec::new(),
    }))
}

/// Returns whether `tick` is still in the future in every time zone, by the leader's clock.
fn is_too_far_ahead(command: &JobCommand, tick: Tick) -> bool {
    let latest_ms = command.at_ms.saturating_add(AHEAD_MS_MAX);
    Tick::from_unix_ms(latest_ms).is_none_or(|latest| tick > latest)
}

/// Returns whether `spec.after` is the current civil time in some time zone, by the leader's clock.
fn has_plausible_start(command: &JobCommand, spec: &JobSpec) -> bool {
    let earliest_ms = command.at_ms.saturating_sub(BEHIND_MS_MAX);
    let is_too_far_behind =
        Tick::from_unix_ms(earliest_ms).is_some_and(|earliest| spec.after < earliest);
    !is_too_far_behind && !is_too_far_ahead(command, spec.after)
}
