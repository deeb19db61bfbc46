//! What single rows say, for backups: there each row is checked before anybody relies on it.

use std::sync::LazyLock;

use super::job::{JobId, JobRow};
use super::lease::LeaseRow;
use super::level;
use super::names::CellName;
use super::rows::{JOB, LEASE, LEVEL, NAME, RECORD, TABLES, TASK, unpack};
use super::slots::Record;
use super::task::TaskRow;
use crate::codec::MalformedError;
use crate::id::GroupId;

/// The group whose slots are bookkeeping, and no user's values.
static MAP_TYPES: LazyLock<[u8; 32]> = LazyLock::new(|| *GroupId::map_types().as_bytes());

/// What a row is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InspectedRow {
    /// A decided cell, or a decided key of a map.
    Decided,
    Task,
    /// A job, and whether it starts by itself.
    Job {
        group: GroupId,
        id: JobId,
        is_active: bool,
    },
    /// What belongs to others.
    Other,
}

/// Reads a row as this build understands it, and compares the value of a cell with its checksum.
pub(crate) fn inspect(key: &[u8], value: &[u8]) -> Result<InspectedRow, MalformedError> {
    let broken = |what: &str| Err(MalformedError::Body(what.into()));
    match key.first() {
        Some(&RECORD) => {
            let record: Record = unpack(value)?;
            if !record.proposal.id.is_of(&record.proposal.value) {
                broken("a value is not the one that was decided")
            } else if key[1..].starts_with(&*MAP_TYPES) {
                Ok(InspectedRow::Other)
            } else {
                Ok(InspectedRow::Decided)
            }
        }
        Some(&NAME) => CellName::of_key(key).map(|_| InspectedRow::Other),
        Some(&TASK) => unpack::<TaskRow>(value).map(|_| InspectedRow::Task),
        Some(&JOB) => {
            let job: JobRow = unpack(value)?;
            let Some((group, id)) = key[1..].split_first_chunk() else {
                return broken("a job without a namespace");
            };
            if id != job.id.as_u64().to_be_bytes() {
                return broken("a job with two numbers");
            }
            Ok(InspectedRow::Job {
                group: GroupId::from_bytes(*group),
                id: job.id,
                is_active: !(job.is_paused || job.is_over)
                    || job.open().next().is_some()
                    || job.requested().is_some(),
            })
        }
        Some(&LEASE) => unpack::<LeaseRow>(value).map(|_| InspectedRow::Other),
        Some(&LEVEL) => level::of_row(value).map(|_| InspectedRow::Other),
        Some(table) if TABLES.contains(table) => Ok(InspectedRow::Other),
        _ => broken("a row that this build does not know"),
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
    fn every_row_of_a_state_is_known_and_a_changed_value_is_not() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut rows = BTreeMap::new();
        for version in 1..2_000 {
            let command = generate::sound_command(&mut rng, version);
            apply(&mut rows, Version::new(version), &command).unwrap();
        }
        let mut found = [0; 3];
        for (key, value) in &rows {
            match inspect(key, value).unwrap() {
                InspectedRow::Decided => found[0] += 1,
                InspectedRow::Task => found[1] += 1,
                InspectedRow::Job { .. } => found[2] += 1,
                InspectedRow::Other => {}
            }
        }
        assert!(found.iter().all(|rows| *rows > 0), "{found:?}");
        assert!(inspect(b"?", b"").is_err());
        let (key, value) = rows.iter().find(|(key, _)| key[0] == RECORD).unwrap();
        let record: Record = unpack(value).unwrap();
        let old = &record.proposal.value;
        let at = value.windows(old.len()).position(|part| part == &**old);
        let mut changed = value.clone();
        changed[at.unwrap()] ^= 1;
        assert!(inspect(key, &changed).is_err());
    }

    #[test]
    fn empty_row_is_refused_where_a_restore_relies_on_it() {
        for table in [RECORD, NAME, TASK, JOB, LEASE, LEVEL] {
            assert!(inspect(&[table], b"").is_err(), "{}", table as char);
        }
    }
}
