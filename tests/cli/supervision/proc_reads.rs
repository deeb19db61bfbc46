//! Supervision reads the command's processes instead of the host's, and no signal waits for a read
//! of others. `watch_proc.c` records and stalls the reads.

use std::fs;

use serde_json::json;

use super::descendants::{WORKER, running_workers};
use super::whole_work::{run_job, wait_for_status};
use crate::support::once::{KillOnDrop, Lab, ended};
use crate::support::wait::until;
use crate::voter::Voter;

/// Shell commands after which the next program is traced.
pub(super) const WATCH_PROC: &str = concat!(
    "cc -shared -fPIC -o watch.so '",
    env!("CARGO_MANIFEST_DIR"),
    "/tests/cli/watch_proc.c' -ldl; export LD_PRELOAD=$PWD/watch.so"
);

/// Starts processes that have nothing to do with `once`, as children of its parent.
fn start_bystanders(lab: &Lab) -> Vec<KillOnDrop> {
    let start = |_| KillOnDrop(lab.command("sleep").arg("150").spawn().unwrap());
    (0..20).map(start).collect()
}

/// Counts the bystanders of which the traced process has read a file.
fn count_read(lab: &Lab, bystanders: &[KillOnDrop]) -> usize {
    let trace = lab.lines("trace").join("\n");
    let is_read = |process: &&KillOnDrop| trace.contains(&format!("/proc/{}/", process.id()));
    bystanders.iter().filter(is_read).count()
}

fn count_scans(lab: &Lab) -> usize {
    let trace = lab.lines("trace").into_iter();
    trace
        .filter(|path| path.trim_end_matches('/') == "/proc")
        .count()
}

#[apply(test_case!)]
#[requires(PRELOAD, PROC_CHILDREN)]
fn lost_lock_kills_the_work_without_reading_another_process() {
    let mut voter = Voter::start(":", "");
    let lab = voter.lab.clone();
    lab.stub("worker", WORKER);
    let bystanders = start_bystanders(&lab);
    let script = format!(
        "{WATCH_PROC}; exec $0 lock a --ttl 5s -- sh -c \"setsid -f bin/worker ''; bin/worker ''\""
    );
    let mut shell = lab.command("sh");
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_once")]);
    let once = shell.spawn().unwrap();
    until("the workers run", || lab.lines("workers").len() == 2);

    voter.kill();
    ended(once);

    let trace = lab.lines("trace");
    for pid in lab.lines("workers") {
        assert!(trace.contains(&format!("kill -9 {pid}")), "{trace:?}");
    }
    assert_eq!(count_scans(&lab), 0);
    assert_eq!(count_read(&lab, &bystanders), 0);
}

#[apply(test_case!)]
#[requires(PRELOAD, PROC_CHILDREN)]
fn failed_job_that_left_nothing_costs_no_scan() {
    let bystanders = start_bystanders(&Lab::new());
    let voter = Voter::start(WATCH_PROC, "--jobs default --allow-commands");
    let lab = &voter.lab;

    run_job(lab, "job", json!({"command": ["false"]}));
    wait_for_status(lab, "job", "FAILED");

    assert!(
        lab.lines("trace")
            .iter()
            .any(|path| path.ends_with("/children"))
    );
    assert_eq!(count_scans(lab), 0);
    // One of them stands for their session.
    assert!(count_read(lab, &bystanders) <= 1);
}

#[apply(test_case!)]
#[requires(PRELOAD, PROC_CHILDREN)]
fn stalled_search_delays_neither_signals_nor_other_jobs() {
    let voter = Voter::start(WATCH_PROC, "--jobs default --allow-commands");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);
    let script = "setsid bin/worker 'echo x >> terms' & wait";
    run_job(lab, "job", json!({"command": ["sh", "-c", script]}));
    lab.until_written("workers");

    fs::write(lab.path("stall"), "").unwrap();
    let stop = lab.start_line("jobs stop job");
    until("SIGKILL arrives", || running_workers(lab).is_empty());
    assert_eq!(lab.lines("terms"), ["x"]);

    run_job(lab, "other", json!({"command": ["true"]}));
    wait_for_status(lab, "other", "SUCCESS");
    // Until the search has finished, an orphan may be running.
    assert_eq!(lab.json("jobs get job")["last"]["status"], "RUNNING");

    fs::remove_file(lab.path("stall")).unwrap();
    wait_for_status(lab, "job", "FAILED");
    ended(stop);
}

#[apply(test_case!)]
#[requires(PRELOAD)]
fn work_is_found_by_a_scan_if_the_kernel_lists_no_children() {
    let setup = format!("touch no-children; {WATCH_PROC}");
    let voter = Voter::start(&setup, "--jobs default --allow-commands");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);
    let work = "#!/bin/sh
        rm -f workers; touch workers
        setsid -f sh -c 'env -i bin/worker; true'
        until [ -s workers ]; do sleep 0.01; done; exit 1";
    lab.stub("work", work);

    run_job(lab, "job", json!({}));
    wait_for_status(lab, "job", "FAILED");
    assert_eq!(running_workers(lab), [""; 0]);
    let scans = count_scans(lab);
    assert!(scans > 0);

    let run = "LD_PRELOAD=$PWD/watch.so once run a --at-least-once --retries 0 -- work";
    lab.script(run).expect(1);
    assert_eq!(running_workers(lab), [""; 0]);
    assert!(count_scans(lab) > scans);
}
