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

#[test]
fn operation_that_close_interrupts_does_not_poison() {
    let state = open(&SimDisk::new(1)).unwrap();
    let result = state.shared.write(Durability::Immediate, |_, _| {
        state.close();
        Ok(())
    });
    assert_eq!(result, Err(StorageError::Closed));
    assert_eq!(state.shared.health.failure(), None);
}

#[test]
fn panic_in_redb_is_reported_as_corruption() {
    let state = open(&SimDisk::new(1)).unwrap();
    let result: Result<(), _> = state.shared.guarded(|| panic!("on purpose"));
    assert!(matches!(result, Err(StorageError::Corrupt(_))));
}

/// The state could otherwise be ahead of the durable log.
#[test]
fn drop_makes_no_commit_durable() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    put(&state, 1, b"value");
    state.flush().unwrap();
    drop(state);
    assert_eq!(open(&disk.kill()).unwrap().applied().unwrap().at, None);
}

#[test]
fn missing_files_are_refused_if_the_state_may_be_the_last_copy() {
    let disk = SimDisk::new(1);
    let state = open(&disk).unwrap();
    put(&state, 1, b"value");
    state.persist().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(disk.kill());
    let check = |has_records, has_joined| {
        let log = LogSummary {
            has_records,
            purged: None,
        };
        VoterState::check(&disk, log, has_joined).map_err(|error| error.to_string())
    };
    assert!(check(false, true).unwrap_err().contains("no log"));
    disk.remove("state.head").unwrap();
    assert!(check(false, true).unwrap_err().contains("state.head"));
    check(true, true).expect("the log rebuilds the state");
    check(false, false).expect("the creation was interrupted");
    disk.remove("state.pages").unwrap();
    check(false, true).expect("there are no pages to lose");
}
