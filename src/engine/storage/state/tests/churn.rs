//! Steady traffic that inserts rows and deletes them later.

use super::*;

fn open_with(disk: &SimDisk, maintenance_step_rows: usize) -> VoterState {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        retained_bytes_min: 0,
        filter_slack_keys: 0,
        maintenance_step_rows,
        batch_rows: 100,
        ..StateConfig::default()
    };
    VoterState::open(&disk, config).unwrap()
}

fn key(n: u64) -> Vec<u8> {
    [b"r", &blake3::hash(&n.to_be_bytes()).as_bytes()[..]].concat()
}

/// Commits entry `index`, which inserts `rows` rows and deletes those of entry `index - lifetime`.
fn churn(state: &VoterState, index: u64, rows: u64, lifetime: u64) {
    let mut writer = state.write().unwrap();
    for n in 0..rows {
        writer.put(key(index * rows + n), vec![7; 100]);
        if index > lifetime {
            writer.delete(key((index - lifetime) * rows + n));
        }
    }
    writer.commit(at(index), None).unwrap();
}

fn filter_keys(state: &VoterState) -> u64 {
    let (_, stored) = state.shared.snapshot().unwrap();
    stored.key_filter.as_ref().unwrap().inserted_rows()
}

fn assert_finds_all_rows(reader: &StateReader) {
    for (key, value) in read_all(reader).unwrap() {
        assert_eq!(reader.get(&key), Ok(Some(value.into())));
    }
}

#[test]
fn file_and_key_filter_level_off_in_both_layouts() {
    [2, 3].into_iter().for_each(assert_levels_off);
}

fn assert_levels_off(level: u32) {
    let state = open_with(&SimDisk::new(1), 500);
    let mut writer = state.write().unwrap();
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(level)));
    state_machine::apply(&mut writer, Version::ZERO, &Command { group, op }).unwrap();
    writer.commit(at(0), None).unwrap();
    let mut sizes = Vec::new();
    for index in 1..=80 {
        churn(&state, index, 400, 3);
        state.persist().unwrap();
        maintain(&state);
        assert!(filter_keys(&state) <= 2 * (3 * 400 + 1), "entry {index}");
        assert_eq!(state.shared.snapshot().unwrap().0.bytes(), 0);
        sizes.push(state.shared.file.bytes());
    }
    let (early, late) = sizes.split_at(20);
    assert!(late.iter().max() <= early.iter().max(), "{sizes:?}");
}

#[test]
fn change_index_outgrows_its_limit_only_while_pinned() {
    let oldest_batch = |pinned: Option<u64>| {
        let state = open_with(&SimDisk::new(1), 500);
        for index in 1..=30 {
            churn(&state, index, 400, 1);
            if pinned == Some(index) {
                state.retain_changes_since(at(index));
            }
            state.persist().unwrap();
        }
        let transaction = state.shared.database.begin_read().unwrap();
        let batches = transaction.open_table(BATCHES).unwrap();
        batches.first().unwrap().unwrap().0.value()
    };
    assert!(oldest_batch(None) > 20);
    assert_eq!(oldest_batch(Some(5)), 5);
}

/// Rows are written between the steps of each rebuild, and readers outlive several filters.
#[test]
fn rebuilt_filter_has_no_false_negatives() {
    let state = open_with(&SimDisk::new(1), 7);
    maintain(&state);
    let (mut readers, mut rebuilds) = (Vec::new(), 0);
    for index in 1..=100 {
        churn(&state, index, 5, 6);
        state.flush().unwrap();
        let before = filter_keys(&state);
        state.maintain().unwrap();
        rebuilds += u32::from(filter_keys(&state) < before);
        readers.push(state.read().unwrap());
    }
    readers.iter().for_each(assert_finds_all_rows);
    assert!(rebuilds >= 5, "{rebuilds}");
}

#[test]
fn filter_covers_snapshot_staged_and_installed_at_any_step() {
    let leader = open_with(&SimDisk::new(1), 7);
    churn(&leader, 9, 20, 9);
    let rows = leader.read_stored().unwrap();
    for (steps_before_staging, steps_before_install) in (0..36).map(|n| (n / 6, n % 6)) {
        let follower = open_with(&SimDisk::new(2), 7);
        churn(&follower, 1, 20, 9);
        follower.flush().unwrap();
        let run = |steps| (0..steps).for_each(|_| assert!(follower.maintain().is_ok()));
        run(steps_before_staging);
        let page = rows.next_page(&PageRequest::default(), usize::MAX);
        follower.stage_page(&page.unwrap().unwrap()).unwrap();
        run(steps_before_install);
        follower.install(at(9), &[]).unwrap();
        maintain(&follower);
        assert!(filter_keys(&follower) >= 20);
        assert_finds_all_rows(&follower.read().unwrap());
    }
}

#[test]
fn key_filter_is_built_in_bounded_steps() {
    let state = open_with(&SimDisk::new(1), 10);
    churn(&state, 1, 50, 1);
    state.flush().unwrap();
    for _ in 0..5 {
        assert!(state.needs_maintenance() && !state.has_key_filter());
        assert_eq!(state.maintain(), Ok(true));
    }
    maintain(&state);
    assert!(state.has_key_filter() && !state.needs_maintenance());
    assert_eq!(state.maintain(), Ok(false));
}

#[test]
fn rebuild_begins_once_most_keys_are_deleted_and_ends_despite_new_rows() {
    let state = open_with(&SimDisk::new(1), 10);
    churn(&state, 0, 90, 9);
    state.flush().unwrap();
    maintain(&state);
    for (index, deleted, is_due) in [(1, 0..20, false), (2, 20..60, true)] {
        let mut writer = state.write().unwrap();
        deleted.for_each(|n| writer.delete(key(n)));
        writer.commit(at(index), None).unwrap();
        state.flush().unwrap();
        assert_eq!(state.maintain(), Ok(is_due));
    }
    churn(&state, 3, 200, 9);
    state.flush().unwrap();
    // An abandoned filter would keep its memory and receive every new key.
    assert!(!state.needs_maintenance());
    assert_eq!(state.maintain(), Ok(true));
}
