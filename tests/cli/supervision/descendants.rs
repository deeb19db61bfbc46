//! A lock or task guards all processes of its command, not only the first.

use std::process::Child;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::once::{Cluster, Lab, ended, signal};
use crate::support::wait::until;

/// Runs until the file `go` exists, and adds its process ID to the file `workers`. With an argument,
/// it first sets that trap for SIGTERM.
pub(super) const WORKER: &str = r#"#!/bin/sh
[ $# = 0 ] || trap "$1" TERM
echo $$ >> workers
i=0; while [ ! -e go ] && [ $i -lt 3000 ]; do sleep 0.05; i=$((i+1)); done
"#;

/// A child, an orphan, and an orphan in a session of its own, below a shell that waits.
const THREE_WORKERS: &str = "(bin/worker &); (setsid bin/worker &); bin/worker; true";

/// Starts `once` with these arguments, and waits for `count` workers.
fn start(lab: &Lab, line: &str, count: usize) -> Child {
    lab.stub("worker", WORKER);
    let once = lab.start_line(line);
    until("the workers run", || lab.lines("workers").len() == count);
    once
}

pub(super) fn is_running(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

pub(super) fn running_workers(lab: &Lab) -> Vec<String> {
    let workers = lab.lines("workers").into_iter();
    workers.filter(|pid| is_running(pid)).collect()
}

/// Waits for the exit of `once` alone, whereas `ended` also waits for all that hold its pipes.
pub(super) fn wait_for_exit(once: &mut Child) {
    until("once exits", || once.try_wait().unwrap());
}

#[apply(test_case!)]
fn signal_stops_all_descendants_before_once_exits() {
    for subcommand in ["run", "lock"] {
        let lab = Lab::new();
        let mut once = start(&lab, &format!("{subcommand} a -- {THREE_WORKERS}"), 3);
        signal(&once, Signal::SIGTERM);
        wait_for_exit(&mut once);
        assert_eq!(running_workers(&lab), [""; 0], "{subcommand}");
        ended(once).expect(143);
    }
}

#[apply(test_case!)]
fn descendants_of_a_killed_command_are_stopped() {
    let lab = Lab::new();
    let line = format!("run a -- echo $$ > shell; {THREE_WORKERS}");
    let mut once = start(&lab, &line, 3);
    let shell = Pid::from_raw(lab.lines("shell")[0].parse().unwrap());
    kill(shell, Signal::SIGKILL).unwrap();
    wait_for_exit(&mut once);
    assert_eq!(running_workers(&lab), [""; 0]);
    ended(once).expect(137);
}

#[apply(test_case!)]
fn next_holder_starts_after_the_cleanup_of_a_descendant() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    let line = "lock a -- bin/worker 'sleep 1; echo old >> order; exit'; true";
    let first = start(lab, line, 1);
    let second = lab.start_line("lock a -- echo new >> order");
    until("the second waits", || {
        lab.json("locks --json")[1].is_object()
    });
    signal(&first, Signal::SIGTERM);
    ended(second).expect(0);
    assert_eq!(lab.lines("order"), ["old", "new"]);
    ended(first).expect(143);
}

#[apply(test_case!)]
fn outcome_is_recorded_only_after_a_descendant_that_ignores_sigterm_is_killed() {
    let lab = Lab::new();
    let once = start(&lab, "run a -- bin/worker ''; true", 1);
    signal(&once, Signal::SIGTERM);
    until("the outcome is recorded", || lab.state_of("a") == "failed");
    assert_eq!(running_workers(&lab), [""; 0]);
    ended(once).expect(143);
}

#[apply(test_case!)]
fn lost_lock_kills_all_descendants() {
    let mut cluster = Cluster::start();
    let line = format!("lock a --ttl 5s -- (bin/worker '' &); {THREE_WORKERS}");
    let mut once = start(&cluster.lab, &line, 4);
    cluster.kill(0);
    cluster.kill(1);
    wait_for_exit(&mut once);
    assert_eq!(running_workers(&cluster.lab), [""; 0]);
    let stopped = ended(once);
    assert!(stopped.err.contains("the lock is lost"), "{stopped:?}");
}

#[apply(test_case!)]
fn command_that_exits_by_itself_may_leave_a_daemon() {
    for code in [0, 3] {
        let lab = Lab::new();
        let mut once = start(&lab, &format!("run a -- (bin/worker &); exit {code}"), 1);
        wait_for_exit(&mut once);
        assert_eq!(running_workers(&lab).len(), 1);
        std::fs::write(lab.path("go"), "").unwrap();
        ended(once).expect(code);
    }
}

/// A script that ends with `exec once` leaves its own children to `once`.
#[apply(test_case!)]
fn children_that_the_command_has_not_started_are_left_alone() {
    let lab = Lab::new();
    lab.stub("worker", WORKER);
    let script = "bin/worker & until [ -s workers ]; do sleep 0.01; done
        exec $0 run a -- sh -c 'bin/worker; true'";
    let mut shell = lab.command("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_once")]);
    let mut once = shell.spawn().unwrap();
    until("both workers run", || lab.lines("workers").len() == 2);
    signal(&once, Signal::SIGTERM);
    wait_for_exit(&mut once);
    assert_eq!(running_workers(&lab), lab.lines("workers")[..1]);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(once).expect(143);
}

