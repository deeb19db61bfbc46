//! `once jobs stop` in a cluster of both releases.

use std::fs;

use serde_json::json;

use crate::support::once::Build::{Current, Released};
use crate::support::once::Cluster;
use crate::support::wait::until;

/// Returns a cluster in which a worker of the latest release runs the job `hangs`.
fn hang_on_old_worker() -> Cluster {
    let mut cluster = Cluster::of([Released, Released, Current]);
    cluster.stop(2);
    cluster.wait_for_quorum();
    let script = "echo start >> out; sleep 150";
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
    let cluster = hang_on_old_worker();
    let lab = &cluster.lab;
    lab.once("jobs pause hangs").expect(0);
    lab.once("jobs stop hangs").expect(0);
    let last = &lab.json("jobs get hangs")["last"];
    assert!(last["error"].as_str().unwrap().starts_with("stopped by "));
    assert_eq!(lab.lines("out"), ["start"]);
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn current_worker_stops_its_run_in_a_cluster_of_old_voters() {
    let mut cluster = Cluster::of([Released, Released, Current]);
    let job = json!({"schedule": "@yearly", "isRecurring": false,
        "type": "AT_LEAST_ONCE", "command": ["sleep", "150"]});
    fs::write(cluster.lab.path("hangs.json"), job.to_string()).unwrap();
    cluster.lab.once("jobs apply -f hangs.json").expect(0);
    // The old voters elect one of themselves, and no longer run commands.
    (0..3).for_each(|at| cluster.kill(at));
    let allow_commands = std::mem::take(&mut cluster.more);
    (0..2).for_each(|at| cluster.serve(at));
    cluster.wait_for_quorum();
    cluster.more = allow_commands;
    cluster.serve(2);

    let (lab, old_lab) = (&cluster.lab, cluster.lab.using(Released));
    let last = || old_lab.json("jobs get hangs")["last"].clone();
    lab.once("jobs run-now hangs").expect(0);
    until("it runs", || last()["status"] == "RUNNING");
    lab.once("jobs stop hangs").expect(0);
    assert_eq!(last()["status"], "FAILED");
    assert!(last()["error"].as_str().unwrap().starts_with("stopped by "));
}
