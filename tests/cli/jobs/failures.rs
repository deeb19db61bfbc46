//! Failure notifications and the recorded output of jobs.

use serde_json::Value;

use crate::support::once::Cluster;
use crate::support::once::Lab;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{JSON, request};

/// Returns an `onFailure` command that appends each notification to `file`.
fn notifier(file: &str) -> String {
    format!(r#"{{"command": ["sh", "-c", "echo \"$ONCE_FAILURE_TEXT\" >> {file}"]}}"#)
}

fn apply(lab: &Lab, name: &str, script: &str, more: &str) {
    let job = format!(
        r#"{{"name": "{name}", "schedule": "@yearly", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["sh", "-c", "{script}"]{more}}}"#
    );
    std::fs::write(lab.path(&format!("{name}.json")), job).unwrap();
    lab.once(&format!("jobs apply -f {name}.json")).expect(0);
}

/// Runs a job, and returns the finished execution.
pub(super) fn run(lab: &Lab, name: &str) -> Value {
    lab.once(&format!("jobs run-now {name}")).expect(0);
    until("the job finishes", || {
        let last = lab.json(&format!("jobs get {name}"))["last"].clone();
        ["SUCCESS", "FAILED"]
            .contains(&last["status"].as_str()?)
            .then_some(last)
    })
}

#[apply(test_case!)]
fn failure_notification_uses_the_jobs_setting_or_the_namespace_default() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    std::fs::write(lab.path("all"), notifier("all.txt")).unwrap();
    lab.once("jobs on-failure -f all").expect(0);
    let own = format!(r#", "onFailure": {}"#, notifier("own.txt"));
    apply(lab, "own", "exit 3", &own);
    apply(lab, "other", "exit 4", "");
    let shown = lab.json("jobs get own")["onFailure"]["command"].clone();
    assert_eq!(shown[0], "sh");
    let reapplied = lab.once("jobs apply -f own.json").expect(0);
    assert_eq!(reapplied, "job own unchanged\n");
    for _ in 0..2 {
        run(lab, "own");
    }
    run(lab, "other");
    let notifications = |file: &str| {
        until("a notification arrives", || {
            let lines = lab.lines(file);
            (!lines.is_empty()).then_some(lines)
        })
    };
    let (own, other) = (notifications("own.txt"), notifications("all.txt"));
    assert!(
        own[0].starts_with("Job own failed: `exit code 3`"),
        "{own:?}"
    );
    assert!(other[0].starts_with("Job other failed"), "{other:?}");
    // The second failure came within the quiet period.
    assert_eq!((own.len(), other.len()), (1, 1));

    apply(lab, "own", "exit 3", "");
    assert_eq!(lab.json("jobs get own")["onFailure"], Value::Null);
    let shown = lab.json("jobs on-failure --json");
    assert_eq!(shown["command"][0], "sh");
    lab.once("jobs on-failure --none").expect(0);
    assert_eq!(lab.json("jobs on-failure --json"), Value::Null);
    let refused = r#"{"command": ["sh"], "api": "https://example.com/"}"#;
    std::fs::write(lab.path("all"), refused).unwrap();
    lab.once("jobs on-failure -f all").expect(64);
}

/// The worker is killed while it runs the job, so exactly one other worker sends the notification,
/// long before the next run.
#[apply(test_case!)]
fn abandoned_run_is_reported_once_by_the_surviving_workers() {
    let mut cluster = Cluster::start();
    let own = format!(r#", "onFailure": {}"#, notifier("notifications.txt"));
    apply(&cluster.lab, "long", "sleep 1000", &own);
    cluster.lab.once("jobs run-now long").expect(0);
    let worker = until("it runs", || {
        let last = cluster.lab.json("jobs get long")["last"].clone();
        last["worker"].as_str().map(Cluster::at)
    });
    cluster.kill(worker);
    let notifications = until("a notification arrives", || {
        let lines = cluster.lab.lines("notifications.txt");
        (!lines.is_empty()).then_some(lines)
    });
    assert!(
        notifications[0].starts_with("Job long abandoned"),
        "{notifications:?}"
    );
    // Both survivors know of it by the time the next failure is reported.
    apply(&cluster.lab, "next", "exit 3", &own);
    run(&cluster.lab, "next");
    let notifications = until("the second notification arrives", || {
        let lines = cluster.lab.lines("notifications.txt");
        (lines.len() > 1).then_some(lines)
    });
    assert_eq!(notifications.len(), 2, "{notifications:?}");
    assert!(
        notifications[1].starts_with("Job next failed"),
        "{notifications:?}"
    );
}

#[apply(test_case!)]
fn output_of_a_success_is_shown() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    apply(lab, "backup", "seq 1000; echo 0 files", "");
    let last = run(lab, "backup");
    let output = last["output"].as_str().unwrap();
    assert!(output.ends_with("999 1000 0 files"), "{output}");
    assert!(
        output.len() <= 256 && output.starts_with("[..]"),
        "{output}"
    );
    assert_eq!(last["error"], Value::Null);
    let history = lab.once("jobs history backup").expect(0);
    assert!(history.contains("0 files"), "{history}");
}

#[apply(test_case!)]
fn error_stays_on_one_line_for_scripts_and_a_single_run_is_labeled() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    apply(
        &voter.lab,
        "trace",
        "echo in main; echo; echo '  boom'; exit 1",
        "",
    );
    let last = run(&voter.lab, "trace");
    assert_eq!(last["error"], "exit code 1: in main boom");
    assert_eq!(
        last["errorLines"],
        serde_json::json!(["exit code 1: in main", "  boom"])
    );
    let listed = voter.lab.once("jobs list").expect(0);
    assert!(listed.contains("@yearly UTC (once)"), "{listed}");
}

