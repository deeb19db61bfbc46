//! `once apply` does not turn the export of a finished task into a pending one.

use crate::support::once::Lab;
use crate::voter::Voter;

fn check_import(target: &Lab) {
    let source = Lab::new();
    source.once("create waiting").expect(0);
    source.once("run done -- true").expect(0);
    let apply = || target.once("apply -f tasks.yaml");

    for export in ["get -o yaml", "get done -o yaml"] {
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
