//! Per-group bookkeeping: the group's version, and a change index ordered by version. A group is
//! one cell, one map, or the tasks, jobs or leases of one namespace.
//!
//! The index holds only the latest change of each slot, task or job, so it never outgrows the
//! group. Watchers catch up by scanning it from their last version.

use super::rows::{self, CHANGE, HEAD, LEVEL, PAGE_BYTES, Rows, RowsMut};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::{GroupId, Version};

/// A group's version and size. A cell gets a head row only when a write to it has no effect; until
/// then its record holds its version.
#[derive(Default, Encode, Decode)]
pub(super) struct GroupHead {
    /// The version of the group's last command.
    pub(super) version: Version,
    /// The number of decided slots in a map.
    pub(super) slots: u64,
}

pub(super) fn head<R: Rows>(rows: &R, group: GroupId) -> Result<GroupHead, R::Error> {
    Ok(rows::find(rows, &rows::key(HEAD, group, &[]))?.unwrap_or_default())
}

/// Returns whether the cluster has been finalized at this feature level or a later one. Commands
/// branch on this instead of `level::get`, because that module depends on them.
pub(super) fn has_level<R: Rows>(rows: &R, level: u32) -> Result<bool, R::Error> {
    let current: Option<u32> = rows::find(rows, &rows::key(LEVEL, GroupId::NETWORK, &[]))?;
    Ok(current.is_some_and(|current| current >= level))
}

/// Sets the group's version.
pub(super) fn advance<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
) -> Result<(), R::Error> {
    let head = head(rows, group)?;
    put_head(rows, group, &GroupHead { version, ..head });
    Ok(())
}

pub(super) fn put_head<R: RowsMut>(rows: &mut R, group: GroupId, head: &GroupHead) {
    rows.put(rows::key(HEAD, group, &[]), rows::pack(head));
}

/// Adds the slot, task or job called `name` to the change index.
pub(super) fn index_change<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    name: &[u8],
) {
    rows.put(change_key(group, version), name.to_vec());
}

/// Removes a change index entry, because its slot, task or job has changed again or was deleted.
pub(super) fn unindex_change<R: RowsMut>(rows: &mut R, group: GroupId, version: Version) {
    rows.delete(change_key(group, version));
}

fn change_key(group: GroupId, version: Version) -> Vec<u8> {
    rows::key(CHANGE, group, &version.as_u64().to_be_bytes())
}

/// Changed rows with their names, and the version up to which the list is complete.
pub(super) type ChangedRows<T> = (Vec<(Vec<u8>, T)>, Version);

/// The names of changed slots, tasks or jobs, each after the version of its change, and the version
/// up to which the list is complete.
type ChangedNames = (Vec<(Version, Vec<u8>)>, Version);

/// Returns a page of the change index after version `after`.
pub(super) fn changed_names<R: Rows>(
    rows: &R,
    group: GroupId,
    after: Version,
) -> Result<ChangedNames, R::Error> {
    let mut keys = rows::group_keys(CHANGE, group);
    // Appending a zero byte gives the first key after the entry for `after`.
    keys.start = [&change_key(group, after)[..], &[0]].concat();
    let (entries, next) = rows::page(rows, &keys)?;

    let mut names = Vec::with_capacity(entries.len());
    let mut upto = after;
    for (key, name) in entries {
        let version = rows::key_suffix(&key)
            .try_into()
            .map_err(|_| MalformedError::Body("a change index key has no version".into()))?;
        upto = Version::new(u64::from_be_bytes(version));
        names.push((upto, name));
    }

    // On the last page, the list is complete up to the group's version, even if the latest commands
    // left no index entry.
    if next.is_none() {
        upto = head(rows, group)?.version.max(upto);
    }
    Ok((names, upto))
}

/// Returns a page of the rows of `table` that changed after `after` and match `filter`, in version
/// order.
pub(super) fn changes<T: Decode<()>, R: Rows>(
    rows: &R,
    group: GroupId,
    after: Version,
    table: u8,
    filter: impl Fn(&[u8]) -> bool,
) -> Result<ChangedRows<T>, R::Error> {
    let (names, page_end) = changed_names(rows, group, after)?;

    let mut changes = Vec::new();
    let mut bytes = 0;
    let mut upto = after;
    for (version, name) in names {
        if filter(&name) {
            if bytes >= PAGE_BYTES {
                return Ok((changes, upto));
            }

            let value = rows.get(&rows::key(table, group, &name))?;
            let missing =
                || MalformedError::Body("the change index refers to a missing row".into());
            let value = value.ok_or_else(missing)?;
            bytes += name.len() + value.len();
            changes.push((name, rows::unpack(&value)?));
        }
        upto = version;
    }
    Ok((changes, page_end))
}
