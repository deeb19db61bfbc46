//! Creates and changes a task: POST, PUT and PATCH. Each write is conditional on the version that
//! it was computed from, and is computed again if the task has changed meanwhile.

use std::time::SystemTime;

use axum::body::Bytes;
use axum::extract::{FromRequestParts, Path};
use axum::response::Response;
use hyper::header::USER_AGENT;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use raft_once::internal::{TaskClient, TaskSpec};
use raft_once::task::{State, Status, TaskError};
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use super::error::KubeError;
use super::object::{RequestObject, object, uid};
use super::options::{QueryOptions, Validation};
use super::ownership::{FieldValues, Ownership, fields_of};
use super::patch::{KubePatch, apply_operations, parse_object};
use super::{KubeApi, KubeResult, UserApi, WRITE_ATTEMPTS_MAX, read_task, tasks, with_warnings};
use crate::http::headers::header_text;
use crate::http::kube_auth::front_proxy::ForwardedFor;
use crate::http::response;
use crate::resource::desired::started_task_refusal;
use crate::resource::kube_fields::KubeFields;
use crate::task_steps;

const MANAGER_BYTES_MAX: usize = 128;

/// The rules of `generateName` in Kubernetes: five of these characters are appended to a prefix of
/// at most 58 bytes.
const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
const PREFIX_BYTES_MAX: usize = 58;

/// The options that all writes share.
pub(super) struct WriteOptions {
    /// The field manager that the `fieldManager` parameter names.
    manager: Option<String>,
    /// The default field manager of an update.
    user_agent: String,
    force: Option<bool>,
    is_dry_run: bool,
    validation: Validation,
    is_forwarded: bool,
}

impl<S: Sync> FromRequestParts<S> for WriteOptions {
    type Rejection = KubeError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, KubeError> {
        let query = QueryOptions::from_request_parts(parts, state).await?;

        let manager = query.get("fieldManager");
        if let Some(name) = manager
            && (name.len() > MANAGER_BYTES_MAX || name.contains(char::is_control))
        {
            let message = "Invalid value: must be at most 128 bytes, without control characters";
            return Err(KubeError::invalid("", "fieldManager", message));
        }

        // Only the product name is used, such as `kubectl` in `kubectl/v1.32.0`.
        let agent = header_text(&parts.headers, USER_AGENT);
        let agent = agent.and_then(|value| value.split('/').next());
        let agent = agent.filter(|name| !name.is_empty()).unwrap_or("unknown");

        Ok(Self {
            manager: manager.map(Into::into),
            user_agent: agent.chars().take(MANAGER_BYTES_MAX).collect(),
            force: query.flag("force"),
            is_dry_run: query.is_dry_run()?,
            validation: query.validation()?,
            is_forwarded: parts.extensions.get::<ForwardedFor>().is_some(),
        })
    }
}

pub(super) async fn create(
    UserApi(api): UserApi,
    Path(namespace): Path<String>,
    options: WriteOptions,
    headers: HeaderMap,
    body: Bytes,
) -> KubeResult {
    let mut body = parse_object(&headers, &body)?;
    let write = TaskWrite {
        api,
        namespace,
        options,
    };

    // `generateName` applies only to an object without a name.
    let metadata = &body["metadata"];
    let is_unnamed = metadata["name"].as_str().is_none_or(str::is_empty);
    let prefix = match metadata["generateName"].as_str() {
        Some(prefix) if is_unnamed && !prefix.is_empty() => Some(prefix.to_owned()),
        _ => None,
    };

    // If a generated name is taken, another is drawn. The client's own name gets one attempt.
    let attempts = if prefix.is_some() {
        WRITE_ATTEMPTS_MAX
    } else {
        1
    };
    let mut name = String::new();
    for _ in 0..attempts {
        if let Some(prefix) = &prefix {
            body["metadata"]["name"] = generate_name(prefix).into();
        }
        let request = write.parse_request(body.clone(), None)?;
        name.clone_from(&request.resource.metadata.name);
        if let Some(response) = write.create(request, None).await? {
            return Ok(response);
        }
    }

    Err(KubeError::already_exists(&name))
}

