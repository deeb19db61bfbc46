//! Tasks in local mode, without a cluster.

use std::io::{BufRead, BufReader};

use nix::sys::signal::Signal;

use crate::support::once::{Lab, ended, kill, signal};
use crate::support::wait::until;

#[apply(test_case!)]
fn fifty_runs_race_and_one_executes() {
    let lab = Lab::new();
    let racers: Vec<_> = (0..50)
        .map(|_| lab.start_line("run k -- echo x >> out"))
        .collect();
    for racer in racers {
        ended(racer).expect(0);
    }
    assert_eq!(lab.lines("out"), ["x"]);
}

#[apply(test_case!)]
fn runs_race_for_many_keys_and_each_executes_once() {
    Lab::new().race_for_keys(40);
}

#[apply(test_case!)]
fn watch_exits_when_its_pipe_is_closed() {
    let lab = Lab::new();
    lab.once("create a").expect(0);
    lab.script("once watch | head -1").expect(0);
}

#[apply(test_case!)]
fn at_most_once_run_does_not_retry_an_at_least_once_task() {
    let lab = Lab::new();
    lab.once("create a --at-least-once --backoff 1ms").expect(0);
    let output = lab.once("run a -- echo x >> out; exit 3");
    assert!(output.err.contains("at least once"), "{output:?}");
    output.expect(3);
    assert_eq!(lab.lines("out").len(), 1);
}

#[apply(test_case!)]
fn waiter_continues_after_a_reset() {
    let lab = Lab::new();
    let old = lab.start_line("run a -- echo x >> out; until_go");
    lab.until_written("out");
    let waiter = lab.start_line("wait a");
    let reset = lab.once("reset a");
    assert!(reset.err.contains("still running"), "{reset:?}");
    lab.once("run a -- exit 6").expect(6);
    ended(waiter).expect(6);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(old).expect(0);
    assert_eq!(lab.state_of("a"), "failed");
}

#[apply(test_case!)]
fn command_gets_its_task_in_environment_variables() {
    let lab = Lab::new();
    lab.once("run a/b -- echo $ONCE_KEY $ONCE_ATTEMPT $ONCE_VERSION $ONCE_CLAIM_ID $ONCE_STATE_DIR > out").expect(0);
    let line = lab.lines("out").join("");
    let words: Vec<&str> = line.split(' ').collect();
    assert_eq!(words[..3], ["a/b", "1", "1"]);
    assert_eq!(words[3].len(), 32);
    assert_eq!(words[4], lab.path("state").to_str().unwrap());
}

#[apply(test_case!)]
fn namespaces_are_isolated() {
    let lab = Lab::new();
    for namespace in ["a", "b", "../c"] {
        lab.once(&format!("-n {namespace} run k -- echo x >> out"))
            .expect(0);
        lab.once(&format!("-n {namespace} run k -- echo x >> out"))
            .expect(0);
    }
    assert_eq!(lab.lines("out").len(), 3);
}

#[apply(test_case!)]
fn hint_acts_on_the_namespace_of_the_task() {
    let lab = Lab::new();
    for (variable, namespace) in [("", "shop"), ("ONCE_NAMESPACE=shop ", "default")] {
        let run = format!("{variable}once -n {namespace} run a -- false");
        lab.script(&run).expect(1);
        let stderr = lab.script(&run).err;
        let reset = stderr.split('`').nth(1).expect("a suggested command");
        lab.script(&format!("{variable}{reset}")).expect(0);
        lab.once(&format!("-n {namespace} check a")).expect(1);
    }
}

#[apply(test_case!)]
fn at_least_once_task_is_retried_after_a_failure() {
    let lab = Lab::new();
    let script = "echo $ONCE_ATTEMPT >> out; [ $ONCE_ATTEMPT = 3 ]";
    lab.once(&format!("run a --at-least-once --backoff 1ms -- {script}"))
        .expect(0);
    assert_eq!(lab.lines("out"), ["1", "2", "3"]);
    lab.once("run b --at-least-once --retries 1 --backoff 1ms -- echo b >> out; exit 9")
        .expect(9);
    assert_eq!(lab.lines("out")[3..], ["b", "b"]);
    lab.once("run b -- true").expect(9);
    // A process that does not wait for the next attempt exits with the last one's code.
    lab.once("run c --at-least-once --backoff 1h --no-wait -- exit 8")
        .expect(8);
    lab.once("run c --at-least-once --no-wait -- true")
        .expect(75);
}

