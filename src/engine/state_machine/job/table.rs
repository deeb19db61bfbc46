//! The jobs of a namespace as rows.

use std::sync::Arc;

use super::record::{JobId, JobRow};
use super::{JobRefusal, JobSpec, archive, notifications, on_failure};
use crate::codec::{Decode, Encode, MalformedError};
use crate::engine::state_machine::groups;
use crate::engine::state_machine::rows::{
    self, JOB, JOB_CREATION, JOB_EXPIRY, JOB_NAME, JOB_TOTALS, Rows, RowsMut,
};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{GroupId, Version};

/// The most jobs of one namespace.
pub(super) const JOBS_MAX: u64 = 10_000;

/// What all of them may take at most, each at its largest.
pub(super) const JOBS_BYTES_MAX: u64 = 16 * 1024 * 1024 - 4_096;

/// How many ended jobs are removed at once to make room. Each removal makes creations that are
/// under way look again, so that one removal for each creation would make many of them fail.
pub(super) const REMOVED_AT_ONCE: usize = 100;

#[derive(Default, Encode, Decode)]
pub(super) struct JobTotals {
    pub(super) jobs: u64,
    /// What they may take, each at its largest.
    pub(super) bytes: u64,
    /// The last version at which a job was removed.
    pub(super) removed: Version,
}

/// What has changed after a version.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangedJobs {
    /// In the order of their changes. Of their history they have what is open and the last tick
    /// that was run.
    pub(crate) jobs: Vec<Arc<JobRow>>,
    /// These are all there are up to this version.
    pub(crate) upto: Version,
}

pub(crate) fn get<R: Rows>(
    rows: &R,
    group: GroupId,
    id: JobId,
) -> Result<Option<Arc<JobRow>>, R::Error> {
    rows::find(rows, &job_key(group, id))
}

/// The first jobs from an id on, and the next id if there are more.
pub(crate) fn page<R: Rows>(
    rows: &R,
    group: GroupId,
    from: JobId,
) -> Result<rows::Page<Arc<JobRow>, JobId>, R::Error> {
    let from = from.as_u64().to_be_bytes();
    let (found, next) = rows::page(rows, &rows::keys_from(JOB, group, &from))?;
    let jobs = found.iter().map(|(_, value)| rows::unpack(value));
    let next = next.map(|key| id_of(rows::rest_of(&key))).transpose()?;
    Ok((jobs.collect::<Result<_, _>>()?, next))
}

/// The first jobs that have changed after a version.
pub(crate) fn changes<R: Rows>(
    rows: &R,
    group: GroupId,
    after: Version,
) -> Result<ChangedJobs, R::Error> {
    let (found, upto) = groups::changes(rows, group, after, JOB, |_| true)?;
    let jobs = found.into_iter();
    Ok(ChangedJobs {
        jobs: jobs
            .map(|(_, job): (_, JobRow)| job.without_history().into())
            .collect(),
        upto,
    })
}

/// The job that was created by the command with this id.
pub(crate) fn created_by<R: Rows>(
    rows: &R,
    group: GroupId,
    id: ClaimId,
) -> Result<Option<Arc<JobRow>>, R::Error> {
    match rows.get(&rows::key(JOB_CREATION, group, &id.0))? {
        Some(id) => get(rows, group, id_of(&id)?),
        None => Ok(None),
    }
}

/// The job with this name.
pub(crate) fn named<R: Rows>(
    rows: &R,
    group: GroupId,
    name: &str,
) -> Result<Option<Arc<JobRow>>, R::Error> {
    match rows.get(&name_key(group, name))? {
        Some(id) => get(rows, group, id_of(&id)?),
        None => Ok(None),
    }
}

/// Why a job cannot become what `spec` says, if so.
pub(super) fn may_become<R: Rows>(
    rows: &R,
    group: GroupId,
    job: &JobRow,
    spec: &JobSpec,
) -> Result<Option<JobRefusal>, R::Error> {
    if let Some(name) = spec.name()
        && named(rows, group, name)?.is_some_and(|other| other.id != job.id)
    {
        return Ok(Some(JobRefusal::NameTaken));
    }
    let bytes = totals(rows, group)?.bytes;
    let others = bytes.saturating_sub(JobRow::bytes_max(&job.spec) as u64);
    let is_too_much = others + JobRow::bytes_max(spec) as u64 > JOBS_BYTES_MAX;
    Ok(is_too_much.then_some(JobRefusal::Full))
}

pub(super) fn totals<R: Rows>(rows: &R, group: GroupId) -> Result<JobTotals, R::Error> {
    Ok(rows::find(rows, &rows::key(JOB_TOTALS, group, &[]))?.unwrap_or_default())
}

