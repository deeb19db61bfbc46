//! The response formats: whole objects, metadata only, or the table of `kubectl get`.

use std::time::SystemTime;

use hyper::header::{ACCEPT, HeaderMap};
use raft_once::task::Status;
use serde_json::{Value, json};

use super::error::KubeError;
use super::object::object;
use super::options::QueryOptions;
use crate::error::describe_outcome;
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

        let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
        Ok(match accepted.unwrap_or_default() {
            types if types.contains("as=Table") => Self::Table(included),
            types if types.contains("as=PartialObjectMetadata") => Self::Metadata,
            _ => Self::Objects,
        })
    }

    /// Renders a single task.
    pub(super) fn render_one(self, row: TableRow) -> Value {
        let (cells, object) = row;
        match self {
            Self::Objects => object,
            Self::Metadata => partial_object_metadata(&object["metadata"]),
            Self::Table(included) => {
                let version = &object["metadata"]["resourceVersion"];
                let metadata = json!({ "resourceVersion": version });
                table(metadata, vec![(cells, object)], included)
            }
        }
    }

    /// Renders a list of tasks with the list's `metadata`.
    pub(super) fn render_list(self, metadata: Value, rows: Vec<TableRow>) -> Value {
        let (kind, version) = match self {
            Self::Table(included) => return table(metadata, rows, included),
            Self::Metadata => ("PartialObjectMetadataList", META_VERSION),
            Self::Objects => ("OnceList", API_VERSION),
        };
        let items: Value = rows.into_iter().map(|row| self.render_one(row)).collect();
        json!({ "kind": kind, "apiVersion": version, "metadata": metadata, "items": items })
    }

    /// Renders the object of a watch's bookmark, which has only `metadata`.
    pub(super) fn bookmark(self, metadata: Value) -> Value {
        match self {
            Self::Objects => {
                json!({ "kind": KIND, "apiVersion": API_VERSION, "metadata": metadata })
            }
            Self::Metadata => partial_object_metadata(&metadata),
            Self::Table(included) => table(metadata, Vec::new(), included),
        }
    }
}

/// The table cells of a task, and its object.
pub(super) type TableRow = (Vec<Value>, Value);

fn partial_object_metadata(metadata: &Value) -> Value {
    json!({ "kind": "PartialObjectMetadata", "apiVersion": META_VERSION, "metadata": metadata })
}

fn table(metadata: Value, rows: Vec<TableRow>, included: RowObject) -> Value {
    let rows = rows.into_iter().map(|(cells, object)| {
        let object = match included {
            RowObject::None => Value::Null,
            RowObject::Metadata => partial_object_metadata(&object["metadata"]),
            RowObject::Object => object,
        };
        json!({ "cells": cells, "object": object })
    });

    json!({
        "kind": "Table",
        "apiVersion": META_VERSION,
        "metadata": metadata,
        "columnDefinitions": columns(),
        "rows": rows.collect::<Value>(),
    })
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

pub(super) fn row(namespace: &str, status: &Status) -> TableRow {
    (cells(status), object(namespace, status))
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
