//! Job headers, whose values may be secrets. A value can be read from a file on the worker, which
//! keeps it out of the replicated state, backups and API responses.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde_json::Value;

use super::new_job::HeaderValue;
use crate::engine::state_machine::job::HttpCall;
use crate::text;

/// Suffix of a stored header name whose value is a file name. A colon is invalid in a header name,
/// so a release without this feature fails the call instead of sending it.
const FILE_SUFFIX: &str = ":file";

/// Replaces a masked value.
pub(super) const MASK: &str = "***";

pub(super) const INVALID_FILE_NAME: &str =
    "invalid file name: it must not contain a slash or begin with a dot";

const VALUE_BYTES_MAX: u64 = 8 * 1024;

/// Validates a header and returns it in its stored form.
pub(super) fn to_stored(name: &str, value: HeaderValue) -> Result<(String, String), &'static str> {
    match value {
        HeaderValue::File { file } if is_valid_file_name(&file) => {
            Ok((format!("{name}{FILE_SUFFIX}"), file))
        }
        HeaderValue::File { .. } => Err(INVALID_FILE_NAME),
        HeaderValue::Text(text) if text == MASK => {
            Err("this value is masked: write the real value")
        }
        HeaderValue::Text(text) if is_valid_value(&text) => Ok((name.into(), text)),
        HeaderValue::Text(_) => Err("a header value must be printable ASCII"),
    }
}

/// Appends the default `Content-Type` for `body`, unless the stored `headers` have one, with a
/// value or a file.
pub(super) fn add_default_content_type(headers: &mut Vec<(String, String)>, body: &str) {
    let mut names = headers
        .iter()
        .map(|(name, _)| name.trim_suffix(FILE_SUFFIX));
    if !names.any(|name| name.eq_ignore_ascii_case("content-type")) {
        headers.push(default_content_type(body));
    }
}

fn default_content_type(body: &str) -> (String, String) {
    let content_type = match serde_json::from_str(body) {
        Ok(Value::Object(_) | Value::Array(_)) => "application/json",
        _ => "text/plain; charset=utf-8",
    };
    ("Content-Type".into(), content_type.into())
}

/// Returns the headers that a document needs in order to describe `call`. The default
/// `Content-Type` is left out, because its mask could not be applied again.
pub(super) fn without_default(call: &HttpCall) -> &[(String, String)] {
    match call.headers.split_last() {
        Some((last, others))
            if !call.body.is_empty() && *last == default_content_type(&call.body) =>
        {
            others
        }
        _ => &call.headers,
    }
}

/// Returns a header for display. Its value is masked, because it may be a credential.
pub(super) fn masked((name, value): &(String, String)) -> (String, HeaderValue) {
    match name.strip_suffix(FILE_SUFFIX) {
        Some(name) => {
            let file = value.clone();
            (name.into(), HeaderValue::File { file })
        }
        None => (name.clone(), HeaderValue::Text(MASK.into())),
    }
}

/// Returns a header for sending, reading its value from the secrets directory if necessary.
pub(super) fn resolve(
    (name, value): &(String, String),
    dir: Option<&Path>,
) -> Result<(String, String), String> {
    let Some(name) = name.strip_suffix(FILE_SUFFIX) else {
        return Ok((name.clone(), value.clone()));
    };
    let secret = read_secret(&format!("the header {name}"), value, dir)?;
    Ok((name.into(), secret))
}

/// Reads a single-line file in the secrets directory. `label` names the secret in errors.
pub(super) fn read_secret(label: &str, file: &str, dir: Option<&Path>) -> Result<String, String> {
    let error_message = |cause: &str| format!("{label} is in the file {file:?}, but {cause}");
    let dir = dir.ok_or_else(|| {
        error_message("this worker has no secrets directory: start it with --job-secrets FOLDER")
    })?;

    // Guard against path traversal here too, because the stored name was validated by another node.
    if !is_valid_file_name(file) {
        return Err(error_message("that name is invalid"));
    }

    // Read one byte more than the limit, to detect a file that exceeds it.
    let mut bytes = Vec::new();
    let length = File::open(dir.join(file))
        .and_then(|handle| handle.take(VALUE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error_message(&format!("the worker cannot read it: {error}")))?;

    let text = text::decode(&bytes).ok_or_else(|| error_message("it is not valid UTF-8"))?;
    let text = text.trim_end_matches(['\r', '\n']);
    if is_valid_value(text) && length as u64 <= VALUE_BYTES_MAX {
        Ok(text.into())
    } else {
        Err(error_message(
            "it is not one line of up to 8 KiB of printable ASCII",
        ))
    }
}

pub(super) fn is_valid_file_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\\', '\0'])
}

fn is_valid_value(value: &str) -> bool {
    value
        .bytes()
        .all(|byte| matches!(byte, b'\t' | b' '..=b'~'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> HeaderValue {
        HeaderValue::Text(text.into())
    }

    fn file(name: &str) -> HeaderValue {
        HeaderValue::File { file: name.into() }
    }

    #[test]
    fn file_value_is_sent_but_never_displayed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("token"), "\u{feff}Bearer x\r\n").unwrap();
        let header = to_stored("Authorization", file("token")).unwrap();
        let resolved = resolve(&header, Some(dir.path()));
        assert_eq!(resolved, Ok(("Authorization".into(), "Bearer x".into())));
        let displayed = masked(&header);
        assert_eq!(displayed, ("Authorization".into(), file("token")));
        let error = resolve(&header, None).unwrap_err();
        assert!(error.contains("--job-secrets"), "{error}");
        let plain = to_stored("X-Key", text("secret")).unwrap();
        assert_eq!(masked(&plain), ("X-Key".into(), text("***")));
        assert!(to_stored("X-Key", text("***")).is_err());
    }

    /// Path traversal would let a job send the cluster secret to its author.
    #[test]
    fn file_outside_secrets_dir_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["../secret", "/etc/passwd", "..", ".", "", "a/b"] {
            assert!(to_stored("X", file(name)).is_err(), "{name}");
            let forged = (format!("X{FILE_SUFFIX}"), name.into());
            assert!(resolve(&forged, Some(dir.path())).is_err(), "{name}");
        }
    }
}
