//! The compact layout of feature level 3, and the migration to it.

use redb::{ReadableTableMetadata, TableHandle};

use super::*;
use crate::engine::state_machine::{Proposal, Record, level};
use crate::id::{NodeId, ProposalId};

fn start(disk: &SimDisk) -> Result<VoterState, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        maintenance_step_rows: 40,
        filter_slack_keys: 0,
        batch_rows: 50,
        ..StateConfig::default()
    };
    VoterState::open(&disk, config)
}

/// Returns a key of any length, on either side of the level row.
fn random_key(rng: &mut StdRng) -> Vec<u8> {
    let n: u16 = rng.random_range(0..1_500);
    let padding = vec![7; [0, 0, 30, 30, 30, 30, 30, 1_200][usize::from(n / 7 % 8)]];
    match n {
        0 => Vec::new(),
        _ => [
            &[b"Acr"[usize::from(n % 3)]][..],
            &n.to_be_bytes(),
            &padding,
        ]
        .concat(),
    }
}

/// Returns a value that is stored inline, in the heap, in a block of its own or as a record.
fn random_value(rng: &mut StdRng) -> Vec<u8> {
    let bytes = [0, 8, 8, 64, 65, 100, 100, 300, 300, 5_000][rng.random_range(0..10)];
    let value = vec![rng.random(); bytes];
    if rng.random() {
        return value;
    }
    let node = NodeId::from_u64(u64::MAX - rng.random_range(0..3));
    let proposal = Proposal {
        id: ProposalId::new(rng.random(), node, [1; 16], &value),
        value: value.into(),
        proposed_at_ms: rng.random(),
    };
    let version = Version::new(rng.random_range(0..100_000));
    crate::codec::encode(1, &Record { proposal, version })
}

fn next_position(state: &VoterState) -> LogPosition {
    at(state.applied().unwrap().at.map_or(0, |at| at.index) + 1)
}

/// Commits `count` random changes, of which `deletions` is the share of deletions.
fn change(state: &VoterState, model: &mut Model, rng: &mut StdRng, count: u32, deletions: f64) {
    let mut writer = state.write().unwrap();
    for _ in 0..count {
        let key = random_key(rng);
        if rng.random_bool(deletions) {
            model.remove(&key);
            writer.delete(key);
        } else {
            let value = random_value(rng);
            model.insert(key.clone(), value.clone());
            writer.put(key, value);
        }
    }
    writer.commit(next_position(state), None).unwrap();
}

fn raise(state: &VoterState, model: &mut Model, to: u32) {
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(to)));
    let (command, mut writer) = (Command { group, op }, state.write().unwrap());
    state_machine::apply(&mut writer, Version::ZERO, &command).unwrap();
    state_machine::apply(model, Version::ZERO, &command).unwrap();
    writer.commit(next_position(state), None).unwrap();
}

fn assert_matches(state: &VoterState, model: &Model, rng: &mut StdRng) {
    let reader = state.read().unwrap();
    assert!(read_all(&reader).unwrap() == *model);
    for _ in 0..20 {
        let key = random_key(rng);
        assert!(reader.get(&key) == Ok(model.get(&key).map(Into::into)));
        assert_eq!(reader.contains(&key).unwrap(), model.contains_key(&key));
    }
    let (range, limit) = (random_key(rng)..random_key(rng), rng.random_range(1..200));
    let mut visited = Vec::new();
    let scanned = reader.scan(&range, &mut |key, _| {
        visited.push(key.to_vec());
        visited.len() < limit
    });
    scanned.unwrap();
    let expected = model.keys().filter(|key| range.contains(*key));
    assert!(visited.iter().eq(expected.take(limit)));
}

/// Returns the number of entries in a table: plain rows, or blocks.
fn entries(state: &VoterState, table: redb::TableDefinition<&[u8], &[u8]>) -> u64 {
    let transaction = state.shared.database.begin_read().unwrap();
    transaction
        .open_table(table)
        .map_or(0, |table| table.len().unwrap())
}

fn is_mixed(state: &VoterState) -> bool {
    entries(state, tables::ROWS) > 0 && entries(state, tables::INDEX) > 0
}

