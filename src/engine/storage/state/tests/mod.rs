//! The state on a disk that lies, against maps in memory.

mod bit_rot;
mod crash;
mod lifecycle;
mod memory;
mod space;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use redb::{ReadableDatabase, ReadableTable};

use super::memtable::{ChangedRow, Recent, RowChanges, RowVisitor};
use super::*;
use crate::engine::state_machine::level::{LEVEL, Raise};
use crate::engine::state_machine::{self, Command, Op, Rows, RowsMut};
use crate::engine::storage::SimDisk;
use crate::id::{GroupId, Version};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Sometimes redb keeps nothing in memory, and so writes and reads pages all the time.
fn open(disk: &SimDisk) -> Result<VoterState, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        cache_bytes_max: [0, 50_000, 1_000_000][disk.random_id() as usize % 3],
        batch_rows: [1, 10, 1_000][disk.random_id() as usize % 3],
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk, config, None)?;
    learn_keys(&state);
    Ok(state)
}

fn learn_keys(state: &VoterState) {
    let mut learnt = None;
    while let Ok(Some(last)) = state.learn_keys(learnt) {
        learnt = Some(last);
    }
}

fn all(rows: &impl Rows<Error = StorageFailed>) -> Result<Model, StorageFailed> {
    let mut all = Model::new();
    rows.scan(&(vec![]..vec![255]), &mut |key, value| {
        all.insert(key.to_vec(), value.to_vec());
        true
    })?;
    Ok(all)
}

fn at(index: u64) -> LogPosition {
    LogPosition {
        term: 1 + index / 10,
        index,
    }
}

/// Commits entry `n`, which makes the row `n`.
fn put(state: &VoterState, n: u8, value: &[u8]) {
    let mut writer = state.write().unwrap();
    writer.put(vec![n], value.to_vec());
    writer.commit(at(n.into()), None).unwrap();
}

/// A key, and its new value or none.
type Change = (Vec<u8>, Option<Vec<u8>>);

/// What each entry of a log does: the rows after entry `n` are `states[n]`. No entry is at 0.
struct History {
    entries: Vec<Vec<Change>>,
    states: Vec<Model>,
}

