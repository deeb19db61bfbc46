//! Synthesizes Kubernetes events from a task's status, for `kubectl describe`.

use std::collections::BTreeMap;
use std::time::SystemTime;

use axum::extract::Path;
use raft_once::task::Status;
use serde_json::{Value, json};

use super::error::KubeError;
use super::object::uid;
use super::options::QueryOptions;
use super::selector::{NAME, NAMESPACE, Selector};
use super::{KubeResult, UserApi, ok, tasks};
use crate::error::describe_outcome;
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
    UserApi(api): UserApi,
    Path(namespace): Path<String>,
    options: QueryOptions,
) -> KubeResult {
    if options.is_set("watch") {
        let message = "events cannot be watched: use `kubectl get once -w`";
        return Err(KubeError::bad_request(message));
    }

    let selector = options.selector_with_fields(&FIELDS)?;
    let is_task = selector.matches_field("involvedObject.kind", KIND);
    let tasks = tasks(&api, &namespace);
    let name = selector.required_value("involvedObject.name");

    // `kubectl describe` selects one task by name, which saves listing the namespace.
    let statuses = match name {
        _ if !is_task => Ok(Vec::new()),
        Some(name) => tasks.task(name).status().await.map(Vec::from_iter),
        None => tasks.page("", usize::MAX).await.map(|(page, _)| page),
    };
    let statuses =
        statuses.map_err(|error| KubeError::from_task_error(error, name.unwrap_or_default()))?;

    let items = statuses
        .iter()
        .flat_map(|status| events(&namespace, status));
    let items: Vec<Value> = items.filter(|event| matches(&selector, event)).collect();
    let list = json!({ "kind": "EventList", "apiVersion": "v1", "metadata": {}, "items": items });
    Ok(ok(&list))
}

fn matches(selector: &Selector, event: &Value) -> bool {
    let allows = |field: &&str| {
        let value = match *field {
            "source" => &event["source"]["component"],
            path => path.split('.').fold(event, |value, key| &value[key]),
        };
        selector.matches_field(field, value.as_str().unwrap_or_default())
    };

    // Events have no labels.
    FIELDS.iter().all(allows) && selector.matches_labels(&BTreeMap::new())
}

/// Returns the events for a task's creation and its latest attempt.
fn events(namespace: &str, status: &Status) -> Vec<Value> {
    let event = |kind: &str, reason: &str, at: SystemTime, message: String| {
        let at = console::format_time(at);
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

    if let (Some(executor), Some(at)) = (&status.executor, status.executed_at) {
        let claimed = format!("attempt {} started by {executor}", status.attempt);
        events.push(event("Normal", "Claimed", at, claimed));
    }

    if let (Some(outcome), Some(at)) = (&status.outcome, status.ended_at) {
        let (kind, reason) = if outcome.is_success() {
            ("Normal", "Succeeded")
        } else {
            ("Warning", "Failed")
        };
        events.push(event(kind, reason, at, describe_outcome(outcome)));
    }
    events
}
