//! The memtable, and reads that avoid the disk.

use super::*;

fn changes(keys: impl IntoIterator<Item = u8>) -> RowChanges {
    let row = |key| (vec![key], Some(vec![key]));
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
    assert_eq!(rows.get(&[2]), Ok(Some(b"recent".into())));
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
    let state = VoterState::open(&disk, config).unwrap();
    put(&state, 1, b"");
    assert!(state.pressure().is_full());
    state.flush().unwrap();
    assert!(!state.pressure().is_full());
}

#[test]
fn key_and_value_bytes_count_once() {
    let bytes = |key_bytes, value_bytes| {
        let row = Some(vec![7; value_bytes]);
        let mut memtable = Memtable::default();
        memtable.add(&[(vec![7; key_bytes], row)].into(), at(1), None);
        memtable.bytes()
    };
    assert_eq!(bytes(21, 300), bytes(1, 0) + 320);
}

#[test]
fn runs_grow_logarithmically() {
    let mut memtable = Memtable::default();
    for n in 1..=255 {
        memtable.add(&changes([n]), at(n.into()), None);
        assert!(memtable.runs() <= 8, "{}", memtable.runs());
    }
}

#[test]
fn commit_copies_neither_a_much_larger_run_nor_a_full_one() {
    let large = |key| [(vec![key], Some(vec![0; 3 << 20]))].into();
    for (first, second) in [(changes(0..100), changes([100])), (large(0), large(1))] {
        let mut memtable = Memtable::default();
        memtable.add(&first, at(1), None);
        let reader = memtable.clone();
        memtable.add(&second, at(2), None);
        let address = |memtable: &Memtable| memtable.get(&[0]).unwrap().key.as_ptr();
        assert_eq!(address(&memtable), address(&reader));
    }
}

#[test]
fn rewriting_a_row_does_not_fill_the_memtable() {
    let mut memtable = Memtable::default();
    memtable.add(&changes([1]), at(1), None);
    let one_row = memtable.bytes();
    (2..1_000).for_each(|index| memtable.add(&changes([1]), at(index), None));
    assert_eq!(memtable.bytes(), one_row);
}

#[test]
fn commit_during_flush_is_retained() {
    let mut memtable = Memtable::default();
    memtable.add(&changes([1]), at(1), None);
    let frozen = memtable.freeze();
    memtable.add(&changes([2]), at(2), None);
    memtable.drop_flushed(&frozen);
    assert!(memtable.get(&[1]).is_none() && memtable.get(&[2]).is_some());
}

/// In simulated time, a flush would take none.
#[test]
fn pacing_times_only_large_flushes() {
    let state = open(&SimDisk::new(1)).unwrap();
    for (n, bytes, is_timed) in [(1, 5, false), (2, 5_000_000, true)] {
        put(&state, n, &vec![n; bytes]);
        state.flush().unwrap();
        assert_eq!(!state.pressure().last_flush().is_zero(), is_timed);
    }
}