#[apply(test_case!)]
fn waiter_takes_over_from_a_dead_executor() {
    let lab = Lab::new();
    let run = "run a --at-least-once --backoff 1ms -- echo $ONCE_ATTEMPT >> out; [ $ONCE_ATTEMPT = 2 ] || until_go";
    let first = lab.start_line(run);
    lab.until_written("out");
    let second = lab.start_line(run);
    kill(first);
    // The command of the first one holds the claim until it has ended.
    std::fs::write(lab.path("go"), "").unwrap();
    ended(second).expect(0);
    assert_eq!(lab.lines("out"), ["1", "2"]);
    assert_eq!(lab.state_of("a"), "succeeded");
}

#[apply(test_case!)]
fn wait_on_a_dead_executor_does_not_busy_poll() {
    let lab = Lab::new();
    let dead = lab.start_line("run a --at-least-once -- echo x > out; until_go");
    lab.until_written("out");
    kill(dead);
    std::fs::write(lab.path("go"), "").unwrap();
    let mut waiter = lab.start_line("wait a --timeout 1s");
    let mut reads = 0;
    until("it gives up", || {
        let io = std::fs::read_to_string(format!("/proc/{}/io", waiter.id()));
        let io = io.unwrap_or_default();
        let count = io.lines().find_map(|line| line.strip_prefix("syscr: "));
        reads = count.map_or(reads, |count| count.parse().unwrap());
        waiter.try_wait().unwrap()
    });
    assert!(reads < 1_000, "it has read {reads} times");
}

/// A reader holds a transaction open on the state file.
#[apply(test_case!)]
fn unrecorded_outcome_is_reported_with_its_claim() {
    let lab = Lab::new();
    let run = lab.start_line("run a --record-within 1ms -- echo x > out; until_go; exit 3");
    lab.until_written("out");
    let reader = rusqlite::Connection::open(lab.path("state/once.db")).unwrap();
    reader.execute_batch("BEGIN").unwrap();
    let count = "SELECT count(*) FROM rows";
    reader.query_row(count, [], |_| Ok(())).unwrap();
    std::fs::write(lab.path("go"), "").unwrap();
    let output = ended(run);
    drop(reader);
    let mut quoted = output.err.split('`');
    let finish = quoted.find(|text| text.starts_with("once finish"));
    lab.script(finish.expect("a suggested command")).expect(0);
    assert_eq!(lab.state_of("a"), "failed");
    output.expect(79);
}

#[apply(test_case!)]
fn script_claims_and_finishes() {
    let lab = Lab::new();
    let claim = lab.once("claim a").expect(0);
    lab.once("claim a").expect(1);
    assert_eq!(lab.state_of("a"), "running");
    lab.once("run a --no-wait -- true").expect(75);
    let other = "0".repeat(32);
    lab.once(&format!("finish a --claim {other}")).expect(1);
    let finish = format!("finish a --claim {claim}");
    lab.once(&format!("{finish} --exit-code 4")).expect(0);
    // `finish` is idempotent, and the first outcome stays.
    lab.once(&format!("{finish} --exit-code 4")).expect(0);
    let refused = lab.once(&finish);
    assert!(refused.err.contains("not recorded"), "{refused:?}");
    refused.expect(1);
    lab.once("run a -- true").expect(4);
    lab.once("claim a").expect(1);
}

