//! Exit codes, each as documented.

use crate::support::once::{Lab, ended, kill};
use crate::support::wait::until;

#[apply(test_case!)]
fn exit_code_of_the_command_is_returned_and_replayed() {
    let lab = Lab::new();
    lab.once("run well -- echo x >> out").expect(0);
    lab.once("run well -- echo x >> out").expect(0);
    lab.once("run badly -- echo x >> out; exit 3").expect(3);
    let rerun = lab.once("run badly -- echo x >> out; exit 4");
    assert!(rerun.err.contains("once reset badly"), "{rerun:?}");
    rerun.expect(3);
    lab.once("run shot -- kill -9 $$").expect(137);
    lab.once("run shot -- true").expect(137);
    // A real-time signal.
    lab.once("run rt -- kill -40 $$").expect(168);
    assert_eq!(lab.lines("out"), ["x", "x"]);
}

#[apply(test_case!)]
fn skipped_run_exits_with_the_requested_code() {
    let lab = Lab::new();
    lab.once("run a --skip-exit-code 100 -- true").expect(0);
    lab.once("run a --skip-exit-code 100 -- true").expect(100);
    lab.once("run b --skip-exit-code 100 -- exit 5").expect(5);
    lab.once("run b --skip-exit-code 100 -- exit 5").expect(5);
}

#[apply(test_case!)]
fn usage_error_exits_with_64() {
    let lab = Lab::new();
    for line in [
        "",
        "dance",
        "run",
        "run a",
        "run a --ttl soon -- true",
        "run a --every decade -- true",
        "run a --every day --timezone Mars/Olympus -- true",
        "run a --wait 1s --no-wait -- true",
        "run a --retries 3 -- true",
        "finish a --claim nonsense",
        "resolve a",
        "run a true",
        "--ticket-file /no/such/file list",
        "status",
        "serve --voter a --voters a --data-dir d",
        "serve --voters a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3 --data-dir d",
        "serve --voter a --voters a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3 --data-dir d",
    ] {
        lab.once(line).expect(64);
    }
    let long = "x".repeat(300);
    lab.once(&format!("run {long} -- true")).expect(64);
    lab.once("--help").expect(0);
    lab.once("run --help").expect(0);
    assert_eq!(lab.json("list -o json"), serde_json::json!([]));
}

#[apply(test_case!)]
fn missing_or_non_executable_command_claims_nothing() {
    let lab = Lab::new();
    let run = |command: &str| ended(lab.start(["run", "a", "--", command]));
    run("no-such-command").expect(127);
    run("/no/such/command").expect(127);
    std::fs::write(lab.path("plain"), "no program").unwrap();
    run("./plain").expect(126);
    run("/").expect(126);
    lab.once("get a").expect(1);
    lab.once("run a -- true").expect(0);
}

/// Only `exec` detects that this binary is truncated.
#[apply(test_case!)]
fn failed_exec_exits_with_126_and_can_run_later() {
    let lab = Lab::new();
    let truncated = lab.path("truncated");
    std::fs::copy("/bin/sh", &truncated).unwrap();
    let file = std::fs::File::options().write(true).open(truncated);
    file.unwrap().set_len(64).unwrap();
    let refused = ended(lab.start(["run", "a", "--", "./truncated"]));
    assert!(
        refused.err.contains("the next `once run` starts it"),
        "{refused:?}"
    );
    refused.expect(126);
    lab.once("get a").expect(1);
    lab.once("run a -- echo x >> out").expect(0);
    assert_eq!(lab.lines("out").len(), 1);
}

#[apply(test_case!)]
fn running_task_is_awaited_or_exits_with_75() {
    let lab = Lab::new();
    let first = lab.start_line("run a -- echo x >> out; until_go; exit 7");
    lab.until_written("out");
    lab.once("run a --no-wait -- echo y >> out").expect(75);
    lab.once("run a --wait 50ms -- echo y >> out").expect(75);
    lab.once("wait a --timeout 50ms").expect(75);
    let waiters = [
        lab.start_line("run a -- echo y >> out"),
        lab.start_line("wait a"),
    ];
    std::fs::write(lab.path("go"), "").unwrap();
    ended(first).expect(7);
    for wait in waiters {
        ended(wait).expect(7);
    }
    assert_eq!(lab.lines("out"), ["x"]);
}

