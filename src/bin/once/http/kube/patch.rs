//! Parses the bodies of writes: objects in JSON or YAML, and the three kinds of patch.

use hyper::HeaderMap;
use json_patch::PatchOperation;
use serde_json::Value;

use super::error::KubeError;
use crate::files::yaml;
use crate::http::headers::media_type;

const OPERATIONS_MAX: usize = 1_000;

/// Limits on an object while a JSON patch is applied, because each `copy` can double its size and
/// depth.
const DEPTH_MAX: usize = 32;
const OBJECT_BYTES_MAX: usize = 128 * 1024;

pub(super) enum KubePatch {
    /// A JSON merge patch (RFC 7386).
    Merge(Value),
    /// A JSON patch (RFC 6902).
    Json(Vec<PatchOperation>),
    /// The configuration of a server-side apply.
    Apply(Value),
}

impl KubePatch {
    pub(super) fn parse(headers: &HeaderMap, body: &[u8]) -> Result<Self, KubeError> {
        match media_type(headers) {
            "application/merge-patch+json" => parse_json(body).map(Self::Merge),
            "application/apply-patch+yaml" => parse_yaml(body).map(Self::Apply),
            "application/json-patch+json" => {
                let operations: Vec<_> = serde_json::from_slice(body).map_err(|error| {
                    KubeError::bad_request(format!("invalid JSON patch: {error}"))
                })?;
                if operations.len() > OPERATIONS_MAX {
                    let message =
                        format!("a JSON patch may have at most {OPERATIONS_MAX} operations");
                    return Err(KubeError::bad_request(message));
                }
                Ok(Self::Json(operations))
            }
            _ => Err(KubeError::unknown_media_type()),
        }
    }
}

/// Applies a JSON patch one operation at a time, so that the limits are checked after each.
pub(super) fn apply_operations(
    object: &mut Value,
    operations: &[PatchOperation],
    name: &str,
) -> Result<(), KubeError> {
    for (index, operation) in operations.iter().enumerate() {
        let invalid = |message: &str| {
            let message = format!(
                "operation {index} at {:?}: {message}",
                operation.path().as_str()
            );
            KubeError::invalid(name, "patch", &message)
        };

        let patched = json_patch::patch(object, std::slice::from_ref(operation));
        patched.map_err(|error| invalid(&error.kind.to_string()))?;

        if estimate_size(object, DEPTH_MAX).is_none_or(|size| size > OBJECT_BYTES_MAX) {
            return Err(invalid("the result is too large"));
        }
    }
    Ok(())
}

/// Estimates the size of `value` in bytes. Returns `None` if it is nested deeper than `depth`.
fn estimate_size(value: &Value, depth: usize) -> Option<usize> {
    let depth = depth.checked_sub(1)?;
    let inner = match value {
        Value::String(text) => Some(text.len()),
        Value::Array(items) => items.iter().map(|item| estimate_size(item, depth)).sum(),
        Value::Object(fields) => {
            let field = |(name, item): (&String, _)| Some(name.len() + estimate_size(item, depth)?);
            fields.iter().map(field).sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => Some(0),
    };

    // Each value counts two more bytes, so that even empty ones add to the size.
    Some(inner? + 2)
}

/// Parses the body of a POST or PUT.
pub(super) fn parse_object(headers: &HeaderMap, body: &[u8]) -> Result<Value, KubeError> {
    match media_type(headers) {
        "application/yaml" => parse_yaml(body),
        _ => parse_json(body),
    }
}

fn parse_json(body: &[u8]) -> Result<Value, KubeError> {
    let parsed = serde_json::from_slice(body);
    parsed.map_err(|error| KubeError::bad_request(format!("the body is not valid JSON: {error}")))
}

/// Parses YAML. JSON is tried first, because most clients send it and its surrogate pair escapes
/// are not valid YAML.
fn parse_yaml(body: &[u8]) -> Result<Value, KubeError> {
    parse_json(body).or_else(|_| {
        serde_saphyr::from_slice_with_options(body, yaml::options()).map_err(|error| {
            KubeError::bad_request(format!(
                "the body is not valid YAML: {}",
                yaml::describe_error(&error, &String::from_utf8_lossy(body))
            ))
        })
    })
}
