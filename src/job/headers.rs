//! Headers whose values are in files on the worker: no voter, backup or reader of the job has them.

use std::io::Read;
use std::path::Path;

use super::new_job::HeaderValue;

/// Behind the name of a header whose value is in a file. No header has a colon in its name, so that
/// a build that does not know this makes no call.
const FROM_FILE: &str = ":file";

/// What a value is shown as.
pub(super) const HIDDEN: &str = "***";

pub(super) const INVALID_FILE_NAME: &str =
    "invalid file name: it must not contain a slash or begin with a dot";

/// The longest value, in bytes.
const VALUE_BYTES_MAX: u64 = 8 * 1024;

/// A header as a job has it. An error says what is wrong.
pub(super) fn read(name: &str, value: HeaderValue) -> Result<(String, String), &'static str> {
    match value {
        HeaderValue::File { file } if is_file_name(&file) => {
            Ok((format!("{name}{FROM_FILE}"), file))
        }
        HeaderValue::File { .. } => Err(INVALID_FILE_NAME),
        HeaderValue::Text(text) if text == HIDDEN => {
            Err("this value was hidden: write the value itself")
        }
        HeaderValue::Text(text) if is_value(&text) => Ok((name.into(), text)),
        HeaderValue::Text(_) => Err("the value of a header is printable ASCII"),
    }
}

/// As it is shown: values may be credentials.
pub(super) fn show((name, value): &(String, String)) -> (String, HeaderValue) {
    match name.strip_suffix(FROM_FILE) {
        Some(name) => {
            let file = value.clone();
            (name.into(), HeaderValue::File { file })
        }
        None => (name.clone(), HeaderValue::Text(HIDDEN.into())),
    }
}

/// As it is sent.
pub(super) fn resolve(
    (name, value): &(String, String),
    folder: Option<&Path>,
) -> Result<(String, String), String> {
    let Some(name) = name.strip_suffix(FROM_FILE) else {
        return Ok((name.clone(), value.clone()));
    };
    let secret = read_secret(&format!("the header {name}"), value, folder)?;
    Ok((name.into(), secret))
}

/// Reads the line in a file of the secrets directory. `what` names it in errors.
pub(super) fn read_secret(what: &str, file: &str, folder: Option<&Path>) -> Result<String, String> {
    let failed = |why: &str| format!("{what} is in the file {file:?}, and {why}");
    let folder = folder.ok_or_else(|| {
        failed("this worker has no such files: start it with --job-secrets FOLDER")
    })?;
    // The state has what another voter has checked, and a path would lead anywhere.
    if !is_file_name(file) {
        return Err(failed("that name is invalid"));
    }
    let mut text = String::new();
    let read = std::fs::File::open(folder.join(file));
    let read = read.and_then(|open| open.take(VALUE_BYTES_MAX + 1).read_to_string(&mut text));
    let length = read.map_err(|error| failed(&format!("the worker cannot read it: {error}")))?;
    let text = text.trim_end_matches(['\r', '\n']);
    if is_value(text) && length as u64 <= VALUE_BYTES_MAX {
        Ok(text.into())
    } else {
        Err(failed(
            "it is not one line of up to 8 KiB of printable ASCII",
        ))
    }
}

pub(super) fn is_file_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\\', '\0'])
}

fn is_value(value: &str) -> bool {
    value
        .bytes()
        .all(|byte| byte == b'\t' || (0x20..0x7f).contains(&byte))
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
    fn value_from_a_file_is_sent_and_never_shown() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("token"), "Bearer x\n").unwrap();
        let header = read("Authorization", file("token")).unwrap();
        let sent = resolve(&header, Some(folder.path()));
        assert_eq!(sent, Ok(("Authorization".into(), "Bearer x".into())));
        let shown = show(&header);
        assert_eq!(shown, ("Authorization".into(), file("token")));
        let error = resolve(&header, None).unwrap_err();
        assert!(error.contains("--job-secrets"), "{error}");
        let plain = read("X-Key", text("secret")).unwrap();
        assert_eq!(show(&plain), ("X-Key".into(), text("***")));
        assert!(read("X-Key", text("***")).is_err());
    }

    /// The attack: a job sends the secret of the cluster to its author.
    #[test]
    fn file_outside_of_the_folder_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["../secret", "/etc/passwd", "..", ".", "", "a/b"] {
            assert!(read("X", file(name)).is_err(), "{name}");
            let forged = (format!("X{FROM_FILE}"), name.into());
            assert!(resolve(&forged, Some(folder.path())).is_err(), "{name}");
        }
    }
}
