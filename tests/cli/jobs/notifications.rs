//! Failure notifications are delivered despite refusals, bursts and dead workers.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::once::{Cluster, Lab};
use crate::support::wait::until;
use crate::support::webhook::{NO_RESPONSE, OK, RATE_LIMITED, UNAVAILABLE, Webhook};
use crate::voter::Voter;
use crate::web::request;

const WORKER: &str = "--jobs default --allow-commands --allow-local-calls";

fn failing(api: impl Into<Value>) -> Value {
    json!({"schedule": "@yearly", "isRecurring": false,
        "type": "AT_MOST_ONCE", "command": ["false"],
        "onFailure": {"api": api.into()}})
}

fn apply(lab: &Lab, name: &str, job: &Value) {
    let mut job = job.clone();
    job["name"] = name.into();
    std::fs::write(lab.path(&format!("{name}.json")), job.to_string()).unwrap();
    lab.once(&format!("jobs apply -f {name}.json")).expect(0);
}

/// Runs a job, and waits until this execution has failed.
fn fail(lab: &Lab, name: &str) {
    let failures = || lab.json(&format!("jobs get {name}"))["failures"].clone();
    let before = failures();
    lab.once(&format!("jobs run-now {name}")).expect(0);
    until("the job fails", || failures() != before);
}

fn notification_error(lab: &Lab, name: &str) -> Option<String> {
    let job = lab.json(&format!("jobs get {name}"));
    job["notificationError"].as_str().map(Into::into)
}

