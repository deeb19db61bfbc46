//! What the state keeps in memory, and what it can tell without the disk.

use super::*;

fn changes(keys: impl IntoIterator<Item = u8>) -> RowChanges {
    let row = |key| (vec![key], ChangedRow::new(Some(vec![key])));
    keys.into_iter().map(row).collect()
}

#[test]
fn rows_in_memory_are_told_and_for_others_the_disk_is_asked() {
    let state = open(&SimDisk::new(1)).unwrap();
    put(&state, 1, b"stored");
    state.flush().unwrap();
    put(&state, 2, b"recent");
    let reader = state.read().unwrap();
    let rows = RowsInMemory(&reader);
    assert_eq!(rows.get(&[1]), Err(NotInMemory::AskDisk));
    assert_eq!(rows.get(&[2]), Ok(Some(b"recent".to_vec())));
    assert_eq!(rows.get(&[3]), Ok(None));
    let scanned = rows.scan(&(vec![]..vec![255]), &mut |_, _| true);
    assert_eq!(scanned, Err(NotInMemory::AskDisk));
}

#[test]
fn a_flush_makes_room_however_low_the_limit_is() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let config = StateConfig {
        recent_bytes_max: 0,
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk, config, None).unwrap();
    put(&state, 1, b"");
    assert!(state.is_full());
    state.flush().unwrap();
    assert!(!state.is_full());
}

#[test]
fn each_byte_of_a_key_or_a_value_counts_once() {
    let bytes = |key_bytes, value_bytes| {
        let row = ChangedRow::new(Some(vec![7; value_bytes]));
        let mut recent = Recent::default();
        recent.add([(vec![7; key_bytes], row)].into(), at(1), None);
        recent.bytes()
    };
    assert_eq!(bytes(21, 300), bytes(1, 0) + 320);
}

#[test]
fn readers_do_not_make_a_layer_of_each_commit() {
    let (mut recent, mut readers) = (Recent::default(), Vec::new());
    for n in 1..=64 {
        readers.push(recent.clone());
        recent.add(changes([n]), at(n.into()), None);
        assert!(recent.layers() <= 6, "{}", recent.layers());
    }
}

#[test]
fn a_small_commit_does_not_copy_a_large_layer_that_is_read() {
    let mut recent = Recent::default();
    recent.add(changes(0..100), at(1), None);
    let reader = recent.clone();
    recent.add(changes([100]), at(2), None);
    let row = |recent: &Recent| std::ptr::from_ref(recent.get(&[0]).unwrap());
    assert_eq!(row(&recent), row(&reader));
}

#[test]
fn a_commit_stays_while_older_ones_leave_for_redb() {
    let mut recent = Recent::default();
    recent.add(changes([1]), at(1), None);
    let left = recent.leave();
    recent.add(changes([2]), at(2), None);
    recent.has_left(&left);
    assert!(recent.get(&[1]).is_none() && recent.get(&[2]).is_some());
}
