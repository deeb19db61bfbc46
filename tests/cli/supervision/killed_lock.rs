//! The command of a cluster's `once lock` does not outlive a `once` that is killed.

use super::descendants::{WORKER, is_running, running_workers, wait_for_exit};
use crate::support::once::kill;
use crate::support::wait::until;
use crate::voter::Voter;

/// Writes the ID of the watcher, which is another child of `once`, to the file `watcher`.
const FIND_WATCHER: &str = "for child in $(cat /proc/$PPID/task/*/children); do \
    ! grep -qa '^once-lock-watcher' /proc/$child/cmdline || echo $child > watcher; done";

#[apply(test_case!)]
fn process_tree_has_ended_before_the_next_holder_starts() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);

    // The second worker ignores SIGTERM, and is in a session of its own.
    let script = "bin/worker & setsid bin/worker '' & wait; bin/worker";
    let once = lab.start_line(&format!("lock a --ttl 10s -- {script}"));
    until("the workers run", || lab.lines("workers").len() == 2);
    kill(once);

    lab.once("lock a -- true").expect(0);
    assert_eq!(running_workers(lab), [""; 0]);
}

#[apply(test_case!)]
#[requires(PROC_CHILDREN)]
fn watcher_ends_with_a_normal_exit_and_leaves_a_daemon_running() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);

    let script = format!("{FIND_WATCHER}; bin/worker & until [ -s workers ]; do sleep 0.01; done");
    let mut once = lab.start_line(&format!("lock a -- {script}"));
    wait_for_exit(&mut once);

    assert!(!is_running(&lab.lines("watcher")[0]));
    assert_eq!(running_workers(lab).len(), 1);
    lab.write_private("go", "");
    until("the daemon ends", || running_workers(lab).is_empty());
}
