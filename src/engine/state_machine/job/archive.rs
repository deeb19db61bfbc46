//! What a job itself has no room for: older executions, and the output of those that have succeeded.
//! For each job, both are a ring of rows.

use super::record::{ExecutionRow, JobId};
use crate::codec::{Decode, Encode};
use crate::engine::state_machine::rows::{self, JOB_OUTPUT, JOB_PAST, Rows, RowsMut};
use crate::id::{GroupId, Version};

/// The most rows of a ring. The oldest makes room for a new one.
pub(super) const PAST_MAX: u64 = 100;

/// The end of the output of an execution that has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OutputRow {
    /// Where the execution was claimed.
    pub(crate) version: Version,
    pub(crate) text: String,
}

/// Puts executions after those that are here.
pub(super) fn keep<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: JobId,
    executions: &[ExecutionRow],
) -> Result<(), R::Error> {
    put(rows, JOB_PAST, group, job, executions)
}

pub(super) fn keep_output<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: JobId,
    output: OutputRow,
) -> Result<(), R::Error> {
    put(rows, JOB_OUTPUT, group, job, &[output])
}

fn put<R: RowsMut, T: Encode>(
    rows: &mut R,
    table: u8,
    group: GroupId,
    job: JobId,
    items: &[T],
) -> Result<(), R::Error> {
    if items.is_empty() {
        return Ok(());
    }
    // How many there ever were.
    let count_key = key(table, group, job, &[]);
    let mut count: u64 = rows::find(rows, &count_key)?.unwrap_or_default();
    for item in items {
        let place = (count % PAST_MAX) as u8;
        rows.put(key(table, group, job, &[place]), rows::pack(item));
        count += 1;
    }
    rows.put(count_key, rows::pack(&count));
    Ok(())
}

/// The executions of a job that were claimed before a version and are here, latest first.
pub(crate) fn past<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
    before: Version,
) -> Result<Vec<ExecutionRow>, R::Error> {
    let mut past: Vec<ExecutionRow> = all(rows, JOB_PAST, group, job)?;
    past.retain(|execution| execution.version < before);
    past.sort_by_key(|execution| std::cmp::Reverse(execution.version));
    Ok(past)
}

/// What the executions of a job have said that have succeeded, in no order.
pub(crate) fn outputs<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
) -> Result<Vec<OutputRow>, R::Error> {
    all(rows, JOB_OUTPUT, group, job)
}

fn all<T: Decode<()>, R: Rows>(
    rows: &R,
    table: u8,
    group: GroupId,
    job: JobId,
) -> Result<Vec<T>, R::Error> {
    let mut found = Vec::new();
    for place in 0..PAST_MAX as u8 {
        match rows::find(rows, &key(table, group, job, &[place]))? {
            Some(item) => found.push(item),
            None => break,
        }
    }
    Ok(found)
}

pub(super) fn forget<R: RowsMut>(rows: &mut R, group: GroupId, job: JobId) -> Result<(), R::Error> {
    for table in [JOB_PAST, JOB_OUTPUT] {
        let count_key = key(table, group, job, &[]);
        let count: u64 = rows::find(rows, &count_key)?.unwrap_or_default();
        for place in 0..count.min(PAST_MAX) as u8 {
            rows.delete(key(table, group, job, &[place]));
        }
        if count > 0 {
            rows.delete(count_key);
        }
    }
    Ok(())
}

fn key(table: u8, group: GroupId, job: JobId, place: &[u8]) -> Vec<u8> {
    let id = job.as_u64().to_be_bytes();
    rows::key(table, group, &[&id[..], place].concat())
}
