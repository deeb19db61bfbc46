//! Compares the states of three voters row by row, through backups of their data directories.
//!
//! A client reads from one voter at a time, so it would not notice that two builds, or two voters
//! that were stopped at different entries, derive different states from one log.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::wait::until;

/// Every compared cluster has more rows than this.
const ROWS_MIN: usize = 100;

pub trait Voters {
    /// Kills all voters, and returns a backup of each one's data directory.
    fn kill_and_back_up(&mut self) -> [PathBuf; 3];

    /// Starts all voters again, and waits until the cluster serves.
    fn restart(&mut self);
}

/// Asserts that all voters derive the same state from the log, and leaves them killed.
pub fn assert_same_rows(voters: &mut impl Voters) {
    let [first, others @ ..] = until("all voters end at the same entry", || {
        let states = voters.kill_and_back_up().map(|backup| State::read(&backup));
        let is_same_entry = states.iter().all(|state| state.at == states[0].at);
        if !is_same_entry {
            voters.restart();
        }
        is_same_entry.then_some(states)
    });

    let count = first.rows.len();
    assert!(count > ROWS_MIN, "there are only {count} rows to compare");
    for other in others {
        let mut pairs = first.rows.iter().zip(&other.rows);
        let different = pairs.find(|(one, other)| one != other);
        assert_eq!(different, None, "two voters have different rows");
        assert_eq!(other.rows.len(), count);
    }
}

type Row = (Vec<u8>, Vec<u8>);

/// The position of a row in one voter's change order.
type Position = (u64, Vec<u8>);

/// A page of a backup: version and kind, whose state it is and its last entry, where the page
/// begins and ends, and its rows.
type Page = (
    (u8, u8),
    (u64, (u64, u64), bool),
    bool,
    Position,
    Option<Position>,
    Vec<Row>,
);

/// What is in a backup, without what each voter has numbered by itself.
struct State {
    /// The term and the index of the last entry.
    at: (u64, u64),
    rows: Vec<Row>,
}

impl State {
    fn read(backup: &Path) -> Self {
        let bytes = fs::read(backup).expect("a backup");
        let mut state = Self {
            at: (0, 0),
            rows: Vec::new(),
        };
        // Each record starts with its length and a checksum. The first one is the header.
        let mut rest = &bytes[8..];
        while let Some((length, tail)) = rest.split_first_chunk::<4>() {
            let (record, next) = tail[4..].split_at(u32::from_le_bytes(*length) as usize);
            rest = next;
            if record[..2] != [1, 1] {
                continue;
            }
            let page = bincode::decode_from_slice(record, bincode::config::standard());
            let (page, _): (Page, usize) = page.expect("a page");
            state.at = page.1.1;
            // A stored value begins with the number of the batch that wrote it.
            let rows = page
                .5
                .into_iter()
                .map(|(key, value)| (key, value[8..].into()));
            state.rows.extend(rows);
        }
        state
    }
}
