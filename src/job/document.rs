//! Validates a job document and fills in its defaults. Every error names the offending field.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::Timestamp;
use reqwest::header::HeaderName;
use serde_json::Value;

use super::export::{CurrentJob, Export};
use super::new_job::{
    self, HeaderValue, JobError, JobType, NewJob, OnFailure, OverlapType, Result, invalid,
};
use super::schedule::{self, Schedule};
use super::{duration, headers, webhook};
use crate::engine::state_machine::job::{
    ARGUMENTS_MAX, Action, BaseSpec, HttpCall, JobOptions, JobSpec, NO_TIMEOUT_MS, Overlap,
    TIMEOUT_MS_MAX, TIMEOUT_MS_MIN, check_name,
};
use crate::engine::state_machine::task::Policy;

/// The values of the `type` field.
pub(crate) const AT_MOST_ONCE: &str = "AT_MOST_ONCE";
pub(crate) const AT_LEAST_ONCE: &str = "AT_LEAST_ONCE";

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];
const METHODS_WITH_BODY: [&str; 3] = ["POST", "PUT", "PATCH"];

/// Headers that the worker sets itself, which a job cannot override.
const RESERVED_HEADERS: [&str; 5] = [
    "host",
    "content-length",
    "transfer-encoding",
    "connection",
    "idempotency-key",
];

/// The default timeout of a call. Commands have none.
const DEFAULT_CALL_TIMEOUT_MS: u64 = 30_000;

/// The default delay before the first retry. It doubles with each retry, so three retries outlast a
/// restart of the target.
const DEFAULT_RETRY_DELAY_MS: u64 = 10_000;
const RETRY_DELAY_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
const RETRIES_MAX: u32 = 1_000;

/// Upper bound on `startWithin`: 30 days.
const START_WITHIN_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
const DESCRIPTION_BYTES_MAX: usize = 1_024;

/// A validated job document.
#[derive(Debug, Clone)]
pub struct JobDocument {
    pub(super) spec: JobSpec,
    /// The failure notification.
    pub(super) on_failure: Option<Action>,
    /// Whether the document has `isRecurring`.
    states_recurrence: bool,
    /// Whether the document has `name`.
    states_name: bool,
    export: Option<Export>,
}

impl JobDocument {
    /// Parses and validates a job offline. `name` is the default for a document without one.
    pub fn read(text: &str, name: Option<&str>) -> Result<Self> {
        Self::parse(text, Timestamp::now(), name)
    }

    /// Parses and validates a job as of `now`. `name` is the default for a document without one.
    pub(super) fn parse(text: &str, now: Timestamp, name: Option<&str>) -> Result<Self> {
        let mut fields = new_job::parse_object(text)?;
        let export = Export::take_from(&mut fields);
        let mut job = NewJob::from_fields(fields, text)?;

        let states_name = job.name.is_some();
        if export.is_some() && !states_name && name.is_some() {
            let message = "this was printed for a job without a name, which cannot be changed: \
                           delete that job and give this one a `name`";
            return invalid("name", message);
        }
        job.name = job.name.or_else(|| name.map(String::from));

        let prefix_field = |error: JobError| {
            let field = format!("onFailure.{}", error.field);
            JobError { field, ..error }
        };
        let on_failure = job.on_failure.take().map(build_failure_action);

        Ok(Self {
            on_failure: on_failure.transpose().map_err(prefix_field)?,
            states_recurrence: job.is_recurring.is_some(),
            states_name,
            export,
            spec: build_spec(job, now)?,
        })
    }

    /// Returns the job's name, which may be the default.
    pub fn name(&self) -> Option<&str> {
        self.spec.name()
    }

    /// Returns whether the job has a name that its document does not state.
    pub fn has_default_name(&self) -> bool {
        !self.states_name && self.name().is_some()
    }

    /// Fails if the document must not create or change `job`.
    ///
    /// This is separate from parsing, because the document of an unchanged job must stay valid.
    pub(super) fn check_change(&self, job: CurrentJob) -> Result<()> {
        self.check_export(job)?;
        self.check_recurrence()
    }

