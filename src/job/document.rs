//! Whether a document makes sense as a job: what it leaves out is added, and what is wrong is
//! refused with its field.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use super::new_job::{
    self, HeaderValue, JobError, JobType, NewJob, OnFailure, OverlapType, Result, wrong,
};
use super::schedule::Schedule;
use super::{duration, webhook};
use crate::engine::state_machine::job::{
    ARGUMENTS_MAX, Action, Call, FirstSpec, JobOptions, JobSpec, NO_TIMEOUT_MS, Overlap,
    TIMEOUT_MS_MAX, TIMEOUT_MS_MIN, check_name,
};
use crate::engine::state_machine::task::Policy;

/// What `type` may be.
pub(crate) const AT_MOST_ONCE: &str = "AT_MOST_ONCE";
pub(crate) const AT_LEAST_ONCE: &str = "AT_LEAST_ONCE";

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];
const METHODS_WITH_BODY: [&str; 3] = ["POST", "PUT", "PATCH"];

/// Headers that are made of the call itself.
const HEADERS_OURS: [&str; 5] = [
    "host",
    "content-length",
    "transfer-encoding",
    "connection",
    "idempotency-key",
];

/// Of a call. A command has none.
const TIMEOUT_MS: u64 = 30_000;

/// The first retry comes after this time, in milliseconds, and each pause is twice the one before:
/// three retries outlive the restart of a target.
const RETRY_DELAY_MS: u64 = 10_000;
const RETRY_DELAY_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
const RETRIES_MAX: u32 = 1_000;

/// A tick may start so late at most, in milliseconds: 30 days.
const START_WITHIN_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
const DESCRIPTION_BYTES_MAX: usize = 1_024;

/// What a document says.
#[derive(Debug, Clone)]
pub(super) struct JobDocument {
    pub(super) spec: JobSpec,
    /// What is done when the job fails.
    pub(super) on_failure: Option<Action>,
}

impl JobDocument {
    /// Reads a job that is made now. `name` is for one that has none.
    pub(super) fn read(text: &str, now: Timestamp, name: Option<&str>) -> Result<Self> {
        let mut job = NewJob::read(text)?;
        job.name = job.name.or_else(|| name.map(String::from));
        let on_failure = job.on_failure.take().map(|given| {
            let named = |error: JobError| {
                let field = match error.field.as_str() {
                    "" => "onFailure".into(),
                    field => format!("onFailure.{field}"),
                };
                JobError { field, ..error }
            };
            action_on_failure(given).map_err(named)
        });
        Ok(Self {
            on_failure: on_failure.transpose()?,
            spec: spec(job, now)?,
        })
    }
}

/// What is done when a job fails, as a document of its own.
pub(super) fn read_on_failure(text: &str) -> Result<Action> {
    action_on_failure(OnFailure::read(text)?)
}

fn action_on_failure(given: OnFailure) -> Result<Action> {
    if given
        .method
        .as_ref()
        .is_some_and(|method| !METHODS_WITH_BODY.contains(&method.as_str()))
    {
        let what = "the call has a JSON about the failure: use POST, PUT or PATCH";
        return wrong("method", what);
    }
    let api = given.api.map(|url| webhook::read(url, check_url));
    action(Target {
        api: api.transpose().or_else(|what| wrong("api", what))?,
        method: given.method,
        headers: given.headers,
        body: None,
        command: given.command,
    })
}

/// The job, made at this time of the leader. Refused if its only tick is over, or if other tools read
/// its schedule differently. The job may be there since before: then its document is still right.
pub(super) fn made_at(spec: &JobSpec, now: Timestamp) -> Result<JobSpec> {
    if let Some(what) = Schedule::refusal(&spec.schedule) {
        return wrong("schedule", what);
    }
    let schedule = Schedule::of(spec).or_else(|what| wrong("schedule", what))?;
    let Some(after) = schedule.tick_at(now) else {
        return wrong("", "the clock of the leader is not set");
    };
    if schedule.next(after).is_none() {
        let what = format!("{:?} is in the past: use a later time", spec.schedule);
        return wrong("schedule", what);
    }
    let mut spec = spec.clone();
    spec.base.after = after;
    Ok(spec)
}

/// Checks the document of a job without a network, and returns the name of the job. `name` is for a
/// document that has none. So a test can check your files before they are deployed.
///
/// ```
/// let report = r#"{"schedule": "0 0 12 * * *", "type": "AT_MOST_ONCE", "command": ["report"]}"#;
/// assert_eq!(raft_once::job::check(report, Some("report")).unwrap(), "report");
///
/// let typo = report.replace("12", "25");
/// assert_eq!(raft_once::job::check(&typo, None).unwrap_err().field, "schedule");
/// ```
///
/// # Errors
///
/// The first field that is wrong.
pub fn check(text: &str, name: Option<&str>) -> Result<String> {
    let job = JobDocument::read(text, Timestamp::now(), name);
    job.map(|job| job.spec.more.name)
}