fn attempts(voter: &Voter, outcome: &str) -> u64 {
    let addr = voter.health();
    let metrics = request(addr, "GET", "/metrics", &[], None).body;
    let mut series = metrics.lines();
    let found = series.find(|line| {
        line.starts_with("raft_once_job_notifications_total") && line.contains(outcome)
    });
    found.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[apply(test_case!)]
fn refused_notification_is_retried_with_the_same_key_and_then_starts_the_quiet_period() {
    let webhook = Webhook::scripted(&[RATE_LIMITED, UNAVAILABLE]);
    let voter = Voter::with_http(WORKER);
    for name in ["backup", "later"] {
        apply(&voter.lab, name, &failing(webhook.url()));
    }
    fail(&voter.lab, "backup");
    webhook.accepted(1);
    until("the error is cleared", || {
        notification_error(&voter.lab, "backup").is_none()
    });
    let keys: BTreeSet<_> = webhook.received().into_iter().map(|one| one.key).collect();
    assert_eq!((webhook.received().len(), keys.len()), (3, 1));
    assert_eq!(attempts(&voter, "retried"), 2);

    fail(&voter.lab, "backup");
    fail(&voter.lab, "later");
    assert_eq!(webhook.accepted(2)[1].body["job"], "later");
}

#[apply(test_case!)]
fn notification_whose_delivery_is_unknown_is_retried_with_the_same_key() {
    const RESPONSES: [&[&str]; 3] = [
        &[NO_RESPONSE],
        &["500 Internal Server Error"],
        &["504 Gateway Timeout"],
    ];
    let voter = Voter::with_http(WORKER);
    let webhooks = RESPONSES.map(Webhook::scripted);
    for (number, webhook) in webhooks.iter().enumerate() {
        let name = format!("backup-{number}");
        apply(&voter.lab, &name, &failing(webhook.url()));
        fail(&voter.lab, &name);
    }
    for webhook in &webhooks {
        let retry = webhook.accepted(1).remove(0);
        assert_eq!(retry.key, webhook.received()[0].key);
    }
    assert_eq!(attempts(&voter, "retried"), 3);
    assert_eq!(attempts(&voter, "failed"), 0);
}

#[apply(test_case!)]
fn failed_notification_command_is_shown_and_retried_with_the_same_key() {
    let voter = Voter::with_http(WORKER);
    let mut job = failing("");
    let script = "echo $ONCE_IDEMPOTENCY_KEY >> keys; test -e go";
    job["onFailure"] = json!({"command": ["sh", "-c", script]});
    apply(&voter.lab, "backup", &job);
    fail(&voter.lab, "backup");
    let error = until("it is shown", || notification_error(&voter.lab, "backup"));
    assert_eq!(error, "notification failed, to be retried: exit code 1");
    let listed = voter.lab.once("jobs list");
    assert!(listed.err.contains(&error), "{listed:?}");
    let overview = voter.request("GET", "/api/overview").expect(200);
    assert_eq!(overview["jobs"]["unreported"][0]["name"], "backup");

    std::fs::write(voter.lab.path("go"), "").unwrap();
    until("the error is cleared", || {
        notification_error(&voter.lab, "backup").is_none()
    });
    let keys = voter.lab.lines("keys");
    assert!(
        keys.len() > 1 && keys.iter().all(|key| *key == keys[0]),
        "{keys:?}"
    );
}

#[apply(test_case!)]
fn notification_for_an_unreachable_webhook_goes_to_the_corrected_url() {
    let closed = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let voter = Voter::with_http(WORKER);
    apply(
        &voter.lab,
        "backup",
        &failing(format!("http://{closed}/s3cret")),
    );
    fail(&voter.lab, "backup");
    let error = until("it is shown", || notification_error(&voter.lab, "backup"));
    assert!(error.contains("to be retried: cannot connect"), "{error}");
    assert!(!voter.lab.lines("log").concat().contains("s3cret"));

    let webhook = Webhook::scripted(&[]);
    apply(&voter.lab, "backup", &failing(webhook.url()));
    assert_eq!(webhook.accepted(1)[0].body["status"], "FAILED");
}

#[apply(test_case!)]
fn skipped_tick_does_not_suppress_the_failures_after_it() {
    let webhook = Webhook::scripted(&[]);
    let voter = Voter::with_http(WORKER);
    let mut job = failing(webhook.url());
    job["schedule"] = "* * * * * *".into();
    job["isRecurring"] = true.into();
    job["overlap"] = "skip".into();
    job["command"] = json!(["sh", "-c", "mkdir ran && sleep 3"]);
    apply(&voter.lab, "sync", &job);
    let accepted = webhook.accepted(2);
    let statuses: Vec<_> = accepted.iter().map(|one| &one.body["status"]).collect();
    assert_eq!(statuses, ["MISSED", "FAILED"]);
    let text = accepted[0].body["text"].as_str().unwrap();
    assert!(text.contains(" UTC, namespace default"), "{text}");
}

#[apply(test_case!)]
fn hanging_run_is_reported_while_it_blocks_its_job() {
    let webhook = Webhook::scripted(&["500 Internal Server Error"]);
    let voter = Voter::with_http(WORKER);
    let job = json!({"schedule": "@every 1s", "type": "AT_LEAST_ONCE", "isRecurring": true,
        "command": ["sleep", "300"], "onFailure": {"api": webhook.url()}});
    apply(&voter.lab, "sync", &job);
    let retry = webhook.accepted(1).remove(0);
    assert_eq!(retry.body["status"], "BLOCKED");
    assert_eq!(retry.key, webhook.received()[0].key);
    let listed = voter.lab.once("jobs list --failed");
    assert!(
        listed.out.contains(" blocked ") && listed.err.contains("once jobs stop sync"),
        "{listed:?}"
    );
    let overview = voter.request("GET", "/api/overview").expect(200)["jobs"].clone();
    assert_eq!(overview["stuck"][0]["job"]["isBlocked"], true);
    assert_eq!(overview["next"], Value::Null);
    voter.lab.once("jobs delete sync").expect(0);
}

#[apply(test_case!)]
fn notification_outlives_the_worker_that_could_not_deliver_it() {
    let is_up = Arc::new(AtomicBool::new(false));
    let webhook = Webhook::start({
        let is_up = is_up.clone();
        move |_| {
            if is_up.load(Ordering::Relaxed) {
                OK
            } else {
                UNAVAILABLE
            }
        }
    });
    let mut cluster = Cluster::start();
    apply(&cluster.lab, "backup", &failing(webhook.url()));
    fail(&cluster.lab, "backup");
    let sender = until("a worker has tried", || {
        (0..3).find(|at| cluster.has_logged(*at, "notification failed"))
    });
    cluster.kill(sender);
    is_up.store(true, Ordering::Relaxed);
    assert_eq!(webhook.accepted(1)[0].body["job"], "backup");
}

/// Like Slack, the webhook refuses more than one message a second.
#[apply(test_case!)]
fn hundred_jobs_that_fail_at_one_tick_stay_within_the_rate_limit() {
    const JOBS: usize = 100;
    let webhook = Webhook::start(|earlier| match earlier.last() {
        // The leader's clock may be adjusted by a few milliseconds.
        Some(last) if last.at.elapsed() < Duration::from_millis(950) => RATE_LIMITED,
        _ => OK,
    });
    let cluster = Cluster::start();
    let mut job = failing(webhook.url());
    job["schedule"] = "*/10 * * * * *".into();
    std::fs::create_dir(cluster.lab.path("jobs")).unwrap();
    for number in 0..JOBS {
        let file = cluster.lab.path(&format!("jobs/job-{number}.json"));
        std::fs::write(file, job.to_string()).unwrap();
    }
    cluster.lab.once("jobs apply -f jobs").expect(0);
    for count in (10..=JOBS).step_by(10) {
        webhook.accepted(count);
    }
    let received = webhook.received();
    let jobs: BTreeSet<_> = received
        .iter()
        .map(|one| one.body["job"].as_str())
        .collect();
    assert_eq!((received.len(), jobs.len()), (JOBS, JOBS));
}

#[apply(test_case!)]
fn webhook_url_is_masked_everywhere_and_can_be_in_a_file() {
    let webhook = Webhook::scripted(&[]);
    let voter = Voter::with_http(&format!("{WORKER} --job-secrets ."));
    let lab = &voter.lab;
    apply(lab, "literal", &failing(webhook.url()));
    lab.write_private("default", &json!({"api": webhook.url()}).to_string());
    lab.once("jobs on-failure -f default").expect(0);
    let masked = format!("http://{}/***", webhook.addr);
    for shown in [
        lab.once("jobs get literal").out,
        lab.once("jobs apply -f literal.json --json").out,
        lab.once("jobs on-failure").out,
        voter.request("GET", "/api/jobs/literal").body,
    ] {
        assert!(
            shown.contains(&masked) && !shown.contains("s3cret"),
            "{shown}"
        );
    }
    let refused = voter.create(&failing(masked)).expect(400);
    assert_eq!(refused["error"]["field"], "onFailure.api");
    voter
        .create(&failing(json!({"file": "../secret"})))
        .expect(400);

    lab.write_private("slack", &format!("{}\n", webhook.url()));
    apply(lab, "filed", &failing(json!({"file": "slack"})));
    assert_eq!(
        lab.json("jobs get filed")["onFailure"]["api"],
        json!({"file": "slack"})
    );
    fail(lab, "filed");
    assert_eq!(webhook.accepted(1)[0].path, "/services/s3cret");
}

#[apply(test_case!)]
fn stop_does_not_mute_a_failure_that_follows_it() {
    // The failure comes after the delivery of the stop's notification, or while that is queued.
    for is_delivered in [true, false] {
        let is_up = Arc::new(AtomicBool::new(is_delivered));
        let webhook = Webhook::start({
            let is_up = is_up.clone();
            move |_| [UNAVAILABLE, OK][usize::from(is_up.load(Ordering::Relaxed))]
        });
        let voter = Voter::with_http(WORKER);
        let lab = &voter.lab;
        let mut job = failing(webhook.url());
        let script = "[ -e out ] && exit 3; echo x > out; exec sleep 150";
        job["command"] = json!(["sh", "-c", script]);
        apply(lab, "backup", &job);
        lab.once("jobs run-now backup").expect(0);
        lab.until_written("out");
        lab.once("jobs stop backup").expect(0);
        if is_delivered {
            webhook.accepted(1);
        }
        fail(lab, "backup");
        is_up.store(true, Ordering::Relaxed);
        assert_eq!(webhook.accepted(2)[1].body["error"], "exit code 3");
    }
}

#[apply(test_case!)]
fn hung_run_is_reported_although_overlap_is_allowed() {
    let webhook = Webhook::scripted(&[]);
    let voter = Voter::with_http(WORKER);
    let mut job = failing(webhook.url());
    // Only the first run hangs, so no worker becomes full.
    job["command"] = json!(["sh", "-c", "! mkdir first || exec sleep 150"]);
    job["schedule"] = "@every 1s".into();
    job["isRecurring"] = true.into();
    apply(&voter.lab, "hangs", &job);
    let report = until("it is reported", || {
        let mut bodies = webhook.received().into_iter().map(|it| it.body);
        bodies.find(|body| body["status"] == "BLOCKED")
    });
    let tick = report["tick"].as_str().unwrap();
    assert!(report["error"].as_str().unwrap().contains(tick), "{report}");
    let listed = voter.lab.once("jobs list --failed");
    assert!(format!("{listed:?}").contains(tick), "{listed:?}");
    voter.lab.once("jobs delete hangs").expect(0);
}
