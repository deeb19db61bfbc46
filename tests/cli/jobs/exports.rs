//! Whatever `once` prints as a job, `once jobs apply` reads back, or says why not.

use serde_json::{Value, json};

use super::failures::run;
use super::files::job;
use crate::support::once::Lab;
use crate::support::output::Finished;
use crate::voter::Voter;
use crate::web::{JSON, request};

fn apply(lab: &Lab, job: &Value) -> Finished {
    lab.write_private("x.json", &job.to_string());
    lab.once("jobs apply -f x.json")
}

#[track_caller]
fn assert_refused(output: Finished, reason: &str) {
    assert!(output.err.contains(reason), "{reason}: {output:?}");
    output.expect(64);
}

#[apply(test_case!)]
fn each_output_is_applied_unchanged_or_refused_with_its_reason() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let lab = &voter.lab;
    let call = json!({"schedule": "0 9 * 1 MON", "timezone": "Europe/Berlin",
        "type": "AT_LEAST_ONCE", "isRecurring": true, "maxRetryCount": 0, "retryDelay": "90s",
        "startWithin": "2d", "api": "http://127.0.0.1:9/", "method": "PUT", "body": {"a": 1.5},
        "headers": {"X-Key": {"file": "key"}}, "onFailure": {"api": {"file": "slack"}},
        "description": "é\n\u{202e}"});
    let command = json!({"schedule": "2999-01-01T09:00:00", "type": "AT_MOST_ONCE",
        "command": ["true"]});

    for job in [call, command] {
        apply(lab, &job).expect(0);
        run(lab, "x");
        let pipe = |source: &str| lab.script(&format!("once jobs {source} | once jobs apply -f -"));

        for source in ["get x", "get x --json", "create -f x.json --json"] {
            assert_eq!(pipe(source).expect(0), "job x unchanged\n", "{source}");
        }
        for source in ["list --json", "apply -f x.json --json", "history x --json"] {
            assert_refused(pipe(source), "this is a list");
        }
        for source in ["list", "apply -f x.json", "create -f x.json"] {
            assert_refused(pipe(source), "as `once jobs get JOB` prints it");
        }

        // The result of a change omits `onFailure`.
        for source in ["pause x --json", "resume x --json", "run-now x --json"] {
            match job.get("onFailure") {
                Some(_) => assert_refused(pipe(source), "a notification that this output omits"),
                None => assert_eq!(pipe(source).expect(0), "job x unchanged\n", "{source}"),
            }
        }

        let shown = voter.request("GET", "/api/jobs/x").expect(200).to_string();
        request(voter.api(), "PUT", "/api/jobs/x", &[JSON], Some(&shown)).expect(200);
        assert_eq!(apply(lab, &job).expect(0), "job x unchanged\n");
        lab.once("jobs delete x").expect(0);
    }
}

#[apply(test_case!)]
fn edited_export_changes_its_job_once_its_masks_are_replaced() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    let mut job = job("@yearly");
    job["headers"]["Authorization"] = "s3cret".into();
    job["onFailure"]["api"] = "http://127.0.0.1:9/s3cret".into();
    apply(lab, &job).expect(0);

    let mut export = lab.json("jobs get x");
    export["schedule"] = "@monthly".into();
    for field in ["onFailure", "headers"] {
        let refused = apply(lab, &export);
        assert!(refused.err.contains(field), "{refused:?}");
        assert_refused(refused, "is masked");
        export[field] = job[field].clone();
    }

    assert_eq!(apply(lab, &export).expect(0), "job x changed\n");
    job["schedule"] = "@monthly".into();
    assert_eq!(apply(lab, &job).expect(0), "job x unchanged\n");

    export["onFailure"] = Value::Null;
    apply(lab, &export).expect(0);
    assert_eq!(lab.json("jobs get x").get("onFailure"), None);
}

#[apply(test_case!)]
fn export_of_a_paused_job_does_not_create_a_scheduled_one() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    apply(lab, &job("@yearly")).expect(0);
    lab.once("jobs pause x").expect(0);

    let mut export = lab.json("jobs get x");
    export["description"] = "edited".into();
    assert_eq!(apply(lab, &export).expect(0), "job x changed\n");

    lab.once("jobs delete x").expect(0);
    assert_refused(apply(lab, &export), "remove this field");
    export.as_object_mut().unwrap().remove("state");
    assert_eq!(apply(lab, &export).expect(0), "job x created\n");

    let mut written = job("@yearly");
    written["state"] = "PAUSED".into();
    assert_refused(apply(lab, &written), "state: a job has no such field");
}

#[apply(test_case!)]
fn state_that_was_edited_is_refused_although_nothing_else_changes() {
    let voter = Voter::start(":", "");
    apply(&voter.lab, &job("@yearly")).expect(0);

    let mut export = voter.lab.json("jobs get x");
    export["state"] = "PAUSED".into();
    assert_refused(apply(&voter.lab, &export), "once jobs pause");
}

#[apply(test_case!)]
fn export_of_a_job_without_a_name_does_not_create_a_second_one() {
    let voter = Voter::with_http("");
    let mut export = voter.create(&job("@yearly")).expect(201);
    export["schedule"] = "@monthly".into();
    assert_refused(apply(&voter.lab, &export), "a job without a name");
}
