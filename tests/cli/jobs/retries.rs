//! Which responses to a job's call lead to a retry.

use serde_json::{Value, json};

use crate::support::wait::until;
use crate::support::webhook::{NO_RESPONSE, Webhook};
use crate::voter::Voter;

const CONFLICT: &str = "409 Conflict";

/// Runs an AT_LEAST_ONCE job with three retries, and returns its finished execution.
fn call(target: &Webhook) -> Value {
    let voter = Voter::start(":", "--jobs default --allow-local-calls");
    let lab = &voter.lab;
    let job = json!({"schedule": "@yearly", "isRecurring": false,
        "type": "AT_LEAST_ONCE", "api": target.url(),
        "maxRetryCount": 3, "retryDelay": "1s"});
    std::fs::write(lab.path("charge.json"), job.to_string()).unwrap();
    lab.once("jobs apply -f charge.json").expect(0);

    lab.once("jobs run-now charge").expect(0);
    until("the job finishes", || {
        let last = lab.json("jobs get charge")["last"].clone();
        ["SUCCESS", "FAILED"]
            .contains(&last["status"].as_str()?)
            .then_some(last)
    })
}

#[apply(test_case!)]
fn conflict_with_an_interrupted_attempt_is_retried() {
    let target = Webhook::scripted(&[NO_RESPONSE, CONFLICT]);
    let execution = call(&target);
    assert_eq!(execution["status"], "SUCCESS", "{execution}");

    let requests = target.received();
    assert_eq!(requests.len(), 3);
    assert!(requests.iter().all(|it| it.key == requests[0].key));
}

#[apply(test_case!)]
fn conflict_of_the_first_attempt_is_final() {
    let target = Webhook::scripted(&[CONFLICT]);
    let execution = call(&target);
    assert_eq!(execution["status"], "FAILED", "{execution}");
    assert_eq!(target.received().len(), 1);
}