/// Whether there is room for a job that may take so much. If there is none, the jobs that ended
/// first are removed, unless that is not enough.
pub(super) fn make_room<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    bytes: usize,
    now_ms: u64,
    at: Version,
) -> Result<bool, R::Error> {
    let totals = totals(rows, group)?;
    let needed = totals.bytes.saturating_add(bytes as u64);
    if totals.jobs < JOBS_MAX && needed <= JOBS_BYTES_MAX {
        return Ok(true);
    }
    let (over, _) = rows::page(rows, &rows::keys_upto(JOB_EXPIRY, group, now_ms))?;
    let mut oldest = Vec::new();
    for (key, _) in over.iter().take(REMOVED_AT_ONCE) {
        let id = rows::rest_of(key).get(size_of::<u64>()..);
        oldest.extend(get(rows, group, id_of(id.unwrap_or_default())?)?);
    }
    let freed: usize = oldest.iter().map(|job| JobRow::bytes_max(&job.spec)).sum();
    if oldest.is_empty() || needed.saturating_sub(freed as u64) > JOBS_BYTES_MAX {
        return Ok(false);
    }
    for job in oldest {
        remove(rows, group, &job, at)?;
    }
    Ok(true)
}

/// `before` is the job as it was, if it was there.
pub(super) fn put<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    before: Option<&JobRow>,
    job: &JobRow,
) -> Result<(), R::Error> {
    let id = job.id.as_u64().to_be_bytes();
    if before.is_none_or(|before| before.spec != job.spec) {
        let mut totals = totals(rows, group)?;
        match before {
            Some(before) => {
                let bytes = JobRow::bytes_max(&before.spec) as u64;
                totals.bytes = totals.bytes.saturating_sub(bytes);
            }
            None => totals.jobs += 1,
        }
        totals.bytes += JobRow::bytes_max(&job.spec) as u64;
        put_totals(rows, group, &totals);
    }
    match before {
        Some(before) => forget_indexes(rows, group, before),
        None => rows.put(rows::key(JOB_CREATION, group, &job.made.id.0), id.to_vec()),
    }
    if let Some(name) = job.spec.name() {
        rows.put(name_key(group, name), id.to_vec());
    }
    groups::note_change(rows, group, job.changed, &id);
    if let Some(at_ms) = job.over_at_ms() {
        rows.put(expiry_key(group, at_ms, job.id), Vec::new());
    }
    rows.put(job_key(group, job.id), rows::pack(job));
    Ok(())
}

/// `job` is the job as it was.
pub(super) fn remove<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: &JobRow,
    at: Version,
) -> Result<(), R::Error> {
    forget_indexes(rows, group, job);
    rows.delete(rows::key(JOB_CREATION, group, &job.made.id.0));
    rows.delete(job_key(group, job.id));
    archive::forget(rows, group, job.id)?;
    on_failure::forget(rows, group, job.id)?;
    notifications::forget(rows, group, job.id)?;
    let mut totals = totals(rows, group)?;
    totals.jobs = totals.jobs.saturating_sub(1);
    let bytes = JobRow::bytes_max(&job.spec) as u64;
    totals.bytes = totals.bytes.saturating_sub(bytes);
    totals.removed = at;
    put_totals(rows, group, &totals);
    Ok(())
}

fn put_totals<R: RowsMut>(rows: &mut R, group: GroupId, totals: &JobTotals) {
    rows.put(rows::key(JOB_TOTALS, group, &[]), rows::pack(totals));
}

fn forget_indexes<R: RowsMut>(rows: &mut R, group: GroupId, job: &JobRow) {
    groups::forget_change(rows, group, job.changed);
    if let Some(at_ms) = job.over_at_ms() {
        rows.delete(expiry_key(group, at_ms, job.id));
    }
    if let Some(name) = job.spec.name() {
        rows.delete(name_key(group, name));
    }
}

fn name_key(group: GroupId, name: &str) -> Vec<u8> {
    rows::key(JOB_NAME, group, name.as_bytes())
}

fn expiry_key(group: GroupId, at_ms: u64, id: JobId) -> Vec<u8> {
    let rest = [at_ms, id.as_u64()].map(u64::to_be_bytes);
    rows::key(JOB_EXPIRY, group, rest.as_flattened())
}

fn job_key(group: GroupId, id: JobId) -> Vec<u8> {
    rows::key(JOB, group, &id.as_u64().to_be_bytes())
}

fn id_of(bytes: &[u8]) -> Result<JobId, MalformedError> {
    let id = bytes.try_into().map(u64::from_be_bytes);
    let id = id.map_err(|_| MalformedError::Body("the id of a job is no number".into()))?;
    Ok(JobId::of(Version::new(id)))
}
