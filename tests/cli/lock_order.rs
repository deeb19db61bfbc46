//! `once lock` serves waiters in FIFO order.

use std::io::{BufRead, BufReader};

use crate::support::once::Cluster;
use crate::support::once::{Lab, ended};
use crate::support::wait::until;

const WAITERS: usize = 16;

/// Starts each waiter as soon as the previous one has printed that it is waiting, which is all that
/// a user sees. It does not wait for the waiter to appear in `once locks`.
fn waiters_run_in_order(lab: &Lab) {
    let holder = lab.start_line("lock q -- touch held; until_go");
    until("the lock is held", || {
        lab.path("held").exists().then_some(())
    });
    let start_waiter = |number| {
        let mut waiter = lab.start_line(&format!("lock q -- echo {number} >> order"));
        let stderr = BufReader::new(waiter.stderr.as_mut().unwrap());
        let mut lines = stderr.lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains("waiting until it is free")));
        waiter
    };
    let waiters: Vec<_> = (0..WAITERS).map(start_waiter).collect();
    lab.write_private("go", "");
    for command in [holder].into_iter().chain(waiters) {
        ended(command).expect(0);
    }
    let expected: Vec<_> = (0..WAITERS).map(|number| number.to_string()).collect();
    assert_eq!(lab.lines("order"), expected);
}

#[apply(test_case!)]
fn waiters_in_local_mode_run_in_fifo_order() {
    waiters_run_in_order(&Lab::new());
}

#[apply(test_case!)]
fn waiters_in_a_cluster_run_in_fifo_order() {
    waiters_run_in_order(&Cluster::start().lab);
}
