//! Converts between tasks and Kubernetes objects.

use std::collections::BTreeMap;

use raft_once::Version;
use raft_once::internal::{TaskSpec, duration};
use raft_once::task::{State, Status};
use serde_json::{Value, json};

use super::error::KubeError;
use super::options::Validation;
use super::ownership;
use crate::http::api;
use crate::output::console;
use crate::resource::kube_fields::{self, FieldManager, KubeFields};
use crate::resource::{API_VERSION, KIND, Resource};

/// Metadata fields that the server manages. They are removed before the body is parsed as a
/// `Resource`.
const SERVER_METADATA: [&str; 9] = [
    "generateName",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "generation",
    "managedFields",
    "selfLink",
];

/// Metadata that Kubernetes stores but this server drops.
const DROPPED_METADATA: [&str; 2] = ["finalizers", "ownerReferences"];

const TOP_LEVEL_FIELDS: [&str; 5] = ["apiVersion", "kind", "metadata", "spec", "status"];
const METADATA_FIELDS: [&str; 4] = ["name", "namespace", "labels", "annotations"];
const SPEC_FIELDS: [&str; 5] = ["ttl", "policy", "retries", "backoff", "backoffMax"];
const DURATION_FIELDS: [&str; 3] = ["ttl", "backoff", "backoffMax"];

/// The maximum length of a label's value, and of its name without the prefix.
const LABEL_BYTES_MAX: usize = 63;

/// A validated object from a request body.
pub(super) struct RequestObject {
    pub(super) resource: Resource,

    /// The `resourceVersion` precondition, if any.
    pub(super) resource_version: Option<Version>,
    /// The `uid` precondition, if any.
    pub(super) uid: Option<String>,

    pub(super) generate_name: Option<String>,
    /// The client's spelling of each duration that is not in canonical form, by field.
    pub(super) durations: BTreeMap<String, String>,
    /// `None` if the client leaves `managedFields` to the server.
    pub(super) managers: Option<Vec<FieldManager>>,

    /// Whether the body sets `status.executed`, which is ignored.
    has_executed_status: bool,
    pub(super) warnings: Vec<String>,
}

/// Renders a task as a Kubernetes object.
pub(super) fn object(namespace: &str, status: &Status) -> Value {
    let mut object = api::resource(namespace, status);
    let fields = KubeFields::of(&status.metadata);

    // Restore the client's spelling of each duration, unless `once apply` has changed it since.
    for (field, spelling) in fields.durations {
        if let Some(value) = object["spec"].get_mut(field)
            && canonical_duration(&spelling).as_ref() == Some(&*value)
        {
            *value = spelling.into();
        }
    }

    if let Some(conditions) = object["status"]["conditions"].as_array_mut() {
        conditions.extend(health_conditions(status));
    }

    let created_at = object["status"]["createdAt"].clone();
    let metadata = &mut object["metadata"];
    metadata["uid"] = uid(namespace, &status.name, status.generation).into();
    metadata["resourceVersion"] = status.version.to_string().into();
    metadata["creationTimestamp"] = created_at;
    metadata["generation"] = (u64::from(fields.spec_changes) + 1).into();
    if let Some(prefix) = fields.generate_name {
        metadata["generateName"] = prefix.into();
    }
    if !fields.managers.is_empty() {
        metadata["managedFields"] = ownership::render(&fields.managers);
    }

    object
}

fn canonical_duration(duration: &str) -> Option<Value> {
    Some(duration::format(duration::parse(duration).ok()?).into())
}

/// Returns the kstatus conditions, from which Helm 4 and Flux derive health. A task that was never
/// claimed is not reconciling, because the pod that runs it may be installed only afterward.
fn health_conditions(status: &Status) -> Vec<Value> {
    let is_stalled = matches!(status.state, State::Failed | State::Abandoned);
    let is_reconciling = status.executed() && !is_stalled && status.state != State::Succeeded;
    let since = status.ended_at.or(status.executed_at);

    let mut conditions = status.conditions().into_iter();
    let Some(complete) = conditions.find(|condition| condition.kind == "Complete") else {
        return Vec::new();
    };

    let condition = |(kind, holds): (&str, bool)| {
        json!({
            "type": kind,
            "status": if holds { "True" } else { "False" },
            "reason": complete.reason,
            "message": complete.message,
            "lastTransitionTime": console::format_time(since.unwrap_or(status.created_at)),
        })
    };
    let kinds = [("Reconciling", is_reconciling), ("Stalled", is_stalled)];
    kinds.map(condition).into()
}

/// Derives a task's UID. It differs for each generation, as if the task had been deleted and
/// recreated.
pub(super) fn uid(namespace: &str, name: &str, generation: Version) -> String {
    let hash = blake3::hash(format!("{namespace}\0{name}\0{generation}").as_bytes());
    let hex = hash.to_hex();
    // Format it as a version 8 UUID, whose bits are application-defined.
    format!(
        "{}-{}-8{}-8{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[12..15],
        &hex[15..18],
        &hex[18..30]
    )
}

