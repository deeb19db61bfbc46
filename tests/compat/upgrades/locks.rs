//! `once lock` of both releases, at voters of both.

use std::fs;

use crate::support::once::Build::{Current, Released};
use crate::support::once::{Cluster, ended};
use crate::support::wait::until;

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn lock_is_fifo_with_voters_of_the_latest_release() {
    let cluster = Cluster::of([Released, Released, Current]);
    let wait = "touch held; while [ ! -e go ]; do sleep 0.05; done";
    let holder = cluster
        .lab
        .using(Released)
        .start_line(&format!("lock q -- {wait}"));
    until("the lock is held", || cluster.lab.path("held").exists());

    let waiters = [(1, Current), (2, Released), (3, Current), (4, Released)];
    let waiting = waiters.map(|(number, build)| {
        let line = format!("lock q -- echo {number} >> order");
        let waiter = cluster.lab.using(build).start_line(&line);
        until("it waits", || {
            let users = cluster.lab.json("locks --json");
            (users.as_array()?.len() == number + 1).then_some(())
        });
        waiter
    });

    fs::write(cluster.lab.path("go"), "").unwrap();
    for command in waiting.into_iter().chain([holder]) {
        ended(command).expect(0);
    }
    assert_eq!(cluster.lab.lines("order"), ["1", "2", "3", "4"]);
}
