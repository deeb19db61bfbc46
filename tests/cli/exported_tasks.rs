//! Whatever `once` prints as a task, `once apply` reads back, or says why not. It does not turn
//! the export of a finished task into a pending one.

use crate::support::once::Lab;
use crate::voter::Voter;

fn check_import(target: &Lab) {
    let source = Lab::new();
    source.once("create waiting").expect(0);
    source.once("run done -- true").expect(0);
    let apply = || target.once("apply -f tasks.yaml");

    for export in ["get -o yaml", "get done -o yaml", "get -o json"] {
        target.write_private("tasks.yaml", &source.once(export).expect(0));
        let refused = apply();
        for way in ["once run done -- true", "remove its `status`"] {
            assert!(refused.err.contains(way), "{export}: {refused:?}");
        }
        refused.expect(64);
        assert_eq!(target.once("list -o name").expect(0), "");
    }

    target.write_private("tasks.yaml", &source.once("get -o yaml").expect(0));
    target.once("run done -- true").expect(0);
    let applied = apply().expect(0);
    assert_eq!(applied, "once done unchanged\nonce waiting created\n");
}

#[apply(test_case!)]
fn finished_task_is_imported_only_where_it_is_recorded() {
    check_import(&Lab::new());
    check_import(&Voter::start(":", "").lab);
}

#[apply(test_case!)]
fn each_output_is_applied_unchanged_or_refused_with_its_reason() {
    let lab = Lab::new();
    lab.once("create a --at-least-once --ttl 90m").expect(0);
    // YAML reads these names as something other than text, unless they are quoted.
    for name in ["007", "no", "null", "*x", "!x", "\u{e0001}"] {
        lab.once(&format!("run {name} -- true")).expect(0);
    }
    let pipe = |source: &str| lab.script(&format!("once {source} | once apply -f -"));

    for (source, count) in [
        ("get -o yaml", 7),
        ("get -o json", 7),
        ("list --json", 7),
        ("get a no -o json", 2),
        ("get a -o yaml", 1),
        ("get a -o json", 1),
        ("create b --json", 1),
    ] {
        let applied = pipe(source).expect(0);
        assert_eq!(applied.matches(" unchanged\n").count(), count, "{source}");
    }

    for (source, reason) in [
        ("get", "`once get -o yaml`"),
        ("get -o wide", "`once get -o yaml`"),
        ("get -o name", "`once get -o yaml`"),
        ("get a -o jsonpath={.spec}", "`once get -o yaml`"),
        ("history --json", "`once get -o yaml`"),
        // One object per line, as `once watch --json` prints them.
        ("get a --json > a; cat a a", "put a line with ---"),
    ] {
        let refused = pipe(source);
        assert!(refused.err.contains(reason), "{source}: {refused:?}");
        refused.expect(64);
    }
}
