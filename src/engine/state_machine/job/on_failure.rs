//! What is done when a job fails, and of which failure somebody was told. The row of a job has no
//! room for it, so there are rows beside it.
//!
//! Each encoding begins with a version, which is never 0. So both have room for more: see `Grown`.

use super::record::{ExecutionPhase, JobId, JobRow};
use super::{Action, JobCommand, JobRefusal, SPEC_BYTES_MAX, Slot};
use crate::codec::{self, Decode, Encode};
use crate::engine::state_machine::rows::{self, JOB_ON_FAILURE, JOB_TOLD, Rows, RowsMut};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{GroupId, Version};

/// Somebody is told of the same job once in this time, in milliseconds.
pub(crate) const TOLD_PAUSE_MS: u64 = 60 * 60 * 1_000;

/// In place of a job: all jobs of the namespace that have nothing of their own. No job has this
/// number.
pub(crate) const ALL_JOBS: JobId = JobId::NONE;

/// What is done when a job fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
struct OnFailureRow {
    /// Where it was set.
    set: Version,
    /// By which command.
    by: ClaimId,
    action: Option<Action>,
}

/// The last failure of a job of which somebody was told.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
struct ToldRow {
    /// Where the execution has ended.
    ended: Version,
    /// The command that allowed it.
    by: ClaimId,
    at_ms: u64,
}

/// That of one job, or of [`ALL_JOBS`].
pub(crate) fn on_failure<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
) -> Result<Option<Action>, R::Error> {
    let row: Option<OnFailureRow> = rows::find(rows, &key(JOB_ON_FAILURE, group, job))?;
    Ok(row.and_then(|row| row.action))
}

/// `action` is that of a job that was just created or changed, or of [`ALL_JOBS`].
pub(super) fn put<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    job: JobId,
    by: ClaimId,
    action: Option<&Action>,
) {
    let key = key(JOB_ON_FAILURE, group, job);
    let row = OnFailureRow {
        set: version,
        by,
        action: action.cloned(),
    };
    // A late command must find out that it is late. Of a job, its own row tells that.
    if action.is_some() || job == ALL_JOBS {
        rows.put(key, rows::pack(&row));
    } else {
        rows.delete(key);
    }
}

/// Sets that of all jobs. Returns whether this changes anything.
pub(super) fn set_for_all<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
    action: Option<&Action>,
) -> Result<Result<bool, JobRefusal>, R::Error> {
    let known: Option<OnFailureRow> = rows::find(rows, &key(JOB_ON_FAILURE, group, ALL_JOBS))?;
    let known = known.unwrap_or_default();
    if known.by == command.id {
        return Ok(Ok(false));
    }
    if known.set > command.seen {
        return Ok(Err(JobRefusal::Changed));
    }
    put(rows, group, version, ALL_JOBS, command.id, action);
    Ok(Ok(true))
}

/// Whether the sender of this command may tell somebody of a failure. `None`: it may, and that is
/// recorded already.
pub(crate) fn may_tell<R: Rows>(
    rows: &R,
    group: GroupId,
    job: Option<&JobRow>,
    command: &JobCommand,
    slot: Slot,
) -> Result<Result<Option<Version>, JobRefusal>, R::Error> {
    let Some(job) = job else {
        return Ok(Err(JobRefusal::Missing));
    };
    let Some((execution, end)) = job
        .execution(slot)
        .and_then(|execution| Some((execution, execution.end.as_ref()?)))
    else {
        return Ok(Err(JobRefusal::Missing));
    };
    let has_failed = matches!(
        job.phase(execution),
        ExecutionPhase::Failed | ExecutionPhase::Missed | ExecutionPhase::Abandoned
    );
    let told: Option<ToldRow> = rows::find(rows, &key(JOB_TOLD, group, job.id))?;
    if told.as_ref().is_some_and(|told| told.by == command.id) {
        return Ok(Ok(None));
    }
    let is_silent = told.is_some_and(|told| {
        let since_ms = told.at_ms.abs_diff(command.at_ms);
        told.ended >= end.version || since_ms < TOLD_PAUSE_MS
    });
    // A worker that starts finds old failures, too.
    let ended_ms = execution.at_ms.saturating_add(end.took_ms);
    let is_old = command.at_ms.saturating_sub(ended_ms) >= TOLD_PAUSE_MS;
    if has_failed && !is_silent && !is_old {
        Ok(Ok(Some(end.version)))
    } else {
        Ok(Err(JobRefusal::Ended))
    }
}

pub(super) fn tell<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: Option<&JobRow>,
    command: &JobCommand,
    slot: Slot,
) -> Result<Option<JobRefusal>, R::Error> {
    Ok(match may_tell(rows, group, job, command, slot)? {
        Ok(Some(ended)) => {
            let told = ToldRow {
                ended,
                by: command.id,
                at_ms: command.at_ms,
            };
            rows.put(key(JOB_TOLD, group, command.job), rows::pack(&told));
            None
        }
        Ok(None) => None,
        Err(refusal) => Some(refusal),
    })
}

pub(super) fn forget<R: RowsMut>(rows: &mut R, group: GroupId, job: JobId) -> Result<(), R::Error> {
    for table in [JOB_ON_FAILURE, JOB_TOLD] {
        let key = key(table, group, job);
        if rows.get(&key)?.is_some() {
            rows.delete(key);
        }
    }
    Ok(())
}

/// Why no honest node proposes it.
pub(super) fn check(action: &Action) -> Result<(), &'static str> {
    action.check()?;
    if codec::encode(0, action).len() > SPEC_BYTES_MAX {
        return Err("what is done when a job fails has 8 KiB at most");
    }
    Ok(())
}

fn key(table: u8, group: GroupId, job: JobId) -> Vec<u8> {
    rows::key(table, group, &job.as_u64().to_be_bytes())
}

#[cfg(test)]
mod tests;
