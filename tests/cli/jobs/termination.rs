//! A job's command gets SIGTERM, and time to clean up, whatever ends it.

use serde_json::{Value, json};

use crate::support::once::{Cluster, Lab};
use crate::support::wait::until;
use crate::voter::Voter;

/// Logs its start and its cleanup to `out`, and exits with 0 on SIGTERM.
const HANGS: &str =
    "trap 'sleep 0.2; echo end >> out; exit 0' TERM; sleep 300 & echo start >> out; wait";

fn apply(lab: &Lab, mut job: Value) {
    job["command"] = json!(["sh", "-c", HANGS]);
    std::fs::write(lab.path("hangs.json"), job.to_string()).unwrap();
    lab.once("jobs apply -f hangs.json").expect(0);
}

fn last_execution(lab: &Lab) -> Value {
    lab.json("jobs get hangs")["last"].clone()
}

#[apply(test_case!)]
fn command_cleans_up_after_a_timeout_and_still_fails() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let lab = &voter.lab;
    apply(
        lab,
        json!({"schedule": "@every 1s", "isRecurring": false,
            "type": "AT_MOST_ONCE", "timeout": "3s"}),
    );
    until("it fails", || last_execution(lab)["status"] == "FAILED");
    assert_eq!(last_execution(lab)["error"], "timed out after 3s");
    assert_eq!(lab.lines("out"), ["start", "end"]);
}

#[apply(test_case!)]
fn command_cleans_up_before_a_draining_voter_exits() {
    let mut cluster = Cluster::start_with("--allow-commands --drain 1ms");
    apply(
        &cluster.lab,
        json!({"schedule": "@every 1s", "isRecurring": false, "type": "AT_MOST_ONCE"}),
    );
    until("it runs", || cluster.lab.lines("out") == ["start"]);
    let worker = Cluster::at(last_execution(&cluster.lab)["worker"].as_str().unwrap());
    cluster.terminate(worker);
    assert_eq!(cluster.wait_for_exit(worker, false), Some(0));
    assert_eq!(cluster.lab.lines("out"), ["start", "end"]);
}

#[apply(test_case!)]
fn stop_returns_after_the_cleanup_and_records_the_operator() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    apply(
        lab,
        json!({"schedule": "@every 1s", "isRecurring": false, "type": "AT_LEAST_ONCE"}),
    );
    until("it runs", || lab.lines("out") == ["start"]);
    let stopped = lab.json("jobs stop hangs --json");
    assert_eq!(lab.lines("out"), ["start", "end"]);
    let audit = lab.json("history --json")[1].clone();
    assert_eq!(audit["action"], "job stopped");
    let reason = format!("stopped by {}", audit["by"].as_str().unwrap());
    assert_eq!(
        (&stopped[0]["status"], &stopped[0]["error"]),
        (&json!("FAILED"), &json!(reason))
    );
    let repeated = lab.once("jobs stop hangs");
    assert!(
        repeated.err.contains("no execution was running"),
        "{repeated:?}"
    );
    repeated.expect(0);
}

#[apply(test_case!)]
fn job_that_is_applied_again_does_not_overlap_with_the_deleted_one() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    let job = json!({"schedule": "@every 1s", "type": "AT_LEAST_ONCE", "isRecurring": true});
    for round in 0..2 {
        apply(lab, job.clone());
        until("it runs", || lab.lines("out").len() > 2 * round);
        lab.once("jobs delete hangs").expect(0);
        assert_eq!(lab.lines("out"), ["start", "end"].repeat(round + 1));
    }
}
