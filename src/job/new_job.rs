//! The JSON of a job, and its description for the API.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_path_to_error::Segment;
use utoipa::ToSchema;

use super::json::{UniqueNames, without_rust_types};

/// Why a job is refused: the field, and what is wrong with it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobError {
    /// The field's name; empty if it is about the document as a whole.
    pub field: String,
    /// What is wrong, in words.
    pub message: String,
}

debug_is_display!(JobError);

impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field.as_str() {
            "" => f.write_str(&self.message),
            field => write!(f, "{field}: {}", self.message),
        }
    }
}

impl std::error::Error for JobError {}

pub type Result<T> = std::result::Result<T, JobError>;

pub(super) fn wrong<T>(field: &str, message: impl Into<String>) -> Result<T> {
    Err(JobError {
        field: field.into(),
        message: message.into(),
    })
}

/// A job to be created. It has an `api` or a `command`.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(examples(json!({
    "schedule": "0 0 12 * * MON-FRI",
    "api": "https://example.com/daily-report",
    "type": "AT_MOST_ONCE",
    "isRecurring": true
})))]
pub struct NewJob {
    /// Unique in the namespace. With a name you can apply the same document again.
    #[schema(pattern = "^(?![0-9]+$)[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")]
    pub(super) name: Option<String>,
    /// Six fields, seconds first: second, minute, hour, day of month, month, day of week, with
    /// names like MON-FRI. Or a short form like @daily and @every 5m, or a date and time.
    #[schema(min_length = 1, max_length = 128, example = "0 0 12 * * MON-FRI")]
    pub(super) schedule: String,
    /// A name of the IANA database.
    #[schema(default = "UTC")]
    pub(super) timezone: Option<String>,
    /// The http or https URL that is called.
    pub(super) api: Option<String>,
    #[schema(default = "POST", pattern = "^(GET|HEAD|POST|PUT|PATCH|DELETE)$")]
    pub(super) method: Option<String>,
    /// The headers of the call. Each is a value, or the name of a file in the folder of
    /// --job-secrets.
    pub(super) headers: Option<BTreeMap<String, HeaderValue>>,
    /// A text as it stands. Any other JSON is sent as JSON.
    #[schema(value_type = Option<Value>)]
    #[serde(default, deserialize_with = "null_too")]
    pub(super) body: Option<Value>,
    /// In place of `api`: a program and its arguments. Refused unless the voters are started with
    /// --allow-commands.
    #[schema(min_items = 1, max_items = 64)]
    pub(super) command: Option<Vec<String>>,
    pub(super) r#type: JobType,
    /// If this is left out, the job runs once.
    #[schema(default = false)]
    pub(super) is_recurring: Option<bool>,
    /// The most retries of an AT_LEAST_ONCE job. If this is left out: 3.
    #[schema(maximum = 1000)]
    pub(super) max_retry_count: Option<u32>,
    /// The pause before the first retry: 10s, if this is left out. Each pause is twice the one
    /// before.
    pub(super) retry_delay: Option<Duration>,
    /// The limit for one attempt, from 100ms to 30 days. If this is left out: 30s for a call, none
    /// for a command.
    pub(super) timeout: Option<Duration>,
    pub(super) overlap: Option<OverlapType>,
    /// How late a tick may start, from 1s to 30 days.
    pub(super) start_within: Option<Duration>,
    #[schema(max_length = 1024)]
    pub(super) description: Option<String>,
    pub(super) on_failure: Option<OnFailure>,
}

/// What is done when a job has failed for good, was missed, or lost its worker: a call with a small
/// JSON about the failure, or a command.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct OnFailure {
    /// The http or https URL that is called. Slack and Mattermost show the `text` of the JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) api: Option<WebhookUrl>,
    #[schema(default = "POST", pattern = "^(POST|PUT|PATCH)$")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) method: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) headers: Option<BTreeMap<String, HeaderValue>>,
    /// In place of `api`: a program and its arguments.
    #[schema(min_items = 1, max_items = 64)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) command: Option<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum JobType {
    AtMostOnce,
    AtLeastOnce,
}

/// What happens to a tick that comes while the job runs: it starts, it waits, or it is not run.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum OverlapType {
    Allow,
    Forbid,
    Skip,
}

/// A duration like 90s or 1h30m, or a number of seconds.
#[derive(Deserialize, ToSchema)]
#[serde(
    untagged,
    expecting = "this is a duration, as \"30s\", or a number of seconds"
)]
pub(super) enum Duration {
    Text(String),
    Seconds(u64),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "a header is a text of printable ASCII, or {\"file\": \"name\"}"
)]
pub(super) enum HeaderValue {
    Text(String),
    File { file: String },
}

/// A URL, or the name of a file in the directory of --job-secrets that contains one. Responses mask
/// the path of a URL.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected a URL or {\"file\": \"name\"}"
)]
pub(super) enum WebhookUrl {
    Text(String),
    File { file: String },
}

/// A field that is there with null is not left out.
fn null_too<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<Option<Value>, D::Error> {
    Value::deserialize(from).map(Some)
}

impl NewJob {
    /// Reads JSON. Whether the job makes sense is another question.
    pub(super) fn read(text: &str) -> Result<Self> {
        read(text)
    }
}

impl OnFailure {
    pub(super) fn read(text: &str) -> Result<Self> {
        read(text)
    }
}

fn read<T: DeserializeOwned>(text: &str) -> Result<T> {
    let mut json = serde_json::Deserializer::from_str(text);
    let UniqueNames(document) =
        serde_path_to_error::deserialize(&mut json).map_err(|error| refused(&error))?;
    json.end().map_err(|error| not_json(&error))?;
    if !document.is_object() {
        return wrong("", "a job is a JSON object");
    }
    serde_path_to_error::deserialize(document).map_err(|error| refused(&error))
}

fn not_json(error: &serde_json::Error) -> JobError {
    JobError {
        field: String::new(),
        message: format!("this is not valid JSON: {error}"),
    }
}

/// Names the field as people wrote it, without places in lists.
fn refused(error: &serde_path_to_error::Error<serde_json::Error>) -> JobError {
    if !error.inner().is_data() {
        return not_json(error.inner());
    }
    let names = error.path().iter().filter_map(|part| match part {
        Segment::Map { key } => Some(key.as_str()),
        _ => None,
    });
    let field = names.collect::<Vec<_>>().join(".");
    let said = error.inner().to_string();
    // Only serde's message names a field that is missing.
    let (what, name) = said.split_once(" field `").unwrap_or_default();
    let (name, known) = name.split_once('`').unwrap_or_default();
    match what {
        "missing" => JobError {
            field: name.into(),
            message: "a job needs this field".into(),
        },
        "unknown" => JobError {
            field,
            message: format!(
                "a job has no such field{}",
                known
                    .replace('`', "")
                    .replace(", expected one of", "; it has")
            ),
        },
        _ => JobError {
            field,
            // The line is that of the whole value.
            message: without_rust_types(said.split(" at line ").next().unwrap_or(&said)),
        },
    }
}
