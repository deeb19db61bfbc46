//! A scrub finds corruption in every page that is in use, and disturbs nothing.

use super::*;

const PAGE_BYTES: usize = 4096;

/// Returns a state with durable rows of several sizes, written by several commits.
fn filled(disk: &SimDisk, level: u32) -> VoterState {
    let state = open(disk).unwrap();
    let mut writer = state.write().unwrap();
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(level)));
    state_machine::apply(&mut writer, Version::ZERO, &Command { group, op }).unwrap();
    writer.commit(at(0), None).unwrap();
    for n in 1..=60 {
        put(&state, n, &vec![n; usize::from(n) * 40]);
        if n % 20 == 0 {
            state.persist().unwrap();
        }
    }
    state
}

/// Runs a whole pass, and returns its number of steps.
fn scrub(state: &VoterState, step_bytes: usize) -> Result<usize, StorageError> {
    let (mut cursor, mut steps) = (ScrubCursor::START, 1);
    while let Some(next) = state.scrub(&cursor, step_bytes)? {
        (cursor, steps) = (next, steps + 1);
    }
    Ok(steps)
}

#[test]
fn scrub_proceeds_in_steps_and_writes_nothing() {
    let disk = SimDisk::new(1);
    let state = filled(&disk, 2);
    let changes = disk.changes();
    assert_eq!(scrub(&state, usize::MAX), Ok(1));
    assert!(scrub(&state, 1).unwrap() > 60);
    assert_eq!(disk.changes(), changes);
}

#[test]
fn scrub_finds_whatever_would_fail_a_read_and_leaves_the_state_running() {
    [2, 3].into_iter().for_each(assert_finds_corruption);
}

fn assert_finds_corruption(level: u32) {
    let disk = SimDisk::new(2);
    let state = filled(&disk, level);
    let rows = read_all(&open(&disk.copy()).unwrap().read().unwrap()).unwrap();
    let mut found = 0;
    let bytes = disk.bytes("state.pages");
    let written = bytes.chunks(PAGE_BYTES).enumerate();
    for (page, _) in written.filter(|(_, page)| page.iter().any(|byte| *byte != 0)) {
        let flip = || disk.flip_bit("state.pages", (page * PAGE_BYTES + 100) * 8);
        flip();
        let restarted = open(&disk.copy()).ok();
        let is_readable = restarted.is_some_and(|state| {
            let read = state.read().and_then(|reader| read_all(&reader));
            read.is_ok()
        });
        match scrub(&state, 30_000) {
            Ok(_) => assert!(is_readable, "page {page}"),
            Err(StorageError::Corrupt(_)) => found += 1,
            Err(error) => panic!("page {page}: {error}"),
        }
        flip();
    }
    assert!(found >= 18, "{found}");
    assert_eq!(read_all(&state.read().unwrap()).unwrap(), rows);
    state.persist().unwrap();
}

#[test]
fn pages_that_a_crash_has_left_are_not_corruption() {
    for seed in 0..10 {
        let disk = SimDisk::new(seed);
        let state = filled(&disk, 2);
        put(&state, 61, &[1; 30_000]);
        disk.fail_after_changes(seed);
        let _ = state.persist();
        let state = open(&disk.cut_power()).unwrap();
        assert_eq!(scrub(&state, usize::MAX), Ok(1), "seed {seed}");
        // Nor are those of a commit that is not durable yet.
        put(&state, 62, &[2; 30_000]);
        state.flush().unwrap();
        assert_eq!(scrub(&state, usize::MAX), Ok(1), "seed {seed}");
    }
}

#[test]
fn step_size_counts_keys_values_and_the_change_index() {
    let state = open(&SimDisk::new(1)).unwrap();
    for n in 1..=40 {
        let mut writer = state.write().unwrap();
        writer.put(vec![n; 1_000], vec![n; 1_000]);
        writer.commit(at(n.into()), None).unwrap();
        state.flush().unwrap();
    }
    state.persist().unwrap();
    // Each of the three takes 40 kB.
    let steps = scrub(&state, 10_000).unwrap();
    assert!((11..=14).contains(&steps), "{steps}");
}
