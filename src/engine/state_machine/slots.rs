//! Write-once slots: a cell has one, a map has any number.
//!
//! A record never changes. A fresh cell costs one row, and one more for its name.

use std::ops::Bound;
use std::sync::Arc;

use super::groups;
use super::names::{self, CellName};
use super::rows::{self, RECORD, Rows, RowsMut};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::{GroupId, GroupKind, NodeId, ProposalId, Version};

/// The name of a slot within its group. That of a cell is empty, that of a map's slot is not.
pub type SlotKey = Vec<u8>;

/// The longest name of a slot, in bytes.
pub(crate) const SLOT_BYTES_MAX: usize = 1024;

/// What can be followed: a cell, a slot of a map, a lease, or a whole map or namespace. The slot of a
/// lease is its name. A cell, a map and a namespace have the empty slot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Place {
    pub group: GroupId,
    pub slot: SlotKey,
}

impl Place {
    pub fn new(group: GroupId, slot: SlotKey) -> Self {
        Self { group, slot }
    }

    pub fn of_group(group: GroupId) -> Self {
        Self::new(group, SlotKey::new())
    }

    pub(crate) fn of_lease(group: GroupId, name: &str) -> Self {
        Self::new(group, name.into())
    }

    /// Returns the name of the lease, if this is a single lease.
    pub(crate) fn lease_name(&self) -> Option<&str> {
        let is_lease = self.group.is_leases() && !self.slot.is_empty();
        is_lease.then(|| str::from_utf8(&self.slot).ok())?
    }
}

/// A value offered for a slot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Proposal {
    pub id: ProposalId,
    pub value: Arc<[u8]>,
    /// The proposer's wall clock in milliseconds since the Unix epoch. Information only.
    pub proposed_at_ms: u64,
}

/// A decided slot. It never changes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Record {
    pub proposal: Proposal,
    /// Where in the log the proposal won.
    pub version: Version,
}

impl Record {
    pub(crate) fn proposer(&self) -> NodeId {
        self.proposal.id.node()
    }
}

/// A slot and its record.
pub type Decided = (SlotKey, Arc<Record>);

/// Slots that follow each other by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Range {
    /// The first name that is in it.
    pub(crate) from: SlotKey,
    /// The first name after it; without one it goes on for ever.
    pub(crate) to: Option<SlotKey>,
}

impl Range {
    pub(crate) fn of_bounds(from: Bound<SlotKey>, to: Bound<SlotKey>) -> Self {
        let after = |slot: SlotKey| [&slot[..], &[0]].concat();
        Self {
            from: match from {
                Bound::Included(slot) => slot,
                Bound::Excluded(slot) => after(slot),
                Bound::Unbounded => SlotKey::new(),
            },
            to: match to {
                Bound::Included(slot) => Some(after(slot)),
                Bound::Excluded(slot) => Some(slot),
                Bound::Unbounded => None,
            },
        }
    }

    pub(crate) fn contains(&self, slot: &[u8]) -> bool {
        let is_before_end = self.to.as_ref().is_none_or(|to| slot < to.as_slice());
        self.from.as_slice() <= slot && is_before_end
    }
}

/// The version of a group: that of its last command, or 0.
pub fn version<R: Rows>(rows: &R, group: GroupId) -> Result<Version, R::Error> {
    match group.kind() {
        GroupKind::Cell => Ok(cell(rows, group)?.0),
        GroupKind::Map | GroupKind::Tasks | GroupKind::Jobs | GroupKind::Leases => {
            Ok(groups::head(rows, group)?.version)
        }
    }
}

/// The version of a cell, and what was decided there.
pub(crate) fn cell<R: Rows>(
    rows: &R,
    group: GroupId,
) -> Result<(Version, Option<Arc<Record>>), R::Error> {
    let record = record(rows, group, &[])?;
    let decided = record
        .as_ref()
        .map_or(Version::ZERO, |record| record.version);
    Ok((groups::head(rows, group)?.version.max(decided), record))
}

pub fn record<R: Rows>(
    rows: &R,
    group: GroupId,
    slot: &[u8],
) -> Result<Option<Arc<Record>>, R::Error> {
    rows::find(rows, &rows::key(RECORD, group, slot))
}

/// How many slots of a map are decided.
pub(crate) fn count<R: Rows>(rows: &R, map: GroupId) -> Result<u64, R::Error> {
    Ok(groups::head(rows, map)?.slots)
}

/// The first slots of a range by name, and the rest of the range if there are more.
pub(crate) fn page<R: Rows>(
    rows: &R,
    map: GroupId,
    range: &Range,
) -> Result<(Vec<Decided>, Option<Range>), R::Error> {
    let mut keys = rows::keys_from(RECORD, map, &range.from);
    if let Some(to) = &range.to {
        keys.end = rows::key(RECORD, map, to);
    }
    let (found, next) = rows::page(rows, &keys)?;
    let slots = found.into_iter().map(|(key, value)| {
        let record = rows::unpack(&value)?;
        Ok((rows::rest_of(&key).to_vec(), record))
    });
    let rest = next.map(|key| Range {
        from: rows::rest_of(&key).to_vec(),
        to: range.to.clone(),
    });
    Ok((slots.collect::<Result<_, MalformedError>>()?, rest))
}

/// The first slots of a range that were decided after a version, in that order, and up to which
/// version these are all.
pub(crate) fn changes<R: Rows>(
    rows: &R,
    map: GroupId,
    after: Version,
    range: &Range,
) -> Result<(Vec<Decided>, Version), R::Error> {
    groups::changes(rows, map, after, RECORD, |slot| range.contains(slot))
}

/// Applies a write: the first proposal stays, anything later only advances the group's version.
pub(super) fn write<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    slot: &SlotKey,
    proposal: Option<(&Proposal, Option<&CellName>)>,
) -> Result<Option<Arc<Record>>, R::Error> {
    let known = record(rows, group, slot)?;
    let (None, Some((proposal, name))) = (&known, proposal) else {
        groups::advance(rows, group, version)?;
        return Ok(known);
    };
    let record = Arc::new(Record {
        proposal: proposal.clone(),
        version,
    });
    rows.put(rows::key(RECORD, group, slot), rows::pack(&record));
    if group.is_map() {
        groups::note_change(rows, group, version, slot);
        groups::count_slot(rows, group, version)?;
    } else if let Some(name) = name {
        names::put(rows, group, name);
    }
    Ok(Some(record))
}
