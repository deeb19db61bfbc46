//! Converts a job from YAML to JSON. A body has no schema, so a value that YAML would change in
//! silence is kept as text or refused.

use std::collections::HashSet;
use std::path::Path;

use serde_json::{Number, Value};

use crate::error::CliError;

/// Returns the only document of `yaml`, which was read from `path`, as JSON.
pub(crate) fn to_json(yaml: &str, path: &Path) -> Result<String, CliError> {
    let invalid = |reason| CliError::usage(format!("{}: invalid YAML: {reason}", path.display()));

    // `country: NO` would otherwise be sent as `false`.
    let options = serde_saphyr::options! { strict_booleans: true };
    let mut documents = serde_saphyr::from_multiple_with_options::<Value>(yaml, options)
        .map_err(|error| invalid(error.without_snippet().to_string()))?;
    documents.retain(|document| !document.is_null());
    let [job] = documents.as_slice() else {
        let count = documents.len();
        return Err(invalid(format!(
            "it has {count} documents: write one job per file"
        )));
    };

    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !".+-_".contains(c);
    let words = yaml.split(is_separator).collect();
    if let Some(number) = changed_number(job, &words) {
        return Err(invalid(format!(
            "a value would be sent as the number {number}, which is not how it is written: put \
             it in quotes if it is text, or else write {number}"
        )));
    }
    Ok(job.to_string())
}

/// Returns a number that is not among the `words` of the source, as for `01234` or `1.10`.
fn changed_number<'a>(value: &'a Value, words: &HashSet<&str>) -> Option<&'a Number> {
    match value {
        Value::Number(number) => (!words.contains(&*number.to_string())).then_some(number),
        Value::Array(items) => items.iter().find_map(|item| changed_number(item, words)),
        Value::Object(fields) => fields.values().find_map(|item| changed_number(item, words)),
        Value::Null | Value::Bool(_) | Value::String(_) => None,
    }
}
