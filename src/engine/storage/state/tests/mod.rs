//! Model-based tests of the state on a simulated disk, against in-memory maps.

mod bit_rot;
mod churn;
mod comparison;
mod crash;
mod failed_io;
mod footprint;
mod layout;
mod lifecycle;
mod memory;
// It needs `tar`.
#[cfg(unix)]
mod released;
mod scrub;
mod slow_fsyncs;
mod space;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use redb::{ReadableDatabase, ReadableTable};

use super::memtable::{Memtable, RowChanges, RowVisitor};
use super::*;
use crate::engine::state_machine::level::{LEVEL, Raise};
use crate::engine::state_machine::{self, Command, Op, Rows, RowsMut};
use crate::engine::storage::SimDisk;
use crate::id::{GroupId, Version};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Opens a state with random settings. Some have no page cache, which forces constant I/O.
fn open(disk: &SimDisk) -> Result<VoterState, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        cache_bytes_max: [0, 50_000, 1_000_000][disk.random_id() as usize % 3],
        batch_rows: [1, 10, 1_000][disk.random_id() as usize % 3],
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk, config)?;
    maintain(&state);
    Ok(state)
}

fn maintain(state: &VoterState) {
    while state.maintain() == Ok(true) {}
}

fn read_all(rows: &impl Rows<Error = StorageError>) -> Result<Model, StorageError> {
    let mut model = Model::new();
    rows.scan(&(vec![]..vec![255]), &mut |key, value| {
        model.insert(key.to_vec(), value.to_vec());
        true
    })?;
    Ok(model)
}

fn at(index: u64) -> LogPosition {
    LogPosition {
        term: 1 + index / 10,
        index,
    }
}

/// Commits entry `n`, which writes row `n`.
fn put(state: &VoterState, n: u8, value: &[u8]) {
    let mut writer = state.write().unwrap();
    writer.put(vec![n], value.to_vec());
    writer.commit(at(n.into()), None).unwrap();
}

/// A key and its new value, or `None` for a deletion.
type Change = (Vec<u8>, Option<Vec<u8>>);

/// A random log. `states[n]` holds the rows after entry `n`; index 0 has no entry.
struct History {
    entries: Vec<Vec<Change>>,
    states: Vec<Model>,
}

impl History {
    fn new(rng: &mut StdRng, length: usize) -> Self {
        let mut history = Self {
            entries: vec![vec![]],
            states: vec![Model::new()],
        };
        for _ in 0..length {
            let mut state = history.states.last().unwrap().clone();
            let mut entry = Vec::new();
            for _ in 0..rng.random_range(0..5) {
                let key = vec![rng.random_range(0..60), rng.random_range(0..3)];
                let bytes = rng.random_range(0..60) * rng.random_range(0..30);
                let value = rng.random_bool(0.7).then(|| vec![rng.random(); bytes]);
                match &value {
                    Some(value) => state.insert(key.clone(), value.clone()),
                    None => state.remove(&key),
                };
                entry.push((key, value));
            }
            history.entries.push(entry);
            history.states.push(state);
        }
        history
    }

    /// Applies the unapplied entries up to `upto`, in batches of random size.
    fn apply(&self, rng: &mut StdRng, state: &VoterState, upto: u64) -> Result<(), StorageError> {
        loop {
            let last = state.applied()?.at.map_or(0, |at| at.index);
            if last >= upto {
                return Ok(());
            }
            let next = (last + rng.random_range(1..9)).min(upto);
            let mut writer = state.write()?;
            for entry in &self.entries[last as usize + 1..=next as usize] {
                for (key, value) in entry.iter().cloned() {
                    match value {
                        Some(value) => writer.put(key, value),
                        None => writer.delete(key),
                    }
                }
            }
            writer.commit(at(next), Some(&next.to_be_bytes()))?;
            if rng.random_bool(0.2) {
                state.flush()?;
            }
        }
    }