fn spec(mut job: NewJob, now: Timestamp) -> Result<JobSpec> {
    let zone_name = job.timezone.take().unwrap_or_else(|| "UTC".into());
    let Ok(zone) = TimeZone::get(&zone_name) else {
        let what = format!(
            "unknown time zone {zone_name:?}: use an IANA name such as UTC or Europe/Berlin"
        );
        return wrong("timezone", what);
    };
    job.schedule = Schedule::stored(&job.schedule);
    let schedule = Schedule::parse(&job.schedule, zone).or_else(|what| wrong("schedule", what))?;
    let is_recurring = job.is_recurring.unwrap_or(false);
    if is_recurring && schedule.is_single() {
        let what = "the schedule is a single time: leave this out";
        return wrong("isRecurring", what);
    }
    let Some(after) = schedule.tick_at(now) else {
        return wrong("", "the clock of this machine is not set");
    };
    if !schedule.is_single() && schedule.next(after).is_none() {
        let why = format!("{:?} is never due: there is no such date", job.schedule);
        return wrong("schedule", why);
    }
    let description = job.description.take().unwrap_or_default();
    if description.len() > DESCRIPTION_BYTES_MAX {
        return wrong("description", "a description has 1,024 bytes at most");
    }
    let name = job.name.take();
    if let Some(what) = name.as_deref().and_then(|name| check_name(name).err()) {
        return wrong("name", what);
    }
    let timeout = TIMEOUT_MS_MIN..=TIMEOUT_MS_MAX;
    let timeout_ms = duration_ms("timeout", job.timeout.take(), timeout)?;
    let start_within = 1_000..=START_WITHIN_MS_MAX;
    let more = JobOptions {
        name: name.unwrap_or_default(),
        overlap: overlap(&job)?,
        start_within_ms: duration_ms("startWithin", job.start_within.take(), start_within)?,
    };
    let policy = policy(&mut job)?;
    let text = std::mem::take(&mut job.schedule);
    if let Some(url) = &job.api {
        check_url(url).or_else(|what| wrong("api", what))?;
    }
    let action = action(Target {
        api: job.api,
        method: job.method,
        headers: job.headers,
        body: job.body,
        command: job.command,
    })?;
    let base = FirstSpec {
        schedule: text,
        zone: zone_name,
        after,
        policy,
        is_recurring,
        timeout_ms: timeout_ms.unwrap_or(match action {
            Action::Call(_) => TIMEOUT_MS,
            Action::Command(_) => NO_TIMEOUT_MS,
        }),
        description,
        action,
    };
    let spec = JobSpec { base, more };
    spec.check().or_else(|what| wrong("", what))?;
    Ok(spec)
}

fn policy(job: &mut NewJob) -> Result<Policy> {
    let delay_ms = duration_ms("retryDelay", job.retry_delay.take(), 1..=RETRY_DELAY_MS_MAX)?;
    let never = "an AT_MOST_ONCE job is never retried: leave this out, or use AT_LEAST_ONCE";
    match (job.r#type, job.max_retry_count) {
        (_, Some(retries)) if retries > RETRIES_MAX => {
            wrong("maxRetryCount", "this is a number from 0 to 1000")
        }
        (JobType::AtMostOnce, Some(1..)) => wrong("maxRetryCount", never),
        (JobType::AtMostOnce, _) if delay_ms.is_some() => wrong("retryDelay", never),
        (JobType::AtMostOnce, _) => Ok(Policy::AtMostOnce),
        (JobType::AtLeastOnce, retries) => {
            let (usual, backoff_first_ms) =
                (Policy::at_least_once(), delay_ms.unwrap_or(RETRY_DELAY_MS));
            Ok(Policy::AtLeastOnce {
                retries_max: retries.unwrap_or(usual.retries()),
                backoff_first_ms,
                // The longest pause, unless the first one is longer.
                backoff_max_ms: usual.backoff_ms(u32::MAX).max(backoff_first_ms),
            })
        }
    }
}

fn overlap(job: &NewJob) -> Result<Overlap> {
    match job.overlap {
        None => Ok(Overlap::Allow),
        Some(OverlapType::Forbid) => Ok(Overlap::Forbid),
        Some(OverlapType::Skip) => Ok(Overlap::Skip),
        Some(OverlapType::Allow) if job.r#type == JobType::AtMostOnce => Ok(Overlap::Allow),
        Some(OverlapType::Allow) => {
            let what = "an AT_LEAST_ONCE job runs once at a time: use forbid or skip";
            wrong("overlap", what)
        }
    }
}

