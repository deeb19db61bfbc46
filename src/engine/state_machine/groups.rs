//! What a group keeps beside its slots, tasks or jobs: its version, and what changed when.

use super::rows::{self, CHANGE, HEAD, LEVEL, PAGE_BYTES, Rows, RowsMut};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::{GroupId, Version};

/// A cell has none until a write to it is ignored.
#[derive(Default, Encode, Decode)]
pub(super) struct GroupHead {
    /// Of the group's last command.
    pub(super) version: Version,
    /// How many slots of a map are decided.
    pub(super) slots: u64,
}

pub(super) fn head<R: Rows>(rows: &R, group: GroupId) -> Result<GroupHead, R::Error> {
    Ok(rows::find(rows, &rows::key(HEAD, group, &[]))?.unwrap_or_default())
}

/// Returns whether the cluster has been finalized at this feature level or a later one. Commands
/// branch on this instead of `level::get`, because that module depends on them.
pub(super) fn has_level<R: Rows>(rows: &R, level: u32) -> Result<bool, R::Error> {
    let raised: Option<u32> = rows::find(rows, &rows::key(LEVEL, GroupId::NETWORK, &[]))?;
    Ok(raised.is_some_and(|raised| raised >= level))
}

/// The last command of the group is at `version`.
pub(super) fn advance<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
) -> Result<(), R::Error> {
    let head = head(rows, group)?;
    put_head(rows, group, &GroupHead { version, ..head });
    Ok(())
}

/// The last command of the map is at `version`, and has decided a slot.
pub(super) fn count_slot<R: RowsMut>(
    rows: &mut R,
    map: GroupId,
    version: Version,
) -> Result<(), R::Error> {
    let slots = head(rows, map)?.slots + 1;
    put_head(rows, map, &GroupHead { version, slots });
    Ok(())
}

fn put_head<R: RowsMut>(rows: &mut R, group: GroupId, head: &GroupHead) {
    rows.put(rows::key(HEAD, group, &[]), rows::pack(head));
}

/// Notes that the slot, task or job called `name` has changed.
pub(super) fn note_change<R: RowsMut>(rows: &mut R, group: GroupId, at: Version, name: &[u8]) {
    rows.put(change_key(group, at), name.to_vec());
}

/// Removes the note of an older change, because the slot, task or job has changed again or is
/// gone.
pub(super) fn forget_change<R: RowsMut>(rows: &mut R, group: GroupId, at: Version) {
    rows.delete(change_key(group, at));
}

fn change_key(group: GroupId, at: Version) -> Vec<u8> {
    rows::key(CHANGE, group, &at.as_u64().to_be_bytes())
}

/// Rows with their names, and up to which version these are all.
pub(super) type ChangedRows<T> = (Vec<(Vec<u8>, T)>, Version);

/// The first rows of `table` that have changed after a version, in that order, with their names, and
/// up to which version these are all.
pub(super) fn changes<T: Decode<()>, R: Rows>(
    rows: &R,
    group: GroupId,
    after: Version,
    table: u8,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<ChangedRows<T>, R::Error> {
    let broken = |what: &str| MalformedError::Body(what.into());
    let mut keys = rows::keys_of(CHANGE, group);
    keys.start = [&change_key(group, after)[..], &[0]].concat();
    let (found, next) = rows::page(rows, &keys)?;
    let (mut changes, mut bytes, mut upto) = (Vec::new(), 0, after);
    for (key, name) in found {
        let at = rows::rest_of(&key).try_into().map(u64::from_be_bytes);
        let at = Version::new(at.map_err(|_| broken("a change without a version"))?);
        if is_wanted(&name) {
            if bytes >= PAGE_BYTES {
                return Ok((changes, upto));
            }
            let value = rows.get(&rows::key(table, group, &name))?;
            let value = value.ok_or(broken("what has changed is not there"))?;
            bytes += name.len() + value.len();
            changes.push((name, rows::unpack(&value)?));
        }
        upto = at;
    }
    if next.is_none() {
        upto = head(rows, group)?.version.max(upto);
    }
    Ok((changes, upto))
}
