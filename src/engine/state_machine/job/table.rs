//! Row storage for a namespace's jobs. Every write also maintains the totals and the secondary
//! indexes: by name, creating command, version and eviction time.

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

/// The most jobs in one namespace.
pub(super) const JOBS_MAX: u64 = 10_000;

/// The space quota of a namespace. Each job counts at its maximum size.
pub(super) const JOBS_BYTES_MAX: u64 = 16 * 1024 * 1024 - 4_096;

/// How many ended jobs are evicted in one batch. Every removal forces concurrent creations to
/// retry, so evicting one job per creation would make many of them fail.
pub(super) const EVICTION_BATCH_SIZE: usize = 100;

#[derive(Default, Encode, Decode)]
pub(super) struct JobTotals {
    pub(super) jobs: u64,
    /// The sum of the jobs' maximum sizes.
    pub(super) bytes: u64,
    /// The last version at which a job was removed.
    pub(super) removed: Version,
}

/// A page of the jobs that changed after some version.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangedJobs {
    /// In version order. Each job has only its active executions and the last one that ran.
    pub(crate) jobs: Vec<Arc<JobRow>>,
    /// The version up to which the list is complete.
    pub(crate) upto: Version,
}

pub(crate) fn get<R: Rows>(
    rows: &R,
    group: GroupId,
    id: JobId,
) -> Result<Option<Arc<JobRow>>, R::Error> {
    rows::find(rows, &id.key(JOB, group))
}

/// Returns a page of up to `limit` jobs starting at `from`, and the first ID of the next page.
pub(crate) fn page<R: Rows>(
    rows: &R,
    group: GroupId,
    from: JobId,
    limit: usize,
) -> Result<rows::Page<Arc<JobRow>, JobId>, R::Error> {
    let keys = rows::keys_from(JOB, group, &from.as_u64().to_be_bytes());
    let (entries, next) = rows::page_of_at_most(rows, &keys, limit)?;

    let jobs = entries.iter().map(|(_, value)| rows::unpack(value));
    let next = next
        .map(|key| decode_id(rows::key_suffix(&key)))
        .transpose()?;
    Ok((jobs.collect::<Result<_, _>>()?, next))
}

/// Returns a page of the jobs that changed after version `after`.
pub(crate) fn changes<R: Rows>(
    rows: &R,
    group: GroupId,
    after: Version,
) -> Result<ChangedJobs, R::Error> {
    let (entries, upto) = groups::changes(rows, group, after, JOB, |_| true)?;
    let jobs = entries
        .into_iter()
        .map(|(_, job): (_, JobRow)| job.without_history().into())
        .collect();
    Ok(ChangedJobs { jobs, upto })
}

/// Returns the job created by the command with this ID.
pub(crate) fn get_by_creation_id<R: Rows>(
    rows: &R,
    group: GroupId,
    id: ClaimId,
) -> Result<Option<Arc<JobRow>>, R::Error> {
    match rows.get(&rows::key(JOB_CREATION, group, &id.0))? {
        Some(id) => get(rows, group, decode_id(&id)?),
        None => Ok(None),
    }
}

pub(crate) fn get_by_name<R: Rows>(
    rows: &R,
    group: GroupId,
    name: &str,
) -> Result<Option<Arc<JobRow>>, R::Error> {
    match rows.get(&name_key(group, name))? {
        Some(id) => get(rows, group, decode_id(&id)?),
        None => Ok(None),
    }
}

/// Returns why `job` cannot be changed to `spec`, if its name is taken or the quota is exceeded.
pub(super) fn check_change<R: Rows>(
    rows: &R,
    group: GroupId,
    job: &JobRow,
    spec: &JobSpec,
) -> Result<Option<JobRefusal>, R::Error> {
    if let Some(name) = spec.name()
        && get_by_name(rows, group, name)?.is_some_and(|other| other.id != job.id)
    {
        return Ok(Some(JobRefusal::NameTaken));
    }

    let bytes = totals(rows, group)?.bytes;
    let other_bytes = bytes.saturating_sub(JobRow::bytes_max(&job.spec) as u64);
    let exceeds_quota = other_bytes + JobRow::bytes_max(spec) as u64 > JOBS_BYTES_MAX;
    Ok(exceeds_quota.then_some(JobRefusal::Full))
}

