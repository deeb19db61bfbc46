//! What Kubernetes keeps of an object and a task's row has no field for.
//!
//! It is stored as JSON in one reserved annotation, which changes atomically with the labels and
//! survives a rollback, because every release preserves annotations.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::engine::state_machine::task::TaskMetadata;

pub(super) const ANNOTATION: &str = "konductor.io/server-fields";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct KubeFields {
    /// One less than `metadata.generation`.
    pub(super) spec_changes: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) generate_name: Option<String>,
    /// The durations of the spec as the client wrote them. A tool that reads back `1h30m` for `90m`
    /// would report drift forever.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) durations: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) managers: Vec<FieldManager>,
}

/// One entry of `metadata.managedFields`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FieldManager {
    pub(super) name: String,
    pub(super) operation: FieldOperation,
    pub(super) time: Option<String>,
    /// Paths such as `.spec.ttl` and `.metadata.labels.app`.
    pub(super) fields: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum FieldOperation {
    Apply,
    Update,
}

impl FieldManager {
    pub(super) fn is(&self, name: &str, operation: FieldOperation) -> bool {
        self.name == name && self.operation == operation
    }
}

impl KubeFields {
    /// Reads the annotation. A malformed one counts as absent: older releases let users edit it.
    pub(super) fn of(metadata: &TaskMetadata) -> Self {
        let text = metadata.annotations.get(ANNOTATION);
        let parsed = text.and_then(|text| serde_json::from_str(text).ok());
        parsed.unwrap_or_default()
    }

    /// Replaces the annotation. If it does not fit beside the user's labels and annotations, leaves
    /// it out and returns `false`.
    pub(super) fn store(&self, metadata: &mut TaskMetadata) -> bool {
        let text = serde_json::to_string(self).expect("texts and numbers are JSON");
        metadata.annotations.insert(ANNOTATION.into(), text);
        let is_empty = *self == Self::default();
        if is_empty || metadata.check().is_err() {
            metadata.annotations.remove(ANNOTATION);
            return is_empty;
        }
        true
    }
}

/// Returns the annotations that users have set.
pub(super) fn visible(annotations: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut visible = annotations.clone();
    visible.remove(ANNOTATION);
    visible
}