/// The fields that say what is done. The URL has been checked.
struct Target {
    api: Option<String>,
    method: Option<String>,
    headers: Option<BTreeMap<String, HeaderValue>>,
    body: Option<Value>,
    command: Option<Vec<String>>,
}

fn action(mut job: Target) -> Result<Action> {
    match (job.api.take(), job.command.take()) {
        (Some(_), Some(_)) => wrong("command", "a job has an api or a command, and not both"),
        (None, None) => wrong("api", "a job needs an api to call, or a command to run"),
        (Some(url), None) => call(job, url).map(Action::Call),
        (None, Some(argv)) => {
            let of_calls = [
                ("method", job.method.is_some()),
                ("headers", job.headers.is_some()),
                ("body", job.body.is_some()),
            ];
            if let Some((field, _)) = of_calls.iter().find(|(_, is_there)| *is_there) {
                return wrong(field, "this belongs to an api, and the job has a command");
            }
            if !(1..=ARGUMENTS_MAX).contains(&argv.len()) {
                let what = "a command is a list of 1 to 64 texts, the program first";
                return wrong("command", what);
            }
            if argv[0].is_empty() || argv.iter().any(|arg| arg.contains('\0')) {
                let what = "the program has a name, and no argument has a NUL byte";
                return wrong("command", what);
            }
            Ok(Action::Command(argv))
        }
    }
}

fn check_url(url: &str) -> std::result::Result<(), String> {
    // The parser drops them in silence, and another one may not.
    if url.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err("a URL has no spaces and no line breaks".into());
    }
    let parsed = url::Url::parse(url).map_err(|error| format!("invalid URL: {error}"))?;
    if !matches!(parsed.scheme(), "http" | "https") {
        let scheme = parsed.scheme();
        return Err(format!("cannot call {scheme:?}: use http or https"));
    }
    if !parsed.username().is_empty() || parsed.password().is_some() {
        return Err("no user and password in a URL: use the header Authorization".into());
    }
    Ok(())
}

fn call(job: Target, url: String) -> Result<Call> {
    let method = job.method.unwrap_or_else(|| "POST".into());
    if !METHODS.contains(&method.as_str()) {
        let what = format!("{method:?} is not one of {}", METHODS.join(", "));
        return wrong("method", what);
    }
    let mut headers = headers(job.headers.unwrap_or_default())?;
    let body = match job.body {
        None => String::new(),
        Some(Value::String(text)) => text,
        Some(json) => json.to_string(),
    };
    let has_kind = headers
        .iter()
        .any(|(name, _)| name.to_ascii_lowercase().starts_with("content-type"));
    if !body.is_empty() && !has_kind {
        let kind = match serde_json::from_str(&body) {
            Ok(Value::Object(_) | Value::Array(_)) => "application/json",
            _ => "text/plain; charset=utf-8",
        };
        headers.push(("Content-Type".into(), kind.into()));
    }
    if !body.is_empty() && matches!(method.as_str(), "GET" | "HEAD") {
        return wrong("body", format!("a {method} has no body"));
    }
    Ok(Call {
        method,
        url,
        headers,
        body,
    })
}

fn headers(all: BTreeMap<String, HeaderValue>) -> Result<Vec<(String, String)>> {
    if all.len() >= ARGUMENTS_MAX {
        return wrong("headers", "this is an object of up to 63 names and texts");
    }
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let header = |(name, value): (String, HeaderValue)| {
        let is_ours = |ours: &&str| name.eq_ignore_ascii_case(ours);
        let read = if name.is_empty() || !name.bytes().all(is_token) {
            Err("invalid header name")
        } else if HEADERS_OURS.iter().any(is_ours) {
            Err("this header is set by the call itself")
        } else {
            super::headers::read(&name, value)
        };
        read.or_else(|what| wrong(&format!("headers.{name}"), what))
    };
    all.into_iter().map(header).collect()
}

fn duration_ms(
    field: &str,
    given: Option<new_job::Duration>,
    range: RangeInclusive<u64>,
) -> Result<Option<u64>> {
    let ms = match given {
        None => return Ok(None),
        Some(new_job::Duration::Text(text)) => {
            let parsed = duration::parse(&text).or_else(|what| wrong(field, what))?;
            parsed.as_millis() as u64
        }
        Some(new_job::Duration::Seconds(seconds)) => seconds.saturating_mul(1_000),
    };
    if range.contains(&ms) {
        return Ok(Some(ms));
    }
    let [least, most] =
        [range.start(), range.end()].map(|end| duration::format(Duration::from_millis(*end)));
    wrong(field, format!("this is from {least} to {most}"))
}

#[cfg(test)]
mod tests;
