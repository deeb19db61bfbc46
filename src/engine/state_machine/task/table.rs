//! Row storage for a namespace's tasks and audit history. Every write also maintains the totals and
//! the indexes by version and by expiry time.

use super::record::{HistoryRow, TaskName, TaskRow};
use crate::codec::{Decode, Encode, MalformedError};
use crate::engine::state_machine::rows::{
    self, Rows, RowsMut, TASK, TASK_EXPIRY, TASK_HISTORY, TASK_TOTALS,
};
use crate::engine::state_machine::{RecentChanges, groups};
use crate::id::{GroupId, Version};

/// The most audit history entries per namespace. The oldest are dropped first.
pub(crate) const HISTORY_MAX: usize = 256;

#[derive(Default, Encode, Decode)]
pub(super) struct TaskTotals {
    pub(super) tasks: u64,
    /// The last version at which a task was removed.
    pub(super) removed: Version,
}

/// A page of the tasks that changed after some version.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangedTasks {
    /// In version order.
    pub(crate) tasks: Vec<(TaskName, TaskRow)>,
    /// The version up to which the list is complete.
    pub(crate) upto: Version,
    /// The last version at which any task was removed.
    pub(crate) removed: Version,
}

pub fn get<R: Rows>(rows: &R, group: GroupId, name: &str) -> Result<Option<TaskRow>, R::Error> {
    rows::find(rows, &rows::key(TASK, group, name.as_bytes()))
}

/// Returns a version at or after the last change of a task, including its removal.
pub(crate) fn changed_at<R: Rows>(
    rows: &R,
    group: GroupId,
    name: &str,
) -> Result<Version, R::Error> {
    Ok(match get(rows, group, name)? {
        Some(task) => task.version(),
        None => totals(rows, group)?.removed,
    })
}

/// Returns a page of up to `limit` tasks from name `from`, and the first name of the next page.
pub(crate) fn page<R: Rows>(
    rows: &R,
    group: GroupId,
    from: &str,
    limit: usize,
) -> Result<rows::Page<(TaskName, TaskRow), TaskName>, R::Error> {
    let keys = rows::keys_from(TASK, group, from.as_bytes());
    let (entries, next) = rows::page_of_at_most(rows, &keys, limit)?;

    let tasks = entries.into_iter().map(|(key, value)| {
        let name = decode_name(rows::key_suffix(&key))?;
        Ok((name, rows::unpack(&value)?))
    });
    let next = next
        .map(|key| decode_name(rows::key_suffix(&key)))
        .transpose()?;
    Ok((tasks.collect::<Result<_, MalformedError>>()?, next))
}

/// Returns a page of the tasks that changed after version `after`.
pub(crate) fn changes<R: Rows>(
    rows: &R,
    group: GroupId,
    after: Version,
) -> Result<ChangedTasks, R::Error> {
    let (entries, upto) = groups::changes(rows, group, after, TASK, |_| true)?;
    let tasks = entries
        .into_iter()
        .map(|(name, task)| Ok((decode_name(&name)?, task)));
    Ok(ChangedTasks {
        tasks: tasks.collect::<Result<_, MalformedError>>()?,
        upto,
        removed: totals(rows, group)?.removed,
    })
}

/// Returns the tasks that were removed after version `after` and do not exist again, along with
/// names that never had a task. Returns `None` if `recent` lacks some of the changes.
pub(crate) fn removals<R: Rows>(
    rows: &R,
    recent: &RecentChanges,
    group: GroupId,
    after: Version,
) -> Result<Option<Vec<TaskName>>, R::Error> {
    let Some(changed) = recent.names(after, groups::head(rows, group)?.version) else {
        return Ok(None);
    };

    let mut removed = Vec::new();
    for name in changed {
        if get(rows, group, &name)?.is_none() {
            removed.push(name);
        }
    }
    Ok(Some(removed))
}

/// Returns the audit history, oldest first.
pub(crate) fn history<R: Rows>(rows: &R, group: GroupId) -> Result<Vec<HistoryRow>, R::Error> {
    let (entries, _) = rows::page(rows, &rows::group_keys(TASK_HISTORY, group))?;
    let history = entries.iter().map(|(_, value)| rows::unpack(value));
    Ok(history.collect::<Result<_, _>>()?)
}

/// Returns the last version at which a task of the namespace was removed.
pub(crate) fn removed_at<R: Rows>(rows: &R, group: GroupId) -> Result<Version, R::Error> {
    Ok(totals(rows, group)?.removed)
}

