//! A job and its executions as JSON: what the API, the page and `--json` show.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::new_job::{HeaderValue, OnFailure};
use super::plan::COUNTED_MAX;
use crate::engine::state_machine::job::Why;

/// A job: what it was created with, and how it stands.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Job)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobView {
    /// No other job of the namespace ever has this number.
    pub id: u64,
    /// No other job of the namespace has this name.
    pub name: Option<String>,
    pub description: String,
    pub schedule: String,
    /// A name of the IANA database.
    pub(super) timezone: String,
    /// The URL that is called.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// A value may be a credential. It is shown as `***`, or as the file that it is in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) headers: Option<BTreeMap<String, HeaderValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) body: Option<String>,
    /// In place of `api`: a program and its arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// `AT_MOST_ONCE` or `AT_LEAST_ONCE`.
    #[serde(rename = "type")]
    pub(super) kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_retry_count: Option<u32>,
    /// The pause before the first retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retry_delay: Option<String>,
    /// `false`: it runs once.
    pub(super) is_recurring: bool,
    /// Of one attempt. A command may have none.
    pub(super) timeout: Option<String>,
    /// What happens to a tick that comes while the job runs: `allow`, `forbid` or `skip`.
    pub(super) overlap: &'static str,
    /// How late a tick may start.
    pub(super) start_within: Option<String>,
    /// The failure notification, with its URL masked. Lists omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) on_failure: Option<OnFailure>,
    pub(super) created_by: String,
    /// In UTC.
    pub(super) created_at: Option<String>,
    /// `SCHEDULED`, `PAUSED`, or `OVER`: it was to run once.
    pub state: &'static str,
    /// Why nothing happens though it is scheduled.
    pub(super) note: Option<String>,
    /// Why a failure notification has not been delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) notification_error: Option<String>,
    /// When it runs, with the days of the week, and what people may not expect of its schedule: as
    /// `once jobs apply` says it. Lists do not say it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub explained: Vec<String>,
    /// When it runs next.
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

/// One execution of a job, in its last attempt.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Execution)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExecutionView {
    /// Of the job.
    pub(super) id: u64,
    /// `RUNNING`, `RETRYING`, `SUCCESS`, `FAILED`, `MISSED` or `ABANDONED`.
    pub(super) status: &'static str,
    pub(super) retry_count: u32,
    /// When the last attempt began, in UTC.
    pub(super) execution_time: Option<String>,
    /// Why it failed, with the end of the answer or of the output.
    pub(super) error: Option<String>,
    /// The end of the answer or of the output, after success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) output: Option<String>,
    pub(super) worker: String,
    /// The date and time of the schedule that it is for, or `now-` and a number.
    pub(super) tick: String,
    pub(super) duration_ms: Option<u64>,
    /// Where in the log it was claimed: a fencing token.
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
    serde_json::to_value(view).expect("texts and numbers are JSON")
}

/// To the second, in UTC. `None`: some clock was set beyond the year 9999.
pub(super) fn time(at: SystemTime) -> Option<String> {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let second = i64::try_from(since.as_secs()).ok()?;
    Some(Timestamp::from_second(second).ok()?.to_string())
}

pub(super) fn reason_of_skip(ticks: u32, why: Why) -> String {
    let why = match why {
        Why::Late => "no worker was there in time",
        Why::Overlap => "the job was still running",
    };
    match ticks {
        1 => why.into(),
        COUNTED_MAX => format!("{why} for this tick and {ticks} or more before it"),
        _ => format!("{why} for this tick and {} before it", ticks - 1),
    }
}