/// Transfers and installs a snapshot, and returns whether it was a full one.
fn catch_up(from: &VoterState, to: &VoterState) -> bool {
    let reader = from.read_stored().unwrap();
    let (mut request, mut is_full) = (to.next_page_request().unwrap(), false);
    while let Some(page) = reader.next_page(&request, 50_000).unwrap() {
        is_full = page.snapshot.is_full;
        request = to.stage_page(&page).unwrap();
    }
    to.install(reader.applied().at.unwrap(), &[]).unwrap();
    is_full
}

#[test]
fn rows_match_model_before_during_and_after_migration() {
    let mut mixed_checks = 0;
    for seed in 0..3 {
        println!("seed {seed}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let (state, mut model) = (start(&SimDisk::new(seed)).unwrap(), Model::new());
        let follower = start(&SimDisk::new(seed)).unwrap();
        for round in 0..30 {
            if round == 3 * seed {
                raise(&state, &mut model, 3);
            }
            let (count, deletions) = ([2, 30, 300][rng.random_range(0..3)], round as f64 / 35.0);
            change(&state, &mut model, rng, count, deletions);
            if rng.random_bool(0.7) {
                state.flush().unwrap();
                assert_eq!(
                    state.shared.snapshot().unwrap().1.row_count,
                    model.len() as u64
                );
            }
            state.maintain().unwrap();
            follower.maintain().unwrap();
            assert_matches(&state, &model, rng);
            mixed_checks += u32::from(is_mixed(&state));
            if round % 5 == 4 {
                assert_eq!(catch_up(&state, &follower), round == 4);
                assert_matches(&follower, &model, rng);
            }
        }
        maintain(&state);
        assert_eq!(entries(&state, tables::ROWS), 0);
        assert_matches(&state, &model, rng);
    }
    assert!(mixed_checks > 10, "{mixed_checks}");
}

/// Returns a durable state with random rows that were written at level 2.
fn at_level_2(disk: &SimDisk, rng: &mut StdRng, changes: u32) -> (VoterState, Model) {
    let (state, mut model) = (start(disk).unwrap(), Model::new());
    raise(&state, &mut model, 2);
    change(&state, &mut model, rng, changes, 0.0);
    state.persist().unwrap();
    (state, model)
}

/// Asserts that release 0.1.1 can read the file.
fn assert_plain(state: &VoterState) {
    let transaction = state.shared.database.begin_read().unwrap();
    let names = transaction.list_tables().unwrap();
    let names: Vec<_> = names.map(|table| table.name().to_owned()).collect();
    assert_eq!(names, ["batches", "meta", "rows"]);
    for batch in transaction.open_table(BATCHES).unwrap().iter().unwrap() {
        // The high byte of the first key's length.
        assert!(matches!(batch.unwrap().1.value().get(8), None | Some(0)));
    }
}

#[test]
fn nothing_is_compact_before_level_3() {
    let rng = &mut StdRng::seed_from_u64(1);
    let (state, mut model) = at_level_2(&SimDisk::new(1), rng, 100);
    let follower = start(&SimDisk::new(2)).unwrap();
    for is_full in [true, false] {
        change(&state, &mut model, rng, 100, 0.3);
        assert_eq!(catch_up(&state, &follower), is_full);
        for voter in [&state, &follower] {
            maintain(voter);
            assert_eq!(format_of(voter), 2);
            assert_plain(voter);
        }
    }
}

#[test]
fn crash_at_any_point_of_migration_loses_nothing() {
    let rng = &mut StdRng::seed_from_u64(2);
    let disk = SimDisk::new(2);
    let (old_state, old_model) = at_level_2(&disk, rng, 100);
    drop(old_state);
    let (disk, mut mixed_restarts) = (disk.kill(), 0);
    for changes in 0.. {
        let crashing = disk.copy();
        let (state, mut model) = (start(&crashing).unwrap(), old_model.clone());
        raise(&state, &mut model, 3);
        change(&state, &mut model, &mut StdRng::seed_from_u64(3), 10, 0.3);
        crashing.fail_after_changes(changes);
        let _ = state.flush();
        maintain(&state);
        let has_failed = state.read().is_err();
        drop(state);
        let restarted = start(&crashing.cut_power()).unwrap();
        if format_of(&restarted) == 2 {
            assert_plain(&restarted);
            model = old_model.clone();
        }
        mixed_restarts += u32::from(is_mixed(&restarted));
        assert_matches(&restarted, &model, rng);
        maintain(&restarted);
        assert_matches(&restarted, &model, rng);
        if !has_failed {
            assert_eq!(entries(&restarted, tables::ROWS), 0);
            break;
        }
    }
    assert!(mixed_restarts > 10, "{mixed_restarts}");
}

#[test]
fn full_snapshot_replaces_compact_rows() {
    let rng = &mut StdRng::seed_from_u64(4);
    let [(leader, model), (follower, _)] = [2, 1].map(|commits| {
        let (state, mut rows) = (start(&SimDisk::new(commits)).unwrap(), Model::new());
        raise(&state, &mut rows, 3);
        (0..commits).for_each(|_| change(&state, &mut rows, rng, 100, 0.0));
        state.persist().unwrap();
        (state, rows)
    });
    let rows = leader.read_stored().unwrap();
    let page = rows.next_page(&PageRequest::default(), usize::MAX);
    follower.stage_page(&page.unwrap().unwrap()).unwrap();
    follower.install(at(3), &[]).unwrap();
    assert_matches(&follower, &model, rng);
    assert!(follower.needs_maintenance());
    maintain(&follower);
    assert_eq!(entries(&follower, tables::ROWS), 0);
    assert_matches(&follower, &model, rng);
}

#[test]
fn only_values_of_more_than_64_bytes_go_to_the_heap() {
    let state = start(&SimDisk::new(1)).unwrap();
    raise(&state, &mut Model::new(), 3);

    for (bytes, heap_blocks) in [(64, 0), (65, 1)] {
        let mut writer = state.write().unwrap();
        writer.put(b"key".to_vec(), vec![7; bytes]);
        writer.commit(next_position(&state), None).unwrap();
        state.flush().unwrap();
        assert_eq!(entries(&state, tables::HEAP), heap_blocks, "{bytes} bytes");
    }
}

#[test]
fn replaced_and_deleted_values_leave_the_heap() {
    let rng = &mut StdRng::seed_from_u64(5);
    let (state, mut model) = (start(&SimDisk::new(1)).unwrap(), Model::new());
    raise(&state, &mut model, 3);
    for _ in 0..3 {
        change(&state, &mut model, rng, 500, 0.1);
        state.flush().unwrap();
    }
    let mut writer = state.write().unwrap();
    model.remove(&level::key());
    model.into_keys().for_each(|key| writer.delete(key));
    writer.commit(next_position(&state), None).unwrap();
    state.flush().unwrap();
    assert_eq!(entries(&state, tables::INDEX), 1);
    assert_eq!(entries(&state, tables::HEAP), 0);
}

#[test]
fn single_inserts_leave_blocks_half_full() {
    let state = start(&SimDisk::new(1)).unwrap();
    raise(&state, &mut Model::new(), 3);
    for key in (0..400_u16).rev() {
        let mut writer = state.write().unwrap();
        writer.put(key.to_be_bytes().to_vec(), Vec::new());
        writer.commit(next_position(&state), None).unwrap();
        state.flush().unwrap();
    }
    assert!((4..=7).contains(&entries(&state, tables::INDEX)));
}

#[test]
fn migration_step_moves_a_few_megabytes_of_large_rows() {
    let state = start(&SimDisk::new(1)).unwrap();
    let mut writer = state.write().unwrap();
    (0..12).for_each(|n| writer.put(vec![n; 20], vec![n; 500_000]));
    writer.commit(at(1), None).unwrap();
    state.flush().unwrap();
    raise(&state, &mut Model::new(), 3);
    state.flush().unwrap();
    let plain = entries(&state, tables::ROWS);
    assert_eq!(state.shared.migrate(), Ok(true));
    let moved = plain - entries(&state, tables::ROWS);
    assert!((4..=10).contains(&moved), "{moved}");
}

#[tokio::test(start_paused = true)]
async fn maintenance_waits_for_a_stalled_disk_only_to_migrate() {
    let disk = SimDisk::new(1);
    let state = start(&disk).unwrap();
    disk.hold_syncs();
    for (level, waits) in [(2, false), (3, true)] {
        raise(&state, &mut Model::new(), level);
        state.flush().unwrap();
        let timeout = std::time::Duration::from_secs(1);
        let wait = tokio::time::timeout(timeout, state.before_maintenance());
        assert_eq!(wait.await.is_err(), waits);
    }
}
