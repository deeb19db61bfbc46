//! The response formats: whole objects, metadata only, or the table of `kubectl get`.

use std::time::SystemTime;

use axum::response::Response;
use hyper::header::{ACCEPT, HeaderMap};
use raft_once::task::Status;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::error::KubeError;
use super::object::object;
use super::ok;
use super::options::QueryOptions;
use crate::error::describe_outcome;
use crate::http::headers::header_text;
use crate::output::table::format_age;
use crate::resource::{API_VERSION, KIND};

const META_VERSION: &str = "meta.k8s.io/v1";

/// The representation that a client requested in its `Accept` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseFormat {
    Objects,
    /// Metadata only, which is all that the garbage collector and the quota controller can decode.
    Metadata,
    Table(RowObject),
}

/// How much of the object each table row includes (`includeObject`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowObject {
    None,
    Metadata,
    Object,
}

impl ResponseFormat {
    pub(super) fn negotiate(
        headers: &HeaderMap,
        options: &QueryOptions,
    ) -> Result<Self, KubeError> {
        let included = match options.one_of("includeObject", &["Metadata", "None", "Object"])? {
            Some("None") => RowObject::None,
            Some("Object") => RowObject::Object,
            _ => RowObject::Metadata,
        };

        Ok(match header_text(headers, ACCEPT).unwrap_or_default() {
            types if types.contains("as=Table") => Self::Table(included),
            types if types.contains("as=PartialObjectMetadata") => Self::Metadata,
            _ => Self::Objects,
        })
    }

    pub(super) fn render_task(self, namespace: &str, status: &Status) -> Value {
        self.render(object(namespace, status), || cells(status))
    }

    /// Renders a single object. Only a table needs its `cells`.
    pub(super) fn render(self, object: Value, cells: impl FnOnce() -> Vec<Value>) -> Value {
        match self {
            Self::Objects => object,
            Self::Metadata => partial_object_metadata(&object["metadata"]),
            Self::Table(included) => {
                let version = &object["metadata"]["resourceVersion"];
                let metadata = json!({ "resourceVersion": version });
                table(metadata, [(cells(), object)], included)
            }
        }
    }

    /// Responds with the list's `metadata` and its tasks, each of which comes with its namespace.
    pub(super) fn respond_with_list(self, metadata: Value, tasks: &[(String, Status)]) -> Response {
        let (kind, api_version) = match self {
            Self::Table(included) => {
                let rows = tasks
                    .iter()
                    .map(|(namespace, status)| (cells(status), object(namespace, status)));
                return ok(&table(metadata, rows, included));
            }
            Self::Metadata => ("PartialObjectMetadataList", META_VERSION),
            Self::Objects => ("OnceList", API_VERSION),
        };
        ok(&List {
            api_version,
            items: Items(self, tasks),
            kind,
            metadata,
        })
    }

    /// Renders the object of a watch's bookmark, which has only `metadata`.
    pub(super) fn bookmark(self, metadata: Value) -> Value {
        match self {
            Self::Objects => {
                json!({ "kind": KIND, "apiVersion": API_VERSION, "metadata": metadata })
            }
            Self::Metadata => partial_object_metadata(&metadata),
            Self::Table(included) => table(metadata, [], included),
        }
    }
}

/// The fields are in alphabetical order, like those of a `Value`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct List<'a> {
    api_version: &'a str,
    items: Items<'a>,
    kind: &'a str,
    metadata: Value,
}

/// Renders each task only while it is serialized, because a `Value` takes many times the memory of
/// its text, and a list has no limit unless the client sets one.
struct Items<'a>(ResponseFormat, &'a [(String, Status)]);

impl Serialize for Items<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(format, tasks) = self;
        let items = tasks
            .iter()
            .map(|(namespace, status)| format.render_task(namespace, status));
        serializer.collect_seq(items)
    }
}

/// The table cells of a task, and its object.
type TableRow = (Vec<Value>, Value);

fn partial_object_metadata(metadata: &Value) -> Value {
    json!({ "kind": "PartialObjectMetadata", "apiVersion": META_VERSION, "metadata": metadata })
}

fn table(metadata: Value, rows: impl IntoIterator<Item = TableRow>, included: RowObject) -> Value {
    let rows = rows.into_iter().map(|(cells, object)| {
        let object = match included {
            RowObject::None => Value::Null,
            RowObject::Metadata => partial_object_metadata(&object["metadata"]),
            RowObject::Object => object,
        };
        json!({ "cells": cells, "object": object })
    });

    let mut table = json!({
        "kind": "Table",
        "apiVersion": META_VERSION,
        "metadata": metadata,
        "columnDefinitions": columns(),
    });
    // `json!` would copy all rows.
    table["rows"] = rows.collect();
    table
}

fn columns() -> Value {
    // Columns with priority 1 appear only with `-o wide`.
    let columns = [
        ("Name", "name", 0, "The name of the task."),
        ("Phase", "", 0, "Pending, or Executed since its start."),
        ("Executed", "", 0, "Whether the action was started."),
        ("Executor", "", 0, "Who started it."),
        ("Age", "", 0, "The time since the task was created."),
        ("Outcome", "", 1, "How the action ended."),
    ];

    let columns = columns.map(|(name, format, priority, text)| {
        json!({
            "name": name,
            "type": "string",
            "format": format,
            "description": text,
            "priority": priority,
        })
    });
    columns.into()
}

fn cells(status: &Status) -> Vec<Value> {
    let phase = if status.executed() {
        "Executed"
    } else {
        "Pending"
    };
    let age = SystemTime::now().duration_since(status.created_at);
    let outcome = status.outcome.as_ref().map(describe_outcome);

    vec![
        status.name.clone().into(),
        phase.into(),
        status.executed().to_string().into(),
        status.executor.clone().unwrap_or_default().into(),
        format_age(age.unwrap_or_default()).into(),
        outcome.unwrap_or_default().into(),
    ]
}
