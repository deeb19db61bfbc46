//! Jobs in YAML: from a pipe, with tags and nulls, and with the mistakes that YAML invites.

use crate::support::once::Lab;
use crate::support::output::Finished;
use crate::voter::Voter;

const JOB: &str = "\
name: report
schedule: '@yearly'
type: AT_MOST_ONCE
isRecurring: true
api: http://127.0.0.1:9/
";

fn pipe(lab: &Lab, subcommand: &str, text: &str) -> Finished {
    lab.write_private("input", text);
    lab.script(&format!("cat input | once jobs {subcommand} -f -"))
}

#[apply(test_case!)]
fn yaml_is_read_from_a_pipe_but_broken_json_is_not_read_as_yaml() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    pipe(lab, "create", JOB).expect(0);
    pipe(lab, "on-failure", "api: http://127.0.0.1:9/").expect(0);

    let flow = format!("{{{}}}", JOB.trim().replace('\n', ", "));
    for text in [JOB, &flow] {
        assert_eq!(pipe(lab, "apply", text).expect(0), "job report unchanged\n");
    }

    let broken = flow.replace("{name", r#"{"body": {"id": }, name"#);
    let unnamed = JOB.replace("name: report\n", "");
    for (text, reason) in [(broken, "invalid JSON"), (unnamed, "name: ")] {
        let refused = pipe(lab, "apply", &text);
        assert!(refused.err.contains(reason), "{refused:?}");
        refused.expect(64);
    }
}

#[apply(test_case!)]
fn null_is_no_body() {
    let voter = Voter::start(":", "");
    pipe(&voter.lab, "apply", JOB).expect(0);

    for null in ["null", "~", ""] {
        let applied = pipe(&voter.lab, "apply", &format!("{JOB}body: {null}\n"));
        assert_eq!(applied.expect(0), "job report unchanged\n");
    }
}

#[apply(test_case!)]
fn one_anchor_can_be_used_many_times() {
    let voter = Voter::start(":", "");
    let job = format!("{JOB}body: [&a 1{}]\n", ", *a".repeat(150));
    pipe(&voter.lab, "apply", &job).expect(0);

    let body = format!("[1{}]", ",1".repeat(150));
    assert_eq!(voter.lab.json("jobs get report")["body"], body);
}

#[apply(test_case!)]
fn mistake_is_refused_in_the_terms_of_the_file() {
    let with = |line: &str| format!("{JOB}{line}\n");
    let scheduled = |schedule| JOB.replace("'@yearly'", schedule);
    let nested = format!("body: {}{}", "[".repeat(99), "]".repeat(99));

    for (text, reason) in [
        (
            with("headers: {Authorization: !secret token}"),
            "the tag !secret",
        ),
        (with("body: !include body.json"), "the tag !include"),
        (scheduled("*/5 * * * *"), "in quotes"),
        (scheduled("* * * * *"), "in quotes"),
        (scheduled("@daily"), "in quotes"),
        (scheduled(""), "null, expected a string"),
        (with("type: AT_LEAST_ONCE"), "duplicate mapping key `type`"),
        (with("headers: [a]"), "array, expected an object"),
        (with("timeout: !!int soon"), "remove the tag"),
        (with(&nested), "too deeply nested"),
    ] {
        let refused = pipe(&Lab::new(), "apply", &text);
        assert!(refused.err.contains(reason), "{text}: {refused:?}");
        refused.expect(64);
    }
}