    /// Fails if this is an export that says something about `job` which would be ignored.
    pub(super) fn check_export(&self, job: CurrentJob) -> Result<()> {
        self.export
            .as_ref()
            .map_or(Ok(()), |export| export.check(job))
    }

    /// Fails if the schedule has a second tick and the document does not say whether that runs.
    /// Authors who omit the field mean either, so there is no default.
    fn check_recurrence(&self) -> Result<()> {
        let spec = &self.spec;
        let schedule = Schedule::from_spec(spec).or_else(|message| invalid("schedule", message))?;
        let first_tick = schedule.next(spec.after);
        let second_tick = first_tick.and_then(|first| schedule.next(first));
        if self.states_recurrence || second_tick.is_none() {
            return Ok(());
        }

        let message = format!(
            "{:?} is due more than once: add \"isRecurring\": true to run the job each time, or \
             \"isRecurring\": false to run it only the next time",
            spec.schedule
        );
        invalid("isRecurring", message)
    }
}

/// Parses a standalone `onFailure` document.
pub(super) fn parse_on_failure(text: &str) -> Result<Action> {
    build_failure_action(new_job::read_fields(new_job::parse_object(text)?)?)
}

fn build_failure_action(on_failure: OnFailure) -> Result<Action> {
    let lacks_body = |method: &String| !METHODS_WITH_BODY.contains(&method.as_str());
    if on_failure.method.as_ref().is_some_and(lacks_body) {
        let message = "a notification has a JSON body: use POST, PUT or PATCH";
        return invalid("method", message);
    }

    let api = on_failure.api.map(webhook::to_stored);
    build_action(ActionFields {
        api: api.transpose().or_else(|message| invalid("api", message))?,
        method: on_failure.method,
        headers: on_failure.headers,
        body: None,
        command: on_failure.command,
    })
}

/// Returns the spec for a job created at the leader's time `now`, so that only later ticks run.
///
/// Fails if its only tick has passed or if other cron tools interpret its schedule differently.
/// These checks are separate from parsing, because the document of an existing job must stay valid.
pub(super) fn spec_created_at(spec: &JobSpec, now: Timestamp) -> Result<JobSpec> {
    if let Some(message) = schedule::refusal(&spec.schedule) {
        return invalid("schedule", message);
    }

    let schedule = Schedule::from_spec(spec).or_else(|message| invalid("schedule", message))?;
    let Some(after) = schedule.tick_at(now) else {
        return invalid("", "the leader's clock is not set");
    };
    if schedule.next(after).is_none() {
        let message = format!("{:?} is in the past: use a later time", spec.schedule);
        return invalid("schedule", message);
    }

    let mut spec = spec.clone();
    spec.base.after = after;
    Ok(spec)
}

/// Validates a job document offline and returns the job's name, for example to test job files
/// before deploying them. `name` is the default for a document without one.
///
/// ```
/// let report = r#"{"schedule": "0 0 12 * * *", "isRecurring": true,
///                  "type": "AT_MOST_ONCE", "command": ["report"]}"#;
/// assert_eq!(raft_once::job::check(report, Some("report")).unwrap(), "report");
///
/// let typo = report.replace("12", "25");
/// assert_eq!(raft_once::job::check(&typo, None).unwrap_err().field, "schedule");
/// ```
///
/// # Errors
///
/// Returns the first invalid field.
pub fn check(text: &str, name: Option<&str>) -> Result<String> {
    JobDocument::read(text, name).map(|job| job.spec.extension.name)
}

