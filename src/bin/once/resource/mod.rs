//! A task as a Kubernetes-style resource: the schema of manifests and of `get -o yaml`.

pub(crate) mod desired;
pub(crate) mod kube_fields;
pub(crate) mod manifest;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_once::internal::{Process, TaskMetadata, TaskSpec, check_name, duration};
use raft_once::task::{Failure, Outcome, Policy, State, Status};
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use crate::error::{CliError, describe_outcome};
use crate::output::console;
use crate::output::value_json::without_nulls;

pub(super) const API_VERSION: &str = "konductor.io/v1";
pub(super) const KIND: &str = "Once";

/// The group of Konductor's resource definition, whereas its manual says [`API_VERSION`]. Only
/// manifest files may name it, because the Kubernetes API serves one group.
const KONDUCTOR_API_VERSION: &str = "sync.konductor.io/v1";

/// The retry settings of an at-least-once task whose manifest omits them. They match the defaults
/// of `once run --at-least-once`.
const DEFAULT_RETRIES: u32 = 3;
const DEFAULT_BACKOFF_MS: u64 = 1_000;
const DEFAULT_BACKOFF_MAX_MS: u64 = 300_000;

/// A task in the form of a Kubernetes object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Resource {
    #[serde(deserialize_with = "api_version")]
    pub(super) api_version: String,
    #[serde(deserialize_with = "kind")]
    kind: String,
    pub(super) metadata: Metadata,
    #[serde(default, deserialize_with = "checked_spec")]
    spec: ResourceSpec,
    /// Never applied: a manifest cannot set a task's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Value>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Metadata {
    #[serde(deserialize_with = "task_name")]
    pub(super) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) namespace: Option<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "null_as_default")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) annotations: BTreeMap<String, String>,

    // The server sets the following fields, so they are accepted and ignored in a manifest.
    #[serde(default, skip_serializing)]
    uid: IgnoredAny,
    #[serde(default, skip_serializing)]
    resource_version: IgnoredAny,
    #[serde(default, skip_serializing)]
    creation_timestamp: IgnoredAny,
    #[serde(default, skip_serializing)]
    generation: IgnoredAny,
    #[serde(default, skip_serializing)]
    managed_fields: IgnoredAny,
    #[serde(default, skip_serializing)]
    self_link: IgnoredAny,

    // Kubernetes stores the following fields, but `once` ignores them.
    #[serde(default, skip_serializing)]
    finalizers: IgnoredAny,
    #[serde(default, skip_serializing)]
    owner_references: IgnoredAny,
    #[serde(default, skip_serializing)]
    generate_name: IgnoredAny,
}

impl Metadata {
    /// Returns the metadata that is stored with the task.
    pub(super) fn to_task_metadata(&self) -> TaskMetadata {
        TaskMetadata {
            labels: self.labels.clone(),
            annotations: kube_fields::user_annotations(&self.annotations),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ResourceSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<DurationText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<PolicyName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retries: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff: Option<DurationText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff_max: Option<DurationText>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum PolicyName {
    AtMostOnce,
    AtLeastOnce,
}

/// A duration that serializes as text, such as `90m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DurationText(Duration);

impl Serialize for DurationText {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&duration::format(self.0))
    }
}

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        duration::parse(&text).map(Self).map_err(D::Error::custom)
    }
}

/// Deserializes a string that must be one of `accepted`. An error names only the first of them.
fn expect_literal<'de, D: Deserializer<'de>>(
    deserializer: D,
    field: &str,
    accepted: &[&str],
) -> Result<String, D::Error> {
    let actual = String::deserialize(deserializer)?;
    if accepted.contains(&&*actual) {
        Ok(actual)
    } else {
        Err(D::Error::custom(format!(
            "unsupported {field} {actual:?}: expected {}",
            accepted[0]
        )))
    }
}

fn api_version<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    expect_literal(
        deserializer,
        "apiVersion",
        &[API_VERSION, KONDUCTOR_API_VERSION],
    )
}

fn kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    expect_literal(deserializer, "kind", &[KIND])
}

fn task_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    check_name(&name).map_err(D::Error::custom)?;
    Ok(name)
}

/// Treats null as an absent field, as Kubernetes does. A YAML key without a value is null, which
/// templates often leave behind.
fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Deserializes a spec, and rejects it if it is invalid.
fn checked_spec<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ResourceSpec, D::Error> {
    let spec: ResourceSpec = null_as_default(deserializer)?;
    spec.resolve().map_err(D::Error::custom)?;
    Ok(spec)
}

