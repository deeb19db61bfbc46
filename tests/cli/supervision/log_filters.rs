//! A log filter that outlives its script writes the script's last output before it is ended.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::json;

use super::whole_work::{run_job, wait_for_status};
use crate::support::once::{Lab, ended, signal};
use crate::voter::Voter;

/// Writes `bin/work`, whose filter writes only after the script has ended with `end`.
fn prepare(lab: &Lab, end: &str) {
    let filter = r#"read -rd ''; sleep 0.1; echo "filtered: $REPLY""#;
    lab.stub(
        "work",
        &format!("#!/bin/bash\nexec > >({filter})\necho disk full\n{end}\n"),
    );
}

#[apply(test_case!)]
fn last_output_of_a_failed_job_reaches_its_history() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    prepare(lab, "exit 1");

    run_job(lab, "job", json!({}));
    wait_for_status(lab, "job", "FAILED");
    let error = &lab.json("jobs get job")["last"]["error"];
    assert_eq!(error, "exit code 1: filtered: disk full");
}

#[apply(test_case!)]
fn last_output_of_a_successful_job_reaches_its_history() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    prepare(lab, "exit 0");

    run_job(lab, "job", json!({}));
    wait_for_status(lab, "job", "SUCCESS");
    let history = lab.once("jobs history job").expect(0);
    assert!(history.contains("filtered: disk full"), "{history}");
}

#[apply(test_case!)]
fn last_output_of_a_failed_task_or_lock_is_written() {
    for (call, end, code) in [
        ("run a --at-least-once --retries 0", "exit 1", 1),
        ("run a", "kill -KILL $$", 137),
        ("lock a", "kill -KILL $$", 137),
    ] {
        let lab = Lab::new();
        prepare(&lab, end);
        let out = lab.once(&format!("{call} -- exec bin/work")).expect(code);
        assert_eq!(out.trim(), "filtered: disk full", "{call}");
    }
}

/// As in a container, which ends with its first process.
#[apply(test_case!)]
#[requires(PID_NAMESPACES)]
fn last_output_is_written_before_pid_1_exits() {
    for (subcommand, end, code) in [
        ("run", "exit 1", 1),
        ("run", "exit 0", 0),
        ("lock", "exit 0", 0),
    ] {
        let lab = Lab::new();
        prepare(&lab, end);

        let mut unshare = lab.command("unshare");
        unshare
            .args(["-pf", "--mount-proc", env!("CARGO_BIN_EXE_once")])
            .args([subcommand, "a", "--"])
            .arg(lab.path("bin/work"));
        let out = ended(unshare.spawn().unwrap()).expect(code);
        assert_eq!(out.trim(), "filtered: disk full", "{subcommand}: {end}");
    }
}

/// Otherwise a kill during that wait would abandon a task that has succeeded.
#[apply(test_case!)]
#[requires(PID_NAMESPACES)]
fn pid_1_records_the_outcome_before_it_waits_for_a_filter() {
    let lab = Lab::new();
    let script = "(until [ -s report ]; do sleep 0.01; done; echo recorded) &";

    let mut unshare = lab.command("unshare");
    unshare
        .args(["-pf", "--mount-proc", env!("CARGO_BIN_EXE_once")])
        .args(["run", "a", "--report", "report", "--", "sh", "-c", script]);
    let out = ended(unshare.spawn().unwrap()).expect(0);
    assert_eq!(out.trim(), "recorded");
}

#[apply(test_case!)]
#[requires(PID_NAMESPACES)]
fn pid_1_keeps_its_lock_while_it_waits_for_a_filter() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;

    let mut unshare = lab.command("unshare");
    unshare
        .args(["-pf", "--mount-proc", env!("CARGO_BIN_EXE_once")])
        .args(["lock", "a", "--", "sh", "-c", "echo > started; sleep 300 &"]);
    let started_at = Instant::now();
    let first = unshare.spawn().unwrap();
    lab.until_written("started");

    // Only a lower bound, which no slow machine can break.
    lab.once("lock a -- true").expect(0);
    assert!(started_at.elapsed() >= Duration::from_secs(2));
    ended(first).expect(0);
}

#[apply(test_case!)]
#[requires(PID_NAMESPACES)]
fn pid_1_releases_its_lock_if_it_is_stopped_with_the_voter_during_that_wait() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    let script = "(while [ -e /proc/$$ ]; do sleep 0.01; done; sleep 0.1
        echo > stopping; kill -TERM 1; sleep 300) &";

    let mut unshare = lab.command("unshare");
    unshare
        .args(["-pf", "--mount-proc", env!("CARGO_BIN_EXE_once")])
        .args(["lock", "a", "--", "sh", "-c", script]);
    let holder = unshare.spawn().unwrap();
    lab.until_written("stopping");
    signal(&voter.process, Signal::SIGTERM);

    let log = ended(holder).err;
    assert!(!log.contains("stays locked"), "{log}");
}
