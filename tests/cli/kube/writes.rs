//! Writes through the Kubernetes API at their limits. `tests/system/kubernetes` compares the
//! ordinary cases with a custom resource.

use serde_json::{Value, json};

use crate::voter::Voter;
use crate::web::{JSON, Response, request};

const TASKS: &str = "/apis/konductor.io/v1/namespaces/default/onces";
const TASK: &str = "/apis/konductor.io/v1/namespaces/default/onces/a";
const APPLY: &str = "application/apply-patch+yaml";
const JSON_PATCH: &str = "application/json-patch+json";
const MERGE: &str = "application/merge-patch+json";

fn patch(voter: &Voter, media_type: &str, query: &str, body: &str) -> Response {
    let headers = [("Content-Type", media_type)];
    request(
        voter.api(),
        "PATCH",
        &format!("{TASK}?{query}"),
        &headers,
        Some(body),
    )
}

fn manifest(metadata: &str) -> String {
    format!("apiVersion: konductor.io/v1\nkind: Once\nmetadata: {{name: a, {metadata}}}\n")
}

#[apply(test_case!)]
fn malformed_patch_changes_nothing() {
    let voter = Voter::with_http("");
    let good = manifest("labels: {app: web}");
    let created = patch(&voter, APPLY, "fieldManager=m", &good).expect(201);
    let doubling = json!({ "op": "copy", "from": "/metadata", "path": "/metadata/copy" });
    let doublings = Value::from(vec![doubling; 100]).to_string();
    for (media_type, query, body, status) in [
        (APPLY, "", good.as_str(), 422),
        (APPLY, "fieldManager=m", "[1]", 400),
        (APPLY, "fieldManager=m", "{", 400),
        (APPLY, "fieldManager=m", &manifest("labels: 1"), 422),
        (APPLY, "fieldManager=m", &manifest("labels: {a: !x b}"), 400),
        (APPLY, "fieldManager=m", &manifest("uid: other"), 409),
        (APPLY, "fieldManager=m", &manifest("managedFields: []"), 400),
        (APPLY, "fieldManager=n", &manifest("labels: {app: db}"), 409),
        (
            APPLY,
            "fieldManager=n&force=False",
            &manifest("labels: {app: db}"),
            409,
        ),
        (MERGE, "force=true", "{}", 422),
        (MERGE, "", "7", 400),
        (MERGE, "", r#"{"metadata": {"resourceVersion": "1"}}"#, 409),
        (JSON_PATCH, "", "{}", 400),
        (JSON_PATCH, "", &doublings, 422),
    ] {
        let response = patch(&voter, media_type, query, body);
        assert_eq!(response.status, status, "{query} {body}: {response:?}");
        assert_eq!(
            voter.request("GET", TASK).expect(200),
            created,
            "{query} {body}"
        );
    }
}

#[apply(test_case!)]
fn no_write_creates_a_task_that_has_started_elsewhere() {
    let voter = Voter::with_http("");
    let task = |state: &str| {
        let task = json!({
            "apiVersion": "konductor.io/v1",
            "kind": "Once",
            "metadata": { "name": "a" },
            "status": { "state": state },
        });
        task.to_string()
    };
    let post = |query: &str, state: &str| {
        let path = format!("{TASKS}?{query}");
        request(voter.api(), "POST", &path, &[JSON], Some(&task(state)))
    };
    let apply = |state: &str| patch(&voter, APPLY, "fieldManager=m", &task(state));

    for state in ["running", "succeeded", "failed", "abandoned"] {
        for response in [post("", state), post("dryRun=All", state), apply(state)] {
            let causes = &response.expect(422)["details"]["causes"];
            assert_eq!(causes[0]["field"], "status.state");
        }
    }
    voter.request("GET", TASK).expect(404);

    // Once the task is recorded, as the error advises, its status is ignored.
    voter.lab.once("run a -- true").expect(0);
    assert_eq!(post("", "succeeded").expect(409)["reason"], "AlreadyExists");
    apply("succeeded").expect(200);
}

#[apply(test_case!)]
fn ownership_gives_way_to_annotations_except_in_an_apply() {
    let voter = Voter::with_http("");
    voter.lab.once("create a").expect(0);
    let long = "x".repeat(8_191);
    let config = manifest(&format!("annotations: {{a: {long}}}"));
    patch(&voter, APPLY, "fieldManager=m", &config).expect(422);
    let body = json!({ "metadata": { "annotations": { "a": long } } });
    let merged = patch(&voter, MERGE, "", &body.to_string());
    let warning = merged.header("warning").unwrap_or_default();
    assert!(warning.contains("managedFields is dropped"), "{merged:?}");
    assert_eq!(merged.expect(200)["metadata"]["annotations"]["a"], long);
}

#[apply(test_case!)]
fn managed_field_time_is_normalized_so_that_every_client_can_parse_it() {
    let voter = Voter::with_http("");
    patch(&voter, APPLY, "fieldManager=m", &manifest("labels: {a: b}")).expect(201);
    for (sent, shown) in [
        ("2024-01-15 11:30+01", json!("2024-01-15T10:30:00Z")),
        ("-000001-01-01T00:00:00Z", Value::Null),
        ("soon", Value::Null),
    ] {
        let body =
            json!([{ "op": "add", "path": "/metadata/managedFields/0/time", "value": sent }]);
        let task = patch(&voter, JSON_PATCH, "", &body.to_string()).expect(200);
        assert_eq!(task["metadata"]["managedFields"][0]["time"], shown);
    }
}

#[apply(test_case!)]
fn concurrent_managers_lose_no_field() {
    let voter = Voter::with_http("");
    std::thread::scope(|scope| {
        for manager in 0..8 {
            let voter = &voter;
            scope.spawn(move || {
                let config = manifest(&format!("labels: {{of-{manager}: x}}"));
                let applied = patch(voter, APPLY, &format!("fieldManager={manager}"), &config);
                assert!([200, 201].contains(&applied.status), "{applied:?}");
            });
        }
    });
    let metadata = &voter.request("GET", TASK).expect(200)["metadata"];
    assert_eq!(metadata["labels"].as_object().unwrap().len(), 8);
    assert_eq!(metadata["managedFields"].as_array().unwrap().len(), 8);
}