impl Resource {
    pub(super) fn of(namespace: &str, status: &Status) -> Self {
        let mut spec = ResourceSpec {
            ttl: status.ttl.map(DurationText),
            // Always include the policy, because `kubectl apply` treats a missing field as a
            // change.
            policy: Some(PolicyName::AtMostOnce),
            ..ResourceSpec::default()
        };
        if let Policy::AtLeastOnce {
            retries_max,
            backoff_first_ms,
            backoff_max_ms,
        } = status.policy
        {
            let duration_text = |ms| Some(DurationText(Duration::from_millis(ms)));
            spec.policy = Some(PolicyName::AtLeastOnce);
            spec.retries = Some(retries_max);
            spec.backoff = duration_text(backoff_first_ms);
            spec.backoff_max = duration_text(backoff_max_ms);
        }

        let metadata = Metadata {
            name: status.name.clone(),
            namespace: Some(namespace.into()),
            labels: status.metadata.labels.clone(),
            annotations: kube_fields::user_annotations(&status.metadata.annotations),
            ..Metadata::default()
        };

        Self {
            api_version: API_VERSION.into(),
            kind: KIND.into(),
            metadata,
            spec,
            status: Some(status_json(status)),
        }
    }

    /// Adds the PID and program of the running command to the status.
    pub(super) fn with_process(mut self, process: Option<Process>) -> Self {
        if let (Some(status), Some(process)) = (&mut self.status, process) {
            status["pid"] = process.pid.into();
            status["command"] = process.command.into();
        }
        self
    }

    /// Returns the state in `status`, as `once get` exports it, unless that is pending.
    pub(super) fn started_state(&self) -> Option<&str> {
        let state = self.status.as_ref()?.get("state")?.as_str()?;
        let is_pending = state.is_empty() || state == console::state_label(State::Pending);
        (!is_pending).then_some(state)
    }

    pub(super) fn spec(&self) -> Result<TaskSpec, CliError> {
        let spec = self.spec.resolve();
        spec.map_err(|reason| CliError::usage(format!("{}: {reason}", self.metadata.name)))
    }
}

impl ResourceSpec {
    /// Fills in the defaults, and validates the result.
    fn resolve(&self) -> Result<TaskSpec, String> {
        let has_retries =
            self.retries.is_some() || self.backoff.is_some() || self.backoff_max.is_some();
        let policy = match self.policy {
            Some(PolicyName::AtLeastOnce) => {
                let millis = |text: DurationText| text.0.as_millis() as u64;
                Policy::AtLeastOnce {
                    retries_max: self.retries.unwrap_or(DEFAULT_RETRIES),
                    backoff_first_ms: self.backoff.map_or(DEFAULT_BACKOFF_MS, millis),
                    backoff_max_ms: self.backoff_max.map_or(DEFAULT_BACKOFF_MAX_MS, millis),
                }
            }
            _ if has_retries => {
                return Err("retries and backoff require policy: AtLeastOnce".into());
            }
            _ => Policy::AtMostOnce,
        };

        let ttl_ms = self.ttl.map(|ttl| ttl.0.as_millis() as u64);
        let spec = TaskSpec { policy, ttl_ms };
        spec.check()?;
        Ok(spec)
    }
}

/// Returns the `status` of a resource. Fields without a value are omitted.
fn status_json(status: &Status) -> Value {
    let (exit_code, error) = match &status.outcome {
        None => (None, None),
        Some(Outcome::Succeeded { code } | Outcome::Failed(Failure::Exit(code))) => {
            (Some(code), None)
        }
        Some(outcome) => (None, Some(describe_outcome(outcome))),
    };

    let conditions = status.conditions().into_iter().map(|condition| {
        let transition_at = match condition.kind {
            "Executed" => status.executed_at,
            "Complete" | "Failed" | "Abandoned" if condition.holds => {
                status.ended_at.or(status.executed_at)
            }
            _ => None,
        };
        json!({
            "type": condition.kind,
            "status": if condition.holds { "True" } else { "False" },
            "reason": condition.reason,
            "message": condition.message,
            "lastTransitionTime": console::format_time(transition_at.unwrap_or(status.created_at)),
        })
    });

    let executed = status.executed();
    let fields = json!({
        "executed": executed,
        "executor": status.executor,
        "executedAt": status.executed_at.map(console::format_time),
        "phase": if executed { "Executed" } else { "Pending" },
        "state": console::state_label(status.state),
        "attempt": status.attempt,
        "endedAt": status.ended_at.map(console::format_time),
        "exitCode": exit_code,
        "error": error,
        "resolvedBy": status.resolved_by,
        "createdBy": status.created_by,
        "createdAt": console::format_time(status.created_at),
        "generation": status.generation.as_u64(),
        "version": status.version.as_u64(),
        "conditions": conditions.collect::<Value>(),
    });
    without_nulls(fields).into()
}
