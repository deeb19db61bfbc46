//! A job whose schedule has several ticks must say whether it repeats.

use serde_json::json;

use crate::voter::Voter;

#[apply(test_case!)]
fn job_with_a_second_tick_needs_the_field_to_be_created_or_changed() {
    let voter = Voter::with_http("");
    let mut job =
        json!({"schedule": "@monthly", "type": "AT_MOST_ONCE", "api": "http://a.invalid"});
    let silent = job.clone();
    let send = |subcommand: &str, job: &serde_json::Value| {
        voter.lab.write_private("x.json", &job.to_string());
        voter.lab.once(&format!("jobs {subcommand} -f x.json"))
    };

    for subcommand in ["create", "apply"] {
        let refused = send(subcommand, &silent);
        for value in [r#""isRecurring": true"#, r#""isRecurring": false"#] {
            assert!(refused.err.contains(value), "{refused:?}");
        }
        refused.expect(64);
    }
    let refused = voter.create(&silent).expect(400);
    assert_eq!(refused["error"]["field"], "isRecurring");

    // This is how a job that was created without the field is stored.
    job["isRecurring"] = false.into();
    send("apply", &job).expect(0);
    assert_eq!(send("apply", &silent).expect(0), "job x unchanged\n");

    job["isRecurring"] = true.into();
    send("apply", &job).expect(0);
    send("apply", &silent).expect(64);

    let mut single = silent;
    single["schedule"] = "2999-01-01T09:00:00".into();
    voter.create(&single).expect(201);
}
