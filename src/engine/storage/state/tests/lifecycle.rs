//! How a state starts, waits for its disk, and ends.

use std::time::Duration;

use super::*;

/// To call it damage would tell the operator to give up a sound voter.
#[test]
fn a_read_that_fails_at_the_start_is_no_damage() {
    let sound = SimDisk::new(1);
    let state = open(&sound).unwrap();
    put(&state, 1, b"value");
    state.persist().unwrap();
    for reads in 0.. {
        let disk = sound.copy();
        disk.fail_reads(reads, 1);
        let disk: Arc<dyn Disk> = Arc::new(disk);
        match VoterState::open(&disk, StateConfig::default(), None) {
            Err(error) => assert!(matches!(error, OpenError::Io { .. }), "{reads}: {error}"),
            Ok(_) => return assert!(reads > 2, "redb has read nothing"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_waits_for_a_slow_disk_before_it_syncs() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    disk.hold_syncs();
    let waiting = tokio::time::timeout(Duration::from_secs(1), state.before_sync());
    assert!(waiting.await.is_err());
}

#[test]
fn a_closed_state_says_so_to_all_its_handles_and_has_not_failed() {
    let state = open(&SimDisk::new(1)).unwrap();
    let (clone, reader) = (state.clone(), state.read().unwrap());
    state.close();
    assert_eq!(clone.persist(), Err(StorageFailed::Closed));
    assert_eq!(reader.get(&[1]), Err(StorageFailed::Closed));
    assert_eq!(clone.shared.health.failure(), None);
}
