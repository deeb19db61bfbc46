//! The public status of a job and its executions.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use super::document::{self, AT_LEAST_ONCE, AT_MOST_ONCE, JobDocument};
use super::execution::{Execution, State};
use super::export::CurrentJob;
use super::miss::Miss;
use super::new_job::JobError;
use super::outcome::one_line;
use super::schedule::{self, Schedule, timestamp};
use super::view::{JobView, RunView, format_time, to_json};
use super::{blocked, duration, headers, webhook};
use crate::clock::system_time;
use crate::engine::protocol::{JobDetails, JobWorkers, ObservedJob};
use crate::engine::server::LIVENESS_TIMEOUT_MS;
use crate::engine::state_machine::job::{
    Action, ExecutionEnd, ExecutionPhase, ExecutionResult, ExecutionRow, JobId, JobRow, JobSpec,
    Marker, NO_TIMEOUT_MS, NotificationRow, Overlap, Slot, Tick,
};
use crate::engine::state_machine::task::Policy;
use crate::id::Version;

/// The number of executions that count as recent.
const RECENT_MAX: usize = 10;

/// If the last claimed tick is further in the future than this, it was claimed under a skewed
/// clock.
const CLOCK_AHEAD_THRESHOLD_MS: i64 = 60_000;

/// A time at which a job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NextRun {
    /// The date and time in the job's own time zone.
    pub tick: Tick,
    /// The instant at which the tick is due.
    pub at: SystemTime,
}

/// A snapshot of a job. All times are by the leader's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    observed: ObservedJob,
    /// The data stored beside the job's row. Empty in listings.
    pub(super) details: JobDetails,
    notification_error: Option<String>,
    /// The explanation if no worker can run the job.
    no_worker_note: Option<String>,
    /// Whether a worker that can run the job is known to be up.
    has_worker: bool,
    now: Timestamp,
}

impl Status {
    pub(super) fn new(observed: ObservedJob, workers: &JobWorkers, namespace: &str) -> Self {
        let program = observed.job.spec.program();
        let no_worker_note = match (workers.can_run(program), program) {
            (true, _) => None,
            (false, Some(program)) if workers.count > 0 => Some(format!(
                "no worker allows {program}: start a voter with `once serve --jobs {namespace} \
                 --allow-commands={program}`"
            )),
            (false, _) => Some(format!(
                "no worker: start a voter with `once serve --jobs {namespace}`"
            )),
        };

        Self {
            observed,
            details: JobDetails::default(),
            notification_error: None,
            has_worker: workers.is_complete && no_worker_note.is_none(),
            no_worker_note,
            now: timestamp(workers.now_ms),
        }
    }

    /// Records the error of a queued notification. The first error is kept, and the queue lists the
    /// most severe kind first.
    pub(super) fn add_notification(&mut self, queued: &NotificationRow) {
        let Some(error) = &queued.error else { return };

        let disposition = match queued.retry {
            Some(_) => "to be retried",
            None => "given up",
        };
        self.notification_error
            .get_or_insert_with(|| format!("notification failed, {disposition}: {error}"));
    }

    /// Returns why a failure notification of this job has not been delivered.
    ///
    /// It is `None` in the status that a change returns.
    pub fn notification_error(&self) -> Option<&str> {
        self.notification_error.as_deref()
    }

    /// Copies `onFailure` from the document that was just committed.
    pub(super) fn with_on_failure(mut self, document: &JobDocument) -> Self {
        self.details.on_failure.clone_from(&document.on_failure);
        self
    }

    pub(super) fn row(&self) -> &JobRow {
        &self.observed.job
    }

    /// Returns the time since the last heartbeat of a running execution.
    pub(super) fn heartbeat_age_ms(&self, slot: Slot) -> u64 {
        let mut ages = self.observed.heartbeat_ages_ms.iter();
        ages.find(|(other, _)| *other == slot)
            .map_or(0, |(_, ms)| *ms)
    }

