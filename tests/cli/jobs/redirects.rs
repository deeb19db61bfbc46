//! Redirects that must not pass for the success of a job's call.

use serde_json::json;

use super::failures::run;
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
            "name": name, "schedule": "@yearly", "isRecurring": true, "type": "AT_LEAST_ONCE",
            "api": target.url(), "onFailure": {"api": webhook.url()},
        });
        lab.write_private(&format!("{name}.json"), &job.to_string());
        lab.once(&format!("jobs apply -f {name}.json")).expect(0);
        lab.once(&format!("jobs run-now {name}")).expect(0);
    }

    // One URL gets one notification at a time, so the first has its result by now.
    until("both are sent", || webhook.received().len() >= 2);
    let first = &webhook.received()[0].body;
    assert!(first["error"].to_string().contains("login page"), "{first}");

    let job = lab.json(&format!("jobs get {}", first["id"]));
    assert_eq!(job["last"]["status"], "FAILED");
    assert_eq!(job["notificationError"], json!(null));
    assert_eq!(target.received().len(), 2);
}

#[apply(test_case!)]
fn removed_route_that_redirects_to_the_home_page_fails() {
    let voter = Voter::start(":", "--jobs default --allow-local-calls");
    let lab = &voter.lab;
    let removed = Webhook::scripted(&["308 Permanent Redirect\r\nLocation: /"]);
    let moved = Webhook::scripted(&["308 Permanent Redirect\r\nLocation: /v2/s3cret"]);

    for (name, target) in [("removed", &removed), ("moved", &moved)] {
        let job = json!({"schedule": "@yearly", "isRecurring": true, "type": "AT_LEAST_ONCE",
            "api": target.url()});
        lab.write_private(&format!("{name}.json"), &job.to_string());
        lab.once(&format!("jobs apply -f {name}.json")).expect(0);
    }

    let failed = run(lab, "removed");
    assert_eq!(failed["status"], "FAILED");
    assert!(failed["error"].to_string().contains("removed"), "{failed}");
    assert_eq!(removed.received().len(), 1);

    assert_eq!(run(lab, "moved")["status"], "SUCCESS");
}
