//! The memtable, and reads that avoid the disk.

use super::*;

fn changes(keys: impl IntoIterator<Item = u8>) -> RowChanges {
    let row = |key| (vec![key], ChangedRow::new(Some(vec![key])));
    keys.into_iter().map(row).collect()
}

#[test]
fn memory_view_serves_only_memtable_and_absent_rows() {
    let state = open(&SimDisk::new(1)).unwrap();
    put(&state, 1, b"stored");
    state.flush().unwrap();
    put(&state, 2, b"recent");
    let reader = state.read().unwrap();
    let rows = RowsInMemory(&reader);
    assert_eq!(rows.get(&[1]), Err(NotInMemory::NeedsDisk));
    assert_eq!(rows.get(&[2]), Ok(Some(b"recent".to_vec())));
    assert_eq!(rows.get(&[3]), Ok(None));
    let scanned = rows.scan(&(vec![]..vec![255]), &mut |_, _| true);
    assert_eq!(scanned, Err(NotInMemory::NeedsDisk));
}

#[test]
fn flush_clears_full_memtable_at_any_limit() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let config = StateConfig {
        memtable_bytes_max: 0,
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk, config, None).unwrap();
    put(&state, 1, b"");
    assert!(state.is_full());
    state.flush().unwrap();
    assert!(!state.is_full());
}

#[test]
fn key_and_value_bytes_count_once() {
    let bytes = |key_bytes, value_bytes| {
        let row = ChangedRow::new(Some(vec![7; value_bytes]));
        let mut memtable = Memtable::default();
        memtable.add([(vec![7; key_bytes], row)].into(), at(1), None);
        memtable.bytes()
    };
    assert_eq!(bytes(21, 300), bytes(1, 0) + 320);
}

#[test]
fn layers_grow_logarithmically_with_readers() {
    let (mut memtable, mut readers) = (Memtable::default(), Vec::new());
    for n in 1..=64 {
        readers.push(memtable.clone());
        memtable.add(changes([n]), at(n.into()), None);
        assert!(memtable.layers() <= 6, "{}", memtable.layers());
    }
}

#[test]
fn small_commit_does_not_copy_large_shared_layer() {
    let mut memtable = Memtable::default();
    memtable.add(changes(0..100), at(1), None);
    let reader = memtable.clone();
    memtable.add(changes([100]), at(2), None);
    let row = |memtable: &Memtable| std::ptr::from_ref(memtable.get(&[0]).unwrap());
    assert_eq!(row(&memtable), row(&reader));
}

#[test]
fn commit_during_flush_is_retained() {
    let mut memtable = Memtable::default();
    memtable.add(changes([1]), at(1), None);
    let frozen = memtable.freeze();
    memtable.add(changes([2]), at(2), None);
    memtable.drop_flushed(&frozen);
    assert!(memtable.get(&[1]).is_none() && memtable.get(&[2]).is_some());
}
