//! Validates and classifies individual rows, so that a backup is checked before it is relied on.

use std::sync::LazyLock;

use super::expiring::{self, Lifetime};
use super::job::{JobId, JobRow};
use super::lease::LeaseRow;
use super::level;
use super::names::CellName;
use super::rows::{DEADLINE, JOB, LEASE, LEVEL, LIFETIME, NAME, RECORD, TABLES, TASK, unpack};
use super::slots::Record;
use super::task::TaskRow;
use crate::codec::MalformedError;
use crate::id::GroupId;

/// The group whose slots hold internal bookkeeping rather than user values.
static MAP_TYPES: LazyLock<[u8; 32]> = LazyLock::new(|| *GroupId::map_types().as_bytes());

/// The kind of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InspectedRow {
    /// A decided cell, or a decided key of a map.
    Decided,
    Task,
    /// A job. It is active if it could run without operator action.
    Job {
        group: GroupId,
        id: JobId,
        is_active: bool,
    },
    /// An index or any other auxiliary row.
    Other,
}

/// Decodes a row, and verifies the checksum of a decided value.
pub(crate) fn inspect(key: &[u8], value: &[u8]) -> Result<InspectedRow, MalformedError> {
    let malformed = |message: &str| Err(MalformedError::Body(message.into()));
    match key.first() {
        Some(&RECORD) => {
            let record: Record = unpack(value)?;
            if !record.proposal.id.matches_value(&record.proposal.value) {
                malformed("a value does not match its checksum")
            } else if key[1..].starts_with(&*MAP_TYPES) {
                Ok(InspectedRow::Other)
            } else {
                Ok(InspectedRow::Decided)
            }
        }
        Some(&NAME) => CellName::from_key(key).map(|_| InspectedRow::Other),
        Some(&LIFETIME) => unpack::<Lifetime>(value).map(|_| InspectedRow::Other),
        Some(&DEADLINE) => expiring::parse_deadline_key(key).map(|_| InspectedRow::Other),
        Some(&TASK) => unpack::<TaskRow>(value).map(|_| InspectedRow::Task),
        Some(&JOB) => {
            let job: JobRow = unpack(value)?;
            let Some((group, id)) = key[1..].split_first_chunk() else {
                return malformed("a job's key has no namespace");
            };
            if id != job.id.as_u64().to_be_bytes() {
                return malformed("a job's ID does not match its key");
            }

            let is_scheduled = !job.is_paused && !job.is_exhausted;
            let is_active = is_scheduled
                || job.active_executions().next().is_some()
                || job.pending_manual_run().is_some();
            Ok(InspectedRow::Job {
                group: GroupId::from_bytes(*group),
                id: job.id,
                is_active,
            })
        }
        Some(&LEASE) => unpack::<LeaseRow>(value).map(|_| InspectedRow::Other),
        Some(&LEVEL) => level::decode_row(value).map(|_| InspectedRow::Other),
        Some(table) if TABLES.contains(table) => Ok(InspectedRow::Other),
        _ => malformed("a row belongs to a table that this build does not know"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::engine::state_machine::{apply, generate};
    use crate::id::Version;

    #[test]
    fn valid_rows_are_accepted_and_corrupt_value_is_rejected() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut rows = BTreeMap::new();
        for version in 1..2_000 {
            let command = generate::valid_command(&mut rng, version);
            apply(&mut rows, Version::new(version), &command).unwrap();
        }
        let mut counts = [0; 3];
        for (key, value) in &rows {
            match inspect(key, value).unwrap() {
                InspectedRow::Decided => counts[0] += 1,
                InspectedRow::Task => counts[1] += 1,
                InspectedRow::Job { .. } => counts[2] += 1,
                InspectedRow::Other => {}
            }
        }
        assert!(counts.iter().all(|rows| *rows > 0), "{counts:?}");
        assert!(inspect(b"?", b"").is_err());
        let (key, value) = rows.iter().find(|(key, _)| key[0] == RECORD).unwrap();
        let record: Record = unpack(value).unwrap();
        let old = &record.proposal.value;
        let offset = value.windows(old.len()).position(|part| part == &**old);
        let mut changed = value.clone();
        changed[offset.unwrap()] ^= 1;
        assert!(inspect(key, &changed).is_err());
    }

    #[test]
    fn empty_row_is_rejected_in_tables_that_restore_reads() {
        for table in [RECORD, NAME, LIFETIME, DEADLINE, TASK, JOB, LEASE, LEVEL] {
            assert!(inspect(&[table], b"").is_err(), "{}", table as char);
        }
    }
}