#[apply(test_case!)]
fn tasks_are_created_shown_reset_and_deleted() {
    let lab = Lab::new();
    assert!(lab.once("create a --ttl 1h").expect(0).contains("created"));
    lab.once("create a").expect(1);
    assert_eq!(lab.once("check a").expect(1), "a has not run yet\n");
    assert_eq!(lab.once("check b").expect(1), "b has not run yet\n");
    lab.once("run a -- true").expect(0);
    assert_eq!(lab.once("check a").expect(0), "a has succeeded\n");
    lab.once("run bad -- false").expect(1);
    assert_eq!(lab.once("check bad").expect(2), "bad has failed\n");
    lab.once("delete bad").expect(0);
    let table = lab.once("list").expect(0);
    assert!(
        table.starts_with("NAME") && table.contains("succeeded"),
        "{table}"
    );
    let task = lab.json("get a -o json");
    assert_eq!(task["spec"]["ttl"], "1h");
    assert_eq!(task["status"]["phase"], "Executed");
    assert_eq!(task["status"]["executed"], true);
    assert_eq!(task["status"]["exitCode"], 0);
    lab.once("reset a").expect(0);
    assert_eq!(lab.state_of("a"), "pending");
    lab.once("delete a").expect(0);
    lab.once("delete a").expect(0);
    lab.once("get a").expect(1);
    lab.once("reset a").expect(1);
}

#[apply(test_case!)]
fn expired_task_runs_again() {
    let lab = Lab::new();
    lab.once("run a --ttl 1ms -- echo x >> out").expect(0);
    until("the task expires", || {
        (lab.once("get a").code == Some(1)).then_some(())
    });
    lab.once("run a -- echo x >> out").expect(0);
    assert_eq!(lab.lines("out").len(), 2);
}

#[apply(test_case!)]
fn run_warns_that_a_task_keeps_its_ttl() {
    let lab = Lab::new();
    lab.once("create a --ttl 1h").expect(0);
    for _ in 0..2 {
        let other = lab.once("run a --ttl 2h -- true");
        assert!(other.err.contains("keeps its TTL (1h)"), "{other:?}");
        let same = lab.once("run a --ttl 1h -- true");
        assert!(!same.err.contains("keeps its TTL"), "{same:?}");
    }
}

#[apply(test_case!)]
fn period_is_part_of_the_task_name() {
    let lab = Lab::new();
    for every in ["hour", "day", "week", "month"] {
        // The tick may change between two, once.
        let runs = || {
            lab.once(&format!(
                "run {every} --every {every} --timezone UTC -- echo $ONCE_KEY >> out"
            ))
            .expect(0)
        };
        (0..3).for_each(|_| drop(runs()));
    }
    let lines = lab.lines("out");
    assert!((4..=8).contains(&lines.len()), "{lines:?}");
    assert!(
        lines
            .iter()
            .any(|line| line.starts_with("week@2") && line.contains("-W")),
        "{lines:?}"
    );
    let task = lab.json(&format!("get {} -o json", lines[0]));
    assert_eq!(task["spec"]["ttl"], "72h");
}

#[apply(test_case!)]
fn report_records_the_outcome() {
    let lab = Lab::new();
    let report =
        || -> serde_json::Value { serde_json::from_str(&lab.lines("report").join("")).unwrap() };
    lab.once("run a --report report -- exit 3").expect(3);
    let first = report();
    assert_eq!(
        (&first["ran"], &first["exitCode"], &first["attempt"]),
        (&true.into(), &3.into(), &1.into())
    );
    lab.once("run a --report report -- exit 3").expect(3);
    assert_eq!(report()["ran"], false);
    assert_eq!(report()["task"]["status"]["state"], "failed");
}

#[apply(test_case!)]
fn report_of_an_error_says_whether_the_command_ran() {
    let lab = Lab::new();
    let report =
        || -> serde_json::Value { serde_json::from_str(&lab.lines("report").join("")).unwrap() };

    let mut once = lab.start_line("run a --at-least-once --backoff 5m --report report -- exit 3");
    let mut notes = BufReader::new(once.stderr.take().unwrap()).lines();
    assert!(notes.any(|note| note.unwrap().contains("retrying")));
    signal(&once, Signal::SIGTERM);
    ended(once).expect(143);
    assert!(report()["error"].is_string());
    assert_eq!(report()["ran"], true);

    lab.once("run a --at-least-once --no-wait --report report -- exit 3");
    assert!(report()["error"].is_string());
    assert_eq!(report()["ran"], false);
}

