//! What an exit code of 0 means after a signal or a lost lock.

use std::process::Child;

use nix::sys::signal::Signal;

use super::descendants::{WORKER, running_workers, wait_for_exit};
use crate::support::once::{Build, Cluster, Lab, ended, signal};

fn start(lab: &Lab, line: &str) -> Child {
    lab.stub("worker", WORKER);
    let once = lab.start_line(line);
    lab.until_written("out");
    once
}

#[apply(test_case!)]
#[requires(DEFAULT_SIGNALS)]
fn exit_code_0_after_a_signal_is_an_interruption_unless_it_may_be_a_reload() {
    for (call, sent, code, note) in [
        ("run a", Signal::SIGTERM, 143, "interrupted by SIGTERM"),
        ("run a", Signal::SIGINT, 130, "interrupted by SIGINT"),
        ("run a", Signal::SIGHUP, 0, "add --fail-on-signal"),
        ("run a --fail-on-signal", Signal::SIGHUP, 129, "interrupted"),
        ("lock a", Signal::SIGTERM, 0, "add --fail-on-signal"),
        (
            "lock a --fail-on-signal",
            Signal::SIGTERM,
            143,
            "interrupted",
        ),
    ] {
        let lab = Lab::new();
        let script = "trap 'exit 0' TERM INT HUP; echo x > out; until_go";
        let once = start(&lab, &format!("{call} -- {script}"));
        signal(&once, sent);

        let stopped = ended(once);
        assert!(stopped.err.contains(note), "{call}, {sent}: {stopped:?}");
        stopped.expect(code);
        if call.starts_with("run") {
            lab.once("run a -- true").expect(code);
        }
    }
}

#[apply(test_case!)]
fn task_succeeds_if_sigterm_was_ignored_before_once_started() {
    let lab = Lab::new();
    lab.script("trap '' TERM; once run a -- sh -c 'kill $PPID $$'")
        .expect(0);
    assert_eq!(lab.state_of("a"), "succeeded");
}

#[apply(test_case!)]
fn own_failure_keeps_its_exit_code() {
    let lab = Lab::new();
    let once = start(
        &lab,
        "run a -- trap 'exit 3' TERM; sleep 150 & echo x > out; wait",
    );
    signal(&once, Signal::SIGTERM);
    ended(once).expect(3);
}

#[apply(test_case!)]
#[requires(DEFAULT_SIGNALS)]
fn command_that_carries_on_after_a_signal_keeps_its_daemon() {
    const DAEMON: &str = "setsid -f bin/worker; until [ -s workers ]; do sleep 0.01; done";
    const WAIT: &str = "echo x > out; until [ $got ]; do sleep 0.01; done";
    for (sent, script) in [
        (Signal::SIGHUP, format!("{DAEMON}; {WAIT}; sleep 1")),
        (Signal::SIGINT, format!("{WAIT}; {DAEMON}")),
        (Signal::SIGTERM, format!("{WAIT}; {DAEMON}")),
    ] {
        let lab = Lab::new();
        let mut once = start(
            &lab,
            &format!("lock a -- trap got=1 HUP INT TERM; {script}"),
        );
        signal(&once, sent);
        wait_for_exit(&mut once);
        assert_eq!(running_workers(&lab).len(), 1, "{sent}");
        std::fs::write(lab.path("go"), "").unwrap();
        ended(once).expect(0);
    }
}

#[apply(test_case!)]
fn command_that_exits_with_0_after_a_lost_lock_is_no_success() {
    let mut cluster = Cluster::start();
    let line = "lock a --ttl 5s -- trap 'exit 0' TERM; sleep 150 & echo x > out; wait";
    let once = start(&cluster.lab, line);
    cluster.kill(0);
    cluster.kill(1);
    let stopped = ended(once);
    assert!(stopped.err.contains("sleep (pid "), "{stopped:?}");
    // On a slow machine, SIGKILL may come before the trap.
    assert!(matches!(stopped.code, Some(79 | 137)), "{stopped:?}");
}

#[apply(test_case!)]
fn voters_that_are_stopped_with_a_run_stay_until_its_outcome_is_recorded() {
    let mut cluster = Cluster::start();
    // The cleanup outlasts the second that voters give a node which is not stopping.
    let script = "trap 'sleep 3; exit 0' TERM; echo x > out; until_go";
    let once = cluster.start_connected(Build::Current, &format!("run a -- {script}"));
    cluster.lab.until_written("out");

    signal(&once, Signal::SIGTERM);
    for at in 0..3 {
        cluster.terminate(at);
    }

    ended(once).expect(143);
    for at in 0..3 {
        assert_eq!(cluster.wait_for_exit(at, false), Some(0));
    }
}
