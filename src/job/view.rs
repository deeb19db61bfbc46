//! The JSON representation of jobs and executions, shared by the HTTP API, the dashboard and
//! `--json`.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::new_job::{HeaderValue, OnFailure};

/// A job's definition and current state.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Job)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobView {
    /// Unique within the namespace, and never reused.
    pub id: u64,
    /// Unique within the namespace.
    pub name: Option<String>,
    pub description: String,
    pub schedule: String,
    /// An IANA time zone name.
    pub(super) timezone: String,
    /// The URL to call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// The request headers. Values may be credentials, so each appears as `***` or as its file
    /// name. The default Content-Type is omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) headers: Option<BTreeMap<String, HeaderValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) body: Option<String>,
    /// A program and its arguments, as an alternative to `api`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// `AT_MOST_ONCE` or `AT_LEAST_ONCE`.
    #[serde(rename = "type")]
    pub(super) kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_retry_count: Option<u32>,
    /// The delay before the first retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retry_delay: Option<String>,
    /// `false` if the job runs only once.
    pub(super) is_recurring: bool,
    /// The timeout of one attempt. A command may have none.
    pub(super) timeout: Option<String>,
    /// How a tick is handled while the job is running: `allow`, `forbid` or `skip`.
    pub(super) overlap: &'static str,
    /// How late a tick may start.
    pub(super) start_within: Option<String>,
    /// The failure notification, with its URL masked. Lists omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) on_failure: Option<OnFailure>,
    pub(super) created_by: String,
    /// The creation time, in UTC.
    pub(super) created_at: Option<String>,
    /// `SCHEDULED`, `PAUSED`, or `OVER` for a non-recurring job whose tick has run or was missed.
    pub state: &'static str,
    /// Why the job is not running although it is scheduled.
    pub(super) note: Option<String>,
    /// Whether ticks cannot start because an execution does not end or every worker is full.
    pub(super) is_blocked: bool,
    /// Why a failure notification has not been delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) notification_error: Option<String>,
    /// The upcoming runs with their weekdays, and notes on the schedule, as `once jobs apply`
    /// prints them. Lists omit it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub explained: Vec<String>,
    /// The next run.
    pub(super) next: Option<RunView>,
    /// How many executions have failed since the last success.
    pub(super) failures: usize,
    pub(super) last: Option<ExecutionView>,
    /// The last executions, up to 10, oldest first.
    pub(super) recent: Vec<ExecutionView>,
}

/// A time at which a job runs.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Run)]
#[serde(deny_unknown_fields)]
pub(crate) struct RunView {
    /// In UTC.
    at: String,
    /// In the time zone of the job.
    local: String,
}

/// One execution of a job, as of its latest attempt.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Execution)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExecutionView {
    /// The ID of the job.
    pub(super) id: u64,
    /// `RUNNING`, `RETRYING`, `SUCCESS`, `FAILED`, `MISSED` or `ABANDONED`.
    pub(super) status: &'static str,
    pub(super) retry_count: u32,
    /// When the last attempt began, in UTC.
    pub(super) execution_time: Option<String>,
    /// The failure reason, with the end of the response body or command output.
    pub(super) error: Option<String>,
    /// The lines of `error`, if the output had several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) error_lines: Vec<String>,
    /// The end of the response body or command output, after a success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) output: Option<String>,
    pub(super) worker: String,
    /// The scheduled date and time, or `now-` and a number for a manual run.
    pub(super) tick: String,
    pub(super) duration_ms: Option<u64>,
    /// The log version of the claim, usable as a fencing token.
    pub(super) version: u64,
}

impl RunView {
    pub(crate) fn new(at: Timestamp, zone: &TimeZone) -> Self {
        let local = at.to_zoned_datetime(zone.clone());
        Self {
            at: at.to_string(),
            local: local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string(),
        }
    }
}

pub(super) fn to_json(view: &impl serde::Serialize) -> Value {
    serde_json::to_value(view).expect("a view serializes to JSON")
}

/// Formats a time in UTC, to the second. Returns `None` beyond the year 9999.
pub(super) fn format_time(at: SystemTime) -> Option<String> {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let second = i64::try_from(since.as_secs()).ok()?;
    Some(Timestamp::from_second(second).ok()?.to_string())
}