fn build_spec(mut job: NewJob, now: Timestamp) -> Result<JobSpec> {
    let zone_name = job.timezone.take().unwrap_or_else(|| "UTC".into());
    let Ok(zone) = schedule::find_zone(&zone_name) else {
        let message = format!(
            "unknown time zone {zone_name:?}: use an IANA name such as UTC or Europe/Berlin"
        );
        return invalid("timezone", message);
    };

    job.schedule = schedule::without_fraction(&job.schedule);
    let schedule =
        Schedule::parse(&job.schedule, zone).or_else(|message| invalid("schedule", message))?;
    let is_recurring = job.is_recurring.unwrap_or(false);
    if is_recurring && schedule.is_single() {
        let message = "the schedule is a single date and time: omit this field";
        return invalid("isRecurring", message);
    }

    let Some(after) = schedule.tick_at(now) else {
        return invalid("", "this machine's clock is not set");
    };
    if !schedule.is_single() && schedule.next(after).is_none() {
        let message = format!("{:?} is never due: there is no such date", job.schedule);
        return invalid("schedule", message);
    }

    let description = job.description.take().unwrap_or_default();
    if description.len() > DESCRIPTION_BYTES_MAX {
        return invalid("description", "the description exceeds 1,024 bytes");
    }

    if let Some(name) = &job.name {
        check_name(name).or_else(|message| invalid("name", message))?;
    }

    let timeout_range = TIMEOUT_MS_MIN..=TIMEOUT_MS_MAX;
    let timeout_ms = duration_ms("timeout", job.timeout.take(), timeout_range)?;
    let start_within_range = 1_000..=START_WITHIN_MS_MAX;
    let extension = JobOptions {
        name: job.name.take().unwrap_or_default(),
        overlap: build_overlap(&job)?,
        start_within_ms: duration_ms("startWithin", job.start_within.take(), start_within_range)?,
    };

    let policy = build_policy(&mut job)?;

    if let Some(url) = &job.api {
        webhook::check_url(url).or_else(|message| invalid("api", message))?;
    }
    let action = build_action(ActionFields {
        api: job.api,
        method: job.method,
        headers: job.headers,
        body: job.body,
        command: job.command,
    })?;

    let base = BaseSpec {
        schedule: job.schedule,
        zone: zone_name,
        after,
        policy,
        is_recurring,
        timeout_ms: timeout_ms.unwrap_or(match action {
            Action::Call(_) => DEFAULT_CALL_TIMEOUT_MS,
            Action::Command(_) => NO_TIMEOUT_MS,
        }),
        description,
        action,
    };

    let spec = JobSpec { base, extension };
    spec.check().or_else(|message| invalid("", message))?;
    Ok(spec)
}

fn build_policy(job: &mut NewJob) -> Result<Policy> {
    let delay_ms = duration_ms("retryDelay", job.retry_delay.take(), 1..=RETRY_DELAY_MS_MAX)?;
    let never_retried =
        "an AT_MOST_ONCE job is never retried: omit this field, or use AT_LEAST_ONCE";

    match (job.r#type, job.max_retry_count) {
        (_, Some(retries)) if retries > RETRIES_MAX => {
            invalid("maxRetryCount", "must be an integer from 0 to 1000")
        }
        (JobType::AtMostOnce, Some(1..)) => invalid("maxRetryCount", never_retried),
        (JobType::AtMostOnce, _) if delay_ms.is_some() => invalid("retryDelay", never_retried),
        (JobType::AtMostOnce, _) => Ok(Policy::AtMostOnce),
        (JobType::AtLeastOnce, retries) => {
            let defaults = Policy::at_least_once();
            let backoff_first_ms = delay_ms.unwrap_or(DEFAULT_RETRY_DELAY_MS);
            Ok(Policy::AtLeastOnce {
                retries_max: retries.unwrap_or(defaults.retries()),
                backoff_first_ms,
                // Use the default cap, unless the first delay already exceeds it.
                backoff_max_ms: defaults.backoff_ms(u32::MAX).max(backoff_first_ms),
            })
        }
    }
}

fn build_overlap(job: &NewJob) -> Result<Overlap> {
    match job.overlap {
        // For an at-least-once job, `Allow` acts as `Forbid`. It is valid as the default, but an
        // explicit `allow` is rejected because it would not be honored.
        None => Ok(Overlap::Allow),
        Some(OverlapType::Forbid) => Ok(Overlap::Forbid),
        Some(OverlapType::Skip) => Ok(Overlap::Skip),
        Some(OverlapType::Allow) if job.r#type == JobType::AtMostOnce => Ok(Overlap::Allow),
        Some(OverlapType::Allow) => {
            let message = "an AT_LEAST_ONCE job runs once at a time: use forbid or skip";
            invalid("overlap", message)
        }
    }
}

