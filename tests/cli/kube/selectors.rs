//! Every requirement of a selector is applied or refused: `kubectl delete` deletes what is listed.

use serde_json::Value;

use crate::voter::Voter;

const TASKS: &str = "/apis/konductor.io/v1/namespaces/default/onces";

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap().iter();
    items
        .map(|item| item["metadata"]["name"].as_str().unwrap())
        .collect()
}

#[apply(test_case!)]
fn list_applies_every_field_requirement() {
    let voter = Voter::with_http("");
    voter.lab.once("create a").expect(0);
    voter.lab.once("create b=c,d").expect(0);
    for (selector, expected) in [
        ("metadata.namespace=default", &["a", "b=c,d"][..]),
        ("metadata.namespace=shop", &[]),
        ("metadata.namespace!=default", &[]),
        ("metadata.name=a,metadata.namespace=shop", &[]),
        ("metadata.name!=b%5C=c%5C,d", &["a"]),
    ] {
        let path = format!("{TASKS}?fieldSelector={selector}");
        assert_eq!(
            names(&voter.request("GET", &path).expect(200)),
            expected,
            "{path}"
        );
    }
    for query in [
        "fieldSelector=status.phase=Pending",
        "labelSelector=app=web&labelSelector=",
        "labelSelector=app!=db),tier=front",
    ] {
        voter
            .request("GET", &format!("{TASKS}?{query}"))
            .expect(400);
    }
}

#[apply(test_case!)]
fn event_list_applies_every_requirement() {
    let voter = Voter::with_http("");
    voter.lab.once("run a -- false").expect(1);
    voter.lab.once("create b").expect(0);
    let list = |query| voter.request("GET", &format!("/api/v1/namespaces/default/events?{query}"));
    for (query, expected) in [
        ("fieldSelector=type=Warning", &["a.failed"][..]),
        ("fieldSelector=involvedObject.name==b", &["b.created"]),
        ("fieldSelector=involvedObject.name!=a", &["b.created"]),
        ("fieldSelector=source=once,reason=Claimed", &["a.claimed"]),
        ("fieldSelector=involvedObject.uid=other", &[]),
        ("labelSelector=app=web", &[]),
    ] {
        assert_eq!(names(&list(query).expect(200)), expected, "{query}");
    }
    list("fieldSelector=message=x").expect(400);
    list("watch=true").expect(400);
}
