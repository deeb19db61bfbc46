//! Failed writes and fsyncs that redb does not report, and restarts that keep the page cache.

use super::*;

const ROWS: u8 = 200;

/// Returns a state whose last commit is not durable, so that redb still buffers its pages. A reader
/// that misses the cache writes them, and discards any error.
fn state_with_buffered_pages(disk: &SimDisk) -> VoterState {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let state = VoterState::open(&disk, StateConfig::default()).unwrap();
    for n in 1..=ROWS {
        put(&state, n, &[n; 30_000]);
        if n == ROWS / 2 {
            state.persist().unwrap();
        }
    }
    state.flush().unwrap();
    state
}

/// The reader may be the Raft thread.
#[tokio::test(start_paused = true)]
async fn reader_never_fsyncs() {
    let disk = SimDisk::new(1);
    let state = state_with_buffered_pages(&disk);
    let changes = disk.changes();
    disk.fail_after_syncs(0);
    read_all(&state.read().unwrap()).unwrap();
    assert!(disk.changes() > changes, "the reader has written nothing");
    assert_eq!(disk.sync_failed_at(), None);
    assert!(state.persist().is_err());
}

#[tokio::test(start_paused = true)]
async fn large_flush_fsyncs_early() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    // redb also fsyncs when it doubles the file, so make room first.
    (1..=150).for_each(|n| put(&state, n, &[n; 30_000]));
    state.persist().unwrap();
    let file_bytes = state.file_bytes();
    (151..=230).for_each(|n| put(&state, n, &[n; 30_000]));
    disk.fail_after_syncs(0);
    assert!(state.flush().is_err());
    assert_eq!(disk.open("state.pages").unwrap().len().unwrap(), file_bytes);
}

#[test]
fn failed_write_of_a_reader_poisons_state() {
    let disk = SimDisk::new(1);
    let state = state_with_buffered_pages(&disk);
    disk.run_out_of_space(0, 1);
    let changes = disk.changes();
    let _ = read_all(&state.read().unwrap());
    let failure = state.shared.health.failure();
    assert!(matches!(failure, Some(StorageError::Poisoned(_))));
    assert_eq!(state.persist().err(), failure);
    assert_eq!(disk.changes(), changes + 1, "I/O after the failure");
}

/// The next process reads pages that were never written, and its fsyncs skip them.
#[test]
fn state_survives_failed_fsync_then_restart_then_loss_of_the_cache() {
    for seed in 0..60 {
        let mut rng = StdRng::seed_from_u64(seed);
        let history = History::new(&mut rng, 90);
        let disk = SimDisk::new(seed);
        disk.fail_after_syncs(seed / 2);
        if let Ok(state) = open(&disk) {
            let _ = (1..=6).try_for_each(|step| {
                history.apply(&mut rng, &state, 10 * step)?;
                state.persist().map(drop)
            });
        }
        assert!(disk.sync_failed_at().is_some(), "seed {seed}");
        let disk = disk.kill();
        let state = open(&disk).unwrap();
        let mut durable = history.check(&state);
        if seed % 2 == 0 {
            durable += rng.random_range(1..30);
            history.apply(&mut rng, &state, durable).unwrap();
            state.persist().unwrap();
        }
        disk.evict();
        assert_eq!(history.check(&state), durable, "seed {seed}");
        let state = open(&disk.cut_power()).unwrap();
        assert_eq!(history.check(&state), durable, "seed {seed}");
    }
}