#[apply(test_case!)]
fn backup_keeps_outputs_and_notification_settings() {
    let mut voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    let own = format!(r#", "onFailure": {}"#, notifier("notifications.txt"));
    apply(lab, "good", "echo 7 files", "");
    apply(lab, "bad", "exit 3", &own);
    run(lab, "good");
    run(lab, "bad");
    until("a notification arrives", || {
        lab.lines("notifications.txt").pop()
    });
    lab.once("backup saved").expect(0);

    voter.kill();
    std::fs::remove_dir_all(voter.lab.path("data")).unwrap();
    voter.lab.once("restore saved --data-dir data").expect(0);
    voter.restart_with_new_ticket();
    let (good, bad) = (
        voter.lab.json("jobs get good"),
        voter.lab.json("jobs get bad"),
    );
    assert_eq!(good["last"]["output"], "7 files", "{good}");
    assert_eq!(bad["onFailure"]["command"][0], "sh", "{bad}");
}

#[apply(test_case!)]
fn api_explains_a_schedule_as_the_command_does() {
    let voter = Voter::with_http("--jobs default");
    let job = r#"{"schedule": "0 0 9 13 * FRI", "api": "http://192.0.2.1/", "type": "AT_MOST_ONCE", "isRecurring": true}"#;
    let put = |job: &str| request(voter.api(), "PUT", "/api/jobs/x", &[JSON], Some(job));
    let created = put(job).expect(201);
    let explained: Vec<_> = created["explained"].as_array().unwrap().iter().collect();
    let named = job.replacen('{', r#"{"name": "y", "#, 1);
    std::fs::write(voter.lab.path("y.json"), named).unwrap();
    let stderr = voter.lab.once("jobs apply -f y.json").err;
    assert!(explained[0].as_str().unwrap().contains("runs next on "));
    for text in explained {
        let text = text.as_str().unwrap().replace("job x", "job y");
        assert!(stderr.contains(&text), "{text}: {stderr}");
    }
    let history = voter.request("GET", "/api/jobs/x/history").expect(200);
    assert_eq!(history["explained"], created["explained"]);
    // Cron implementations interpret this schedule differently.
    let refused = put(&job.replace("13 * FRI", "*/2 * MON")).expect(400);
    std::fs::write(
        voter.lab.path("y.json"),
        job.replace("13 * FRI", "*/2 * MON"),
    )
    .unwrap();
    let stderr = voter.lab.once("jobs apply -f y.json").err;
    let message = refused["error"]["message"].as_str().unwrap();
    assert!(stderr.contains(message), "{message}: {stderr}");
}

#[apply(test_case!)]
fn run_now_and_the_list_say_that_the_run_waits_for_a_retry() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    let job = r#"{"schedule": "@yearly", "isRecurring": false,
        "type": "AT_LEAST_ONCE", "retryDelay": "1h",
        "command": ["false"]}"#;
    std::fs::write(lab.path("import.json"), job).unwrap();
    lab.once("jobs apply -f import.json").expect(0);

    let first = lab.once("jobs run-now import");
    assert!(!first.err.contains("retry"), "{first:?}");
    until("the job waits for its retry", || {
        lab.json("jobs get import")["last"]["status"] == "RETRYING"
    });

    for line in ["jobs run-now import", "jobs list"] {
        let noted = lab.once(line);
        assert!(noted.err.contains("`once jobs stop import`"), "{noted:?}");
        noted.expect(0);
    }
}

#[apply(test_case!)]
#[requires(JQ)]
fn recipe_for_failed_jobs_leaves_paused_and_stopped_ones_alone() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    for name in ["broken", "paused"] {
        let job = serde_json::json!({"name": name, "schedule": "@yearly", "isRecurring": true,
            "type": "AT_MOST_ONCE", "command": ["false"]});
        lab.write_private(&format!("{name}.json"), &job.to_string());
        lab.once(&format!("jobs apply -f {name}.json")).expect(0);
        run(lab, name);
    }
    lab.once("jobs pause paused").expect(0);

    apply(lab, "stopped", "echo > started; sleep 1000", "");
    lab.once("jobs run-now stopped").expect(0);
    lab.until_written("started");
    lab.once("jobs stop stopped").expect(0);

    let page = crate::manual::text("docs/jobs.md");
    let mut blocks = page.split("```").filter_map(|it| it.strip_prefix("sh\n"));
    let recipe = blocks.find(|block| block.contains("| jq ")).unwrap();

    // This checks only which jobs it selects. `manual.rs` lets it run them.
    let selected = lab.script(&recipe.replace("once jobs run-now", "echo"));
    let broken = lab.json("jobs get broken")["id"].clone();
    assert_eq!(selected.expect(0), format!("{broken}\n"));
}

#[apply(test_case!)]
fn command_runs_in_the_working_directory_of_its_worker() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    apply(&voter.lab, "where", "pwd -P", "");
    let directory = voter.lab.path("").canonicalize().unwrap();
    let output = run(&voter.lab, "where")["output"].clone();
    assert_eq!(output, directory.to_str().unwrap());
}
