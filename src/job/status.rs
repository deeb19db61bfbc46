//! How a job stands, and what became of its executions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use super::document::{self, AT_LEAST_ONCE, AT_MOST_ONCE, JobDocument};
use super::execution::{Execution, State};
use super::new_job::JobError;
use super::schedule::{Schedule, timestamp};
use super::view::{JobView, RunView, reason_of_skip, time, to_json};
use super::{duration, headers, webhook};
use crate::engine::protocol::{JobMore, JobSeen, JobWorkers};
use crate::engine::server::SILENT_MS;
use crate::engine::state_machine::job::{
    self, Action, ExecutionEnd, ExecutionPhase, ExecutionResult, JobId, JobSpec, NO_TIMEOUT_MS,
    NotificationRow, Overlap, Slot, Tick, Why,
};
use crate::engine::state_machine::task::{Outcome, Policy};
use crate::id::Version;

/// The most executions that a job shows at once.
const RECENT_MAX: usize = 10;

/// A tick that was taken so much before it was due was taken by a wrong clock, in milliseconds.
const AHEAD_MS: i64 = 60_000;

/// A time at which a job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NextRun {
    /// The date and time in the job's own time zone.
    pub tick: Tick,
    /// When that is.
    pub at: SystemTime,
}

/// How a job stands, as of now. All times are by the leader's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    seen: JobSeen,
    /// What belongs to it beside its row. A list of jobs has nothing of it.
    more: JobMore,
    notification_error: Option<String>,
    /// Why no worker runs it.
    no_worker: Option<String>,
    now: Timestamp,
}

impl Status {
    pub(super) fn new(seen: JobSeen, workers: &JobWorkers, namespace: &str) -> Self {
        let program = seen.job.spec.program();
        let no_worker = match (workers.can_run(program), program) {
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
            seen,
            more: JobMore::default(),
            notification_error: None,
            no_worker,
            now: timestamp(workers.now_ms),
        }
    }

    pub(super) fn with_more(self, more: JobMore) -> Self {
        Self { more, ..self }
    }

    /// Takes the error of a queued notification. Of several, the most severe kind comes first.
    pub(super) fn add_notification(&mut self, queued: &NotificationRow) {
        let Some(error) = &queued.error else { return };
        let next = match queued.retry {
            Some(_) => "to be retried",
            None => "given up",
        };
        self.notification_error
            .get_or_insert_with(|| format!("notification failed, {next}: {error}"));
    }

    /// Returns why a failure notification of this job has not been delivered.
    ///
    /// It is `None` below feature level 3, and in the status that a change returns.
    pub fn notification_error(&self) -> Option<&str> {
        self.notification_error.as_deref()
    }

    /// It was just made of this document.
    pub(super) fn with_on_failure(mut self, document: &JobDocument) -> Self {
        self.more.on_failure.clone_from(&document.on_failure);
        self
    }

    pub(super) fn has_on_failure(&self) -> bool {
        self.more.on_failure.is_some()
    }

    /// Its number. No other job ever has it.
    pub fn id(&self) -> JobId {
        self.seen.job.id
    }

    /// Its name, if it has one.
    pub fn name(&self) -> Option<&str> {
        self.seen.job.spec.name()
    }

    /// Whether it is the job that this document describes, whenever it was made.
    pub(super) fn is_made_of(&self, spec: &JobSpec) -> bool {
        let known = &self.seen.job.spec;
        let mut spec = spec.clone();
        spec.base.after = known.after;
        **known == spec
    }

    /// The same, with what is done when it fails.
    pub(super) fn is_all_of(&self, document: &JobDocument) -> bool {
        self.is_made_of(&document.spec) && self.more.on_failure == document.on_failure
    }

    pub(super) fn zone(&self) -> TimeZone {
        // A name that this build does not know is not scheduled here either.
        TimeZone::get(&self.seen.job.spec.zone).unwrap_or(TimeZone::UTC)
    }

    /// `None` if this build cannot read it.
    pub(super) fn schedule(&self) -> Option<Schedule> {
        Schedule::of(&self.seen.job.spec).ok()
    }

    /// The job is paused: it does not run until somebody resumes it.
    pub fn is_paused(&self) -> bool {
        self.seen.job.is_paused
    }

    /// The job was to run once, and has run or was missed.
    pub fn is_over(&self) -> bool {
        self.seen.job.is_over
    }

    /// The time zone of its schedule: a name of the IANA database.
    pub fn timezone(&self) -> &str {
        &self.seen.job.spec.zone
    }

    /// It runs again and again. If not, it runs once.
    pub fn is_recurring(&self) -> bool {
        self.seen.job.spec.is_recurring
    }