#[apply(test_case!)]
fn wait_for_a_missing_task_exits_with_66_unless_creation_is_awaited() {
    let lab = Lab::new();
    let refused = lab.once("wait a");
    assert!(refused.err.contains("--for-creation"), "{refused:?}");
    refused.expect(66);
    lab.once("wait a --for-creation --timeout 50ms").expect(75);
    let waits = lab.start_line("wait a --for-creation");
    lab.once("run a -- exit 3").expect(3);
    ended(waits).expect(3);
    lab.once("wait a").expect(3);
    lab.once("delete a").expect(0);
    lab.once("wait a").expect(66);
}

#[apply(test_case!)]
fn abandoned_task_exits_with_79_until_resolved() {
    let lab = Lab::new();
    let wrapper = lab.start_line("run a -- echo $$ >> out; until_go");
    lab.until_written("out");
    let waits = lab.start_line("wait a");
    // The command may write before `once` has recorded its pid.
    until("its pid is known", || {
        let task = lab.json("get a -o json");
        task["status"]["pid"].is_number().then_some(())
    });
    kill(wrapper);
    // The command keeps running, and holds the claim.
    let pid = lab.lines("out")[0].clone();
    lab.once("run a --no-wait -- echo y >> out").expect(75);
    assert_eq!(lab.json("get a -o json")["status"]["pid"].to_string(), pid);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(waits).expect(79);
    let rerun = lab.once("run a -- echo y >> out");
    assert!(
        rerun.err.contains("once resolve a") && rerun.err.contains("once reset a"),
        "{rerun:?}"
    );
    rerun.expect(79);
    assert_eq!(lab.state_of("a"), "abandoned");
    lab.once("resolve a --failed no-idea").expect(0);
    lab.once("run a -- echo y >> out").expect(1);
    lab.once("reset a").expect(0);
    lab.once("run a -- echo y >> out").expect(0);
    assert_eq!(lab.lines("out")[1..], ["y"]);
    let history = lab.json("history --json");
    let history: Vec<_> = history
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry["action"].as_str().unwrap())
        .collect();
    assert_eq!(history, ["resolved", "reset"]);
}

/// Only a missing directory counts as an empty store.
#[apply(test_case!)]
fn inaccessible_store_exits_with_69_instead_of_appearing_empty() {
    let lab = Lab::new();
    std::fs::write(lab.path("file"), "").unwrap();
    for subcommand in ["check a", "list", "history", "delete a", "wait a"] {
        let line = format!("ONCE_STATE_DIR=file/state once {subcommand}");
        lab.script(&line).expect(69);
        let line = format!("ONCE_STATE_DIR=none once {subcommand}");
        assert!(!lab.script(&line).err.contains("cannot"), "{subcommand}");
    }
}

#[apply(test_case!)]
fn corrupt_store_exits_with_69_and_nothing_runs() {
    let lab = Lab::new();
    for task in ["a", "b", "c"] {
        lab.once(&format!("create {task}")).expect(0);
    }
    let path = lab.path("state/once.db");
    let refused = |line| {
        let refused = lab.once(line);
        assert!(refused.err.contains("a good copy"), "{refused:?}");
        refused.expect(69);
    };
    let bytes = std::fs::read(&path).unwrap();
    // Flips a bit in the row of task b.
    let mut flipped = bytes.clone();
    let name = b"oncetaskb";
    let at = bytes.windows(name.len()).position(|found| found == name);
    flipped[at.unwrap() + name.len() + 4] ^= 1;
    std::fs::write(&path, flipped).unwrap();
    refused("run b -- echo x >> out");
    std::fs::write(&path, &bytes[..bytes.len() / 2]).unwrap();
    refused("run c -- echo x >> out");
    assert!(lab.lines("out").is_empty());
}
