//! Every entry point ends all processes of a command, however they were started.

use std::os::unix::process::ExitStatusExt;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::descendants::{WORKER, is_running, running_workers, wait_for_exit};
use crate::support::once::{Cluster, Lab, ended, signal};
use crate::support::wait::until;
use crate::voter::Voter;

/// The ways in which a script starts a process.
const SCRIPTS: [&str; 7] = [
    "bin/worker &",
    "timeout 1h bin/worker &",
    "bash -c 'set -m; bin/worker & wait' &",
    "(bin/worker &)",
    "setsid -f bin/worker",
    "(env -i timeout 1h bin/worker &)",
    "setsid env -i bin/worker &",
];

/// Writes the program `bin/work`, which runs all scripts and claims success on SIGTERM.
fn prepare(lab: &Lab) {
    lab.stub("worker", WORKER);
    let scripts = SCRIPTS.join("\n");
    let work = format!("#!/bin/sh\ntrap 'exit 0' TERM\necho $$ > shell\n{scripts}\nwait\n");
    lab.stub("work", &work);
}

fn wait_until_all_run(lab: &Lab) {
    until("all run", || lab.lines("workers").len() == SCRIPTS.len());
}

fn kill_shell(lab: &Lab) {
    let shell = Pid::from_raw(lab.lines("shell")[0].parse().unwrap());
    kill(shell, Signal::SIGKILL).unwrap();
}

#[track_caller]
fn assert_all_ended(lab: &Lab, entry_point: &str) {
    assert_eq!(running_workers(lab), [""; 0], "{entry_point}");
    let _ = std::fs::remove_file(lab.path("workers"));
}

fn start_voter() -> Voter {
    let voter = Voter::start(":", "--jobs default --allow-commands --drain 1ms");
    prepare(&voter.lab);
    voter
}

/// Runs a job that executes `bin/work`, unless `fields` say otherwise.
pub(super) fn run_job(lab: &Lab, name: &str, fields: Value) {
    let mut job = json!({"name": name, "schedule": "@yearly", "isRecurring": false,
        "type": "AT_MOST_ONCE", "command": ["bin/work"]});
    let fields = fields.as_object().unwrap().clone();
    job.as_object_mut().unwrap().extend(fields);
    std::fs::write(lab.path(&format!("{name}.json")), job.to_string()).unwrap();
    lab.once(&format!("jobs apply -f {name}.json")).expect(0);
    lab.once(&format!("jobs run-now {name}")).expect(0);
}

pub(super) fn wait_for_status(lab: &Lab, name: &str, status: &str) {
    until(format!("{name} is {status}"), || {
        lab.json(&format!("jobs get {name}"))["last"]["status"] == status
    });
}

#[apply(test_case!)]
fn signal_ends_the_work_of_a_task_or_lock_and_is_no_success() {
    for subcommand in ["run", "lock"] {
        let lab = Lab::new();
        prepare(&lab);
        let mut once = lab.start([subcommand, "a", "--", "bin/work"]);
        wait_until_all_run(&lab);
        signal(&once, Signal::SIGTERM);
        wait_for_exit(&mut once);
        assert_all_ended(&lab, subcommand);
        assert_eq!(once.wait().unwrap().signal(), Some(Signal::SIGTERM as i32));
        let stopped = ended(once);
        assert!(stopped.err.contains("worker (pid "), "{stopped:?}");
        assert!(subcommand == "lock" || lab.state_of("a") == "failed");
    }
}

#[apply(test_case!)]
fn each_way_to_end_a_job_ends_its_work_and_no_other() {
    let mut voter = start_voter();
    let lab = &voter.lab;
    // It has the same parent, user and variables as the others.
    let other = "setsid -f sh -c 'echo $$ > other; exec sleep 150'; exec sleep 150";
    run_job(lab, "other", json!({"command": ["sh", "-c", other]}));
    lab.until_written("other");
    for action in ["stop", "delete"] {
        run_job(lab, action, json!({}));
        wait_until_all_run(lab);
        lab.once(&format!("jobs {action} {action}")).expect(0);
        assert_all_ended(lab, action);
    }
    run_job(lab, "timeout", json!({"timeout": "2s"}));
    wait_for_status(lab, "timeout", "FAILED");
    assert_all_ended(lab, "timeout");
    assert!(is_running(&lab.lines("other")[0]));

    run_job(lab, "drain", json!({}));
    wait_until_all_run(lab);
    signal(&voter.process, Signal::SIGTERM);
    wait_for_exit(&mut voter.process);
    assert_all_ended(lab, "drain");
}

#[apply(test_case!)]
fn killed_command_of_a_job_or_notification_takes_its_work_with_it() {
    let voter = start_voter();
    let lab = &voter.lab;
    // The last script leaves nothing by which to recognize it once its parent is dead.
    let work = std::fs::read_to_string(lab.path("bin/work")).unwrap();
    let work = work.replace(SCRIPTS[6], "setsid bin/worker &");
    lab.stub("work", &work.replace("trap", "[ -e done ] && exit\ntrap"));
    run_job(lab, "job", json!({}));
    wait_until_all_run(lab);
    kill_shell(lab);
    wait_for_status(lab, "job", "FAILED");
    assert_all_ended(lab, "job");

    let notifies = json!({"command": ["false"], "onFailure": {"command": ["bin/work"]}});
    run_job(lab, "notifies", notifies);
    wait_until_all_run(lab);
    std::fs::write(lab.path("done"), "").unwrap();
    kill_shell(lab);
    let error = || lab.json("jobs get notifies")["notificationError"].clone();
    until("the notification has failed", || {
        error().is_string() || running_workers(lab).is_empty()
    });
    assert_all_ended(lab, "notification");
}