    /// When it runs next, so many times at most. Never, if it is paused or over.
    pub fn next_runs(&self, at_most: usize) -> Vec<NextRun> {
        let job = &self.seen.job;
        let at_most = match (job.is_paused || job.is_over, job.spec.is_recurring) {
            (true, _) => 0,
            (false, true) => at_most,
            (false, false) => at_most.min(1),
        };
        let Some(schedule) = self.schedule() else {
            return Vec::new();
        };
        let now = schedule.tick_at(self.now).unwrap_or(job.last);
        let upcoming = schedule.upcoming(job.last.max(now)).take(at_most);
        let runs = upcoming.map_while(|(tick, at)| {
            let at = at.try_into().ok()?;
            Some(NextRun { tick, at })
        });
        runs.collect()
    }

    /// Why nothing happens, though it is scheduled: there is no worker, a clock was wrong, or the
    /// only time of the job passed while it was paused.
    pub fn note(&self) -> Option<String> {
        let job = &self.seen.job;
        if job.is_paused || job.is_over {
            return None;
        }
        let Some(schedule) = self.schedule() else {
            return Some("this build cannot read its schedule or its time zone".into());
        };
        if self.is_ahead(&schedule) {
            return Some(format!(
                "a clock was ahead, and all ticks up to {} have run already: `once jobs resume {}` goes on \
                 from now",
                job.last, job.id
            ));
        }
        let is_idle = job.requested().is_none() && job.open().next().is_none();
        if is_idle && schedule.next(job.last).is_none() {
            let id = job.id;
            return Some(format!(
                "its only time has passed: run it with `once jobs run-now {id}`, or delete it"
            ));
        }
        self.no_worker.clone()
    }

    /// Ticks have run that are due much later: a clock was wrong.
    fn is_ahead(&self, schedule: &Schedule) -> bool {
        let due = schedule.due(self.seen.job.last);
        due.is_some_and(|due| due.as_millisecond() - self.now.as_millisecond() > AHEAD_MS)
    }

    /// What this job becomes with the spec of another document. Refused if its only tick is over.
    pub(super) fn changed_to(&self, spec: &JobSpec) -> Result<JobSpec, JobError> {
        let has_same = !self.is_over() && self.seen.job.spec.has_schedule_of(spec);
        let mut changed = if has_same {
            // A tick of this schedule may still wait for a worker or for a retry.
            spec.clone()
        } else {
            document::made_at(spec, self.now)?
        };
        changed.base.after = self.goes_on_after(spec).unwrap_or(changed.after);
        // The job would go on after the tick that is open: in the new zone, that can be hours away.
        // And a retry would have another key.
        let has_retries = self.seen.job.is_at_least_once();
        let is_in_the_way = |open: &job::ExecutionRow| match open.slot {
            Slot::Tick(tick) => has_retries || tick > changed.after,
            Slot::Now(_) => false,
        };
        if spec.zone != self.seen.job.spec.zone && self.seen.job.open().any(is_in_the_way) {
            return Err(JobError {
                field: "timezone".into(),
                message: "the job runs now, or waits for a retry: pause it, and try again when the run has \
                          ended; resume it if it waits for a retry"
                    .into(),
            });
        }
        Ok(changed)
    }

    /// The tick after which the job goes on, if it has this spec from now on. No tick runs twice,
    /// unless a clock was ahead.
    fn goes_on_after(&self, spec: &JobSpec) -> Option<Tick> {
        let (schedule, job) = (Schedule::of(spec).ok()?, &self.seen.job);
        let now = schedule.tick_at(self.now)?;
        if spec.zone == job.spec.zone && !self.is_ahead(&schedule) {
            Some(now.max(job.last))
        } else {
            Some(now)
        }
    }

    /// The same for the spec that it has.
    pub(super) fn resumes_after(&self) -> Option<Tick> {
        self.goes_on_after(&self.seen.job.spec)
    }

    /// How its schedule was read, if that may be a surprise.
    pub fn hint(&self) -> Option<String> {
        Schedule::hint(&self.seen.job.spec.schedule)
    }

    /// Where it changed last.
    pub fn version(&self) -> Version {
        self.seen.job.changed
    }

    /// Its last executions, oldest first: up to 16. [`Jobs::executions`](super::Jobs::executions)
    /// has more.
    pub fn history(&self) -> Vec<Execution> {
        let executions = self.seen.job.executions.iter();
        executions
            .map(|execution| self.execution(execution))
            .collect()
    }

    /// How many of these have failed since the last success.
    pub fn failures(&self) -> usize {
        let history = self.history().into_iter().rev();
        let since = history.take_while(|execution| execution.state != State::Succeeded);
        since
            .filter(|execution| matches!(execution.state, State::Failed | State::Abandoned))
            .count()
    }

    /// What is wrong: the last run that has ended or failed counts. While a job runs again, its
    /// trouble stays.
    pub fn trouble(&self) -> Option<State> {
        let history = self.history();
        let mut latest = history.iter().rev().take(RECENT_MAX);
        let is_tried = |run: &&Execution| run.state != State::Running || run.retries > 0;
        match latest.find(is_tried)?.state {
            State::Succeeded => None,
            State::Running => Some(State::Retrying),
            wrong => Some(wrong),
        }
    }