    /// Returns whether a worker could start an execution within `ms`.
    pub(super) fn may_start_within(&self, ms: u64) -> bool {
        let job = self.row();
        let first_due_ms = self
            .schedule()
            .and_then(|schedule| schedule.due_ms(blocked::first_unclaimed(job, &schedule)?));

        let is_due = first_due_ms.is_some_and(|due_ms| due_ms <= self.now_ms() + ms);
        let has_work = is_due || job.pending_manual_run().is_some();
        has_work && self.no_worker_note.is_none()
    }

    /// Returns the job's ID, which is never reused.
    pub fn id(&self) -> JobId {
        self.observed.job.id
    }

    /// Returns the job's name, if it has one.
    pub fn name(&self) -> Option<&str> {
        self.observed.job.spec.name()
    }

    /// Returns whether the job has this spec, ignoring when it was created.
    pub(super) fn matches_spec(&self, spec: &JobSpec) -> bool {
        let current = &self.observed.job.spec;
        let mut spec = spec.clone();
        spec.base.after = current.after;

        // For an at-least-once job, the default acts as `forbid`, and is printed as that.
        let overlaps = [spec.extension.overlap, current.extension.overlap];
        if self.row().is_at_least_once() && !overlaps.contains(&Overlap::Skip) {
            spec.extension.overlap = current.extension.overlap;
        }

        **current == spec
    }

    /// Returns whether the job has this document's spec and `onFailure`, and an export's state.
    #[doc(hidden)]
    pub fn matches_document(&self, document: &JobDocument) -> bool {
        self.matches_spec(&document.spec)
            && self.details.on_failure == document.on_failure
            && document.check_export(self.as_current()).is_ok()
    }

    /// Returns whether the job has this document's schedule, time zone and action.
    #[doc(hidden)]
    pub fn has_same_work(&self, document: &JobDocument) -> bool {
        let (own, other) = (&self.row().spec, &document.spec);
        own.schedule == other.schedule && own.zone == other.zone && own.action == other.action
    }

    pub(super) fn as_current(&self) -> CurrentJob {
        CurrentJob {
            state: self.state(),
            has_on_failure: self.details.on_failure.is_some(),
        }
    }

