//! `once jobs stop` in a cluster of both releases.

use std::fs;

use serde_json::json;

use crate::support::once::Build::{self, Current};
use crate::support::once::Cluster;
use crate::support::wait::until;

/// The last release whose workers ignore a request to stop.
const WITHOUT_STOP: Build = Build::Release("0.1.2");

/// Returns a cluster in which a worker of `old` runs the job `hangs` until the file `go` exists.
fn hang_on_old_worker(old: Build) -> Cluster {
    let mut cluster = Cluster::of([old, old, Current]);
    cluster.stop(2);
    cluster.wait_for_quorum();
    let script = "echo start >> out; i=0; \
                  while [ ! -e go ] && [ $i -lt 1500 ]; do sleep 0.1; i=$((i+1)); done";
    let job = json!({"schedule": "@every 1s", "type": "AT_MOST_ONCE", "overlap": "forbid",
        "isRecurring": true, "command": ["sh", "-c", script]});
    fs::write(cluster.lab.path("hangs.json"), job.to_string()).unwrap();
    cluster.lab.once("jobs apply -f hangs.json").expect(0);
    until("it runs", || cluster.lab.path("out").exists());
    cluster.serve(2);
    cluster
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn worker_of_the_latest_release_stops_its_run() {
    let cluster = hang_on_old_worker(Build::latest_release());
    let lab = &cluster.lab;
    lab.once("jobs pause hangs").expect(0);
    lab.once("jobs stop hangs").expect(0);
    let last = &lab.json("jobs get hangs")["last"];
    assert!(last["error"].as_str().unwrap().starts_with("stopped by "));
    assert_eq!(lab.lines("out"), ["start"]);
}

#[apply(test_case!)]
#[requires(RELEASES)]
fn stop_that_older_releases_ignore_fails_and_starts_no_second_copy() {
    let cluster = hang_on_old_worker(WITHOUT_STOP);
    let lab = &cluster.lab;

    let refused = lab.once("jobs stop hangs");
    assert!(refused.err.contains("release 0.1.2"), "{refused:?}");
    refused.expect(75);
    assert_eq!(lab.lines("out"), ["start"]);
    assert_eq!(
        lab.using(WITHOUT_STOP).json("jobs get hangs")["last"]["status"],
        "RUNNING"
    );
    fs::write(lab.path("go"), "").unwrap();
    until("the schedule continues", || lab.lines("out").len() > 1);
    lab.once("jobs delete hangs").expect(0);
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn current_worker_stops_its_run_in_a_cluster_of_old_voters() {
    stop_on_current_worker(Build::latest_release());
}

#[apply(test_case!)]
#[requires(RELEASES)]
fn current_worker_stops_its_run_among_voters_of_older_releases() {
    stop_on_current_worker(WITHOUT_STOP);
}

fn stop_on_current_worker(old: Build) {
    let mut cluster = Cluster::of([old, old, Current]);
    let job = json!({"schedule": "@yearly", "type": "AT_LEAST_ONCE", "command": ["sleep", "150"]});
    fs::write(cluster.lab.path("hangs.json"), job.to_string()).unwrap();
    cluster.lab.once("jobs apply -f hangs.json").expect(0);
    // The old voters elect one of themselves, and no longer run commands.
    (0..3).for_each(|at| cluster.kill(at));
    let allow_commands = std::mem::take(&mut cluster.more);
    (0..2).for_each(|at| cluster.serve(at));
    cluster.wait_for_quorum();
    cluster.more = allow_commands;
    cluster.serve(2);

    let (lab, old_lab) = (&cluster.lab, cluster.lab.using(old));
    let last = || old_lab.json("jobs get hangs")["last"].clone();
    lab.once("jobs run-now hangs").expect(0);
    until("it runs", || last()["status"] == "RUNNING");
    lab.once("jobs stop hangs").expect(0);
    assert_eq!(last()["status"], "FAILED");
    assert!(last()["error"].as_str().unwrap().starts_with("stopped by "));
}
