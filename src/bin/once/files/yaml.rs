//! Reads YAML for jobs and tasks. A value that YAML would change in silence is kept as text or
//! refused, and errors are described in the terms of the file instead of those of the parser.

use std::path::Path;

use raft_once::internal::{TASKS_MAX, without_rust_types};
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};
use serde_saphyr::{Error, MessageFormatter, Options, TagPolicy, UserMessageFormatter};

use crate::error::CliError;

const UNSUITABLE_TAG: &str = "the tag does not suit this value or its field: remove the tag";

/// Returns the parser's options. They refuse unknown tags, because the parser would drop them and
/// read `!secret token` as `token`.
pub(crate) fn options() -> Options {
    serde_saphyr::options! {
        tag_policy: TagPolicy::RejectUnsupported,
        budget: serde_saphyr::budget! {
            max_documents: TASKS_MAX as usize,
            // All items of a list may share one anchor. Other limits bound what aliases expand to.
            enforce_alias_anchor_ratio: false,
        },
    }
}

/// Describes an error in `yaml`, without its location.
pub(crate) fn describe_error(error: &Error, yaml: &str) -> String {
    let first_char = error.location().and_then(|at| {
        let line = yaml.lines().nth((at.line() as usize).checked_sub(1)?)?;
        line.chars().nth((at.column() as usize).checked_sub(1)?)
    });

    match (error.original_error(), first_char) {
        (Error::UnsupportedTag { tag, .. }, _) => format!(
            "the tag {tag} is not supported: write the value itself, in quotes if it begins with !"
        ),
        (Error::UnknownAnchor { .. }, _) | (Error::ExternalMessage { .. }, Some('*')) => {
            "a value that begins with * refers to an anchor, but there is no such anchor: put text \
             in quotes, as in \"*/5 * * * *\""
                .into()
        }
        (Error::ExternalMessage { .. }, Some('@')) => {
            "a value that begins with @ must be in quotes, as in \"@daily\"".into()
        }
        (Error::ExternalMessage { msg, .. }, Some('{')) if msg.contains("<document start>") => {
            "a second object begins here: put a line with --- between the two".into()
        }
        (Error::InvalidScalar { ty, .. }, _) if *ty != "u32" => UNSUITABLE_TAG.into(),
        (Error::TaggedScalarCannotDeserializeIntoString { .. }, _) => UNSUITABLE_TAG.into(),
        (Error::UnexpectedValueForUnitEnumVariant { .. }, _) => "expected a string".into(),
        (Error::NullIntoString { .. }, _) => "expected a string, but found no value".into(),
        (Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. }, _) => {
            "the document is too large or too deeply nested, counting what its aliases repeat"
                .into()
        }
        (error, _) => without_rust_types(&UserMessageFormatter.format_message(error)),
    }
}

/// Returns the only document of `yaml`, which was read from `path`, as JSON.
pub(crate) fn to_json(yaml: &str, path: &Path) -> Result<String, CliError> {
    let invalid = |reason| CliError::invalid_file(path, format!("invalid YAML: {reason}"));
    let syntax_error = |error: Error| {
        let reason = describe_error(&error, yaml);
        invalid(match error.location() {
            Some(at) => format!("line {}, column {}: {reason}", at.line(), at.column()),
            None => reason,
        })
    };

    // `country: NO` would otherwise be sent as `false`.
    let mut options = options();
    options.strict_booleans = true;

    let mut documents =
        serde_saphyr::from_multiple_with_options::<Value>(yaml, options).map_err(syntax_error)?;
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