pub(super) async fn replace(
    UserApi(api): UserApi,
    Path((namespace, name)): Path<(String, String)>,
    options: WriteOptions,
    headers: HeaderMap,
    body: Bytes,
) -> KubeResult {
    let body = parse_object(&headers, &body)?;
    let write = TaskWrite {
        api,
        namespace,
        options,
    };
    write.edit(&name, |_| Ok(body.clone())).await
}

pub(super) async fn patch(
    UserApi(api): UserApi,
    Path((namespace, name)): Path<(String, String)>,
    options: WriteOptions,
    headers: HeaderMap,
    body: Bytes,
) -> KubeResult {
    let write = TaskWrite {
        api,
        namespace,
        options,
    };
    match KubePatch::parse(&headers, &body)? {
        KubePatch::Apply(config) => write.apply(&name, &config).await,
        _ if write.options.force.is_some() => {
            let message = "Forbidden: may not be specified for non-apply patch";
            Err(KubeError::invalid(&name, "force", message))
        }
        KubePatch::Merge(patch) => {
            let merge = |mut live| {
                json_patch::merge(&mut live, &patch);
                Ok(live)
            };
            write.edit(&name, merge).await
        }
        KubePatch::Json(operations) => {
            let apply_patch = |mut live| {
                apply_operations(&mut live, &operations, &name)?;
                Ok(live)
            };
            write.edit(&name, apply_patch).await
        }
    }
}

fn generate_name(prefix: &str) -> String {
    let prefix = &prefix[..prefix.floor_char_boundary(PREFIX_BYTES_MAX)];
    let suffix = (0..SUFFIX_LENGTH).filter_map(|_| SUFFIX_ALPHABET.choose(&mut rand::rng()));
    prefix
        .chars()
        .chain(suffix.map(|byte| char::from(*byte)))
        .collect()
}

/// One request's write to a task.
struct TaskWrite {
    api: KubeApi,
    namespace: String,
    options: WriteOptions,
}