#[apply(test_case!)]
fn watch_prints_each_change() {
    let lab = Lab::new();
    lab.once("create a").expect(0);
    let mut watch = lab.start_line("watch");
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next = || lines.next().unwrap().unwrap();
    assert!(next().starts_with("a pending"));
    lab.once("run a -- true").expect(0);
    let mut line = next();
    if line.contains("running") {
        line = next();
    }
    assert!(line.starts_with("a succeeded"), "{line}");
    lab.once("delete a").expect(0);
    assert_eq!(next(), "a removed");
    kill(watch);
}

#[apply(test_case!)]
fn control_characters_of_a_failure_reason_are_escaped() {
    let lab = Lab::new();
    let claim = lab.once("claim a").expect(0);
    let finish = format!("finish a --failed \u{1b}[2J --claim {claim}");
    lab.once(&finish).expect(0);
    let waited = lab.once("wait a").expect(1);
    let watched = lab.script("once watch | head -1").expect(0);
    for printed in [waited, watched] {
        assert!(printed.contains(r"\u{1b}[2J"), "{printed:?}");
    }
}

#[apply(test_case!)]
fn completions_and_man_pages_are_generated() {
    let lab = Lab::new();
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            lab.once(&format!("completions {shell}"))
                .expect(0)
                .contains("once")
        );
    }
    std::fs::create_dir(lab.path("man")).unwrap();
    lab.once("man man").expect(0);
    let page = std::fs::read_to_string(lab.path("man/once-run.1")).unwrap();
    assert!(page.contains("ONCE_ATTEMPT"));
}

#[apply(test_case!)]
fn wrapper_killed_at_any_moment_starts_its_command_at_most_once() {
    let lab = Lab::new();
    let keys = lab.kill_at_any_moment(60);
    let mut ran = 0;
    for key in 0..keys {
        match lab.once(&format!("run {key} -- echo {key} >> out")).code {
            Some(0) => ran += 1,
            // The task was claimed, and its outcome is unknown.
            Some(79) => assert_eq!(lab.state_of(&key.to_string()), "abandoned"),
            other => panic!("{key}: {other:?}"),
        }
    }
    let count = lab.count_unique_runs();
    assert!((ran..=keys).contains(&count), "{ran} of {count}");
}

#[apply(test_case!)]
fn skip_and_wait_print_their_reason() {
    let lab = Lab::new();
    let first = lab.start_line("run a -- echo x >> out; until_go");
    lab.until_written("out");
    let mut second = lab.command("sh");
    let script = "exec $0 run a -- true 2> stderr";
    let second = second.args(["-c", script, env!("CARGO_BIN_EXE_once")]);
    let second = second.spawn().unwrap();
    until("the second run waits", || {
        let stderr = lab.lines("stderr").concat();
        stderr.contains("already running on").then_some(())
    });
    std::fs::write(lab.path("go"), "").unwrap();
    ended(first).expect(0);
    ended(second).expect(0);
    let skipped = lab.once("run a -- true").err;
    assert!(
        skipped.contains("a: succeeded on") && skipped.contains("nothing to do"),
        "{skipped}"
    );
}

/// Cron sends mail if a command prints anything.
#[apply(test_case!)]
fn quiet_run_prints_only_failures() {
    let lab = Lab::new();
    lab.once("run a -- true").expect(0);
    let skipped = lab.once("run a --quiet -- true");
    assert!(!skipped.err.contains("nothing to do"), "{skipped:?}");
    skipped.expect(0);
    lab.once("run b -- exit 3").expect(3);
    let failed = lab.once("run b --quiet -- true");
    assert!(failed.err.contains("once reset b"), "{failed:?}");
    failed.expect(3);
}