    /// One that the job itself has no room for any more. Nobody tries it again, even if the job has
    /// more retries now.
    pub(super) fn past_execution(&self, execution: &job::ExecutionRow) -> Execution {
        let mut past = self.execution(execution);
        if past.state == State::Retrying {
            past.state = State::Failed;
        }
        past
    }

    fn execution(&self, execution: &job::ExecutionRow) -> Execution {
        let job = &self.seen.job;
        let silent = self.seen.silent_ms.iter();
        let is_silent = |(slot, ms): &(Slot, u64)| *slot == execution.slot && *ms >= SILENT_MS;
        let state = match job.phase(execution) {
            ExecutionPhase::Running if !job.is_at_least_once() && silent.clone().any(is_silent) => {
                State::Abandoned
            }
            ExecutionPhase::Running => State::Running,
            ExecutionPhase::Waiting => State::Retrying,
            ExecutionPhase::Succeeded => State::Succeeded,
            ExecutionPhase::Failed => State::Failed,
            ExecutionPhase::Missed => State::Missed,
            ExecutionPhase::Abandoned => State::Abandoned,
        };
        const SILENT: &str = "the worker has stopped reporting";
        let (error, missed) = match execution.end.as_ref().map(|end| &end.how) {
            Some(
                ExecutionResult::Ended(Outcome::Failed(failure))
                | ExecutionResult::Failed { failure, .. },
            ) => (Some(failure.to_string()), 0),
            Some(ExecutionResult::Expired | ExecutionResult::Abandoned) => (Some(SILENT.into()), 0),
            Some(ExecutionResult::Skipped { ticks, why }) => {
                (Some(reason_of_skip(*ticks, *why)), *ticks)
            }
            Some(ExecutionResult::Missed) => (Some(reason_of_skip(1, Why::Late)), 1),
            None if state == State::Abandoned => (Some(SILENT.into()), 0),
            Some(ExecutionResult::Ended(Outcome::Succeeded { .. })) | None => (None, 0),
        };
        let took = |end: &ExecutionEnd| Duration::from_millis(end.took_ms);
        Execution {
            job: job.id,
            slot: execution.slot,
            state,
            retries: execution.attempt.saturating_sub(1),
            worker: execution.worker.clone(),
            at: at(execution.at_ms),
            duration: execution.end.as_ref().map(took),
            error,
            output: self.output(execution.version),
            missed,
            version: execution.version,
        }
    }

    /// What the execution has said that was claimed there.
    fn output(&self, version: Version) -> Option<String> {
        let mut outputs = self.more.outputs.iter();
        let output = outputs.find(|output| output.version == version);
        output.map(|output| output.text.clone())
    }

    /// As JSON: the fields that it was created with, and how it stands.
    pub fn to_json(&self) -> Value {
        to_json(&self.view())
    }

    #[doc(hidden)]
    pub fn view(&self) -> JobView {
        let (job, spec) = (&self.seen.job, &self.seen.job.spec);
        let long = |ms: u64| duration::format(Duration::from_millis(ms));
        let (call, command) = match &spec.action {
            Action::Call(call) => (Some(call), None),
            Action::Command(argv) => (None, Some(argv.clone())),
        };
        let (kind, max_retry_count, retry_delay) = match spec.policy {
            Policy::AtMostOnce => (AT_MOST_ONCE, None, None),
            Policy::AtLeastOnce {
                retries_max,
                backoff_first_ms,
                ..
            } => (
                AT_LEAST_ONCE,
                Some(retries_max),
                Some(long(backoff_first_ms)),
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
            headers: call.map(|call| call.headers.iter().map(headers::show).collect()),
            body: call.map(|call| call.body.clone()),
            command,
            kind,
            max_retry_count,
            retry_delay,
            is_recurring: spec.is_recurring,
            timeout: (spec.timeout_ms != NO_TIMEOUT_MS).then(|| long(spec.timeout_ms)),
            overlap: match spec.more.overlap {
                Overlap::Allow if job.is_at_least_once() => "forbid",
                Overlap::Allow => "allow",
                Overlap::Forbid => "forbid",
                Overlap::Skip => "skip",
            },
            start_within: spec.more.start_within_ms.map(long),
            on_failure: self.more.on_failure.as_ref().map(webhook::show),
            created_by: job.made.by.clone(),
            created_at: time(at(job.made.at_ms)),
            state: match (job.is_over, job.is_paused) {
                (true, _) => "OVER",
                (false, true) => "PAUSED",
                (false, false) => "SCHEDULED",
            },
            note: self.note(),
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

fn at(ms: u64) -> SystemTime {
    let since_epoch = Duration::from_millis(ms);
    UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH)
}
