//! Nested calls stop from the inside out: each process gets one SIGTERM, and the inner `once`
//! records its outcome even if its work has to be killed.

use nix::sys::signal::Signal;
use serde_json::json;

use super::descendants::{WORKER, running_workers};
use super::whole_work::{run_job, wait_for_status};
use crate::support::once::{Lab, ended, signal};
use crate::voter::Voter;

/// Writes `bin/work`, which runs a worker in a local lock in a local task. The worker counts its
/// SIGTERMs and carries on, and its shell waits for it.
fn prepare(lab: &Lab) {
    lab.stub("worker", WORKER);
    lab.stub(
        "inner",
        "#!/bin/sh\ntrap : TERM\nbin/worker 'echo x >> terms'\n",
    );
    let work = "#!/bin/sh
        export ONCE_STATE_DIR=state
        unset ONCE_OUTER_CLUSTER
        bin/once run inner -- bin/once lock innermost -- bin/inner; true";
    lab.stub("work", work);
}

#[track_caller]
pub(super) fn assert_inner_task_has_failed(lab: &Lab) {
    let mut local = lab.clone();
    local.ticket = None;
    assert_eq!(running_workers(lab), [""; 0]);
    assert_eq!(local.state_of("inner"), "failed");
    local.once("lock innermost --no-wait -- true").expect(0);
}

#[apply(test_case!)]
fn signal_to_the_outer_call_leaves_the_inner_task_failed() {
    let lab = Lab::new();
    prepare(&lab);
    let outer = lab.start_line("lock outer -- exec bin/work");
    lab.until_written("workers");

    signal(&outer, Signal::SIGTERM);
    ended(outer).expect(143);
    assert_inner_task_has_failed(&lab);
    assert_eq!(lab.lines("terms"), ["x"]);
}

#[apply(test_case!)]
fn call_without_the_outer_environment_is_stopped_from_the_inside_too() {
    let lab = Lab::new();
    prepare(&lab);
    let outer = lab.start_line("lock outer -- exec env -i bin/work");
    lab.until_written("workers");

    signal(&outer, Signal::SIGTERM);
    ended(outer).expect(143);
    assert_inner_task_has_failed(&lab);
    assert_eq!(lab.lines("terms"), ["x"]);
}

/// Sends SIGURG to its `once`, and exits only after that has forwarded a later signal.
const SEND_SIGURG: &str = "#!/bin/sh
    trap 'exit 0' USR1
    kill -URG $PPID; sleep 0.1; kill -USR1 $PPID
    while :; do sleep 0.01; done";

#[apply(test_case!)]
fn sigurg_stops_no_call() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    lab.stub("urgent", SEND_SIGURG);
    let call = "ONCE_STATE_DIR=state bin/once lock inner --fail-on-signal -- bin/urgent";
    lab.stub(
        "work",
        &format!("#!/bin/sh\nunset ONCE_OUTER_CLUSTER\n{call}\n"),
    );

    lab.script("work").expect(0);
    lab.script("once lock outer -- work").expect(0);
    lab.script("once run a --pass-ticket -- once lock b -- work")
        .expect(0);

    run_job(lab, "job", json!({}));
    wait_for_status(lab, "job", "SUCCESS");
}

#[apply(test_case!)]
fn stop_of_a_job_reaches_a_nested_command_once() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    prepare(lab);
    run_job(lab, "job", json!({}));
    lab.until_written("workers");

    lab.once("jobs stop job");
    wait_for_status(lab, "job", "FAILED");
    assert_inner_task_has_failed(lab);
    assert_eq!(lab.lines("terms"), ["x"]);
}

#[apply(test_case!)]
fn lost_outer_lock_kills_the_work_but_not_the_inner_call() {
    let mut voter = Voter::start(":", "");
    let lab = voter.lab.clone();
    prepare(&lab);
    let outer = lab.start_line("lock outer --ttl 5s -- exec bin/work");
    lab.until_written("workers");

    voter.kill();
    let stopped = ended(outer);
    assert!(stopped.err.contains("the lock is lost"), "{stopped:?}");
    assert_inner_task_has_failed(&lab);
}
