//! A task is deleted through the Kubernetes API only if the request unambiguously requires it.

use serde_json::json;

use crate::voter::Voter;
use crate::web::{JSON, Response, request};

const TASK: &str = "/apis/konductor.io/v1/namespaces/default/onces/a";

fn delete(voter: &Voter, query: &str, body: &str) -> Response {
    let path = format!("{TASK}?{query}");
    request(voter.api(), "DELETE", &path, &[JSON], Some(body))
}

#[apply(test_case!)]
fn unmet_malformed_or_unknown_option_keeps_the_task() {
    let voter = Voter::with_http("");
    voter.lab.once("run a -- true").expect(0);
    for (query, body, status) in [
        ("", r#"{"preconditions": {"uid": "other"}}"#, 409),
        ("", r#"{"preconditions": {"resourceVersion": "1"}}"#, 409),
        ("uid=other", "", 409),
        ("resourceVersion=1", "{}", 409),
        ("", r#"{"preconditions": {"resourceVersion": 1}}"#, 400),
        ("", r#"{"preconditions": {"generation": "1"}}"#, 400),
        ("", r#"{"preconditions": "x"}"#, 400),
        ("", r#"{"dryRun": "All"}"#, 400),
        ("", r#"{"dryrun": ["All"]}"#, 400),
        ("", r#"{"kind": "Once"}"#, 400),
        ("dryrun=All", "", 400),
        ("dryRun=All&dryRun=", "", 400),
        ("labelSelector=app=web", "", 400),
        ("fieldSelector=metadata.namespace=shop", "", 400),
        ("gracePeriodSeconds=soon", "", 400),
        ("propagationPolicy=Never", "", 422),
        ("propagationPolicy=Orphan&orphanDependents=True", "", 422),
        (
            "ignoreStoreReadErrorWithClusterBreakingPotential=true",
            "",
            422,
        ),
        ("dryRun=All", r#"{"dryRun": []}"#, 200),
    ] {
        assert_eq!(delete(&voter, query, body).status, status, "{query} {body}");
        assert_eq!(voter.request("GET", TASK).status, 200, "{query} {body}");
    }
    let metadata = &voter.request("GET", TASK).expect(200)["metadata"];
    let body = json!({
        "kind": "DeleteOptions",
        "apiVersion": "meta.k8s.io/v1",
        "propagationPolicy": "Background",
        "gracePeriodSeconds": 0,
        "preconditions": { "uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"] },
    });
    let deleted = delete(&voter, "timeout=30s", &body.to_string());
    assert_eq!((deleted.status, deleted.header("warning")), (200, None));
    voter.request("GET", TASK).expect(404);
}

#[apply(test_case!)]
fn option_without_an_effect_on_tasks_is_reported() {
    let voter = Voter::with_http("");
    for (query, body) in [
        ("gracePeriodSeconds=30", ""),
        ("orphanDependents=true", ""),
        ("", r#"{"propagationPolicy": "Foreground"}"#),
    ] {
        voter.lab.once("create a").expect(0);
        let deleted = delete(&voter, query, body);
        let warning = deleted.header("warning").unwrap_or_default();
        assert!(warning.contains("has no effect"), "{deleted:?}");
        voter.request("GET", TASK).expect(404);
    }
}

#[apply(test_case!)]
fn collection_deletion_honors_selectors_and_limits() {
    let voter = Voter::with_http("");
    for name in ["a", "b", "db/migrate"] {
        voter.lab.once(&format!("create {name}")).expect(0);
    }
    let tasks = TASK.strip_suffix("/a").unwrap();
    for (query, status, left) in [
        ("labelselector=app", 400, 3),
        ("fieldSelector=status.phase=Failed", 400, 3),
        ("uid=other", 409, 3),
        ("dryRun=All", 200, 3),
        ("labelSelector=app", 200, 3),
        ("fieldSelector=metadata.name=db/migrate", 200, 2),
        ("limit=1", 200, 1),
        ("", 200, 0),
    ] {
        let deleted = voter.request("DELETE", &format!("{tasks}?{query}"));
        assert_eq!(deleted.status, status, "{query}");
        let listed = voter.lab.once("list -o name").expect(0);
        assert_eq!(listed.lines().count(), left, "{query}");
    }
}

/// `kubectl delete all --all` deletes the resources of the category `all`.
#[apply(test_case!)]
fn tasks_are_in_no_category() {
    let voter = Voter::with_http("");
    let discovery = voter.request("GET", "/apis/konductor.io/v1").expect(200);
    assert_eq!(discovery["resources"][0]["name"], "onces");
    assert_eq!(discovery["resources"][0].get("categories"), None);
}
