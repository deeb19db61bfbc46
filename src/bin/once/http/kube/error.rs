//! Errors as Kubernetes `Status` objects. `kubectl` prints the message and acts on the reason.

use std::collections::BTreeMap;

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::RETRY_AFTER;
use raft_once::Version;
use raft_once::task::TaskError;
use serde_json::{Value, json};

use super::super::response::{self, ApiError};
use super::{GROUP, RESOURCE};
use crate::resource::KIND;

const RETRY_AFTER_S: u16 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KubeError {
    code: StatusCode,
    reason: &'static str,
    message: String,
    /// The name of the task, or empty if the error concerns none.
    name: String,
    /// The `StatusCause` objects of the response.
    causes: Vec<Value>,
    /// Set if nothing was done, so that clients may retry automatically.
    is_retryable: bool,
}

impl KubeError {
    fn new(code: StatusCode, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            reason,
            message: message.into(),
            name: String::new(),
            causes: Vec::new(),
            is_retryable: false,
        }
    }

    fn with_name(self, name: &str) -> Self {
        let name = name.into();
        Self { name, ..self }
    }

    fn with_cause(mut self, reason: &str, field: &str, message: &str) -> Self {
        let cause = json!({ "reason": reason, "field": field, "message": message });
        self.causes.push(cause);
        self
    }

    fn retryable(mut self) -> Self {
        self.is_retryable = true;
        self
    }

    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BadRequest", message)
    }

    pub(super) fn not_found(name: &str) -> Self {
        let message = format!("{RESOURCE}.{GROUP} {name:?} not found");
        Self::new(StatusCode::NOT_FOUND, "NotFound", message).with_name(name)
    }

    pub(super) fn unknown_path() -> Self {
        let message = "the server could not find the requested resource";
        Self::new(StatusCode::NOT_FOUND, "NotFound", message)
    }

    pub(super) fn already_exists(name: &str) -> Self {
        let message = format!("{RESOURCE}.{GROUP} {name:?} already exists");
        Self::new(StatusCode::CONFLICT, "AlreadyExists", message).with_name(name)
    }

    pub(super) fn conflict(name: &str) -> Self {
        let message = format!(
            "Operation cannot be fulfilled on {RESOURCE}.{GROUP} {name:?}: the object has been \
             modified; please apply your changes to the latest version and try again"
        );
        Self::new(StatusCode::CONFLICT, "Conflict", message).with_name(name)
    }

    pub(super) fn invalid(name: &str, field: &str, detail: &str) -> Self {
        let message = format!("{KIND}.{GROUP} {name:?} is invalid: {field}: {detail}");
        let error = Self::new(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", message);
        error
            .with_name(name)
            .with_cause("FieldValueInvalid", field, detail)
    }

    /// Creates the error for an option whose `value` is not among those `supported`.
    pub(super) fn unsupported(option: &str, value: &str, supported: &[&str]) -> Self {
        let supported = supported.join("\", \"");
        let message = format!("Unsupported value: {value:?}: supported values: \"{supported}\"");
        Self::invalid("", option, &message)
    }

    /// Creates the error for a server-side apply that conflicts with other field managers.
    /// `conflicts` maps each manager to its contested fields. kubectl and Helm parse the causes.
    pub(super) fn apply_conflicts(conflicts: &BTreeMap<String, Vec<String>>) -> Self {
        let count: usize = conflicts.values().map(Vec::len).sum();
        let lines = conflicts.iter().map(|(owner, paths)| match count {
            1 => format!("conflict with {owner}: {}", paths.concat()),
            _ => format!("conflicts with {owner}:\n- {}", paths.join("\n- ")),
        });
        let lines = lines.collect::<Vec<_>>().join("\n");
        let plural = if count == 1 { "" } else { "s" };
        let message = format!("Apply failed with {count} conflict{plural}: {lines}");

        let mut error = Self::new(StatusCode::CONFLICT, "Conflict", message);
        for (owner, paths) in conflicts {
            for path in paths {
                let cause = format!("conflict with {owner}");
                error = error.with_cause("FieldManagerConflict", path, &cause);
            }
        }
        error
    }

    pub(super) fn missing_namespace(namespace: &str) -> Self {
        let message = format!("namespaces {namespace:?} not found");
        Self::new(StatusCode::NOT_FOUND, "NotFound", message)
    }

    pub(super) fn terminating(namespace: &str, name: &str) -> Self {
        let message = format!(
            "{RESOURCE}.{GROUP} {name:?} is forbidden: unable to create new content in namespace \
             {namespace} because it is being terminated"
        );
        let cause = format!("namespace {namespace} is being terminated");
        let error = Self::new(StatusCode::FORBIDDEN, "Forbidden", message).with_name(name);
        error.with_cause("NamespaceTerminating", "metadata.namespace", &cause)
    }

    pub(super) fn unknown_media_type() -> Self {
        let message = "the body of the request was in an unknown format - accepted media types \
            include: application/json-patch+json, application/merge-patch+json, \
            application/apply-patch+yaml";
        Self::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "UnsupportedMediaType",
            message,
        )
    }

    /// Creates the 410 error that makes a client list again.
    pub(super) fn expired(detail: &str) -> Self {
        let message = format!("too old resource version: {detail}");
        Self::new(StatusCode::GONE, "Expired", message)
    }

    pub(super) fn too_old() -> Self {
        Self::expired("a task was removed since")
    }

    pub(super) fn too_new(requested: Version, current: Version) -> Self {
        let message = format!("Too large resource version: {requested}, current: {current}");
        let error = Self::new(StatusCode::GATEWAY_TIMEOUT, "Timeout", message);
        error.with_cause("ResourceVersionTooLarge", "", "Too large resource version")
    }

    pub(super) fn too_many_watches(limit: usize, scope: &str) -> Self {
        let message = format!("this voter serves at most {limit} watches {scope}: retry later");
        Self::new(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests", message).retryable()
    }

    pub(super) fn not_ready(reason: &str) -> Self {
        Self::unavailable(format!("this voter {reason}")).retryable()
    }

    pub(super) fn unavailable(message: String) -> Self {
        let code = StatusCode::SERVICE_UNAVAILABLE;
        Self::new(code, "ServiceUnavailable", message)
    }

    pub(super) fn from_task_error(error: TaskError, name: &str) -> Self {
        let message = error.to_string();
        match error {
            TaskError::Missing => Self::not_found(name),
            TaskError::Exists(_) => Self::already_exists(name),
            TaskError::Busy => Self::conflict(name),
            TaskError::Invalid(_) => Self::invalid(name, "metadata", &message),
            TaskError::DiskFull => Self::new(
                StatusCode::INSUFFICIENT_STORAGE,
                "InsufficientStorage",
                message,
            )
            .with_name(name),
            TaskError::Denied(_) | TaskError::Full => {
                Self::new(StatusCode::FORBIDDEN, "Forbidden", message).with_name(name)
            }
            _ => Self::unavailable(message).with_name(name),
        }
    }

    /// Returns the object of kind `Status`.
    pub(super) fn to_status(&self) -> Value {
        // As in Kubernetes, a validation error names the kind, and other errors the resource.
        let kind = if self.reason == "Invalid" {
            KIND
        } else {
            RESOURCE
        };
        let mut details =
            json!({ "name": self.name, "group": GROUP, "kind": kind, "causes": self.causes });
        if self.is_retryable {
            details["retryAfterSeconds"] = RETRY_AFTER_S.into();
        }

        json!({
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": self.message,
            "reason": self.reason,
            "details": details,
            "code": self.code.as_u16(),
        })
    }
}

impl From<ApiError> for KubeError {
    fn from(error: ApiError) -> Self {
        let reason = match error.status {
            StatusCode::UNAUTHORIZED => "Unauthorized",
            StatusCode::FORBIDDEN => "Forbidden",
            StatusCode::TOO_MANY_REQUESTS => "TooManyRequests",
            StatusCode::SERVICE_UNAVAILABLE => "ServiceUnavailable",
            _ => "BadRequest",
        };
        Self {
            is_retryable: error.status == StatusCode::TOO_MANY_REQUESTS,
            ..Self::new(error.status, reason, error.message)
        }
    }
}

impl IntoResponse for KubeError {
    fn into_response(self) -> Response {
        let mut response = response::json(self.code, &self.to_status());
        if self.is_retryable {
            response
                .headers_mut()
                .insert(RETRY_AFTER, RETRY_AFTER_S.into());
        }
        response
    }
}