pub(super) fn totals<R: Rows>(rows: &R, group: GroupId) -> Result<TaskTotals, R::Error> {
    Ok(rows::find(rows, &rows::key(TASK_TOTALS, group, &[]))?.unwrap_or_default())
}

/// Writes a task and its indexes. `before` is the stored row, if any.
pub(super) fn put<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    name: &str,
    before: Option<&TaskRow>,
    task: &TaskRow,
) -> Result<(), R::Error> {
    match before {
        Some(before) => remove_indexes(rows, group, name, before),
        None => {
            let mut totals = totals(rows, group)?;
            totals.tasks += 1;
            put_totals(rows, group, &totals);
        }
    }

    rows.put(rows::key(TASK, group, name.as_bytes()), rows::pack(task));
    groups::index_change(rows, group, task.version(), name.as_bytes());
    if let Some(at_ms) = task.expires_at_ms() {
        rows.put(expiry_key(group, at_ms, name), Vec::new());
    }
    Ok(())
}

/// Deletes a task and its indexes. `task` must be the stored row.
pub(super) fn remove<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    name: &str,
    task: &TaskRow,
    version: Version,
) -> Result<(), R::Error> {
    remove_indexes(rows, group, name, task);
    rows.delete(rows::key(TASK, group, name.as_bytes()));

    let mut totals = totals(rows, group)?;
    totals.tasks = totals.tasks.saturating_sub(1);
    totals.removed = version;
    put_totals(rows, group, &totals);
    Ok(())
}

/// Deletes all tasks that have expired by `now_ms`.
pub(super) fn remove_expired<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    now_ms: u64,
    version: Version,
) -> Result<(), R::Error> {
    for (key, name) in expired(rows, group, now_ms)? {
        match get(rows, group, &name)? {
            Some(task) => remove(rows, group, &name, &task, version)?,
            None => rows.delete(key),
        }
    }
    Ok(())
}

/// Returns the tasks that have expired by `now_ms`, each after its key in the expiry index.
pub(super) fn expired<R: Rows>(
    rows: &R,
    group: GroupId,
    now_ms: u64,
) -> Result<Vec<(Vec<u8>, TaskName)>, R::Error> {
    let mut keys = rows::keys_upto(TASK_EXPIRY, group, now_ms);
    let mut expired = Vec::new();
    loop {
        let (entries, next) = rows::page(rows, &keys)?;
        for (key, _) in entries {
            // The key's suffix is the expiry time followed by the name.
            let name = rows::key_suffix(&key).get(size_of::<u64>()..);
            let name = decode_name(name.unwrap_or_default())?;
            expired.push((key, name));
        }

        match next {
            Some(next) => keys.start = next,
            None => return Ok(expired),
        }
    }
}

/// Appends an audit history entry, dropping the oldest beyond `HISTORY_MAX`.
pub(crate) fn append_history<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    entry: &HistoryRow,
) -> Result<(), R::Error> {
    let version_key = entry.version.as_u64().to_be_bytes();
    rows.put(
        rows::key(TASK_HISTORY, group, &version_key),
        rows::pack(entry),
    );

    let (history, _) = rows::page(rows, &rows::group_keys(TASK_HISTORY, group))?;
    let excess = history.len().saturating_sub(HISTORY_MAX);
    for (oldest, _) in history.into_iter().take(excess) {
        rows.delete(oldest);
    }
    Ok(())
}

fn put_totals<R: RowsMut>(rows: &mut R, group: GroupId, totals: &TaskTotals) {
    rows.put(rows::key(TASK_TOTALS, group, &[]), rows::pack(totals));
}

fn remove_indexes<R: RowsMut>(rows: &mut R, group: GroupId, name: &str, task: &TaskRow) {
    groups::unindex_change(rows, group, task.version());
    if let Some(at_ms) = task.expires_at_ms() {
        rows.delete(expiry_key(group, at_ms, name));
    }
}

fn expiry_key(group: GroupId, at_ms: u64, name: &str) -> Vec<u8> {
    let suffix = [&at_ms.to_be_bytes(), name.as_bytes()].concat();
    rows::key(TASK_EXPIRY, group, &suffix)
}

fn decode_name(bytes: &[u8]) -> Result<TaskName, MalformedError> {
    let name = String::from_utf8(bytes.to_vec());
    name.map_err(|_| MalformedError::Body("a task name is not valid UTF-8".into()))
}
