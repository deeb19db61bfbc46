//! `once exempt` starts a service that outlives the work around it.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::json;

use super::descendants::{WORKER, running_workers, wait_for_exit};
use super::whole_work::{run_job, wait_for_status};
use crate::support::once::{Lab, ended, signal};
use crate::support::wait::until;
use crate::voter::Voter;

/// Writes `bin/work`, which starts two services and then an ordinary worker, and ends with `end`.
/// One service stays in its process group. The other detaches, and loses its environment as an ssh
/// master does.
fn prepare(lab: &Lab, end: &str) {
    lab.stub("worker", WORKER);
    let work = format!(
        "#!/bin/sh
        started() {{ until [ $(wc -l < workers) = $1 ]; do sleep 0.01; done; }}
        touch workers
        bin/once exempt -- bin/worker &
        bin/once exempt -- setsid -f env -i bin/worker
        started 2
        bin/worker &
        started 3
        {end}"
    );
    lab.stub("work", &work);
}

#[track_caller]
fn assert_only_services_run(lab: &Lab) {
    assert_eq!(running_workers(lab), lab.lines("workers")[..2]);
}

fn end_services(lab: &Lab) {
    fs::write(lab.path("go"), "").unwrap();
    until("the services end", || running_workers(lab).is_empty());
}

#[apply(test_case!)]
fn failed_job_leaves_its_services_running_and_names_what_it_ended() {
    let voter = Voter::start("exec 2> log", "--jobs default --allow-commands");
    let lab = &voter.lab;
    prepare(lab, "exit 1");

    run_job(lab, "job", json!({}));
    wait_for_status(lab, "job", "FAILED");
    assert_only_services_run(lab);

    let worker = format!("worker (pid {})", lab.lines("workers")[2]);
    let error = lab.json("jobs get job")["last"]["error"].to_string();
    assert!(error.contains(&worker), "{error}");
    until("it is logged", || {
        lab.lines("log").concat().contains(&worker)
    });
    end_services(lab);
}

/// setsid(1) forks if it is a group leader, and then loses the exit code.
#[apply(test_case!)]
fn service_of_a_task_or_lock_can_create_its_own_session_without_a_terminal() {
    for subcommand in ["run", "lock"] {
        let script =
            format!("setsid --wait once {subcommand} a -- once exempt -- setsid sh -c 'exit 7'");
        Lab::new().script(&script).expect(7);
    }
}

/// The shell keeps `once exempt` from being a group leader itself.
#[apply(test_case!)]
fn setsid_keeps_its_exit_code_where_a_service_gets_its_own_session() {
    for setsid in ["setsid", "$(command -v setsid)"] {
        let script =
            format!("setsid --wait sh -c 'once exempt -- {setsid} sh -c \"exit 4\"; exit $?'");
        Lab::new().script(&script).expect(4);
    }
}

#[apply(test_case!)]
fn setsid_puts_the_service_of_a_job_in_the_background() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);
    let work = "#!/bin/sh
        bin/once exempt -- setsid bin/worker > /dev/null 2>&1
        until [ -s workers ]; do sleep 0.01; done";
    lab.stub("work", work);

    run_job(lab, "job", json!({}));
    wait_for_status(lab, "job", "SUCCESS");
    assert_eq!(running_workers(lab).len(), 1);
    end_services(lab);
}

#[apply(test_case!)]
fn missing_interpreter_is_named_as_a_cause() {
    let lab = Lab::new();
    let failed = lab.script(r"printf '#!/bin/sh\r\n' > db; chmod +x db; once exempt -- ./db");
    assert!(failed.err.contains("or its interpreter"), "{failed:?}");
    failed.expect(127);
}

#[apply(test_case!)]
fn interrupted_task_or_lock_leaves_its_services_running_without_the_lock() {
    for subcommand in ["run", "lock"] {
        let lab = Lab::new();
        prepare(&lab, "wait");
        let mut once = lab.start([subcommand, "a", "--", "bin/work"]);
        until("all run", || lab.lines("workers").len() == 3);

        signal(&once, Signal::SIGTERM);
        wait_for_exit(&mut once);
        assert_only_services_run(&lab);
        lab.once("lock a --no-wait -- true").expect(0);

        end_services(&lab);
        ended(once).expect(143);
    }
}

/// A worker signals the process group of a command that it stops.
#[apply(test_case!)]
fn stopped_job_leaves_a_service_running_that_was_started_without_its_environment() {
    stop_job_with_service("env -i");
}

/// Stops a job that has started a service behind `wrapper`, and asserts that the service survives.
pub(super) fn stop_job_with_service(wrapper: &str) {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);
    let work = format!(
        "#!/bin/sh
        {wrapper} bin/once exempt -- sh -c 'bin/worker > /dev/null 2>&1 &'
        until [ -s workers ]; do sleep 0.01; done
        bin/worker"
    );
    lab.stub("work", &work);
    run_job(lab, "job", json!({}));
    until("both run", || lab.lines("workers").len() == 2);

    lab.once("jobs stop job").expect(0);
    assert_eq!(running_workers(lab), lab.lines("workers")[..1]);
    end_services(lab);
}

#[apply(test_case!)]
fn service_may_wait_for_the_lock_around_it() {
    let lab = Lab::new();
    let waits = "once lock a -- once exempt -- once lock a --wait 100ms -- true";
    lab.script(waits).expect(75);
}

/// As in a pane of an exempt tmux server.
#[apply(test_case!)]
fn once_inside_a_service_supervises_its_own_work() {
    let lab = Lab::new();
    prepare(&lab, "wait");
    let mut once = lab.start(["exempt", "--", "bin/once", "run", "a", "--", "bin/work"]);
    until("all run", || lab.lines("workers").len() == 3);

    signal(&once, Signal::SIGTERM);
    wait_for_exit(&mut once);
    assert_only_services_run(&lab);
    end_services(&lab);
}

/// As when a deployment script under `once lock` starts the worker. Each start is a new exemption.
#[apply(test_case!)]
fn restarted_exempt_worker_ends_the_old_work_but_not_its_services() {
    let mut voter = Voter::start_under("$0 exempt --", ":", "--jobs default --allow-commands");
    let lab = voter.lab.clone();
    prepare(
        &lab,
        "timeout 1h bin/worker & started 4; setsid env -i bin/worker & wait",
    );
    run_job(&lab, "job", json!({}));
    until("all run", || lab.lines("workers").len() == 5);

    // A worker starts no job until it has ended the old work.
    voter.restart();
    run_job(&lab, "next", json!({"command": ["true"]}));
    wait_for_status(&lab, "next", "SUCCESS");
    assert_only_services_run(&lab);
    end_services(&lab);
}

#[apply(test_case!)]
fn exit_code_is_that_of_the_command() {
    let lab = Lab::new();
    lab.once("exempt -- exit 3").expect(3);
    lab.script("once exempt -- no-such-command").expect(127);
    lab.script("once exempt -- /").expect(126);
}