#[apply(test_case!)]
fn failed_command_leaves_no_work_beside_its_retry() {
    let voter = start_voter();
    let lab = &voter.lab;
    let fail = "timeout 1h bin/worker & until [ -s workers ]; do sleep 0.05; done; exit 1";
    lab.stub("fail", &format!("#!/bin/sh\n{fail}\n"));
    run_job(lab, "job", json!({"command": ["bin/fail"]}));
    wait_for_status(lab, "job", "FAILED");
    assert_all_ended(lab, "job");
    let error = lab.json("jobs get job")["last"]["error"].to_string();
    assert!(error.contains("once: ended timeout (pid "), "{error}");

    lab.once("run task --at-least-once --retries 0 -- bin/fail")
        .expect(1);
    assert_all_ended(lab, "run");
}

#[apply(test_case!)]
fn restarted_worker_first_ends_unfinished_work_but_no_daemon() {
    let mut voter = start_voter();
    let lab = voter.lab.clone();
    let daemon = "setsid -f sh -c 'echo $$ > daemon; exec sleep 150'";
    run_job(&lab, "daemon", json!({"command": ["sh", "-c", daemon]}));
    wait_for_status(&lab, "daemon", "SUCCESS");
    lab.until_written("daemon");
    run_job(&lab, "job", json!({"type": "AT_LEAST_ONCE"}));
    wait_until_all_run(&lab);

    voter.restart();
    run_job(&lab, "next", json!({"command": ["true"]}));
    wait_for_status(&lab, "next", "SUCCESS");
    let daemon = lab.lines("daemon").remove(0);
    assert!(is_running(&daemon));
    kill(Pid::from_raw(daemon.parse().unwrap()), Signal::SIGKILL).unwrap();
    // On a slow machine, the retry may have added its own processes.
    let old = &lab.lines("workers")[..SCRIPTS.len()];
    assert!(running_workers(&lab).iter().all(|pid| !old.contains(pid)));
    std::fs::write(lab.path("go"), "").unwrap();
}

#[apply(test_case!)]
fn stop_fails_for_work_that_it_cannot_reach() {
    let mut cluster = Cluster::start();
    let lab = cluster.lab.clone();
    prepare(&lab);
    run_job(&lab, "job", json!({"type": "AT_LEAST_ONCE"}));
    wait_until_all_run(&lab);
    let worker = Cluster::at(lab.json("jobs get job")["last"]["worker"].as_str().unwrap());
    cluster.kill(worker);
    cluster.wait_for_quorum();
    let stopping = lab.once("jobs stop job");
    assert!(
        stopping.err.contains("may still be running"),
        "{stopping:?}"
    );
    stopping.expect(79);
    assert_eq!(running_workers(&lab).len(), SCRIPTS.len());
    cluster.serve(worker);
    until("the restart ends it", || running_workers(&lab).is_empty());
}

#[apply(test_case!)]
fn stop_fails_while_a_dead_worker_may_run_an_earlier_attempt() {
    let mut cluster = Cluster::start();
    let lab = cluster.lab.clone();
    prepare(&lab);
    run_job(&lab, "job", json!({"type": "AT_LEAST_ONCE"}));
    wait_until_all_run(&lab);
    let last = lab.json("jobs get job")["last"].clone();
    let name = last["worker"].as_str().unwrap();
    cluster.kill(Cluster::at(name));
    until("the retry runs", || {
        lab.lines("workers").len() == 2 * SCRIPTS.len()
    });
    for _ in 0..2 {
        let stopping = lab.once("jobs stop job");
        assert!(
            stopping.err.contains(&format!("worker {name} ")),
            "{stopping:?}"
        );
        stopping.expect(79);
        assert_eq!(running_workers(&lab).len(), SCRIPTS.len());
    }
    cluster.serve(Cluster::at(name));
    until("the restart ends it", || running_workers(&lab).is_empty());
    until("the voter is back", || {
        lab.once("jobs stop job").code == Some(0)
    });
}

/// A script can test the variable to learn whether it must still take its lock.
#[apply(test_case!)]
fn job_is_not_marked_as_inside_a_lock() {
    let voter = start_voter();
    let lab = &voter.lab;
    let job = json!({"command": ["sh", "-c", "echo ${ONCE_INSIDE:-outside} > seen"]});

    run_job(lab, "job", job);
    lab.until_written("seen");
    assert_eq!(lab.lines("seen"), ["outside"]);
}

#[apply(test_case!)]
fn signal_that_ends_a_job_is_named_in_its_history_and_notification() {
    let voter = start_voter();
    let lab = &voter.lab;
    let job = json!({"command": ["sh", "-c", "kill -KILL $$"],
        "onFailure": {"command": ["sh", "-c", "echo $ONCE_FAILURE_TEXT > notified"]}});

    run_job(lab, "job", job);
    wait_for_status(lab, "job", "FAILED");
    let error = &lab.json("jobs get job")["last"]["error"];
    assert_eq!(error, "ended by signal 9 (SIGKILL)");

    lab.until_written("notified");
    assert!(lab.lines("notified")[0].contains("(SIGKILL)"));
}
