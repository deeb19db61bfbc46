//! Converts a job from YAML to JSON. A body has no schema, so a value that YAML would change in
//! silence is kept as text or refused.

use std::path::Path;

use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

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

    refuse_changed_numbers(yaml).map_err(invalid)?;
    Ok(job.to_string())
}

/// Fails if YAML reads an unquoted value as a number that JSON writes differently, such as `01234`
/// or `1.10`. A key stays text, unless an alias can make it a value.
fn refuse_changed_numbers(yaml: &str) -> Result<(), String> {
    let is_key = |end: usize| yaml[end..].trim_start_matches(' ').starts_with(':');

    for (event, span) in Parser::new_from_str(yaml).map_while(Result::ok) {
        if let Event::Scalar {
            value: word,
            style: ScalarStyle::Plain { .. },
            anchor_id,
            tag: None,
            ..
        } = event
            && (anchor_id != 0 || !span.end.byte_offset().is_some_and(is_key))
            && let Ok(Value::Number(number)) = serde_saphyr::from_str(&word)
            && number.to_string() != word
        {
            let line = span.start.line();
            return Err(format!(
                "{word} in line {line} would be sent as the number {number}: put it in quotes if \
                 it is text, or else write the number as JSON would"
            ));
        }
    }
    Ok(())
}
