//! The state's lifecycle: opening, waiting for the disk and closing.

use std::time::Duration;

use super::*;

/// Reporting corruption would make the operator discard a healthy voter.
#[test]
fn read_error_on_open_is_not_corruption() {
    let intact = SimDisk::new(1);
    let state = open(&intact).unwrap();
    put(&state, 1, b"value");
    state.persist().unwrap();
    for reads in 0.. {
        let disk = intact.copy();
        disk.fail_reads(reads, 1);
        let disk: Arc<dyn Disk> = Arc::new(disk);
        match VoterState::open(&disk, StateConfig::default()) {
            Err(error) => assert!(matches!(error, OpenError::Io { .. }), "{reads}: {error}"),
            Ok(_) => return assert!(reads > 2, "redb has read nothing"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn before_sync_waits_for_stalled_disk() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    disk.hold_syncs();
    let wait = tokio::time::timeout(Duration::from_secs(1), state.before_sync());
    assert!(wait.await.is_err());
}

#[test]
fn close_affects_all_handles_without_poisoning() {
    let state = open(&SimDisk::new(1)).unwrap();
    let (clone, reader) = (state.clone(), state.read().unwrap());
    state.close();
    assert_eq!(clone.persist(), Err(StorageError::Closed));
    assert_eq!(reader.get(&[1]), Err(StorageError::Closed));
    assert_eq!(clone.shared.health.failure(), None);
}
