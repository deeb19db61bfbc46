//! The JSON format of a job, and its OpenAPI schema.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use serde_path_to_error::Segment;
use utoipa::ToSchema;

use super::json::{UniqueKeys, field_text, without_rust_types};

/// A validation error in a job document.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobError {
    /// The name of the invalid field, or empty if the error concerns the whole document.
    pub field: String,
    /// A description of the error.
    pub message: String,
}

debug_is_display!(JobError);

impl JobError {
    pub(super) fn new(field: &str, message: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            message: message.into(),
        }
    }
}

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

pub(super) fn invalid<T>(field: &str, message: impl Into<String>) -> Result<T> {
    Err(JobError::new(field, message))
}

/// A job definition. It has either an `api` or a `command`.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(examples(json!({
    "schedule": "0 0 12 * * MON-FRI",
    "api": "https://example.com/daily-report",
    "type": "AT_MOST_ONCE",
    "isRecurring": true
})))]
pub struct NewJob {
    /// Unique within the namespace. A name lets you apply the same document repeatedly.
    #[schema(pattern = "^(?![0-9]+$)[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")]
    pub(super) name: Option<String>,
    /// A cron expression of six fields: second, minute, hour, day of month, month, day of week.
    /// Names such as MON-FRI are allowed. Alternatively, a shorthand such as @daily or @every 5m,
    /// or a single date and time.
    #[schema(min_length = 1, max_length = 128, example = "0 0 12 * * MON-FRI")]
    pub(super) schedule: String,
    /// An IANA time zone name.
    #[schema(default = "UTC")]
    pub(super) timezone: Option<String>,
    /// The HTTP or HTTPS URL to call.
    pub(super) api: Option<String>,
    #[schema(default = "POST", pattern = "^(GET|HEAD|POST|PUT|PATCH|DELETE)$")]
    pub(super) method: Option<String>,
    /// The request headers. Each value is a string, or names a file in the directory of
    /// --job-secrets.
    pub(super) headers: Option<BTreeMap<String, HeaderValue>>,
    /// The request body. A string is sent verbatim, null is no body, and any other value is sent as
    /// JSON.
    #[schema(value_type = Option<Value>)]
    pub(super) body: Option<Value>,
    /// A program and its arguments, as an alternative to `api`. Rejected unless the voters run with
    /// --allow-commands.
    #[schema(min_items = 1, max_items = 64)]
    pub(super) command: Option<Vec<String>>,
    pub(super) r#type: JobType,
    /// Whether the job runs at every tick, or only at the next one. Required unless the schedule is
    /// a single date and time.
    pub(super) is_recurring: Option<bool>,
    /// The maximum number of retries of an AT_LEAST_ONCE job. Defaults to 3.
    #[schema(maximum = 1000)]
    pub(super) max_retry_count: Option<u32>,
    /// The delay before the first retry, which doubles with each further retry. Defaults to 10s.
    pub(super) retry_delay: Option<Duration>,
    /// The timeout of one attempt, from 100ms to 30 days. Defaults to 30s for a call and to none
    /// for a command.
    pub(super) timeout: Option<Duration>,
    pub(super) overlap: Option<OverlapType>,
    /// How late a tick may start, from 1s to 30 days.
    pub(super) start_within: Option<Duration>,
    #[schema(max_length = 1024)]
    pub(super) description: Option<String>,
    pub(super) on_failure: Option<OnFailure>,
}

/// The notification for an execution that failed permanently, was missed or lost its worker: an
/// HTTP call with a small JSON report, or a command.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct OnFailure {
    /// The HTTP or HTTPS URL to call. Slack and Mattermost display the report's `text` field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) api: Option<WebhookUrl>,
    #[schema(default = "POST", pattern = "^(POST|PUT|PATCH)$")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) method: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) headers: Option<BTreeMap<String, HeaderValue>>,
    /// A program and its arguments, as an alternative to `api`.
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

/// How to handle a tick that is due while the job is running: start it (allow), delay it (forbid)
/// or drop it (skip).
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
    expecting = "expected a duration such as \"30s\", or a number of seconds"
)]
pub(super) enum Duration {
    Text(String),
    Seconds(u64),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected a string of printable ASCII, or {\"file\": \"name\"}"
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

impl NewJob {
    /// Deserializes the `fields` of `text` without validating their values. A body becomes the
    /// string that is sent.
    pub(super) fn from_fields(fields: Map<String, Value>, text: &str) -> Result<Self> {
        let mut job: Self = read_fields(fields)?;

        // Take a JSON body from the original text, because `Value` sorts keys and rounds long
        // numbers.
        if job.body.as_ref().is_some_and(|body| !body.is_string()) {
            job.body = field_text(text, "body").map(Value::String).or(job.body);
        }

        Ok(job)
    }
}

/// Parses a JSON object, and rejects duplicate keys.
pub(super) fn parse_object(text: &str) -> Result<Map<String, Value>> {
    let mut json = serde_json::Deserializer::from_str(text);
    let UniqueKeys(document) = serde_path_to_error::deserialize(&mut json).map_err(field_error)?;
    json.end().map_err(|error| syntax_error(&error))?;

    match document {
        Value::Object(fields) => Ok(fields),
        Value::Array(_) => invalid(
            "",
            "this is a list, but a document must be one object: save each job in a file of its \
             own. `once jobs get JOB` prints a whole job, whereas a list omits `onFailure`",
        ),
        _ => invalid(
            "",
            "a job must be an object with fields, as `once jobs get JOB` prints it",
        ),
    }
}

/// Deserializes the fields of an object without validating their values.
pub(super) fn read_fields<T: DeserializeOwned>(document: Map<String, Value>) -> Result<T> {
    serde_path_to_error::deserialize(Value::Object(document)).map_err(field_error)
}

fn syntax_error(error: &serde_json::Error) -> JobError {
    JobError::new("", format!("invalid JSON: {error}"))
}

/// Converts a deserialization error, naming the field by its dotted path without array indexes.
fn field_error(error: serde_path_to_error::Error<serde_json::Error>) -> JobError {
    if !error.inner().is_data() {
        return syntax_error(error.inner());
    }

    let names = error.path().iter().filter_map(|part| match part {
        Segment::Map { key } => Some(key.as_str()),
        _ => None,
    });
    let field = names.collect::<Vec<_>>().join(".");

    // The name of a missing field appears only in serde's message, as in "missing field `type`".
    let text = error.inner().to_string();
    let (kind, name) = text.split_once(" field `").unwrap_or_default();
    let (name, expected_fields) = name.split_once('`').unwrap_or_default();
    match kind {
        "missing" => JobError::new(name, "a job needs this field"),
        "unknown" => {
            let known = expected_fields
                .replace('`', "")
                .replace(", expected one of", "; it has");
            JobError::new(&field, format!("a job has no such field{known}"))
        }
        _ => JobError {
            field,
            // Drop the line number, which refers to the whole value.
            message: without_rust_types(text.split(" at line ").next().unwrap_or(&text)),
        },
    }
}
