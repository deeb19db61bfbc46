//! Checks that the recorded states of release 0.1.2 have the layouts that they were recorded for.
//! `tests/compat/stored_data.rs` reads their contents.

use std::process::Command;

use redb::ReadableTableMetadata;

use super::super::tables::ROWS;
use super::*;
use crate::engine::storage::DataDir;

fn open_recorded(archive: &str) -> (VoterState, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let archive = format!("tests/released/0.1.2/{archive}.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf", &archive, "-C"]);
    assert!(tar.arg(dir.path()).status().unwrap().success());
    let disk: Arc<dyn Disk> = Arc::new(DataDir::open(&dir.path().join("data-a")).unwrap());
    let state = VoterState::open(&disk, StateConfig::default());
    (state.unwrap(), dir)
}

/// Returns the numbers of plain and of compact rows.
fn count_rows(state: &VoterState) -> (u64, u64) {
    let (_, stored) = state.shared.snapshot().unwrap();
    let plain = stored.transaction.open_table(ROWS).unwrap().len().unwrap();
    (plain, stored.row_count - plain)
}

#[test]
fn recorded_voter_has_compact_rows() {
    let (plain, compact) = count_rows(&open_recorded("one").0);
    assert!(plain == 0 && compact > 100, "{plain}, {compact}");
}

#[test]
fn recorded_conversion_is_partial_and_completes_without_changing_a_row() {
    let (state, _dir) = open_recorded("conversion");
    let (plain, compact) = count_rows(&state);
    assert!(plain > 10 && compact > 10, "{plain}, {compact}");
    let before = read_all(&state.read().unwrap()).unwrap();
    maintain(&state);
    assert_eq!(count_rows(&state), (0, plain + compact));
    assert!(read_all(&state.read().unwrap()).unwrap() == before);
}