impl RequestObject {
    /// Validates a request body against the `namespace` and, if there is one, the `name` in the
    /// request path.
    pub(super) fn parse(
        mut body: Value,
        namespace: &str,
        name: Option<&str>,
        validation: Validation,
    ) -> Result<Self, KubeError> {
        // Read the fields that a `Resource` does not have, before they are removed from the body.
        let text = |field: &str| {
            let value = body["metadata"][field].as_str();
            value.filter(|text| !text.is_empty()).map(String::from)
        };
        let resource_version = text("resourceVersion").map(|text| text.parse()).transpose();
        let resource_version = resource_version.map_err(|_| {
            KubeError::bad_request(
                "metadata.resourceVersion must be a number returned by this server",
            )
        })?;
        let uid = text("uid");
        let generate_name = text("generateName");

        let mut warnings = dropped_field_warnings(&body["metadata"]);
        let managers = parse_managers(&body["metadata"], &mut warnings);
        let durations = noncanonical_durations(&body["spec"]);
        let has_executed_status = body["status"]["executed"] == true;

        let metadata_fields = [&METADATA_FIELDS[..], &SERVER_METADATA, &DROPPED_METADATA].concat();
        let mut unknown = take_unknown(Some(&mut body), "", &TOP_LEVEL_FIELDS);
        unknown.extend(take_unknown(
            body.get_mut("metadata"),
            "metadata.",
            &metadata_fields,
        ));
        unknown.extend(take_unknown(body.get_mut("spec"), "spec.", &SPEC_FIELDS));
        match validation {
            Validation::Strict if !unknown.is_empty() => {
                return Err(KubeError::bad_request(format!(
                    "{KIND} in version \"v1\" cannot be handled as a {KIND}: strict decoding \
                     error: {}",
                    unknown.join(", ")
                )));
            }
            Validation::Strict | Validation::Ignore => {}
            Validation::Warn => warnings.extend(unknown),
        }

        let Some(Value::Object(metadata)) = body.get_mut("metadata") else {
            return Err(KubeError::bad_request(
                "the body must be an object with metadata",
            ));
        };
        metadata.retain(|field, _| METADATA_FIELDS.contains(&field.as_str()));

        // The body may omit the namespace and the name, but must not contradict the path.
        for (field, path_value) in [("namespace", Some(namespace)), ("name", name)] {
            let Some(path_value) = path_value else {
                continue;
            };
            let body_value = metadata.entry(field).or_insert(path_value.into());
            if body_value != path_value {
                return Err(KubeError::bad_request(format!(
                    "the {field} of the provided object does not match the {field} sent on the \
                     request"
                )));
            }
        }

        let Some(task) = metadata.get("name").and_then(Value::as_str) else {
            let message = "Required value: name is required";
            return Err(KubeError::invalid("", "metadata.name", message));
        };
        let task = task.to_owned();

        let resource = serde_json::from_value::<Resource>(body);
        let resource =
            resource.map_err(|error| KubeError::invalid(&task, "body", &error.to_string()))?;
        check_api_version(&resource)?;
        check_labels(&resource)?;

        Ok(Self {
            resource,
            resource_version: resource_version.map(Version::new),
            uid,
            generate_name,
            durations,
            managers,
            has_executed_status,
            warnings,
        })
    }

    /// Adds the warnings that apply if the object is created.
    pub(super) fn add_creation_warnings(&mut self) {
        let metadata = &self.resource.metadata;
        let name = &metadata.name;

        if self.has_executed_status {
            let warning = format!("status is ignored: {name} is pending, and will run again");
            self.warnings.push(warning);
        }
        if name.contains(['/', '%']) || [".", ".."].contains(&name.as_str()) {
            self.warnings
                .push(format!("kubectl cannot address {name} by its name"));
        }
        if metadata.annotations.contains_key("helm.sh/hook") {
            let warning = format!("Helm deletes and recreates hooks, which lets {name} run again");
            self.warnings.push(warning);
        }
    }

    pub(super) fn spec(&self) -> Result<TaskSpec, KubeError> {
        let name = &self.resource.metadata.name;
        let spec = self.resource.spec();
        spec.map_err(|error| KubeError::invalid(name, "spec", &error.message))
    }
}

fn dropped_field_warnings(metadata: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for field in DROPPED_METADATA {
        if !metadata[field].is_null() && metadata[field] != json!([]) {
            warnings.push(format!("metadata.{field} is not kept"));
        }
    }

    if !metadata["annotations"][kube_fields::ANNOTATION].is_null() {
        let reserved = kube_fields::ANNOTATION;
        warnings.push(format!(
            "the annotation {reserved} is reserved, and is not kept"
        ));
    }
    warnings
}

/// Returns the managers that the client has sent, or `None` to keep the stored ones.
fn parse_managers(metadata: &Value, warnings: &mut Vec<String>) -> Option<Vec<FieldManager>> {
    let entries = metadata["managedFields"].as_array()?;
    if entries.is_empty() {
        return None;
    }

    let managers = ownership::parse(entries);
    if managers.is_none() {
        warnings.push("metadata.managedFields is malformed, and is not changed".into());
    }
    managers
}

