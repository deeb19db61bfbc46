//! Write-once registers, called slots. A cell has one slot, and a map has any number.
//!
//! Invariant: a record never changes once written, and only an expiring map ever deletes one.
//! A new cell costs one row, plus one for its name.

use std::ops::Bound;
use std::sync::Arc;

use super::groups;
use super::names::{self, CellName};
use super::rows::{self, KeyRange, RECORD, Rows, RowsMut};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::{GroupId, GroupKind, NodeId, ProposalId, Version};

/// The key of a slot within its group. It is empty for a cell and non-empty in a map.
pub type SlotKey = Vec<u8>;

/// The longest slot key, in bytes.
pub(crate) const SLOT_BYTES_MAX: usize = 1024;

/// The target of a watch: a cell, a map slot, a lease, a task, or a whole map or namespace. For a
/// lease or a task, `slot` is its name. For a cell, a whole map or a namespace, it is empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct WatchKey {
    pub group: GroupId,
    pub slot: SlotKey,
}

impl WatchKey {
    pub fn new(group: GroupId, slot: SlotKey) -> Self {
        Self { group, slot }
    }

    pub fn for_group(group: GroupId) -> Self {
        Self::new(group, SlotKey::new())
    }

    pub(crate) fn for_name(group: GroupId, name: &str) -> Self {
        Self::new(group, name.into())
    }

    /// Returns whether this is a cell or a key of a permanent map. Nothing else keeps its value.
    pub(crate) fn is_permanent_slot(&self) -> bool {
        self.group.is_cell() || (self.group.is_map() && !self.slot.is_empty())
    }

    /// Returns the name, if this is a single lease or task.
    pub(crate) fn name(&self) -> Option<&str> {
        let is_named = (self.group.is_leases() || self.group.is_tasks()) && !self.slot.is_empty();
        if is_named {
            str::from_utf8(&self.slot).ok()
        } else {
            None
        }
    }
}

/// A value proposed for a slot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Proposal {
    pub id: ProposalId,
    pub value: Arc<[u8]>,
    /// The proposer's wall clock in milliseconds since the Unix epoch. Informational only.
    pub proposed_at_ms: u64,
}

/// A decided slot. It never changes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Record {
    pub proposal: Proposal,
    /// The log index at which the proposal won.
    pub version: Version,
}

impl Record {
    pub(crate) fn proposer(&self) -> NodeId {
        self.proposal.id.node()
    }
}

/// How long the record in a row lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordKind {
    Permanent,
    Expiring,
}

impl RecordKind {
    /// Returns the keys of all rows that hold a record.
    pub(crate) fn row_keys() -> KeyRange {
        rows::table_keys(RECORD)
    }

    /// Returns a key that follows both `key` and all other records of its group.
    pub(crate) fn after_group_of(key: &[u8]) -> Vec<u8> {
        // No slot is longer than `SLOT_BYTES_MAX`, so this suffix sorts after every slot.
        let group = &key[..key.len().min(1 + size_of::<GroupId>())];
        let after_group = [group, &[u8::MAX; SLOT_BYTES_MAX + 1]].concat();

        let after_key = [key, &[0]].concat();
        after_group.max(after_key)
    }

    /// Returns `None` if the row with this key holds no record.
    pub(crate) fn of_row(key: &[u8]) -> Option<Self> {
        let group = GroupId::from_bytes(*key.strip_prefix(&[RECORD])?.first_chunk()?);
        Some(if group.is_expiring_map() {
            Self::Expiring
        } else {
            Self::Permanent
        })
    }
}

/// Returns the version of the record in a row.
pub(crate) fn decided_at(row: &[u8]) -> Result<Version, MalformedError> {
    Ok(rows::unpack::<Record>(row)?.version)
}

/// A slot and its record.
pub type Decided = (SlotKey, Arc<Record>);

/// A half-open range of slot keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Range {
    /// The inclusive start.
    pub(crate) from: SlotKey,
    /// The exclusive end, or `None` if unbounded.
    pub(crate) to: Option<SlotKey>,
}