/// Returns the last version at which a job of the namespace was removed.
pub(crate) fn removed_at<R: Rows>(rows: &R, group: GroupId) -> Result<Version, R::Error> {
    Ok(totals(rows, group)?.removed)
}

pub(super) fn totals<R: Rows>(rows: &R, group: GroupId) -> Result<JobTotals, R::Error> {
    Ok(rows::find(rows, &rows::key(JOB_TOTALS, group, &[]))?.unwrap_or_default())
}

/// Returns whether a job of `bytes` fits, evicting a batch of the oldest ended jobs if necessary.
/// Evicts nothing if the batch would not free enough space.
pub(super) fn make_room<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    bytes: usize,
    now_ms: u64,
    version: Version,
) -> Result<bool, R::Error> {
    let totals = totals(rows, group)?;
    let needed = totals.bytes.saturating_add(bytes as u64);
    if totals.jobs < JOBS_MAX && needed <= JOBS_BYTES_MAX {
        return Ok(true);
    }

    let (evictable, _) = rows::page(rows, &rows::keys_upto(JOB_EXPIRY, group, now_ms))?;
    let mut oldest = Vec::new();
    for (key, _) in evictable.iter().take(EVICTION_BATCH_SIZE) {
        // The key's suffix is the eviction time followed by the job's ID.
        let id = rows::key_suffix(key).get(size_of::<u64>()..);
        oldest.extend(get(rows, group, decode_id(id.unwrap_or_default())?)?);
    }

    let freed: usize = oldest.iter().map(|job| JobRow::bytes_max(&job.spec)).sum();
    if oldest.is_empty() || needed.saturating_sub(freed as u64) > JOBS_BYTES_MAX {
        return Ok(false);
    }

    for job in oldest {
        remove(rows, group, &job, version)?;
    }
    Ok(true)
}

/// Writes a job and its indexes. `before` is the stored row, if any.
pub(super) fn put<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    before: Option<&JobRow>,
    job: &JobRow,
) -> Result<(), R::Error> {
    let id = job.id.as_u64().to_be_bytes();

    // A job counts at the maximum size for its spec, so the totals change only with the spec.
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
        Some(before) => remove_indexes(rows, group, before),
        None => rows.put(
            rows::key(JOB_CREATION, group, &job.origin.id.0),
            id.to_vec(),
        ),
    }
    if let Some(name) = job.spec.name() {
        rows.put(name_key(group, name), id.to_vec());
    }
    groups::index_change(rows, group, job.changed, &id);
    if let Some(at_ms) = job.evictable_at_ms() {
        rows.put(expiry_key(group, at_ms, job.id), Vec::new());
    }

    rows.put(job.id.key(JOB, group), rows::pack(job));
    Ok(())
}

/// Deletes a job and all its rows. `job` must be the stored row.
pub(super) fn remove<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: &JobRow,
    version: Version,
) -> Result<(), R::Error> {
    remove_indexes(rows, group, job);
    rows.delete(rows::key(JOB_CREATION, group, &job.origin.id.0));
    rows.delete(job.id.key(JOB, group));

    archive::remove_all(rows, group, job.id)?;
    on_failure::remove_all(rows, group, job.id)?;
    notifications::remove_all(rows, group, job.id)?;

    let mut totals = totals(rows, group)?;
    totals.jobs = totals.jobs.saturating_sub(1);
    let bytes = JobRow::bytes_max(&job.spec) as u64;
    totals.bytes = totals.bytes.saturating_sub(bytes);
    totals.removed = version;
    put_totals(rows, group, &totals);
    Ok(())
}

fn put_totals<R: RowsMut>(rows: &mut R, group: GroupId, totals: &JobTotals) {
    rows.put(rows::key(JOB_TOTALS, group, &[]), rows::pack(totals));
}

fn remove_indexes<R: RowsMut>(rows: &mut R, group: GroupId, job: &JobRow) {
    groups::unindex_change(rows, group, job.changed);
    if let Some(at_ms) = job.evictable_at_ms() {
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
    let suffix = [at_ms, id.as_u64()].map(u64::to_be_bytes);
    rows::key(JOB_EXPIRY, group, suffix.as_flattened())
}

fn decode_id(bytes: &[u8]) -> Result<JobId, MalformedError> {
    let id = bytes
        .try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| MalformedError::Body("a job ID is not 8 bytes long".into()))?;
    Ok(JobId::from_version(Version::new(id)))
}