fn noncanonical_durations(spec: &Value) -> BTreeMap<String, String> {
    let spelling = |field: &str| {
        let text = spec[field].as_str()?;
        (canonical_duration(text)? != text).then(|| (field.to_owned(), text.to_owned()))
    };
    DURATION_FIELDS.into_iter().filter_map(spelling).collect()
}

/// Removes unknown and null fields from `object`, and returns a message for each unknown one.
/// `prefix` is the start of their paths.
fn take_unknown(object: Option<&mut Value>, prefix: &str, allowed: &[&str]) -> Vec<String> {
    let mut unknown = Vec::new();
    if let Some(Value::Object(fields)) = object {
        fields.retain(|name, value| {
            let is_allowed = allowed.contains(&name.as_str());
            if !is_allowed {
                unknown.push(format!("unknown field \"{prefix}{name}\""));
            }
            is_allowed && !value.is_null()
        });
    }
    unknown
}

/// Rejects the other group that a manifest file may name.
fn check_api_version(resource: &Resource) -> Result<(), KubeError> {
    let actual = &resource.api_version;
    if actual == API_VERSION {
        return Ok(());
    }

    let message = format!("unsupported apiVersion {actual:?}: expected {API_VERSION}");
    Err(KubeError::invalid(
        &resource.metadata.name,
        "body",
        &message,
    ))
}

/// Validates labels as Kubernetes does, so that a selector can address each of them.
fn check_labels(resource: &Resource) -> Result<(), KubeError> {
    let is_word = |text: &str| {
        let punctuation = ['-', '_', '.'];
        text.len() <= LABEL_BYTES_MAX
            && !text.starts_with(punctuation)
            && !text.ends_with(punctuation)
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(&c))
    };

    for (label, value) in &resource.metadata.labels {
        // The prefix of a label such as `app.kubernetes.io/name` is not checked.
        let (_prefix, unprefixed) = label.rsplit_once('/').unwrap_or(("", label));
        let text = if unprefixed.is_empty() || !is_word(unprefixed) {
            label
        } else if !is_word(value) {
            value
        } else {
            continue;
        };

        let message = format!(
            "Invalid value: {text:?}: must be at most 63 characters, consist of letters, digits, \
             '-', '_' or '.', and begin and end with a letter or digit"
        );
        let name = &resource.metadata.name;
        return Err(KubeError::invalid(name, "metadata.labels", &message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: Value, validation: Validation) -> Result<RequestObject, KubeError> {
        RequestObject::parse(body, "shop", None, validation)
    }

    fn task(overrides: Value) -> Value {
        let mut body = json!({
            "apiVersion": API_VERSION,
            "kind": KIND,
            "metadata": { "name": "a", "uid": "x", "managedFields": [] },
            "status": { "anything": 1 },
        });
        json_patch::merge(&mut body, &overrides);
        body
    }

    #[test]
    fn unknown_fields_follow_validation_mode() {
        let body = task(json!({ "spec": { "tll": "1h" }, "speck": 1, "metadata": { "x": 1 } }));
        let error = read(body.clone(), Validation::Strict).err().unwrap();
        let expected = KubeError::bad_request(
            "Once in version \"v1\" cannot be handled as a Once: strict decoding error: unknown \
             field \"speck\", unknown field \"metadata.x\", unknown field \"spec.tll\"",
        );
        assert_eq!(error, expected);
        let warned = read(body.clone(), Validation::Warn).ok().unwrap();
        assert_eq!(warned.warnings.len(), 3);
        let ignored = read(body, Validation::Ignore).ok().unwrap();
        assert_eq!(ignored.warnings, Vec::<String>::new());
    }

    #[test]
    fn invalid_bodies_are_rejected() {
        for (body, expected) in [
            (json!(1), "must be an object"),
            (json!({ "metadata": "a" }), "must be an object"),
            (
                task(json!({ "metadata": { "name": null } })),
                "name is required",
            ),
            (
                task(json!({ "metadata": { "namespace": "b" } })),
                "does not match",
            ),
            (
                task(json!({ "metadata": { "labels": { "a": "b c" } } })),
                "metadata.labels",
            ),
            (
                task(json!({ "metadata": { "labels": { "a": 1 } } })),
                "string",
            ),
            (task(json!({ "kind": "Job" })), "expected Once"),
            (
                task(json!({ "apiVersion": "sync.konductor.io/v1" })),
                "expected konductor.io/v1",
            ),
            (task(json!({ "spec": { "ttl": "soon" } })), "soon"),
            (task(json!({ "spec": 7 })), "invalid"),
        ] {
            let error = read(body.clone(), Validation::Strict).err();
            let error = format!("{:?}", error.unwrap_or_else(|| panic!("{body}")));
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn uids_are_uuids_and_differ_for_each_generation() {
        let first = uid("shop", "a", Version::new(7));
        let lengths: Vec<usize> = first.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12]);
        assert_ne!(first, uid("shop", "a", Version::new(8)));
        assert_ne!(first, uid("other", "a", Version::new(7)));
    }
}