impl TaskWrite {
    /// Applies `change` to the task's current object, and retries on a conflict.
    async fn edit(
        &self,
        name: &str,
        change: impl Fn(Value) -> Result<Value, KubeError>,
    ) -> KubeResult {
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let current = self.read(name).await?;
            let current = current.ok_or_else(|| KubeError::not_found(name))?;
            let edited = change(object(&self.namespace, &current))?;
            let request = self.parse_request(edited, Some(name))?;

            if let Some(response) = self.update(current, request, None).await? {
                return Ok(response);
            }
        }
        Err(KubeError::conflict(name))
    }

    /// Performs a server-side apply, creating the task if it is missing.
    async fn apply(&self, name: &str, config: &Value) -> KubeResult {
        let Some(manager) = &self.options.manager else {
            let message = "Required value: is required for apply patch";
            return Err(KubeError::invalid(name, "fieldManager", message));
        };
        if !config["metadata"]["managedFields"].is_null() {
            return Err(KubeError::bad_request("metadata.managedFields must be nil"));
        }

        let force = self.options.force.unwrap_or_default();
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let current = self.read(name).await?;

            // Start from the task's settable fields and their owners, or from an empty object.
            let mut ownership = Ownership(Vec::new());
            let mut merged = json!({ "metadata": {} });
            if let Some(status) = &current {
                ownership = Ownership(KubeFields::of(&status.metadata).managers);
                let live = object(&self.namespace, status);
                merged["spec"] = live["spec"].clone();
                for field in ["labels", "annotations", "generateName"] {
                    merged["metadata"][field] = live["metadata"][field].clone();
                }
            }
            ownership.apply(manager, &mut merged, config, force)?;

            // The rest of the configuration is validated like that of any other write.
            let mut desired = config.clone();
            overlay(&mut desired, merged);
            let request = self.parse_request(desired, Some(name))?;

            let written = match current {
                Some(current) => self.update(current, request, Some(ownership)).await?,
                // The UID refers to an object that has been deleted.
                None if request.uid.is_some() => return Err(KubeError::conflict(name)),
                None => self.create(request, Some(ownership)).await?,
            };
            if let Some(response) = written {
                return Ok(response);
            }
        }

        Err(KubeError::conflict(name))
    }

    async fn read(&self, name: &str) -> Result<Option<Status>, KubeError> {
        read_task(&self.api, &self.namespace, name).await
    }

    fn parse_request(&self, body: Value, name: Option<&str>) -> Result<RequestObject, KubeError> {
        RequestObject::parse(body, &self.namespace, name, self.options.validation)
    }

    /// Creates the task. Returns `None` if it already exists.
    async fn create(
        &self,
        mut request: RequestObject,
        ownership: Option<Ownership>,
    ) -> Result<Option<Response>, KubeError> {
        let name = request.resource.metadata.name.clone();
        if self.options.is_forwarded {
            let namespaces = self.api.namespaces()?;
            namespaces.check_creation(&self.namespace, &name).await?;
        }

        // A new task is always pending, so one that was exported after its start would run again.
        if let Some(state) = request.resource.started_state() {
            if self.read(&name).await?.is_some() {
                return Ok(None);
            }

            let message = started_task_refusal(&self.namespace, &name, state);
            return Err(KubeError::invalid(&name, "status.state", &message));
        }

        let task = TaskClient::new(
            tasks(&self.api, &self.namespace),
            name.clone(),
            request.spec()?,
        );

        let mut draft = task.draft();
        draft.created_at = SystemTime::now();
        let desired = self.desired_status(draft, &FieldValues::new(), &mut request, ownership)?;
        request.add_creation_warnings();

        let created = if self.options.is_dry_run {
            if self.read(&name).await?.is_some() {
                return Ok(None);
            }

            // A dry run stores nothing, so its result has no version.
            let mut object = object(&self.namespace, &desired);
            json_patch::merge(&mut object["metadata"], &json!({ "resourceVersion": null }));
            object
        } else {
            match task.create(desired.metadata).await {
                Ok(created) => object(&self.namespace, &created),
                Err(TaskError::Exists(_)) => return Ok(None),
                Err(error) => return Err(KubeError::from_task_error(error, &name)),
            }
        };

        let response = response::json(StatusCode::CREATED, &created);
        Ok(Some(with_warnings(response, &request.warnings)))
    }

    /// Updates the task. Returns `None` if it has changed since `current` was read.
    async fn update(
        &self,
        current: Status,
        mut request: RequestObject,
        ownership: Option<Ownership>,
    ) -> Result<Option<Response>, KubeError> {
        let name = &current.name;
        self.check_preconditions(&current, &request)?;

        if request.spec()?.policy != current.policy {
            let message = "Forbidden: field is immutable, except for ttl; deleting the task would \
                       let it run again, so keep its policy, retries and backoff in the manifest";
            return Err(KubeError::invalid(name, "spec", message));
        }

        let before = fields_of(&object(&self.namespace, &current));
        let mut desired = self.desired_status(current.clone(), &before, &mut request, ownership)?;

        if desired.ttl != current.ttl {
            let warning = task_steps::expiry_warning(&desired, SystemTime::now());
            request.warnings.extend(warning);
        }

        if desired != current && !self.options.is_dry_run {
            let tasks = tasks(&self.api, &self.namespace);
            let task = TaskClient::new(tasks, name.clone(), TaskSpec::default());
            match task.update(&current, &desired).await {
                Ok(Some(updated)) => desired.version = updated.version,
                Ok(None) | Err(TaskError::Missing) => return Ok(None),
                Err(error) => return Err(KubeError::from_task_error(error, name)),
            }
        }

        let response = super::ok(&object(&self.namespace, &desired));
        Ok(Some(with_warnings(response, &request.warnings)))
    }

    fn check_preconditions(
        &self,
        current: &Status,
        request: &RequestObject,
    ) -> Result<(), KubeError> {
        let uid = uid(&self.namespace, &current.name, current.generation);
        let has_expected_uid = request.uid.as_ref().is_none_or(|expected| *expected == uid);

        // A watch reports abandonment under a later version than the task's own, so a client may
        // know a claimed task by such a version.
        let is_claimed = matches!(current.state, State::Running | State::Abandoned);
        let is_current =
            |version| version == current.version || (is_claimed && version > current.version);

        if has_expected_uid && request.resource_version.is_none_or(is_current) {
            return Ok(());
        }
        Err(KubeError::conflict(&current.name))
    }

    /// Returns `current` with the requested TTL and metadata. `applied_ownership` is the result of
    /// a server-side apply. Without it, the writer becomes the owner of the fields that differ from
    /// `before`.
    fn desired_status(
        &self,
        current: Status,
        before: &FieldValues,
        request: &mut RequestObject,
        applied_ownership: Option<Ownership>,
    ) -> Result<Status, KubeError> {
        let stored = KubeFields::of(&current.metadata);
        let ttl = task_steps::ttl_of(request.spec()?);

        // The TTL is the only field of the spec that can change.
        let mut spec_changes = stored.spec_changes;
        if ttl != current.ttl {
            spec_changes = spec_changes.saturating_add(1);
        }
        let mut fields = KubeFields {
            spec_changes,
            generate_name: request.generate_name.clone(),
            durations: request.durations.clone(),
            managers: Vec::new(),
        };

        let mut desired = current;
        desired.ttl = ttl;
        desired.metadata = request.resource.metadata.to_task_metadata();
        let invalid =
            |message| KubeError::invalid(&request.resource.metadata.name, "metadata", message);
        desired.metadata.check().map_err(invalid)?;

        let is_apply = applied_ownership.is_some();
        let ownership = match applied_ownership {
            Some(applied) => applied,
            None => {
                // Store the other fields first, so that `after` spells the durations as the client
                // did, like `before`.
                fields.store(&mut desired.metadata);
                let after = fields_of(&object(&self.namespace, &desired));

                let mut updated = Ownership(request.managers.clone().unwrap_or(stored.managers));
                let manager = self.options.manager.as_ref();
                updated.update(manager.unwrap_or(&self.options.user_agent), before, &after);
                updated
            }
        };
        fields.managers = ownership.0;

        // If the fields do not fit, a server-side apply fails, because it depends on the recorded
        // owners. Any other write proceeds without them.
        let is_stored = fields.store(&mut desired.metadata);
        if !is_stored {
            let message = "the labels, annotations and managedFields of a task exceed 8,192 bytes";
            if is_apply {
                return Err(invalid(message));
            }
            request
                .warnings
                .push(format!("managedFields is dropped: {message}"));
        }

        Ok(desired)
    }
}

/// Replaces the settable fields of `config` with those of `merged`. A field of the wrong type is
/// left in place, so that validation reports it.
fn overlay(config: &mut Value, mut merged: Value) {
    let replace = |target: &mut Value, key: &str, value: Value| {
        let has_wrong_type = !(target[key].is_null() || target[key].is_object());
        if !has_wrong_type && let Some(fields) = target.as_object_mut() {
            fields.insert(key.into(), value);
        }
    };

    replace(config, "spec", merged["spec"].take());
    if let Some(metadata) = config.get_mut("metadata") {
        for key in ["labels", "annotations", "generateName"] {
            replace(metadata, key, merged["metadata"][key].take());
        }
    }
}
