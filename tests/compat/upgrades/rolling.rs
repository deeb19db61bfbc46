//! A rolling upgrade, a rollback and a second upgrade.

use std::fs;
use std::path::Path;

use super::load::Load;
use crate::support::once::Build::{self, Current};
use crate::support::once::{Cluster, NAMES};
use crate::support::wait::until;

/// Moves all voters to another build under load. Meanwhile, a Raft leader of the first build
/// replaces a lost disk, and is then killed.
fn roll(cluster: &mut Cluster, load: &Load, from: Build, to: Build) {
    let first = cluster.follower();
    cluster.change(first, to);
    load.wait_for_progress(cluster);
    // The leader of one build sends the whole state to a voter of the other.
    cluster.make_follower(first);
    cluster.replace_disk(first);
    load.wait_for_progress(cluster);
    cluster.make_follower(first);
    let leader = cluster.leader();
    cluster.kill_and_change(leader, to);
    let last = 3 - first - leader;
    println!("{from:?} to {to:?}: {} is the last", NAMES[last]);
    cluster.change(last, to);
    load.wait_for_progress(cluster);
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn upgrade_and_rollback_under_load_work_with_the_latest_release() {
    upgrade_and_roll_back(Build::latest_release());
}

#[apply(test_case!)]
#[requires(RELEASES)]
fn upgrade_and_rollback_under_load_work_with_older_releases() {
    Build::older_releases().for_each(upgrade_and_roll_back);
}

fn upgrade_and_roll_back(old: Build) {
    let mut cluster = Cluster::of([old, old, old]);
    let load = Load::start(&cluster, old);
    load.wait_for_progress(&cluster);
    roll(&mut cluster, &load, old, Current);
    roll(&mut cluster, &load, Current, old);
    cluster.change(0, Current);
    load.wait_for_progress(&cluster);
    load.check(&cluster);
    assert_same_state(&mut cluster);
}

/// Asserts that all voters derive the same state from the log.
fn assert_same_state(cluster: &mut Cluster) {
    let states = until("all voters end at the same entry", || {
        (0..3).for_each(|at| cluster.kill(at));
        let states = [0, 1, 2].map(|at| {
            let name = NAMES[at];
            let line = format!("backup {name} --data-dir data-{name}");
            cluster.lab.using(cluster.builds[at]).once(&line).expect(0);
            State::read(&cluster.lab.path(name))
        });
        let is_same = states.iter().all(|state| state.at == states[0].at);
        if !is_same {
            (0..3).for_each(|at| cluster.serve(at));
            cluster.all_up();
        }
        is_same.then_some(states)
    });
    let [first, others @ ..] = states;
    assert!(first.rows.len() > 100, "there is little to compare");
    for other in others {
        let differ = first
            .rows
            .iter()
            .zip(&other.rows)
            .find(|(one, other)| one != other);
        assert_eq!(differ, None, "two voters have different rows");
        assert_eq!(first.rows.len(), other.rows.len());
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