#[apply(test_case!)]
fn daemon_does_not_keep_a_local_lock() {
    let lab = Lab::new();
    let mut once = start(&lab, "lock a -- (bin/worker &)", 1);
    wait_for_exit(&mut once);

    assert_eq!(lab.json("locks --json"), serde_json::json!([]));
    let next = lab.once("lock a --no-wait --quiet -- echo ran");
    assert_eq!(next.expect(0), "ran\n");

    assert_eq!(running_workers(&lab).len(), 1);
    lab.write_private("go", "");
    ended(once).expect(0);
}

/// This waiter is blocked on the very file that the daemon has inherited.
#[apply(test_case!)]
fn daemon_does_not_keep_a_local_lock_from_its_waiter() {
    let lab = Lab::new();
    let line = "lock a -- (bin/worker &); until [ -e end ] || [ -e go ]; do sleep 0.01; done";
    let first = start(&lab, line, 1);
    let second = lab.start_line("lock a -- echo ran");
    until("the second waits", || {
        lab.json("locks --json")[1].is_object()
    });

    lab.write_private("end", "");
    assert_eq!(ended(second).expect(0), "ran\n");

    assert_eq!(running_workers(&lab).len(), 1);
    lab.write_private("go", "");
    ended(first).expect(0);
}

#[apply(test_case!)]
fn command_of_a_killed_once_keeps_its_local_lock_and_is_named() {
    let lab = Lab::new();
    let mut once = start(&lab, "lock a -- exec bin/worker", 1);
    signal(&once, Signal::SIGKILL);
    wait_for_exit(&mut once);

    let pid = lab.lines("workers").remove(0);
    let name = format!("worker (pid {pid})");
    let refused = lab.once("lock a --no-wait -- true");
    assert!(refused.err.contains(&name), "{refused:?}");
    assert!(lab.once("locks").expect(0).contains(&name));
    let heirs = lab.json("locks --json")[0]["inheritedBy"].clone();
    assert!(heirs.as_array().unwrap().contains(&pid.parse().unwrap()));
    std::fs::write(lab.path("go"), "").unwrap();
}

/// With `hidepid`, ssh-agent is hidden even from its parent, and so is an unreadable program.
#[apply(test_case!)]
#[requires(PID_NAMESPACES)]
fn hidden_descendant_is_stopped() {
    let lab = Lab::new();
    let work = "#!/bin/sh
        install -m 111 $(command -v sleep) . && ./sleep 150 &
        until ! ls /proc/$! > /dev/null 2>&1; do sleep 0.01; done
        kill $PPID; exec sleep 150";
    lab.stub("work", work);
    // Root sees hidden processes by its group or by its capabilities.
    let script = "mount -t proc -o hidepid=2,gid=1 proc /proc &&
        setpriv --clear-groups --bounding-set -all --inh-caps -all once lock a -- work; exit $?";
    let stopped = lab.script(&format!("unshare -pfm --kill-child sh -c '{script}'"));
    assert!(stopped.err.contains("a process (pid "), "{stopped:?}");
    stopped.expect(143);
}
