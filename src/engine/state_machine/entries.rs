//! Decodes the rows that hold users' data, called entries, for `once inspect`: cells, map entries,
//! tasks and jobs. Leases, indexes and totals are not entries.

use std::collections::BTreeSet;

use super::expiring;
use super::job::{self, JobRow};
use super::rows::{self, JOB, KeyRange, NAME, RECORD, Rows, TASK, table_keys};
use super::slots::Record;
use super::task::{self, ClaimId, HistoryAction, TaskRow};
use crate::id::{GroupId, GroupKind, Version};

pub(crate) use super::rows::page;

/// What an entry is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    Cell,
    MapEntry,
    ExpiringEntry,
    Task,
    Job,
}

/// The parts of an entry's row key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EntryKey<'a> {
    pub(crate) kind: EntryKind,
    pub(crate) group: GroupId,
    /// The key within a map, the name of a task, or the ID of a job. Empty for a cell.
    pub(crate) suffix: &'a [u8],
}

impl<'a> EntryKey<'a> {
    /// Returns the key ranges that hold entries. Cells and maps come first, ordered by group.
    pub(crate) fn ranges() -> [KeyRange; 3] {
        [RECORD, TASK, JOB].map(table_keys)
    }

    /// Returns `None` if the row with this key is not an entry.
    pub(crate) fn parse(key: &'a [u8]) -> Option<Self> {
        let (table, rest) = key.split_first()?;
        let (group, suffix) = rest.split_first_chunk()?;
        let group = GroupId::from_bytes(*group);

        let kind = match (*table, group.kind()) {
            (RECORD, GroupKind::Cell) => EntryKind::Cell,
            (RECORD, GroupKind::Map) => EntryKind::MapEntry,
            (RECORD, GroupKind::ExpiringMap) => EntryKind::ExpiringEntry,
            (TASK, _) => EntryKind::Task,
            (JOB, _) => EntryKind::Job,
            _ => return None,
        };
        Some(Self {
            kind,
            group,
            suffix,
        })
    }
}

/// A decoded entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EntryRow {
    Permanent(Record),
    Expiring { record: Record, deadline_ms: u64 },
    Task(Box<TaskRow>),
    Job(Box<JobRow>),
}

impl EntryRow {
    /// Decodes the row `value`. The deadline of an expiring entry is looked up in `rows`.
    pub(crate) fn decode<R: Rows>(
        rows: &R,
        key: EntryKey<'_>,
        value: &[u8],
    ) -> Result<Self, R::Error> {
        Ok(match key.kind {
            EntryKind::Cell | EntryKind::MapEntry => Self::Permanent(rows::unpack(value)?),
            EntryKind::ExpiringEntry => {
                // Without a lifetime, readers do not see the record either.
                let lifetime = expiring::lifetime(rows, key.group, key.suffix)?;
                Self::Expiring {
                    record: rows::unpack(value)?,
                    deadline_ms: lifetime.map_or(0, |lifetime| lifetime.deadline_ms),
                }
            }
            EntryKind::Task => Self::Task(rows::unpack(value)?),
            EntryKind::Job => Self::Job(rows::unpack(value)?),
        })
    }

    /// Returns the version of the entry's last change.
    pub(crate) fn version(&self) -> Version {
        match self {
            Self::Permanent(record) | Self::Expiring { record, .. } => record.version,
            Self::Task(task) => task.version(),
            Self::Job(job) => job.changed,
        }
    }

    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        match self {
            Self::Expiring { deadline_ms, .. } => *deadline_ms <= now_ms,
            Self::Task(task) => task.is_expired(now_ms),
            Self::Permanent(_) | Self::Job(_) => false,
        }
    }

    /// Returns the ID of the command that created this job, or this generation of a task.
    pub(crate) fn origin(&self) -> Option<ClaimId> {
        match self {
            Self::Task(task) => Some(task.origin.id),
            Self::Job(job) => Some(job.origin.id),
            Self::Permanent(_) | Self::Expiring { .. } => None,
        }
    }
}

/// What a namespace remembers of the tasks or jobs that it no longer has.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    /// The last version at which any of them was removed.
    pub(crate) last_at: Version,
    /// The origins of the tasks that an operator deleted or reset, and of the jobs that were
    /// created, as far as the audit history reaches.
    pub(crate) audited_origins: BTreeSet<ClaimId>,
    /// Audit entries before this version may have been dropped.
    pub(crate) audited_since: Version,
}

impl Removals {
    pub(crate) fn read<R: Rows>(rows: &R, group: GroupId) -> Result<Self, R::Error> {
        let last_at = if group.is_jobs() {
            job::removed_at(rows, group)?
        } else {
            task::removed_at(rows, group)?
        };

        let history = task::history(rows, group)?;
        let audited_since = match history.first() {
            Some(oldest) if history.len() >= task::HISTORY_MAX => oldest.version,
            _ => Version::ZERO,
        };

        let actions = [
            HistoryAction::Deleted,
            HistoryAction::Reset,
            HistoryAction::Created,
        ];
        let audited = history.iter().filter(|entry| actions.contains(&entry.kind));
        Ok(Self {
            last_at,
            audited_origins: audited.map(|entry| entry.origin_id).collect(),
            audited_since,
        })
    }
}

/// Returns the keys of the rows that name cells, which `CellName::from_key` decodes.
pub(crate) fn cell_name_keys() -> KeyRange {
    table_keys(NAME)
}

/// Returns the keys of a map's records.
pub(crate) fn map_keys(map: GroupId) -> KeyRange {
    rows::group_keys(RECORD, map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_map_span_only_its_own_records() {
        let [own, other] = ["own", "other"].map(|name| GroupId::of_map(name, "u64"));
        let keys = map_keys(own);

        for slot in [&b""[..], b"key", b"\xff\xff"] {
            assert!(keys.contains(&rows::key(RECORD, own, slot)));
            assert!(!keys.contains(&rows::key(RECORD, other, slot)));
        }
    }
}