#[apply(test_case!)]
fn usage_errors_suggest_the_fix() {
    let lab = Lab::new();
    for (line, advice) in [
        ("run x sh -c true", "put `--` before the command"),
        ("resolve x", "--failed REASON"),
        ("get x -o xml", "jsonpath=TEMPLATE"),
    ] {
        let refused = lab.once(line);
        assert!(refused.err.contains(advice), "{line}: {}", refused.err);
        refused.expect(64);
    }
    let refused = ended(lab.start(["run", "x", "--", "ls -l"]));
    assert!(refused.err.contains("quotes"), "{refused:?}");
    refused.expect(127);
}

/// A script that took `once run` from the hint of `once lock` would run its command only once.
#[apply(test_case!)]
fn hint_about_the_separator_is_only_for_run_and_lock_and_names_neither() {
    let lab = Lab::new();
    for (line, has_hint) in [
        ("lock deploy true", true),
        ("-n jobs run x true", true),
        ("jobs run report", false),
        ("get lock --unknown", false),
    ] {
        let refused = lab.once(line);
        assert_eq!(refused.err.contains("put `--`"), has_hint, "{refused:?}");
        assert!(!refused.err.contains("once run NAME"), "{refused:?}");
        refused.expect(64);
    }
}

#[apply(test_case!)]
fn tasks_are_printed_as_by_kubectl() {
    let lab = Lab::new();
    lab.once("run a -- true").expect(0);
    lab.once("run b -- exit 3").expect(3);
    assert_eq!(lab.once("get -o name").expect(0), "once/a\nonce/b\n");
    assert_eq!(
        lab.once("get b -o jsonpath={.status.exitCode}").expect(0),
        "3\n"
    );
    assert_eq!(lab.json("get a b -o json").as_array().unwrap().len(), 2);
    lab.once("get a c").expect(1);
    let wide = lab.once("list -o wide").expect(0);
    assert!(wide.lines().next().unwrap().ends_with("COMMAND"), "{wide}");
}

#[apply(test_case!)]
fn task_of_a_period_is_reset_by_its_short_name() {
    let lab = Lab::new();
    // The month may change in between, once.
    for _ in 0..2 {
        lab.once("run backup --every month --timezone UTC -- echo x >> out")
            .expect(0);
        if lab.once("reset backup --every month --timezone UTC").code == Some(0) {
            lab.once("run backup --every month --timezone UTC -- echo x >> out")
                .expect(0);
            assert!(lab.lines("out").len() >= 2);
            return;
        }
    }
    panic!("the task was not found twice");
}

/// A new container has no state directory yet.
#[apply(test_case!)]
#[requires(SHARED_MEMORY_DIR)]
fn first_run_warns_of_an_ephemeral_disk() {
    let lab = Lab::new();
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    for line in ["run a -- true", "claim a"] {
        let state = memory.path().join(line);
        let warned = lab.script(&format!("ONCE_STATE_DIR='{}' once {line}", state.display()));
        assert!(warned.err.contains("on a disk in memory"), "{warned:?}");
        warned.expect(0);
    }
}

/// The application reads `RUST_LOG`, too.
#[apply(test_case!)]
fn unsupported_rust_log_directive_only_warns() {
    let lab = Lab::new();
    let run = "RUST_LOG='warn,my_app[req{id=7}]=debug' once run a -- true";
    let warned = lab.script(run);
    assert!(
        warned.err.contains("directives in RUST_LOG: my_app[req"),
        "{warned:?}"
    );
    warned.expect(0);
}

/// Three containers without a ticket are three machines, and each migrates.
#[apply(test_case!)]
fn pod_without_a_ticket_is_warned() {
    let lab = Lab::new();
    let warned = lab.script("KUBERNETES_SERVICE_HOST=10.0.0.1 once run a -- true");
    assert!(warned.err.contains("--ticket-file"), "{warned:?}");
    warned.expect(0);
}

#[apply(test_case!)]
fn warning_about_the_report_is_json_with_the_option() {
    let run = Lab::new().once("run a --json --report missing/report -- true");
    let warning = run
        .err
        .lines()
        .find(|line| line.contains("cannot write the report"));
    let warning: serde_json::Value = serde_json::from_str(warning.unwrap()).unwrap();
    assert!(warning["message"].is_string(), "{run:?}");
    run.expect(0);
}
