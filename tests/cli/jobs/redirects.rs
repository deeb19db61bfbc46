//! The status 303, which fails a job's call and confirms its notification.

use serde_json::json;

use crate::support::wait::until;
use crate::support::webhook::Webhook;
use crate::voter::Voter;

#[apply(test_case!)]
fn see_other_fails_a_call_without_a_retry_but_delivers_a_notification() {
    let voter = Voter::start(":", "--jobs default --allow-local-calls");
    let lab = &voter.lab;
    let [target, webhook] =
        [(); 2].map(|()| Webhook::start(|_| "303 See Other\r\nLocation: /login"));

    for name in ["a", "b"] {
        let job = json!({
            "schedule": "@yearly", "isRecurring": true, "type": "AT_LEAST_ONCE",
            "api": target.url(), "onFailure": {"api": webhook.url()},
        });
        lab.write_private(&format!("{name}.json"), &job.to_string());
        lab.once(&format!("jobs apply -f {name}.json")).expect(0);
        lab.once(&format!("jobs run-now {name}")).expect(0);
    }

    // One URL gets one notification at a time, so the first has its result by now.
    until("both are sent", || webhook.received().len() >= 2);
    let first = &webhook.received()[0].body;
    assert!(first["error"].to_string().contains("/login"), "{first}");

    let job = lab.json(&format!("jobs get {}", first["id"]));
    assert_eq!(job["last"]["status"], "FAILED");
    assert_eq!(job["notificationError"], json!(null));
    assert_eq!(target.received().len(), 2);
}
