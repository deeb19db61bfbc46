//! Reads across namespaces, and the difference between a namespace and an earlier copy of it.

use std::collections::BTreeSet;

use super::table::{changes, removals, totals};
use super::{TaskName, TaskRow};
use crate::engine::state_machine::rows::{self, Rows, TASK, TASK_TOTALS};
use crate::engine::state_machine::{RecentChanges, groups};
use crate::id::{GroupId, Version};

/// The changes in a namespace after some version.
pub struct NamespaceDelta {
    /// The version of the namespace's last command.
    pub version: Version,
    /// The version of its last removal, which may be older than the delta.
    pub removed: Version,
    pub changed: Vec<(TaskName, TaskRow)>,
    /// `None` if no task was removed.
    pub removals: Option<Removals>,
}

/// The tasks that were removed after some version. The state keeps no tombstones.
pub enum Removals {
    /// The tasks with these names, if they existed at that version.
    Named(Vec<TaskName>),
    /// All tasks but these, which are the ones that exist now.
    AllExcept(BTreeSet<TaskName>),
}

/// Returns each namespace that has ever had a task, with the version of its last command.
pub fn namespaces<R: Rows>(rows: &R) -> Result<Vec<(GroupId, Version)>, R::Error> {
    let mut namespaces = Vec::new();
    let keys = vec![TASK_TOTALS]..rows::prefix_end(vec![TASK_TOTALS]);
    rows.scan(&keys, &mut |key, _| {
        namespaces.extend(key[1..].try_into().ok().map(GroupId::from_bytes));
        true
    })?;

    namespaces
        .into_iter()
        .map(|group| Ok((group, groups::head(rows, group)?.version)))
        .collect()
}

/// Returns the changes after version `after`, or `None` if there are none.
pub(crate) fn delta<R: Rows>(
    rows: &R,
    recent: &RecentChanges,
    group: GroupId,
    after: Version,
) -> Result<Option<NamespaceDelta>, R::Error> {
    let version = groups::head(rows, group)?.version;
    if version <= after {
        return Ok(None);
    }

    let mut changed = Vec::new();
    let mut upto = after;
    while upto < version {
        let page = changes(rows, group, upto)?;
        changed.extend(page.tasks);
        upto = page.upto;
    }

    let removed = totals(rows, group)?.removed;
    let removals = if removed <= after {
        None
    } else if let Some(names) = removals(rows, recent, group, after)? {
        Some(Removals::Named(names))
    } else {
        Some(Removals::AllExcept(names(rows, group)?))
    };
    Ok(Some(NamespaceDelta {
        version,
        removed,
        changed,
        removals,
    }))
}

fn names<R: Rows>(rows: &R, group: GroupId) -> Result<BTreeSet<TaskName>, R::Error> {
    let mut names = BTreeSet::new();
    rows.scan(&rows::group_keys(TASK, group), &mut |key, _| {
        names.insert(String::from_utf8_lossy(rows::key_suffix(key)).into_owned());
        true
    })?;
    Ok(names)
}