    /// Returns the value of the JSON field `state`.
    fn state(&self) -> &'static str {
        match (self.is_over(), self.is_paused()) {
            (true, _) => "OVER",
            (false, true) => "PAUSED",
            (false, false) => "SCHEDULED",
        }
    }

    pub(super) fn zone(&self) -> TimeZone {
        // The fallback only affects display: this build does not schedule a job whose zone it does
        // not know.
        schedule::find_zone(&self.observed.job.spec.zone).unwrap_or(TimeZone::UTC)
    }

    /// Returns the parsed schedule, or `None` if this build cannot parse it.
    pub(super) fn schedule(&self) -> Option<Schedule> {
        Schedule::from_spec(&self.observed.job.spec).ok()
    }

    /// Returns whether the job is paused. Its ticks do not run until it is resumed.
    pub fn is_paused(&self) -> bool {
        self.observed.job.is_paused
    }

    /// Returns whether a non-recurring job has run or missed its tick.
    pub fn is_over(&self) -> bool {
        self.observed.job.is_exhausted
    }

    /// Returns the IANA name of the schedule's time zone.
    pub fn timezone(&self) -> &str {
        &self.observed.job.spec.zone
    }

    /// Returns whether the job repeats instead of running once.
    pub fn is_recurring(&self) -> bool {
        self.observed.job.spec.is_recurring
    }

    /// Returns up to `limit` upcoming runs, or none if the job is paused or over.
    pub fn next_runs(&self, limit: usize) -> Vec<NextRun> {
        let job = &self.observed.job;
        let limit = if job.is_paused || job.is_exhausted {
            0
        } else if job.spec.is_recurring {
            limit
        } else {
            limit.min(1)
        };
        let Some(schedule) = self.schedule() else {
            return Vec::new();
        };

        let now = schedule.tick_at(self.now).unwrap_or(job.last_tick);
        let upcoming = schedule.upcoming(job.last_tick.max(now)).take(limit);
        let runs = upcoming.map_while(|(tick, at)| {
            let at = at.try_into().ok()?;
            Some(NextRun { tick, at })
        });
        runs.collect()
    }

    /// Explains why a scheduled job is not running: it has no worker, it is
    /// [blocked](Self::is_blocked), a clock was ahead, or its only tick passed while it was paused.
    pub fn note(&self) -> Option<String> {
        let job = &self.observed.job;
        if job.is_paused || job.is_exhausted {
            return None;
        }

        let Some(schedule) = self.schedule() else {
            return Some("this build cannot read its schedule or its time zone".into());
        };
        if self.is_ahead(&schedule) {
            return Some(format!(
                "a clock was ahead, and all ticks up to {} have run already: `once jobs resume \
                 {}` goes on from now",
                job.last_tick, job.id
            ));
        }

        let is_idle = job.pending_manual_run().is_none() && !job.is_active();
        if is_idle && schedule.next(job.last_tick).is_none() {
            let id = job.id;
            return Some(format!(
                "its only time has passed: run it with `once jobs run-now {id}`, or delete it"
            ));
        }

        self.no_worker_note
            .clone()
            .or_else(|| self.blocked_note(&schedule))
    }

    /// Returns whether three ticks could not start, or one has waited for an hour, because an
    /// execution has not ended or every worker is full. [`note`](Self::note) says which. If overlap
    /// is allowed, a command without a timeout counts as if the ticks had waited for it.
    pub fn is_blocked(&self) -> bool {
        self.schedule()
            .is_some_and(|schedule| self.blocked_note(&schedule).is_some())
    }

    /// Returns whether the next tick has to wait for an execution that is running or being retried.
    pub fn is_busy(&self) -> bool {
        self.row().exclusive_run().is_some()
    }

    fn blocked_note(&self, schedule: &Schedule) -> Option<String> {
        let job = self.row();
        let now_ms = self.now_ms();
        let name = job.name_or_id();

        if let Some((run, at_ms)) = blocked::blocking_run(job, schedule, now_ms) {
            if at_ms > now_ms {
                return None;
            }
            let reason = blocked::describe_run(job, run);
            return Some(format!(
                "blocked because {reason}: end it with `once jobs stop {name}`"
            ));
        }

        if !self.has_worker || !blocked::is_starved(job, schedule, now_ms) {
            return None;
        }

        let remedy = if job.is_running() {
            format!("end its runs with `once jobs stop {name}`")
        } else {
            "stop the jobs that hang, or add a worker".into()
        };
        Some(format!(
            "blocked because {}: {remedy}",
            blocked::WORKERS_FULL
        ))
    }

    fn now_ms(&self) -> u64 {
        self.now.as_millisecond().try_into().unwrap_or(0)
    }

    /// Returns whether ticks far in the future have already run, which means that a clock was
    /// ahead.
    fn is_ahead(&self, schedule: &Schedule) -> bool {
        let due = schedule.due(self.observed.job.last_tick);
        due.is_some_and(|due| {
            due.as_millisecond() - self.now.as_millisecond() > CLOCK_AHEAD_THRESHOLD_MS
        })
    }

    /// Returns the spec to store when the job is updated to `spec`. Fails if a new schedule's only
    /// tick has passed.
    pub(super) fn updated_spec(&self, spec: &JobSpec) -> Result<JobSpec, JobError> {
        let has_same_schedule = !self.is_over() && self.observed.job.spec.has_same_schedule(spec);
        let mut changed = if has_same_schedule {
            // Skip the checks for new schedules: a past tick may still be waiting for a worker or a
            // retry.
            spec.clone()
        } else {
            document::spec_created_at(spec, self.now)?
        };
        changed.base.after = self.continues_after(spec).unwrap_or(changed.after);

        // An active execution of a tick can block a change of zone. The job would continue after
        // that tick, which may be hours away in the new zone, and a retry would get a different
        // idempotency key.
        let job = self.row();
        let has_retries = job.is_at_least_once();
        let blocks_zone_change = |active: &ExecutionRow| match active.slot {
            Slot::Tick(tick) => has_retries || tick > changed.after,
            Slot::Now(_) => false,
        };
        let changes_zone = spec.zone != job.spec.zone;
        if changes_zone && job.active_executions().any(blocks_zone_change) {
            let message = "the job is running or waiting for a retry: pause it and try again when \
                           the run has ended; if it is waiting for a retry, resume it";
            return Err(JobError::new("timezone", message));
        }

        Ok(changed)
    }

    /// Returns the tick after which the job continues under `spec`. No tick runs twice, unless a
    /// clock was ahead.
    fn continues_after(&self, spec: &JobSpec) -> Option<Tick> {
        let schedule = Schedule::from_spec(spec).ok()?;
        let job = &self.observed.job;
        let now = schedule.tick_at(self.now)?;
        if spec.zone == job.spec.zone && !self.is_ahead(&schedule) {
            Some(now.max(job.last_tick))
        } else {
            Some(now)
        }
    }

    /// Returns the tick after which the job continues when it is resumed.
    pub(super) fn resumes_after(&self) -> Option<Tick> {
        self.continues_after(&self.observed.job.spec)
    }

    /// Explains how the schedule is interpreted, if that may be surprising.
    pub fn hint(&self) -> Option<String> {
        let hints = schedule::hints(&self.row().spec.schedule);
        (!hints.is_empty()).then(|| hints.join("; "))
    }

    /// Returns the version of the job's last change.
    pub fn version(&self) -> Version {
        self.observed.job.changed
    }

    /// Returns up to 16 of the latest executions, oldest first. Use
    /// [`Jobs::executions`](super::Jobs::executions) for older ones.
    pub fn history(&self) -> Vec<Execution> {
        let executions = self.observed.job.executions.iter();
        executions
            .map(|execution| self.execution(execution))
            .collect()
    }

    /// Returns how many executions in [`history`](Self::history) have failed or been abandoned
    /// since the last success.
    pub fn failures(&self) -> usize {
        let history = self.history().into_iter().rev();
        let since = history.take_while(|execution| execution.state != State::Succeeded);
        since
            .filter(|execution| matches!(execution.state, State::Failed | State::Abandoned))
            .count()
    }

    /// Returns the state of the latest execution with a finished attempt, unless it succeeded. A
    /// failure therefore stays visible while the job runs again.
    pub fn trouble(&self) -> Option<State> {
        let history = self.history();

        let mut latest = history.iter().rev().take(RECENT_MAX);
        let has_finished_attempt =
            |run: &&Execution| run.state != State::Running || run.retries > 0;
        match latest.find(has_finished_attempt)?.state {
            State::Succeeded => None,
            State::Running => Some(State::Retrying),
            state => Some(state),
        }
    }

    /// Converts an archived execution. It is never retried, even if the job now allows more
    /// retries.
    pub(super) fn archived_execution(&self, execution: &ExecutionRow) -> Execution {
        let mut archived = self.execution(execution);
        if archived.state == State::Retrying {
            archived.state = State::Failed;
        }
        archived
    }

    fn execution(&self, execution: &ExecutionRow) -> Execution {
        let job = &self.observed.job;
        let is_unresponsive = self.heartbeat_age_ms(execution.slot) >= LIVENESS_TIMEOUT_MS;
        let state = match job.phase(execution) {
            ExecutionPhase::Running if !job.is_at_least_once() && is_unresponsive => {
                State::Abandoned
            }
            ExecutionPhase::Running => State::Running,
            ExecutionPhase::Waiting => State::Retrying,
            ExecutionPhase::Succeeded => State::Succeeded,
            ExecutionPhase::Failed => State::Failed,
            ExecutionPhase::Missed => State::Missed,
            ExecutionPhase::Abandoned => State::Abandoned,
        };

        let miss = Miss::of(execution);
        let error = if execution.has_expired() || state == State::Abandoned {
            Some("the worker has stopped reporting".into())
        } else if let Some(failure) = execution.result().and_then(ExecutionResult::failure) {
            Some(failure.to_string())
        } else {
            miss.map(Miss::describe)
        };

        let (error, error_lines) = match error {
            Some(text) if text.contains('\n') => (
                Some(one_line(&text)),
                text.lines().map(String::from).collect(),
            ),
            error => (error, Vec::new()),
        };

        // The leader drops the retry of a stopped execution by claiming an attempt that never runs,
        // so that attempt does not count.
        let attempts = if Marker::Stop.is_on(execution.claim) {
            execution.attempt.saturating_sub(1)
        } else {
            execution.attempt
        };

        let duration_of = |end: &ExecutionEnd| Duration::from_millis(end.duration_ms);
        Execution {
            job: job.id,
            slot: execution.slot,
            state,
            retries: attempts.saturating_sub(1),
            worker: execution.worker.clone(),
            at: system_time(execution.at_ms),
            duration: execution.end.as_ref().map(duration_of),
            error,
            error_lines,
            output: self.output(execution.version),
            missed: miss.map_or(0, |miss| miss.ticks),
            version: execution.version,
        }
    }

    /// Returns the output of the execution that was claimed at `version`.
    fn output(&self, version: Version) -> Option<String> {
        let mut outputs = self.details.outputs.iter();
        let output = outputs.find(|output| output.version == version);
        output.map(|output| output.text.clone())
    }

    /// Returns the job's definition and current state as JSON, in the format of the HTTP API.
    pub fn to_json(&self) -> Value {
        to_json(&self.view())
    }

    #[doc(hidden)]
    pub fn view(&self) -> JobView {
        let job = &self.observed.job;
        let spec = &job.spec;
        let format_ms = |ms: u64| duration::format(Duration::from_millis(ms));

        let (call, command) = match &spec.action {
            Action::Call(call) => (Some(call), None),
            Action::Command(argv) => (None, Some(argv.clone())),
        };
        let shown_headers = call.map(headers::without_default);
        let (kind, max_retry_count, retry_delay) = match spec.policy {
            Policy::AtMostOnce => (AT_MOST_ONCE, None, None),
            Policy::AtLeastOnce {
                retries_max,
                backoff_first_ms,
                ..
            } => (
                AT_LEAST_ONCE,
                Some(retries_max),
                Some(format_ms(backoff_first_ms)),
            ),
        };

        let history = self.history();
        let recent = &history[history.len().saturating_sub(RECENT_MAX)..];
        let next = self.next_runs(1).first().copied();

        JobView {
            id: job.id.as_u64(),
            name: self.name().map(String::from),
            description: spec.description.clone(),
            schedule: spec.schedule.clone(),
            timezone: spec.zone.clone(),
            api: call.map(|call| call.url.clone()),
            method: call.map(|call| call.method.clone()),
            headers: shown_headers.map(|shown| shown.iter().map(headers::masked).collect()),
            body: call.map(|call| call.body.clone()),
            command,
            kind,
            max_retry_count,
            retry_delay,
            is_recurring: spec.is_recurring,
            timeout: (spec.timeout_ms != NO_TIMEOUT_MS).then(|| format_ms(spec.timeout_ms)),
            overlap: match spec.extension.overlap {
                Overlap::Allow if job.is_at_least_once() => "forbid",
                Overlap::Allow => "allow",
                Overlap::Forbid => "forbid",
                Overlap::Skip => "skip",
            },
            start_within: spec.extension.start_within_ms.map(format_ms),
            on_failure: self.details.on_failure.as_ref().map(webhook::masked),
            created_by: job.origin.by.clone(),
            created_at: format_time(system_time(job.origin.at_ms)),
            state: self.state(),
            note: self.note(),
            is_blocked: self.is_blocked(),
            notification_error: self.notification_error.clone(),
            explained: Vec::new(),
            next: next.and_then(|next| {
                let at = Timestamp::try_from(next.at).ok()?;
                Some(RunView::new(at, &self.zone()))
            }),
            failures: self.failures(),
            last: history.last().map(Execution::view),
            recent: recent.iter().map(Execution::view).collect(),
        }
    }
}
