//! On-failure actions, and deduplication of failure reports that bypass the queue.
//!
//! Both are stored in separate rows because the job's row cannot be extended. Each encoding starts
//! with a version, which is never 0, so both can be extended with `Extended`.

use super::record::{ExecutionPhase, JobId, JobRow};
use super::{Action, JobCommand, JobRefusal, SPEC_BYTES_MAX, Slot};
use crate::codec::{self, Decode, Encode};
use crate::engine::state_machine::rows::{self, JOB_LAST_REPORT, JOB_ON_FAILURE, Rows, RowsMut};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{GroupId, Version};

/// The minimum time between two failure reports for one job.
pub(crate) const REPORT_INTERVAL_MS: u64 = 60 * 60 * 1_000;

/// A reserved job ID that stands for the namespace's default, used by jobs without their own
/// action.
pub(crate) const ALL_JOBS: JobId = JobId::NONE;

/// The action to run when a job fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
struct OnFailureRow {
    /// The version at which the action was set.
    version: Version,
    /// The ID of the command that set it.
    command_id: ClaimId,
    action: Option<Action>,
}

/// A job's last reported failure.
#[derive(Clone, Copy, Encode, Decode)]
struct LastReportRow {
    /// The version at which the execution ended.
    end_version: Version,
    /// The ID of the command that claimed the report.
    command_id: ClaimId,
    at_ms: u64,
}

/// Returns the on-failure action of a job, or the default for `ALL_JOBS`.
pub(crate) fn on_failure<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
) -> Result<Option<Action>, R::Error> {
    let row: Option<OnFailureRow> = rows::find(rows, &job.key(JOB_ON_FAILURE, group))?;
    Ok(row.and_then(|row| row.action))
}

/// Stores or clears the action of a job that was just created or changed, or of `ALL_JOBS`.
pub(super) fn put<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    job: JobId,
    command_id: ClaimId,
    action: Option<&Action>,
) {
    let key = job.key(JOB_ON_FAILURE, group);
    let row = OnFailureRow {
        version,
        command_id,
        action: action.cloned(),
    };

    // A cleared default keeps its row as a tombstone, so that stale commands are detected. For a
    // job, the job's own row serves that purpose.
    if action.is_some() || job == ALL_JOBS {
        rows.put(key, rows::pack(&row));
    } else {
        rows.delete(key);
    }
}

/// Sets the namespace's default action. Returns `false` for a duplicate command.
pub(super) fn set_default<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
    action: Option<&Action>,
) -> Result<Result<bool, JobRefusal>, R::Error> {
    let current: Option<OnFailureRow> = rows::find(rows, &ALL_JOBS.key(JOB_ON_FAILURE, group))?;
    let current = current.unwrap_or_default();

    if current.command_id == command.id {
        return Ok(Ok(false));
    }
    if current.version > command.read_version {
        return Ok(Err(JobRefusal::Changed));
    }

    put(rows, group, version, ALL_JOBS, command.id, action);
    Ok(Ok(true))
}

/// Checks whether the sender may report this failure, and returns the version at which the
/// execution ended. `Ok(None)` means that this command has already claimed the report.
pub(crate) fn check_report<R: Rows>(
    rows: &R,
    group: GroupId,
    job: Option<&JobRow>,
    command: &JobCommand,
    slot: Slot,
) -> Result<Result<Option<Version>, JobRefusal>, R::Error> {
    let Some((job, execution)) = job.and_then(|job| Some((job, job.execution(slot)?))) else {
        return Ok(Err(JobRefusal::Missing));
    };
    let Some(end) = &execution.end else {
        return Ok(Err(JobRefusal::Missing));
    };

    let last_report: Option<LastReportRow> = rows::find(rows, &job.id.key(JOB_LAST_REPORT, group))?;
    if last_report.is_some_and(|last_report| last_report.command_id == command.id) {
        return Ok(Ok(None));
    }

    // A report is suppressed if this failure or a later one has been reported, or if the last
    // report is too recent.
    let is_suppressed = last_report.is_some_and(|last_report| {
        let elapsed_ms = last_report.at_ms.abs_diff(command.at_ms);
        last_report.end_version >= end.version || elapsed_ms < REPORT_INTERVAL_MS
    });

    // A worker that has just started also sees old failures, which must not be reported.
    let ended_ms = execution.at_ms.saturating_add(end.duration_ms);
    let is_old = command.at_ms.saturating_sub(ended_ms) >= REPORT_INTERVAL_MS;

    let has_failed = matches!(
        job.phase(execution),
        ExecutionPhase::Failed | ExecutionPhase::Missed | ExecutionPhase::Abandoned
    );
    if has_failed && !is_suppressed && !is_old {
        Ok(Ok(Some(end.version)))
    } else {
        Ok(Err(JobRefusal::Ended))
    }
}

/// Records that `command` has claimed the report of the execution that ended at `end_version`.
pub(super) fn record_report<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    command: &JobCommand,
    end_version: Version,
) {
    let last_report = LastReportRow {
        end_version,
        command_id: command.id,
        at_ms: command.at_ms,
    };
    rows.put(
        command.job.key(JOB_LAST_REPORT, group),
        rows::pack(&last_report),
    );
}

pub(super) fn remove_all<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: JobId,
) -> Result<(), R::Error> {
    for table in [JOB_ON_FAILURE, JOB_LAST_REPORT] {
        let key = job.key(table, group);
        if rows.contains(&key)? {
            rows.delete(key);
        }
    }
    Ok(())
}

/// Validates an on-failure action before it is proposed.
pub(super) fn check(action: &Action) -> Result<(), &'static str> {
    action.check()?;
    if codec::encode(0, action).len() > SPEC_BYTES_MAX {
        return Err("the on-failure action must be at most 8 KiB");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