impl Range {
    pub(crate) fn from_bounds(from: Bound<SlotKey>, to: Bound<SlotKey>) -> Self {
        // Appending a zero byte gives the next key in byte order.
        let successor = |slot: SlotKey| [&slot[..], &[0]].concat();
        Self {
            from: match from {
                Bound::Included(slot) => slot,
                Bound::Excluded(slot) => successor(slot),
                Bound::Unbounded => SlotKey::new(),
            },
            to: match to {
                Bound::Included(slot) => Some(successor(slot)),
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

/// Returns the version of a group's last command, or 0 if there was none.
pub fn version<R: Rows>(rows: &R, group: GroupId) -> Result<Version, R::Error> {
    match group.kind() {
        GroupKind::Cell => Ok(cell(rows, group)?.0),
        GroupKind::Map
        | GroupKind::ExpiringMap
        | GroupKind::Tasks
        | GroupKind::Jobs
        | GroupKind::Leases => Ok(groups::head(rows, group)?.version),
    }
}

/// Returns a cell's version and its record, if decided.
pub(crate) fn cell<R: Rows>(
    rows: &R,
    group: GroupId,
) -> Result<(Version, Option<Arc<Record>>), R::Error> {
    let record = record(rows, group, &[])?;
    let decided_at = record
        .as_ref()
        .map_or(Version::ZERO, |record| record.version);
    Ok((groups::head(rows, group)?.version.max(decided_at), record))
}

pub fn record<R: Rows>(
    rows: &R,
    group: GroupId,
    slot: &[u8],
) -> Result<Option<Arc<Record>>, R::Error> {
    rows::find(rows, &rows::key(RECORD, group, slot))
}

/// Returns whether a slot has a record, without loading it.
pub(crate) fn is_decided<R: Rows>(rows: &R, key: &WatchKey) -> Result<bool, R::Error> {
    rows.contains(&rows::key(RECORD, key.group, &key.slot))
}

/// Returns the number of decided slots in a map.
pub(crate) fn count<R: Rows>(rows: &R, map: GroupId) -> Result<u64, R::Error> {
    Ok(groups::head(rows, map)?.slots)
}

/// Returns a page of the decided slots in `range`, in key order, and the remaining range if there
/// are more.
pub(crate) fn page<R: Rows>(
    rows: &R,
    map: GroupId,
    range: &Range,
) -> Result<(Vec<Decided>, Option<Range>), R::Error> {
    let mut keys = rows::keys_from(RECORD, map, &range.from);
    if let Some(to) = &range.to {
        keys.end = rows::key(RECORD, map, to);
    }
    let (entries, next) = rows::page(rows, &keys)?;

    let slots = entries.into_iter().map(|(key, value)| {
        let record = rows::unpack(&value)?;
        Ok((rows::key_suffix(&key).to_vec(), record))
    });
    let remaining = next.map(|key| Range {
        from: rows::key_suffix(&key).to_vec(),
        to: range.to.clone(),
    });
    Ok((slots.collect::<Result<_, MalformedError>>()?, remaining))
}

/// Returns a page of the slots in `range` that were decided after version `after`, in version
/// order, and the version up to which the page is complete.
pub(crate) fn changes<R: Rows>(
    rows: &R,
    map: GroupId,
    after: Version,
    range: &Range,
) -> Result<(Vec<Decided>, Version), R::Error> {
    // A new feed starts at version zero, from where the change index lists the whole map. Sorting
    // the slots of its range is less work, if they fit into one page.
    let is_new_feed_of_part = after == Version::ZERO && *range != Range::default();
    if is_new_feed_of_part && let (mut slots, None) = page(rows, map, range)? {
        slots.sort_by_key(|(_, record)| record.version);
        return Ok((slots, version(rows, map)?));
    }

    groups::changes(rows, map, after, RECORD, |slot| range.contains(slot))
}

/// Works like [`changes`] for the whole map, but returns only the keys of the slots.
pub(crate) fn changed_keys<R: Rows>(
    rows: &R,
    map: GroupId,
    after: Version,
) -> Result<(Vec<SlotKey>, Version), R::Error> {
    let (slots, upto) = groups::changed_names(rows, map, after)?;
    Ok((slots.into_iter().map(|(_, slot)| slot).collect(), upto))
}

/// A proposal, and the name to record if it decides a cell.
type Candidate<'a> = (&'a Proposal, Option<&'a CellName>);

/// Applies a write. The first proposal wins, and later writes only advance the group's version.
///
/// `candidate` is called only for an empty slot, which stays empty if it returns no proposal.
pub(super) fn write<'a, R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    slot: &SlotKey,
    candidate: impl FnOnce(&R) -> Result<Option<Candidate<'a>>, R::Error>,
) -> Result<Option<Arc<Record>>, R::Error> {
    // A decided slot ignores the write, whose sender gets the winner. Every voter applies the same
    // writes in the same order, so all of them keep the same one.
    if let Some(winner) = record(rows, group, slot)? {
        groups::advance(rows, group, version)?;
        return Ok(Some(winner));
    }

    let Some((proposal, name)) = candidate(rows)? else {
        groups::advance(rows, group, version)?;
        return Ok(None);
    };

    let record = Arc::new(Record {
        proposal: proposal.clone(),
        version,
    });
    rows.put(rows::key(RECORD, group, slot), rows::pack(&record));
    if group.is_map() {
        groups::index_change(rows, group, version, slot);
        let slots = count(rows, group)? + 1;
        groups::put_head(rows, group, &groups::GroupHead { version, slots });
    } else if let Some(name) = name {
        names::put(rows, group, name);
    }

    Ok(Some(record))
}
