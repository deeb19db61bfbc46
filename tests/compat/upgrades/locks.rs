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
    let waiting = [1, 2, 3].map(|number| {
        let waiter = cluster
            .lab
            .start_line(&format!("lock q -- echo {number} >> order"));
        until("it waits", || {
            let users = cluster.lab.json("locks --json");
            (users.as_array()?.len() == number + 1).then_some(())
        });
        waiter
    });
    let old = cluster
        .lab
        .using(Released)
        .start_line("lock q -- echo old >> order");
    fs::write(cluster.lab.path("go"), "").unwrap();
    for command in waiting.into_iter().chain([holder, old]) {
        ended(command).expect(0);
    }
    assert_eq!(cluster.lab.lines("order"), ["1", "2", "3", "old"]);
}
