//! The disk space that cells and map entries take.
//!
//! `FOOTPRINT_ENTRIES=100000` with `--nocapture` prints the bytes per entry in each table of a real
//! file, in both layouts.

use std::time::{Duration, Instant};

use redb::{ReadableTableMetadata, TableHandle};

use super::*;
use crate::engine::state_machine::{CellName, Proposal};
use crate::engine::storage::DataDir;
use crate::id::{NodeId, ProposalId};

/// The number of entries between two Raft snapshots.
const SNAPSHOT_ENTRIES: u64 = 50_000;

#[derive(Clone, Copy, Debug)]
enum Workload {
    NumberedCells,
    /// Store IDs of 32 random hexadecimal digits.
    RandomCells,
    /// Keys of 8 bytes.
    SequentialMap,
    /// Keys of 16 bytes.
    RandomMap,
}

/// Returns the command that writes entry `n`, with a value of 100 bytes, from one of three nodes.
fn command(workload: Workload, n: u64, rng: &mut StdRng) -> Command {
    let (value, random): ([u8; 100], u128) = (rng.random(), rng.random());
    let node = NodeId::from_u64(u64::MAX / (1 + n % 3));
    let proposal = Proposal {
        id: ProposalId::new(rng.random(), node, [(n % 3) as u8; 16], &value),
        value: value[..].into(),
        proposed_at_ms: 1_800_000_000_000 + n,
    };
    let cell = |id: String| {
        let name = CellName::new(id.as_str(), "alloc::vec::Vec<u8>").unwrap();
        (name.group(), Vec::new(), Some(Box::new(name)))
    };
    let entry = |slot: &[u8]| (GroupId::of_map("map", "bytes"), slot.to_vec(), None);
    let (group, slot, name) = match workload {
        Workload::NumberedCells => cell(format!("orders/{n}")),
        Workload::RandomCells => cell(format!("{random:032x}")),
        Workload::SequentialMap => entry(&n.to_be_bytes()),
        Workload::RandomMap => entry(&random.to_be_bytes()),
    };
    let op = Op::Set {
        slot,
        proposal,
        name,
    };
    Command { group, op }
}

/// Returns the filled state, and the time that its flushes took.
fn fill(
    disk: &Arc<dyn Disk>,
    level: u32,
    workload: Workload,
    entries: u64,
) -> (VoterState, Duration) {
    let config = StateConfig {
        retained_bytes_min: 0,
        ..StateConfig::default()
    };
    let state = VoterState::open(disk, config).unwrap();
    maintain(&state);
    let mut flush_time = Duration::ZERO;
    let rng = &mut StdRng::seed_from_u64(1);
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(level)));
    let mut writer = state.write().unwrap();
    state_machine::apply(&mut writer, Version::ZERO, &Command { group, op }).unwrap();
    for n in 1..=entries {
        state_machine::apply(&mut writer, Version::new(n), &command(workload, n, rng)).unwrap();
        if n % 50 == 0 {
            writer.commit(at(n), None).unwrap();
            if n % SNAPSHOT_ENTRIES == 0 || n == entries {
                let started_at = Instant::now();
                state.persist().unwrap();
                flush_time += started_at.elapsed();
            }
            writer = state.write().unwrap();
        }
    }
    drop(writer);
    (state, flush_time)
}

/// Returns the bytes of the pages of each table.
fn table_bytes(state: &VoterState) -> BTreeMap<String, u64> {
    let transaction = state.shared.database.begin_read().unwrap();
    let sizes = transaction.list_tables().unwrap().map(|handle| {
        let name = handle.name().to_owned();
        let stats = transaction
            .open_untyped_table(handle)
            .unwrap()
            .stats()
            .unwrap();
        let bytes = stats.stored_bytes() + stats.metadata_bytes() + stats.fragmented_bytes();
        (name, bytes)
    });
    sizes.collect()
}

fn print_footprint(level: u32, workload: Workload, entries: u64) {
    let directory = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(DataDir::open(directory.path()).unwrap());
    let (state, flush_time) = fill(&disk, level, workload, entries);
    let mut bytes = table_bytes(&state);
    bytes.insert("file length".into(), state.shared.file.bytes());
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        let file = directory.path().join("state.pages").metadata().unwrap();
        bytes.insert("file on disk".into(), file.blocks() * 512);
    }
    bytes.values_mut().for_each(|total| *total /= entries);
    println!("{workload:?} at level {level}: {bytes:?}, flushed in {flush_time:.2?}");
}

#[test]
fn compact_rows_take_little_more_than_their_keys_and_values() {
    let requested = std::env::var("FOOTPRINT_ENTRIES").ok();
    for (workload, bytes_max) in [
        (Workload::NumberedCells, 205),
        (Workload::RandomCells, 240),
        (Workload::SequentialMap, 175),
        (Workload::RandomMap, 210),
    ] {
        if let Some(entries) = &requested {
            for level in [2, 3] {
                print_footprint(level, workload, entries.parse().unwrap());
            }
        }
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let tables = table_bytes(&fill(&disk, 3, workload, 3_000).0);
        let bytes = (tables["index"] + tables["heap"]) / 3_000;
        assert!(bytes <= bytes_max, "{workload:?}: {bytes}");
    }
}
