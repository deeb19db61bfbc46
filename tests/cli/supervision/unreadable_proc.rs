//! What a worker cannot read in `/proc` is not taken for a process that has exited.

use std::fs::{self, File};

use serde_json::json;

use super::descendants::{WORKER, running_workers};
use super::proc_reads::WATCH_PROC;
use super::whole_work::{run_job, wait_for_status};
use crate::support::once::{KillOnDrop, Lab};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

#[apply(test_case!)]
#[requires(PRELOAD)]
fn execution_does_not_end_while_no_descriptor_is_free() {
    let setup = format!("exec 2> log; {WATCH_PROC}");
    let voter = Voter::start(&setup, "--jobs default --allow-commands");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);
    let script = "setsid -f bin/worker; until [ -e exhausted ]; do sleep 0.01; done; exit 1";
    run_job(lab, "job", json!({"command": ["sh", "-c", script]}));
    lab.until_written("workers");

    fs::write(lab.path("exhausted"), "").unwrap();
    until("the worker has tried many times, or has given up", || {
        let failures = lab.lines("trace").into_iter().filter(|it| it == "EMFILE");
        failures.count() > 50 || lab.lines("log").concat().contains("exit code 1")
    });
    assert_eq!(lab.json("jobs get job")["last"]["status"], "RUNNING");

    fs::remove_file(lab.path("exhausted")).unwrap();
    wait_for_status(lab, "job", "FAILED");
    assert_eq!(running_workers(lab), [""; 0]);
}

/// The worker has some of the capabilities that a container gets by default.
#[apply(test_case!)]
#[requires(ROOT)]
fn worker_warns_once_if_it_may_not_read_the_marker_of_another_user() {
    let lab = Lab::new();
    let mut serve = lab.command("setpriv");
    serve
        .args(["--bounding-set", "-all,+setuid,+setgid,+kill,+dac_override"])
        .args(["--inh-caps", "-all"])
        .args([env!("CARGO_BIN_EXE_once"), "serve", "--jobs", "default"])
        .args(["--allow-commands", "--command-user", "nobody"])
        .args(["--voters", &format!("a={}", free_addr())])
        .stderr(File::create(lab.path("log")).unwrap());
    let _voter = KillOnDrop(serve.spawn().unwrap());
    until("the voter responds", || {
        lab.once("jobs list").code == Some(0)
    });

    for name in ["first", "second"] {
        run_job(
            &lab,
            name,
            json!({"command": ["sleep", "150"], "timeout": "1s"}),
        );
    }
    let count = |text| lab.lines("log").join("\n").matches(text).count();
    until("both have ended", || count("timed out after 1s") == 2);
    assert_eq!(count("CAP_SYS_PTRACE"), 1, "{:?}", lab.lines("log"));
}
