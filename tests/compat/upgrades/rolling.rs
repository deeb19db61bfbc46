//! A rolling upgrade, a rollback and a second upgrade.

use std::path::PathBuf;

use super::load::Load;
use crate::same_rows::{Voters, assert_same_rows};
use crate::support::once::Build::{self, Current, Released};
use crate::support::once::{Cluster, NAMES};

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
    let mut cluster = Cluster::of([Released; 3]);
    let load = Load::start(&cluster);
    load.wait_for_progress(&cluster);

    roll(&mut cluster, &load, Released, Current);
    roll(&mut cluster, &load, Current, Released);
    cluster.change(0, Current);
    load.wait_for_progress(&cluster);

    load.check(&cluster);
    assert_same_rows(&mut cluster);
}

impl Voters for Cluster {
    fn kill_and_back_up(&mut self) -> [PathBuf; 3] {
        (0..3).for_each(|at| self.kill(at));
        [0, 1, 2].map(|at| {
            let name = NAMES[at];
            let line = format!("backup {name} --data-dir data-{name}");
            self.lab.using(self.builds[at]).once(&line).expect(0);
            self.lab.path(name)
        })
    }

    fn restart(&mut self) {
        (0..3).for_each(|at| self.serve(at));
        self.all_up();
    }
}
