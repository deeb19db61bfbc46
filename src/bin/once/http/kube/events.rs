//! What has happened to a task, for the end of `kubectl describe`.

use std::collections::BTreeMap;
use std::time::SystemTime;

use axum::extract::Path;
use axum::response::Response;
use hyper::StatusCode;
use raft_once::task::Status;
use serde_json::{Value, json};

use super::error::KubeFailure;
use super::object::uid;
use super::options::QueryOptions;
use super::selector::{NAME, NAMESPACE, Selector};
use super::{OfUser, tasks};
use crate::error::words;
use crate::http::response;
use crate::output::console;
use crate::resource::{API_VERSION, KIND};

/// The fields by which Kubernetes selects events.
const FIELDS: [&str; 13] = [
    NAME,
    NAMESPACE,
    "involvedObject.apiVersion",
    "involvedObject.fieldPath",
    "involvedObject.kind",
    "involvedObject.name",
    "involvedObject.namespace",
    "involvedObject.resourceVersion",
    "involvedObject.uid",
    "reason",
    "reportingComponent",
    "source",
    "type",
];

/// Lists the selected events of a namespace's tasks. Other objects have none.
pub(super) async fn list(
    OfUser(api): OfUser,
    Path(namespace): Path<String>,
    options: QueryOptions,
) -> Result<Response, KubeFailure> {
    if options.is_set("watch") {
        let why = "events cannot be watched: use `kubectl get once -w`";
        return Err(KubeFailure::bad(why));
    }
    let selector = options.selector_over(&FIELDS)?;
    let is_task = selector.allows("involvedObject.kind", KIND);
    let tasks = tasks(&api, &namespace);
    let name = selector.required("involvedObject.name");
    let found = match name {
        _ if !is_task => Ok(Vec::new()),
        Some(name) => {
            let status = tasks.task(name).status().await;
            status.map(|status| status.into_iter().collect())
        }
        None => tasks.page("", usize::MAX).await.map(|(all, _)| all),
    };
    let found = found.map_err(|error| KubeFailure::task(error, name.unwrap_or_default()))?;
    let items = found.iter().flat_map(|status| events(&namespace, status));
    let items: Vec<Value> = items.filter(|event| matches(&selector, event)).collect();
    let list = json!({ "kind": "EventList", "apiVersion": "v1", "metadata": {}, "items": items });
    Ok(response::json(StatusCode::OK, &list))
}

fn matches(selector: &Selector, event: &Value) -> bool {
    let allows = |field: &&str| {
        let value = match *field {
            "source" => &event["source"]["component"],
            path => path.split('.').fold(event, |value, key| &value[key]),
        };
        selector.allows(field, value.as_str().unwrap_or_default())
    };
    // Events have no labels.
    FIELDS.iter().all(allows) && selector.allows_labels(&BTreeMap::new())
}

/// Those that the last attempt has left.
fn events(namespace: &str, status: &Status) -> Vec<Value> {
    let event = |kind: &str, reason: &str, at: SystemTime, message: String| {
        let at = console::time(at);
        json!({
            "kind": "Event",
            "apiVersion": "v1",
            "metadata": {
                "name": format!("{}.{}", status.name, reason.to_lowercase()),
                "namespace": namespace,
                "creationTimestamp": at,
            },
            "involvedObject": {
                "apiVersion": API_VERSION,
                "kind": KIND,
                "namespace": namespace,
                "name": status.name,
                "uid": uid(namespace, &status.name, status.generation),
            },
            "type": kind,
            "reason": reason,
            "message": message,
            "source": { "component": "once" },
            "firstTimestamp": at,
            "lastTimestamp": at,
            "count": 1,
        })
    };
    let created = format!("created by {}", status.created_by);
    let mut events = vec![event("Normal", "Created", status.created_at, created)];
    if let (Some(who), Some(at)) = (&status.executor, status.executed_at) {
        let claimed = format!("attempt {} started by {who}", status.attempt);
        events.push(event("Normal", "Claimed", at, claimed));
    }
    if let (Some(outcome), Some(at)) = (&status.outcome, status.ended_at) {
        let (kind, reason) = if outcome.is_success() {
            ("Normal", "Succeeded")
        } else {
            ("Warning", "Failed")
        };
        events.push(event(kind, reason, at, words(outcome)));
    }
    events
}
