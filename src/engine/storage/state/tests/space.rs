//! Growth and compaction of redb's file.

use super::*;

const MIB: u64 = 1024 * 1024;

fn open_small(disk: &SimDisk) -> Result<VoterState, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        compaction_bytes_min: MIB,
        ..StateConfig::default()
    };
    VoterState::open(&disk, config)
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

/// Returns the file size after many changes, during which the result of `hold` stays alive.
fn size_after_changes<T>(hold: impl FnOnce(&VoterState) -> T) -> u64 {
    let state = open_small(&SimDisk::new(1)).unwrap();
    change_all(&state);
    let _guard = hold(&state);
    (0..30).for_each(|_| change_all(&state));
    state.shared.file.bytes()
}

#[test]
fn spooling_lets_redb_reuse_space() {
    let baseline = size_after_changes(|_| ());
    let pinned = size_after_changes(|state| state.read_stored().unwrap());
    let spooled = size_after_changes(|state| {
        let (writer, reader) = state.spool().unwrap();
        let (rows, mut request) = (state.read_stored().unwrap(), PageRequest::default());
        writer.write_all(move || -> Result<_, StorageError> {
            let page = rows.next_page(&request, 1_000)?;
            Ok(page.map(|page| {
                request = page.next_request();
                page.encode()
            }))
        });
        reader
    });
    assert!(
        pinned > 4 * baseline,
        "a reader must pin old pages: {pinned}, {baseline}"
    );
    assert!(spooled <= 2 * baseline, "{spooled}, {baseline}");
}

fn marked_for_compaction(disk: &SimDisk) -> VoterState {
    let state = open_small(disk).unwrap();
    change_all(&state);
    let pinned = state.read_stored().unwrap();
    (0..30).for_each(|_| change_all(&state));
    drop(pinned);
    assert!(state.has_grown());
    state.check_free_space().unwrap();
    assert!(!state.has_grown());
    state
}

/// Returns a disk whose state is marked for compaction, and its rows.
fn mostly_free() -> (SimDisk, Model) {
    let disk = SimDisk::new(1);
    let state = marked_for_compaction(&disk);
    let rows = read_all(&state.read().unwrap()).unwrap();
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
    assert_eq!(read_all(&state.read().unwrap()).unwrap(), rows);
    // A compacted file is not marked again.
    state.check_free_space().unwrap();
    assert!(!is_marked(&state));
}

fn is_marked(state: &VoterState) -> bool {
    let meta = state.shared.database.begin_read().unwrap().open_table(META);
    meta.unwrap().get(tables::MOSTLY_FREE).unwrap().is_some()
}

/// Adds 1,000 rows of 1 KiB with hashed keys, like those of cells, and makes them durable.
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

/// The check runs just after the file has doubled. A needless compaction would delay the next start
/// by seconds.
#[test]
fn growing_file_is_not_marked_for_compaction() {
    let state = open_small(&SimDisk::new(1)).unwrap();
    let mut checks = 0;
    for _ in 0..12 {
        add_rows(&state);
        if state.has_grown() {
            state.check_free_space().unwrap();
            checks += 1;
        }
        assert!(!is_marked(&state), "{} bytes", state.shared.file.bytes());
    }
    assert!(checks >= 3, "{checks}");
}

#[test]
fn start_skips_compaction_if_file_has_refilled() {
    let disk = SimDisk::new(1);
    let state = marked_for_compaction(&disk);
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
    let uninterrupted = disk.copy();
    open_small(&uninterrupted).unwrap();
    let changes = uninterrupted.changes() - disk.changes();
    let mut crashes = 0;
    for n in 0..40 {
        let mut crashed = disk.copy();
        for attempt in 1..3 {
            crashed.fail_after_changes(n * changes / 40 / attempt);
            crashes += u64::from(open_small(&crashed).is_err());
            crashed = crashed.cut_power();
        }
        let state = open_small(&crashed).unwrap();
        assert_eq!(read_all(&state.read().unwrap()).unwrap(), rows, "crash {n}");
    }
    assert!(crashes > 20, "{crashes}");
}

#[test]
fn file_is_rechecked_after_doubling() {
    let disk = SimDisk::new(1);
    let state = open_small(&disk).unwrap();
    let pages = disk.open("state.pages").unwrap();
    pages.set_len(2 * MIB).unwrap();
    state.check_free_space().unwrap();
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
