//! Subcommands accept the `once/NAME` that `once list -o name` prints.

use std::io::{BufRead, BufReader};

use crate::support::once::{Lab, kill};

#[apply(test_case!)]
fn listed_name_refers_to_its_task() {
    let lab = Lab::new();
    let claim = lab.once("claim a").expect(0);
    assert_eq!(lab.once("list -o name").expect(0), "once/a\n");
    lab.once(&format!("finish once/a --claim {claim}"))
        .expect(0);
    for subcommand in ["check", "get", "wait"] {
        lab.once(&format!("{subcommand} once/a")).expect(0);
    }
    let checked = lab.script("koncli once check once/a").expect(0);
    assert_eq!(checked, "once a has been executed\n");

    let mut watch = lab.start_line("watch once/a");
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().starts_with("a "));
    kill(watch);

    lab.once("reset once/a").expect(0);
    assert_eq!(lab.state_of("a"), "pending");
    lab.script("koncli once delete once/a").expect(0);
    assert_eq!(lab.once("list -o name").expect(0), "");

    super::repair::abandon(&lab, "b");
    lab.once("resolve once/b --succeeded").expect(0);
    assert_eq!(lab.state_of("b"), "succeeded");
}

#[apply(test_case!)]
fn task_whose_own_name_has_the_prefix_stays_separate() {
    let lab = Lab::new();
    for name in ["x", "once/x"] {
        lab.once(&format!("run {name} -- echo {name} >> ran"))
            .expect(0);
    }
    assert_eq!(lab.lines("ran"), ["x", "once/x"]);
    assert_eq!(lab.once("delete once/x").expect(0), "once once/x deleted\n");
    assert_eq!(lab.state_of("x"), "succeeded");
    lab.once("wait once/x --for-creation --timeout 100ms")
        .expect(75);
}

#[apply(test_case!)]
fn all_listed_tasks_are_deleted() {
    let lab = Lab::new();
    let longest = "n".repeat(200);
    for name in ["x", "once/x", "once/once/x", "once/y", &longest] {
        lab.once(&format!("create {name}")).expect(0);
    }
    lab.script("once delete $(once list -o name)").expect(0);
    assert_eq!(lab.once("list -o name").expect(0), "");
}

#[apply(test_case!)]
fn subcommand_that_creates_a_second_task_from_a_listed_name_warns() {
    let lab = Lab::new();
    for (name, line) in [
        ("a", "run once/a --quiet -- true"),
        ("b", "claim once/b"),
        ("c", "create once/c"),
        ("d", "wait once/d --for-creation --timeout 2s"),
    ] {
        lab.once(&format!("create {name}")).expect(0);
        let output = lab.once(line);
        assert!(output.err.contains("omit once/"), "{line}: {output:?}");
    }
}
