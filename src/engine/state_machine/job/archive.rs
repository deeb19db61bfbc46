//! Per-job ring buffers for what does not fit in the job's row: older executions, and the output of
//! successful ones.
//!
//! Each ring consists of a counter row and up to `RING_CAPACITY` item rows.

use super::record::{ExecutionRow, JobId};
use crate::codec::{Decode, Encode};
use crate::engine::state_machine::rows::{self, JOB_ARCHIVE, JOB_OUTPUT, Rows, RowsMut};
use crate::id::{GroupId, Version};

/// The most items in a ring. A new item overwrites the oldest.
pub(super) const RING_CAPACITY: u64 = 100;

/// The tail of a successful execution's output.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OutputRow {
    /// The version at which the execution was claimed.
    pub(crate) version: Version,
    pub(crate) text: String,
}

/// Appends to a job's ring in `table`: `JOB_ARCHIVE` for the executions that were evicted from its
/// row, or `JOB_OUTPUT` for an [`OutputRow`].
pub(super) fn append<R: RowsMut, T: Encode>(
    rows: &mut R,
    table: u8,
    group: GroupId,
    job: JobId,
    items: &[T],
) -> Result<(), R::Error> {
    if items.is_empty() {
        return Ok(());
    }

    // The counter holds the number of items ever appended.
    let count_key = job.key(table, group);
    let mut count: u64 = rows::find(rows, &count_key)?.unwrap_or_default();
    for item in items {
        let index = (count % RING_CAPACITY) as u8;
        rows.put(item_key(table, group, job, index), rows::pack(item));
        count += 1;
    }
    rows.put(count_key, rows::pack(&count));
    Ok(())
}

/// Returns the archived executions that were claimed before version `before`, newest first.
pub(crate) fn archived_executions<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
    before: Version,
) -> Result<Vec<ExecutionRow>, R::Error> {
    let mut executions: Vec<ExecutionRow> = read_ring(rows, JOB_ARCHIVE, group, job)?;
    executions.retain(|execution| execution.version < before);
    executions.sort_by_key(|execution| std::cmp::Reverse(execution.version));
    Ok(executions)
}

/// Returns the stored output of a job's successful executions, in no particular order.
pub(crate) fn outputs<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
) -> Result<Vec<OutputRow>, R::Error> {
    read_ring(rows, JOB_OUTPUT, group, job)
}

fn read_ring<T: Decode<()>, R: Rows>(
    rows: &R,
    table: u8,
    group: GroupId,
    job: JobId,
) -> Result<Vec<T>, R::Error> {
    let mut items = Vec::new();
    for index in 0..RING_CAPACITY as u8 {
        let Some(item) = rows::find(rows, &item_key(table, group, job, index))? else {
            break;
        };
        items.push(item);
    }
    Ok(items)
}

/// Deletes both rings of a job.
pub(super) fn remove_all<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: JobId,
) -> Result<(), R::Error> {
    for table in [JOB_ARCHIVE, JOB_OUTPUT] {
        let count_key = job.key(table, group);
        let count: u64 = rows::find(rows, &count_key)?.unwrap_or_default();
        for index in 0..count.min(RING_CAPACITY) as u8 {
            rows.delete(item_key(table, group, job, index));
        }
        if count > 0 {
            rows.delete(count_key);
        }
    }
    Ok(())
}

fn item_key(table: u8, group: GroupId, job: JobId, index: u8) -> Vec<u8> {
    [&job.key(table, group)[..], &[index]].concat()
}
