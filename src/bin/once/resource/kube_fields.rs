//! Kubernetes object metadata that has no field in a task's row.
//!
//! It is stored as JSON in one reserved annotation, which changes atomically with the labels and
//! survives a rollback, because every release preserves annotations.

use std::collections::{BTreeMap, BTreeSet};

use raft_once::internal::TaskMetadata;
use serde::{Deserialize, Serialize};

pub(crate) const ANNOTATION: &str = "konductor.io/server-fields";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct KubeFields {
    /// How often the spec has changed, which is `metadata.generation` minus one.
    pub(crate) spec_changes: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) generate_name: Option<String>,
    /// The durations of the spec as the client wrote them. A tool that reads back `1h30m` for `90m`
    /// would report drift forever.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) durations: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) managers: Vec<FieldManager>,
}

/// One entry of `metadata.managedFields`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FieldManager {
    pub(crate) name: String,
    pub(crate) operation: FieldOperation,
    pub(crate) time: Option<String>,
    /// Paths such as `.spec.ttl` and `.metadata.labels.app`.
    pub(crate) fields: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum FieldOperation {
    Apply,
    Update,
}

impl FieldManager {
    pub(crate) fn is(&self, name: &str, operation: FieldOperation) -> bool {
        self.name == name && self.operation == operation
    }
}

impl KubeFields {
    /// Reads the annotation. A malformed one counts as absent, because older releases let users
    /// edit it.
    pub(crate) fn of(metadata: &TaskMetadata) -> Self {
        let text = metadata.annotations.get(ANNOTATION);
        let parsed = text.and_then(|text| serde_json::from_str(text).ok());
        parsed.unwrap_or_default()
    }

    /// Replaces the annotation. If it does not fit beside the user's labels and annotations, leaves
    /// it out and returns `false`.
    pub(crate) fn store(&self, metadata: &mut TaskMetadata) -> bool {
        let text = serde_json::to_string(self).expect("strings and numbers serialize as JSON");
        metadata.annotations.insert(ANNOTATION.into(), text);

        // Default fields need no annotation.
        if *self == Self::default() {
            metadata.annotations.remove(ANNOTATION);
            return true;
        }
        if metadata.check().is_err() {
            metadata.annotations.remove(ANNOTATION);
            return false;
        }
        true
    }
}

/// Returns the annotations that users have set.
pub(super) fn user_annotations(annotations: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut visible = annotations.clone();
    visible.remove(ANNOTATION);
    visible
}