/// The fields that define an action. The URL has already been validated.
struct ActionFields {
    api: Option<String>,
    method: Option<String>,
    headers: Option<BTreeMap<String, HeaderValue>>,
    body: Option<Value>,
    command: Option<Vec<String>>,
}

fn build_action(mut fields: ActionFields) -> Result<Action> {
    match (fields.api.take(), fields.command.take()) {
        (Some(_), Some(_)) => invalid("command", "specify either api or command, not both"),
        (None, None) => invalid("api", "a job needs an api to call, or a command to run"),
        (Some(url), None) => build_call(fields, url).map(Action::Call),
        (None, Some(argv)) => {
            let call_fields = [
                ("method", fields.method.is_some()),
                ("headers", fields.headers.is_some()),
                ("body", fields.body.is_some()),
            ];
            if let Some((field, _)) = call_fields.iter().find(|(_, is_set)| *is_set) {
                return invalid(
                    field,
                    "this field belongs to an api, but the job has a command",
                );
            }

            if !(1..=ARGUMENTS_MAX).contains(&argv.len()) {
                let message = "must be a list of 1 to 64 strings, starting with the program";
                return invalid("command", message);
            }
            if argv[0].is_empty() || argv.iter().any(|arg| arg.contains('\0')) {
                let message =
                    "the program must not be empty, and no argument may contain a NUL byte";
                return invalid("command", message);
            }

            Ok(Action::Command(argv))
        }
    }
}

fn build_call(fields: ActionFields, url: String) -> Result<HttpCall> {
    let method = fields.method.unwrap_or_else(|| "POST".into());
    if !METHODS.contains(&method.as_str()) {
        let message = format!("{method:?} is not one of {}", METHODS.join(", "));
        return invalid("method", message);
    }
    let mut headers = build_headers(fields.headers.unwrap_or_default())?;

    let body = match fields.body {
        None => String::new(),
        Some(Value::String(text)) => text,
        Some(json) => json.to_string(),
    };

    if !body.is_empty() {
        if matches!(method.as_str(), "GET" | "HEAD") {
            let message = format!("a {method} request has no body: omit this field");
            return invalid("body", message);
        }
        headers::add_default_content_type(&mut headers, &body);
    }

    Ok(HttpCall {
        method,
        url,
        headers,
        body,
    })
}

fn build_headers(entries: BTreeMap<String, HeaderValue>) -> Result<Vec<(String, String)>> {
    // Reserve one header for the Content-Type that `build_call` may add.
    if entries.len() >= ARGUMENTS_MAX {
        return invalid("headers", "at most 63 headers are allowed");
    }

    let header = |(name, value): (String, HeaderValue)| {
        let is_reserved = |reserved: &&str| name.eq_ignore_ascii_case(reserved);
        let parsed = if HeaderName::from_bytes(name.as_bytes()).is_err() {
            Err("invalid header name")
        } else if RESERVED_HEADERS.iter().any(is_reserved) {
            Err("this header is set by the call itself")
        } else {
            headers::to_stored(&name, value)
        };
        parsed.or_else(|message| invalid(&format!("headers.{name}"), message))
    };

    entries.into_iter().map(header).collect()
}

fn duration_ms(
    field: &str,
    value: Option<new_job::Duration>,
    range: RangeInclusive<u64>,
) -> Result<Option<u64>> {
    let ms = match value {
        None => return Ok(None),
        Some(new_job::Duration::Text(text)) => {
            let parsed = duration::parse(&text).or_else(|message| invalid(field, message))?;
            parsed.as_millis() as u64
        }
        Some(new_job::Duration::Seconds(seconds)) => seconds.saturating_mul(1_000),
    };

    if range.contains(&ms) {
        return Ok(Some(ms));
    }

    let min = duration::format(Duration::from_millis(*range.start()));
    let max = duration::format(Duration::from_millis(*range.end()));
    invalid(field, format!("must be from {min} to {max}"))
}

#[cfg(test)]
mod tests;
