//! The tasks of a namespace as rows.

use super::record::{HistoryRow, TaskName, TaskRow};
use crate::codec::{Decode, Encode, MalformedError};
use crate::engine::state_machine::groups;
use crate::engine::state_machine::rows::{
    self, Rows, RowsMut, TASK, TASK_EXPIRY, TASK_HISTORY, TASK_TOTALS,
};
use crate::id::{GroupId, Version};

/// The most steps of operators that the history keeps; then it drops the oldest.
pub(super) const HISTORY_MAX: usize = 256;

#[derive(Default, Encode, Decode)]
pub(super) struct TaskTotals {
    pub(super) tasks: u64,
    /// The last version at which a task was removed.
    pub(super) removed: Version,
}

/// What has changed after a version.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangedTasks {
    /// In the order of their changes.
    pub(crate) tasks: Vec<(TaskName, TaskRow)>,
    /// These are all there are up to this version.
    pub(crate) upto: Version,
    /// The last version at which any task was removed.
    pub(crate) removed: Version,
}

pub fn get<R: Rows>(rows: &R, group: GroupId, name: &str) -> Result<Option<TaskRow>, R::Error> {
    rows::find(rows, &rows::key(TASK, group, name.as_bytes()))
}

/// The first tasks from a name on, and the next name if there are more.
pub(crate) fn page<R: Rows>(
    rows: &R,
    group: GroupId,
    from: &str,
) -> Result<rows::Page<(TaskName, TaskRow), TaskName>, R::Error> {
    let (found, next) = rows::page(rows, &rows::keys_from(TASK, group, from.as_bytes()))?;
    let tasks = found.into_iter().map(|(key, value)| {
        let name = name_of(rows::rest_of(&key))?;
        Ok((name, rows::unpack(&value)?))
    });
    let next = next.map(|key| name_of(rows::rest_of(&key))).transpose()?;
    Ok((tasks.collect::<Result<_, MalformedError>>()?, next))
}

/// The first tasks that have changed after a version.
pub(crate) fn changes<R: Rows>(
    rows: &R,
    group: GroupId,
    after: Version,
) -> Result<ChangedTasks, R::Error> {
    let (found, upto) = groups::changes(rows, group, after, TASK, |_| true)?;
    let tasks = found.into_iter();
    let tasks = tasks.map(|(name, task)| Ok((name_of(&name)?, task)));
    Ok(ChangedTasks {
        tasks: tasks.collect::<Result<_, MalformedError>>()?,
        upto,
        removed: totals(rows, group)?.removed,
    })
}

/// What operators did last, oldest first.
pub(crate) fn history<R: Rows>(rows: &R, group: GroupId) -> Result<Vec<HistoryRow>, R::Error> {
    let (found, _) = rows::page(rows, &rows::keys_of(TASK_HISTORY, group))?;
    let history = found.iter().map(|(_, value)| rows::unpack(value));
    Ok(history.collect::<Result<_, _>>()?)
}

pub(super) fn totals<R: Rows>(rows: &R, group: GroupId) -> Result<TaskTotals, R::Error> {
    Ok(rows::find(rows, &rows::key(TASK_TOTALS, group, &[]))?.unwrap_or_default())
}

/// `before` is the task as it was, if it was there.
pub(super) fn put<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    name: &str,
    before: Option<&TaskRow>,
    task: &TaskRow,
) -> Result<(), R::Error> {
    match before {
        Some(before) => forget_indexes(rows, group, name, before),
        None => {
            let mut totals = totals(rows, group)?;
            totals.tasks += 1;
            put_totals(rows, group, &totals);
        }
    }
    rows.put(rows::key(TASK, group, name.as_bytes()), rows::pack(task));
    groups::note_change(rows, group, task.version(), name.as_bytes());
    if let Some(at_ms) = task.over_at_ms() {
        rows.put(expiry_key(group, at_ms, name), Vec::new());
    }
    Ok(())
}

/// `task` is the task as it was.
pub(super) fn remove<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    name: &str,
    task: &TaskRow,
    at: Version,
) -> Result<(), R::Error> {
    forget_indexes(rows, group, name, task);
    rows.delete(rows::key(TASK, group, name.as_bytes()));
    let mut totals = totals(rows, group)?;
    totals.tasks = totals.tasks.saturating_sub(1);
    totals.removed = at;
    put_totals(rows, group, &totals);
    Ok(())
}

/// Removes all tasks that are over.
pub(super) fn remove_over<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    now_ms: u64,
    at: Version,
) -> Result<(), R::Error> {
    let mut keys = rows::keys_upto(TASK_EXPIRY, group, now_ms);
    loop {
        let (over, next) = rows::page(rows, &keys)?;
        for (key, _) in over {
            let name = rows::rest_of(&key).get(size_of::<u64>()..);
            let name = name_of(name.unwrap_or_default())?;
            match get(rows, group, &name)? {
                Some(task) => remove(rows, group, &name, &task, at)?,
                None => rows.delete(key),
            }
        }
        match next {
            Some(next) => keys.start = next,
            None => return Ok(()),
        }
    }
}

/// Remembers what an operator did, and forgets the oldest beyond [`HISTORY_MAX`].
pub(crate) fn note_history<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    entry: &HistoryRow,
) -> Result<(), R::Error> {
    let at = entry.version.as_u64().to_be_bytes();
    rows.put(rows::key(TASK_HISTORY, group, &at), rows::pack(entry));
    let (history, _) = rows::page(rows, &rows::keys_of(TASK_HISTORY, group))?;
    let beyond = history.len().saturating_sub(HISTORY_MAX);
    for (oldest, _) in history.into_iter().take(beyond) {
        rows.delete(oldest);
    }
    Ok(())
}

fn put_totals<R: RowsMut>(rows: &mut R, group: GroupId, totals: &TaskTotals) {
    rows.put(rows::key(TASK_TOTALS, group, &[]), rows::pack(totals));
}

fn forget_indexes<R: RowsMut>(rows: &mut R, group: GroupId, name: &str, task: &TaskRow) {
    groups::forget_change(rows, group, task.version());
    if let Some(at_ms) = task.over_at_ms() {
        rows.delete(expiry_key(group, at_ms, name));
    }
}

fn expiry_key(group: GroupId, at_ms: u64, name: &str) -> Vec<u8> {
    let rest = [&at_ms.to_be_bytes(), name.as_bytes()].concat();
    rows::key(TASK_EXPIRY, group, &rest)
}

fn name_of(bytes: &[u8]) -> Result<TaskName, MalformedError> {
    let name = String::from_utf8(bytes.to_vec());
    name.map_err(|_| MalformedError::Body("the name of a task is no text".into()))
}