    /// Asserts that the state matches the model at its applied index, and returns that index.
    fn check(&self, state: &VoterState) -> u64 {
        let reader = state.read().unwrap();
        let applied = reader.applied();
        let index = applied.at.map_or(0, |at| at.index);
        assert!(read_all(&reader).unwrap() == self.states[index as usize]);
        if index > 0 {
            assert_eq!(applied.at, Some(at(index)));
            assert_eq!(applied.membership, index.to_be_bytes());
        }
        index
    }
}

#[test]
fn commits_stay_in_memtable_until_flush() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let config = StateConfig {
        memtable_bytes_max: 1_000,
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk, config).unwrap();
    let stored = || StateReader::without_memtable(&state.shared).unwrap();
    for index in 1..=2 {
        assert!(!state.pressure().is_full());
        let mut writer = state.write().unwrap();
        writer.put(vec![index], vec![index; 500]);
        writer.commit(at(index.into()), None).unwrap();
        assert_eq!(state.applied().unwrap().at, Some(at(index.into())));
        assert_eq!(stored().applied().at, None);
    }
    assert!(state.pressure().is_full());
    state.flush().unwrap();
    assert!(!state.pressure().is_full());
    assert_eq!(stored().applied().at, Some(at(2)));
    assert_eq!(
        read_all(&stored()).unwrap(),
        read_all(&state.read().unwrap()).unwrap()
    );
}

/// Readers come and go while slow flushes are in progress.
#[test]
fn memtable_matches_model_with_few_runs() {
    let range = vec![]..vec![255];
    let rows = |memtable: &Memtable, stored: &Model| {
        let mut rows = Model::new();
        let visit_stored = |visit: &mut RowVisitor<'_>| {
            stored.iter().all(|(key, value)| visit(key, value));
            Ok(())
        };
        let visit = &mut |key: &[u8], value: &[u8]| {
            rows.insert(key.to_vec(), value.to_vec());
            true
        };
        memtable.scan(&range, visit_stored, visit).unwrap();
        rows
    };
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut memtable, mut stored, mut expected) =
            (Memtable::default(), Model::new(), Model::new());
        let (mut readers, mut flushing) = (Vec::new(), None::<(Memtable, Model)>);
        for index in 1..600 {
            let mut changes = RowChanges::new();
            for _ in 0..rng.random_range(0..5) {
                let key = vec![rng.random_range(0..200), rng.random_range(0..5)];
                let value = rng.random_bool(0.7).then(|| vec![rng.random()]);
                match &value {
                    Some(value) => expected.insert(key.clone(), value.clone()),
                    None => expected.remove(&key),
                };
                changes.insert(key, value);
            }
            memtable.add(&changes, at(index), None);
            readers.push((memtable.clone(), stored.clone(), expected.clone()));
            if readers.len() > 3 {
                let reader = readers.swap_remove(rng.random_range(0..4));
                assert!(rows(&reader.0, &reader.1) == reader.2);
            }
            assert!(memtable.runs() <= 24, "{}", memtable.runs());
            match &flushing {
                None if rng.random_bool(0.02) => {
                    flushing = Some((memtable.freeze(), expected.clone()));
                }
                Some((frozen, flushed_rows)) if rng.random_bool(0.05) => {
                    memtable.drop_flushed(frozen);
                    stored = flushed_rows.clone();
                    flushing = None;
                }
                _ => {}
            }
            assert!(rows(&memtable, &stored) == expected, "seed {seed}");
            for key in changes.keys().chain(expected.keys().step_by(20)) {
                let below = stored.get(key).map(Vec::as_slice);
                let found = memtable.get(key).map_or(below, |row| row.value);
                assert_eq!(found, expected.get(key).map(Vec::as_slice));
            }
        }
    }
}