impl History {
    fn new(chance: &mut StdRng, length: usize) -> Self {
        let mut history = Self {
            entries: vec![vec![]],
            states: vec![Model::new()],
        };
        for _ in 0..length {
            let mut state = history.states.last().unwrap().clone();
            let mut entry = Vec::new();
            for _ in 0..chance.random_range(0..5) {
                let key = vec![chance.random_range(0..60), chance.random_range(0..3)];
                let bytes = chance.random_range(0..60) * chance.random_range(0..30);
                let value = chance
                    .random_bool(0.7)
                    .then(|| vec![chance.random(); bytes]);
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

    /// Applies the entries after the state up to `upto`, in batches.
    fn apply(
        &self,
        chance: &mut StdRng,
        state: &VoterState,
        upto: u64,
    ) -> Result<(), StorageFailed> {
        loop {
            let last = state.applied()?.at.map_or(0, |at| at.index);
            if last >= upto {
                return Ok(());
            }
            let next = (last + chance.random_range(1..9)).min(upto);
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
            if chance.random_bool(0.2) {
                state.flush()?;
            }
        }
    }

    /// Panics unless the state is that after an entry, which it returns.
    fn check(&self, state: &VoterState) -> u64 {
        let reader = state.read().unwrap();
        let applied = reader.applied();
        let index = applied.at.map_or(0, |at| at.index);
        assert!(all(&reader).unwrap() == self.states[index as usize]);
        if index > 0 {
            assert_eq!(applied.at, Some(at(index)));
            assert_eq!(applied.membership, index.to_be_bytes());
        }
        index
    }
}

#[test]
fn changes_wait_in_memory_for_a_snapshot_and_say_when_there_are_too_many() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let config = StateConfig {
        recent_bytes_max: 1_000,
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk, config, None).unwrap();
    let stored = || StateReader::of_stored(&state.shared).unwrap();
    for index in 1..=2 {
        assert!(!state.is_full());
        let mut writer = state.write().unwrap();
        writer.put(vec![index], vec![index; 500]);
        writer.commit(at(index.into()), None).unwrap();
        assert_eq!(state.applied().unwrap().at, Some(at(index.into())));
        assert_eq!(stored().applied().at, None);
    }
    assert!(state.is_full());
    state.flush().unwrap();
    assert!(!state.is_full());
    assert_eq!(stored().applied().at, Some(at(2)));
    assert_eq!(
        all(&stored()).unwrap(),
        all(&state.read().unwrap()).unwrap()
    );
}

/// Readers come and go, and redb takes its time.
#[test]
fn recent_changes_stay_in_few_layers_whoever_reads_them() {
    let range = vec![]..vec![255];
    let rows = |recent: &Recent, stored: &Model| {
        let mut rows = Model::new();
        let visit_stored = |visit: &mut RowVisitor<'_>| {
            stored.iter().all(|(key, value)| visit(key, value));
            Ok(())
        };
        let visit = &mut |key: &[u8], value: &[u8]| {
            rows.insert(key.to_vec(), value.to_vec());
            true
        };
        recent.scan(&range, &visit_stored, visit).unwrap();
        rows
    };
    for seed in 0..20 {
        let mut chance = StdRng::seed_from_u64(seed);
        let (mut recent, mut stored, mut now) = (Recent::default(), Model::new(), Model::new());
        let (mut readers, mut leaving) = (Vec::new(), None::<(Recent, Model)>);
        for index in 1..600 {
            let mut changes = RowChanges::new();
            for _ in 0..chance.random_range(0..5) {
                let key = vec![chance.random_range(0..200), chance.random_range(0..5)];
                let value = chance.random_bool(0.7).then(|| vec![chance.random()]);
                match &value {
                    Some(value) => now.insert(key.clone(), value.clone()),
                    None => now.remove(&key),
                };
                changes.insert(key, ChangedRow::new(value));
            }
            recent.add(changes, at(index), None);
            readers.push((recent.clone(), stored.clone(), now.clone()));
            if readers.len() > 3 {
                let reader = readers.swap_remove(chance.random_range(0..4));
                assert!(rows(&reader.0, &reader.1) == reader.2);
            }
            assert!(recent.layers() <= 24, "{}", recent.layers());
            match &leaving {
                None if chance.random_bool(0.02) => leaving = Some((recent.leave(), now.clone())),
                Some((left, then)) if chance.random_bool(0.05) => {
                    recent.has_left(left);
                    stored = then.clone();
                    leaving = None;
                }
                _ => {}
            }
            assert!(rows(&recent, &stored) == now, "seed {seed}");
        }
    }
}

#[test]
fn a_writer_reads_its_changes_and_readers_stay_at_their_moment() {
    let mut chance = StdRng::seed_from_u64(1);
    let state = open(&SimDisk::new(1)).unwrap();
    let mut model = Model::new();
    for index in 1..80 {
        let mut writer = state.write().unwrap();
        let (before, reader) = (model.clone(), state.read().unwrap());
        for _ in 0..chance.random_range(0..30) {
            let key = vec![chance.random_range(0..9), chance.random_range(0..9)];
            if chance.random_bool(0.6) {
                writer.put(key.clone(), vec![index]);
                model.insert(key.clone(), vec![index]);
            } else {
                writer.delete(key.clone());
                model.remove(&key);
            }
            let key = vec![chance.random_range(0..9), chance.random_range(0..9)];
            assert_eq!(writer.get(&key).unwrap(), model.get(&key).cloned());
        }
        let range = vec![chance.random_range(0..9)]..vec![chance.random_range(0..9)];
        let (mut seen, most) = (vec![], chance.random_range(1..40));
        writer
            .scan(&range, &mut |key, value| {
                seen.push((key.to_vec(), value.to_vec()));
                seen.len() < most
            })
            .unwrap();
        let expected = model.iter().filter(|(key, _)| range.contains(*key));
        let expected = expected.map(|(key, value)| (key.clone(), value.clone()));
        assert_eq!(seen, expected.take(most).collect::<Vec<_>>());
        assert_eq!(all(&writer).unwrap(), model);
        writer.commit(at(index.into()), None).unwrap();
        assert_eq!(all(&state.read().unwrap()).unwrap(), model);
        assert_eq!(all(&reader).unwrap(), before);
    }
}

#[test]
fn a_state_that_ends_before_its_log_begins_is_refused() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    state.write().unwrap().commit(at(30), None).unwrap();
    assert_eq!(state.persist().unwrap().at, Some(at(30)));
    drop(state);
    let disk: Arc<dyn Disk> = Arc::new(disk.kill());
    let open = |begins| VoterState::open(&disk, StateConfig::default(), Some(at(begins)));
    drop(open(30).unwrap());
    let error = open(31).err().unwrap().to_string();
    assert!(error.contains("ends at entry 30"), "{error}");
    disk.remove("state.head").unwrap();
    let error = open(1).err().unwrap().to_string();
    assert!(error.contains("ends at entry 0"), "{error}");
}

/// What an older build finds in the directory.
fn format_of(state: &VoterState) -> u8 {
    let meta = state.shared.database.begin_read().unwrap();
    let meta = meta.open_table(META).unwrap();
    meta.get("format").unwrap().unwrap().value()[0]
}

#[test]
fn format_becomes_the_level_of_the_network_here_and_where_the_state_is_copied_to() {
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
    let mut wanted = copy.wanted().unwrap();
    while let Some(page) = reader.next_page(&wanted, 1_000).unwrap() {
        wanted = copy.put_page(&page).unwrap();
    }
    copy.install(at(1), &[]).unwrap();
    assert_eq!(u32::from(format_of(&copy)), LEVEL);
}

#[test]
fn state_of_a_later_level_is_refused_in_words() {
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
