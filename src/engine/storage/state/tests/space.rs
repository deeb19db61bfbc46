//! How large redb's file becomes, and how it shrinks.

use super::*;

const MIB: u64 = 1024 * 1024;

fn open_small(disk: &SimDisk) -> Result<VoterState, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        compact_from: MIB,
        ..StateConfig::default()
    };
    VoterState::open(&disk, config, None)
}

/// Changes 1,000 rows of 1 KiB, and makes them durable.
fn change_all(state: &VoterState) {
    let index = state.applied().unwrap().at.map_or(0, |at| at.index) + 1;
    let mut writer = state.write().unwrap();
    for key in 0..1_000_u16 {
        writer.put(key.to_be_bytes().to_vec(), vec![index as u8; 1_024]);
    }
    writer.commit(at(index), None).unwrap();
    state.persist().unwrap();
}

/// The size of the file after many changes. `meanwhile` may hold something.
fn size_after_changes<T>(meanwhile: impl FnOnce(&VoterState) -> T) -> u64 {
    let state = open_small(&SimDisk::new(1)).unwrap();
    change_all(&state);
    let _held = meanwhile(&state);
    (0..30).for_each(|_| change_all(&state));
    state.shared.file.bytes()
}

#[test]
fn space_of_changed_rows_is_used_again_while_a_slow_receiver_takes_the_pages() {
    let alone = size_after_changes(|_| ());
    let held = size_after_changes(|state| state.read_stored().unwrap());
    let spooled = size_after_changes(|state| {
        let (writer, reader) = state.spool().unwrap();
        let (rows, mut wanted) = (state.read_stored().unwrap(), WantedPage::default());
        writer.write_all(move || -> Result<_, StorageFailed> {
            let page = rows.next_page(&wanted, 1_000)?;
            Ok(page.map(|page| {
                wanted = page.following();
                page.encode()
            }))
        });
        reader
    });
    assert!(held > 4 * alone, "a reader keeps all: {held}, {alone}");
    assert!(spooled <= 2 * alone, "{spooled}, {alone}");
}

fn looked_at_when_mostly_free(disk: &SimDisk) -> VoterState {
    let state = open_small(disk).unwrap();
    change_all(&state);
    let held = state.read_stored().unwrap();
    (0..30).for_each(|_| change_all(&state));
    drop(held);
    assert!(state.has_grown());
    state.look_for_free_space().unwrap();
    assert!(!state.has_grown());
    state
}

/// A disk with a state whose file is mostly free, and has been looked at.
fn mostly_free() -> (SimDisk, Model) {
    let disk = SimDisk::new(1);
    let state = looked_at_when_mostly_free(&disk);
    let rows = all(&state.read().unwrap()).unwrap();
    drop(state);
    (disk.kill(), rows)
}

#[test]
fn next_start_shrinks_a_file_that_is_mostly_free() {
    let (disk, rows) = mostly_free();
    let before = disk.bytes("state.pages").len();
    let state = open_small(&disk).unwrap();
    let after = state.shared.file.bytes();
    assert!(after < before as u64 / 4, "{after} of {before} bytes");
    assert_eq!(all(&state.read().unwrap()).unwrap(), rows);
    // It is not to be done again.
    state.look_for_free_space().unwrap();
    assert!(!is_marked(&state));
}

fn is_marked(state: &VoterState) -> bool {
    let meta = state.shared.database.begin_read().unwrap().open_table(META);
    meta.unwrap().get(tables::MOSTLY_FREE).unwrap().is_some()
}

/// Adds 1,000 rows of 1 KiB all over the tree, as cells are, and makes them durable.
fn add_rows(state: &VoterState) {
    let index = state.applied().unwrap().at.map_or(0, |at| at.index) + 1;
    let mut writer = state.write().unwrap();
    for n in 0..1_000 {
        let key = blake3::hash(&(index * 1_000 + n).to_be_bytes());
        writer.put(key.as_bytes().to_vec(), vec![7; 1_024]);
    }
    writer.commit(at(index), None).unwrap();
    state.persist().unwrap();
}

/// A voter looks when the file has just doubled. To shrink it would take its next start seconds.
#[test]
fn file_that_only_grows_is_not_found_to_be_mostly_free() {
    let state = open_small(&SimDisk::new(1)).unwrap();
    let mut looks = 0;
    for _ in 0..12 {
        add_rows(&state);
        if state.has_grown() {
            state.look_for_free_space().unwrap();
            looks += 1;
        }
        assert!(!is_marked(&state), "{} bytes", state.shared.file.bytes());
    }
    assert!(looks >= 3, "{looks}");
}

#[test]
fn start_does_not_shrink_a_file_that_has_filled_since_the_look() {
    let disk = SimDisk::new(1);
    let state = looked_at_when_mostly_free(&disk);
    (0..12).for_each(|_| add_rows(&state));
    assert!(is_marked(&state));
    drop(state);
    let disk = disk.kill();
    let changes = disk.changes();
    let state = open_small(&disk).unwrap();
    let changes = disk.changes() - changes;
    assert!(changes < 100, "the start changed the disk {changes} times");
    assert!(!is_marked(&state));
}

#[test]
fn crash_while_the_file_shrinks_loses_nothing() {
    let (disk, rows) = mostly_free();
    let whole = disk.copy();
    open_small(&whole).unwrap();
    let changes = whole.changes() - disk.changes();
    let mut crashes = 0;
    for n in 0..40 {
        let mut crashed = disk.copy();
        for again in 1..3 {
            crashed.fail_after_changes(n * changes / 40 / again);
            crashes += u64::from(open_small(&crashed).is_err());
            crashed = crashed.cut_power();
        }
        let state = open_small(&crashed).unwrap();
        assert_eq!(all(&state.read().unwrap()).unwrap(), rows, "crash {n}");
    }
    assert!(crashes > 20, "{crashes}");
}

#[test]
fn file_is_looked_at_again_when_it_has_doubled() {
    let disk = SimDisk::new(1);
    let state = open_small(&disk).unwrap();
    let pages = disk.open("state.pages").unwrap();
    pages.set_len(2 * MIB).unwrap();
    state.look_for_free_space().unwrap();
    for (bytes, has_grown) in [(4 * MIB - 1, false), (4 * MIB, true)] {
        pages.set_len(bytes).unwrap();
        assert_eq!(state.has_grown(), has_grown, "{bytes}");
    }
}

#[test]
fn file_is_mostly_free_if_the_pages_in_use_take_less_than_an_eighth() {
    let state = open_small(&SimDisk::new(1)).unwrap();
    put(&state, 1, b"value");
    let reader = state.read_stored().unwrap();
    // One page for the row, and one for its batch.
    let used = 2 * 4_096;
    assert_eq!(reader.is_mostly_free(8 * used), Ok(false));
    assert_eq!(reader.is_mostly_free(8 * (used + 1)), Ok(true));
}