#[test]
fn writer_reads_own_writes_and_readers_are_isolated() {
    let mut rng = StdRng::seed_from_u64(1);
    let state = open(&SimDisk::new(1)).unwrap();
    let mut model = Model::new();
    for index in 1..80 {
        let mut writer = state.write().unwrap();
        let (before, reader) = (model.clone(), state.read().unwrap());
        for _ in 0..rng.random_range(0..30) {
            let key = vec![rng.random_range(0..9), rng.random_range(0..9)];
            if rng.random_bool(0.6) {
                writer.put(key.clone(), vec![index]);
                model.insert(key.clone(), vec![index]);
            } else {
                writer.delete(key.clone());
                model.remove(&key);
            }
            let key = vec![rng.random_range(0..9), rng.random_range(0..9)];
            assert_eq!(writer.get(&key).unwrap(), model.get(&key).map(Into::into));
        }
        let range = vec![rng.random_range(0..9)]..vec![rng.random_range(0..9)];
        let (mut visited, limit) = (vec![], rng.random_range(1..40));
        writer
            .scan(&range, &mut |key, value| {
                visited.push((key.to_vec(), value.to_vec()));
                visited.len() < limit
            })
            .unwrap();
        let expected = model.iter().filter(|(key, _)| range.contains(*key));
        let expected = expected.map(|(key, value)| (key.clone(), value.clone()));
        assert_eq!(visited, expected.take(limit).collect::<Vec<_>>());
        assert_eq!(read_all(&writer).unwrap(), model);
        writer.commit(at(index.into()), None).unwrap();
        assert_eq!(read_all(&state.read().unwrap()).unwrap(), model);
        assert_eq!(read_all(&reader).unwrap(), before);
    }
}

#[test]
fn state_behind_purged_log_is_rejected() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    state.write().unwrap().commit(at(30), None).unwrap();
    assert_eq!(state.persist().unwrap().at, Some(at(30)));
    drop(state);
    let disk: Arc<dyn Disk> = Arc::new(disk.kill());
    let check = |last_purged| {
        let log = LogSummary {
            has_records: true,
            purged: Some(at(last_purged)),
        };
        VoterState::check(&disk, log, true)
    };
    check(30).unwrap();
    let error = check(31).unwrap_err().to_string();
    assert!(error.contains("ends at entry 30"), "{error}");
    disk.remove("state.head").unwrap();
    let error = check(1).unwrap_err().to_string();
    assert!(error.contains("state.head is missing"), "{error}");
}

/// Returns the format version that an older build would see.
fn format_of(state: &VoterState) -> u8 {
    let meta = state.shared.database.begin_read().unwrap();
    let meta = meta.open_table(META).unwrap();
    meta.get("format").unwrap().unwrap().value()[0]
}

#[test]
fn format_tracks_feature_level_also_after_snapshot() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    let mut writer = state.write().unwrap();
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(LEVEL)));
    state_machine::apply(&mut writer, Version::new(1), &Command { group, op }).unwrap();
    writer.commit(at(1), None).unwrap();
    state.persist().unwrap();
    assert_eq!(u32::from(format_of(&state)), LEVEL);
    let copy = open(&SimDisk::new(2)).unwrap();
    assert_eq!(format_of(&copy), 1);
    let reader = state.read_stored().unwrap();
    let mut request = copy.next_page_request().unwrap();
    while let Some(page) = reader.next_page(&request, 1_000).unwrap() {
        request = copy.stage_page(&page).unwrap();
    }
    copy.install(at(1), &[]).unwrap();
    assert_eq!(u32::from(format_of(&copy)), LEVEL);
}

#[test]
fn state_of_later_level_is_rejected_with_remedy() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    let transaction = state.shared.database.begin_write().unwrap();
    let later = [LEVEL as u8 + 1];
    let mut meta = transaction.open_table(META).unwrap();
    meta.insert("format", &later[..]).unwrap();
    drop(meta);
    transaction.commit().unwrap();
    state.persist().unwrap();
    drop(state);
    let error = open(&disk.kill()).err().unwrap().to_string();
    assert!(error.contains("run the release that wrote it"), "{error}");
}
