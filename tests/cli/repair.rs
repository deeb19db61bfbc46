//! Resetting and deleting several tasks with one command.

use crate::support::once::{Lab, kill};
use crate::support::wait::until;

/// Kills `once` and its command, so that the task's outcome is unknown.
pub(super) fn abandon(lab: &Lab, name: &str) {
    let wrapper = lab.start_line(&format!("run {name} -- echo $$ > {name}; until_go"));
    until("its pid is known", || {
        let task = lab.json("list -o json");
        let pid = |task: &serde_json::Value| task["status"]["pid"].is_number();
        let is_known = |task: &serde_json::Value| task["metadata"]["name"] == name && pid(task);
        task.as_array().unwrap().iter().any(is_known).then_some(())
    });
    lab.until_written(name);
    kill(wrapper);
    lab.script(&format!("kill -9 $(cat {name})")).expect(0);
    until("it is abandoned", || {
        (lab.state_of(name) == "abandoned").then_some(())
    });
}

#[apply(test_case!)]
fn several_tasks_are_reset_and_deleted_together() {
    let lab = Lab::new();
    for name in ["a", "b"] {
        lab.once(&format!("run {name} -- true")).expect(0);
    }
    // A missing task does not stop the others.
    let reset = lab.once("reset a missing b");
    assert!(
        reset.err.contains("missing: there is no such task"),
        "{reset:?}"
    );
    reset.expect(1);
    assert_eq!(
        (lab.state_of("a"), lab.state_of("b")),
        ("pending".into(), "pending".into())
    );
    lab.once("delete a b").expect(0);
    assert_eq!(lab.once("list -o name").expect(0), "");
    lab.once("reset").expect(64);
}

#[apply(test_case!)]
fn all_abandoned_tasks_are_listed_and_reset() {
    let lab = Lab::new();
    lab.once("run good -- true").expect(0);
    let none = lab.once("reset --abandoned");
    assert!(none.err.contains("no task is abandoned"), "{none:?}");
    none.expect(0);
    for name in ["a", "b"] {
        abandon(&lab, name);
    }
    let refused = lab.once("run a -- true");
    assert!(
        refused.err.contains("has stopped sending heartbeats"),
        "{refused:?}"
    );
    refused.expect(79);
    assert_eq!(
        lab.once("list --abandoned -o name").expect(0),
        "once/a\nonce/b\n"
    );
    let reset = lab.once("reset --abandoned");
    let pid = &lab.lines("a")[0];
    let warning = format!("(pid {pid})");
    assert!(reset.err.contains(&warning), "{reset:?}");
    reset.expect(0);
    assert_eq!(lab.once("list --abandoned -o name").expect(0), "");
    assert_eq!(lab.state_of("good"), "succeeded");
}

/// A script gives such a name to the next command.
#[apply(test_case!)]
fn names_with_invisible_characters_are_escaped_and_found() {
    let lab = Lab::new();
    for character in ["\u{200b}", "\u{202e}"] {
        let name = format!("a{character}b");
        lab.once(&format!("create {name}")).expect(0);
        let escaped = name.escape_unicode().to_string();
        let shown = lab.once("list").expect(0);
        assert!(
            !shown.contains(&name) && shown.contains("\\u{20"),
            "{escaped}: {shown}"
        );
        lab.script("once delete \"$(once list -o name | cut -d/ -f2-)\"")
            .expect(0);
        assert_eq!(lab.once("list -o name").expect(0), "");
    }
}

#[apply(test_case!)]
fn periodic_task_without_its_period_is_not_found_and_the_error_explains_it() {
    let lab = Lab::new();
    lab.once("run mail --every day --timezone UTC -- true")
        .expect(0);
    for subcommand in ["get", "reset"] {
        let output = lab.once(&format!("{subcommand} mail"));
        assert!(output.err.contains("includes its period"), "{output:?}");
        output.expect(1);
    }
}

#[apply(test_case!)]
fn name_that_already_has_a_period_warns_with_every() {
    let lab = Lab::new();
    let doubled = lab.once("run mail@2026-12-24 --every day --timezone UTC -- true");
    assert!(doubled.err.contains("omit --every"), "{doubled:?}");
    doubled.expect(0);
    for name in ["mail", "mail@shop-eu", "ann@example.com"] {
        let output = lab.once(&format!("run {name} --every day --timezone UTC -- true"));
        assert!(!output.err.contains("--every"), "{output:?}");
    }
}

#[apply(test_case!)]
fn json_error_escapes_invisible_characters() {
    let output = Lab::new().once("get a\u{202e}b --json");
    assert!(!output.err.contains('\u{202e}'), "{output:?}");
    let error: serde_json::Value = serde_json::from_str(&output.err).unwrap();
    assert_eq!(error["exitCode"], 1);
    output.expect(1);
}

#[apply(test_case!)]
fn suggested_reset_can_be_pasted_whatever_the_name() {
    let lab = Lab::new();
    let run = r#"once -n 'my shop' run "it's \$a; b" --"#;
    lab.script(&format!("{run} false")).expect(1);

    let refused = lab.script(&format!("{run} true"));
    let hint = refused.err.rsplit('`').nth(1).expect("a suggested command");
    lab.script(hint).expect(0);
    lab.script(&format!("{run} true")).expect(0);
}
