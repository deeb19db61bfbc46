//! What a worker makes of a job's schedule and headers.

use serde_json::{Value, json};

use crate::support::once::Lab;
use crate::support::webhook::Webhook;
use crate::voter::Voter;

fn apply(lab: &Lab, job: &Value) {
    std::fs::write(lab.path("job.json"), job.to_string()).unwrap();
    lab.once("jobs apply -f job.json").expect(0);
}

#[apply(test_case!)]
fn last_weekdays_are_stored_as_written() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    for written in [
        "0 0 9 * * MON-FRIL",
        "0 0 9 * * MON-FRI#L",
        "0 9 1-7,L * 1#1,*/3L",
        "0 0 9 * * FRI#2L",
    ] {
        let job = json!({"schedule": written, "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["true"]});
        apply(&voter.lab, &job);
        assert_eq!(voter.lab.json("jobs get job")["schedule"], written);
    }
}

#[apply(test_case!)]
fn invalid_weekdays_are_quoted_as_written() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    for weekdays in ["JAN-JUL", "1-9L"] {
        let schedule = format!("0 0 9 * * {weekdays}");
        let job = json!({"schedule": schedule, "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["true"]});
        std::fs::write(voter.lab.path("job.json"), job.to_string()).unwrap();

        let refused = voter.lab.once("jobs apply -f job.json");
        assert!(refused.err.contains(weekdays), "{}", refused.err);
        refused.expect(64);
    }
}

#[apply(test_case!)]
fn only_a_content_type_header_replaces_the_default_one() {
    let setup = "mkdir secrets; echo text/csv > secrets/type";
    let options = "--jobs default --allow-commands --allow-local-calls --job-secrets secrets";
    let json = "application/json";

    for (headers, expected) in [
        (json!({"Content-Type-Options": "nosniff"}), json),
        (json!({"content-TYPE": {"file": "type"}}), "text/csv"),
    ] {
        let voter = Voter::start(setup, options);
        let webhook = Webhook::scripted(&[]);
        let api = webhook.url();
        let call = json!({"schedule": "@yearly", "isRecurring": false, "type": "AT_MOST_ONCE",
            "api": api, "headers": headers, "body": {"a": 1}});
        let notification = json!({"schedule": "@yearly", "isRecurring": false,
            "type": "AT_MOST_ONCE",
            "command": ["false"], "onFailure": {"api": api, "headers": headers}});

        for (count, job) in (1..).zip([call, notification]) {
            apply(&voter.lab, &job);
            voter.lab.once("jobs run-now job").expect(0);
            let request = webhook.accepted(count).pop().unwrap();
            assert_eq!(request.content_type.as_deref(), Some(expected), "{job}");

            voter.lab.once("jobs delete job").expect(0);
        }
    }
}
