//! The queue of failure notifications: a transactional outbox, from feature level 3.
//!
//! The command that ends an execution also queues its notification, so no crash can separate the
//! two. A worker claims a notification, sends it and records the result. A claim occupies the
//! notification's destination, so that the whole cluster sends to it one request at a time.
//!
//! A job has at most one notification of each [`FailureKind`], which bounds the queue. Backoff and
//! pacing are the workers' policy, and arrive with their commands.

use super::on_failure::{self, ALL_JOBS, REPORT_INTERVAL_MS, on_failure};
use super::record::{ExecutionPhase, ExecutionResult, ExecutionRow, JobId, JobRow, Slot};
use super::{Action, ERROR_BYTES_MAX, JobCommand, JobRefusal};
use crate::codec::{self, Decode, Encode};
use crate::engine::state_machine::groups::has_level;
use crate::engine::state_machine::rows::{
    self, JOB_DESTINATIONS, JOB_NOTIFICATION, JOB_QUIET, Rows, RowsMut,
};
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::id::{GroupId, Version};

/// The feature level from which notifications are queued.
const QUEUE_LEVEL: u32 = 3;

/// A claim expires after this time, because its worker may have died. An attempt takes 30 s, and
/// up to 11 s more to terminate a command.
const CLAIM_TIMEOUT_MS: u64 = 45_000;

/// The most destinations that a namespace paces at a time.
const DESTINATIONS_MAX: usize = 1_024;

/// What a notification reports. Each kind has its own quiet period, so none suppresses another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum FailureKind {
    Failed,
    Missed,
    Abandoned,
}

/// A period on the leader's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Delay {
    start_ms: u64,
    duration_ms: u64,
}

impl Delay {
    /// Returns the time left. A clock that is set far back ends the period instead of extending it.
    pub(crate) fn remaining_ms(self, now_ms: u64) -> u64 {
        self.duration_ms
            .saturating_sub(now_ms.abs_diff(self.start_ms))
    }
}

/// A notification that has not been delivered.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NotificationRow {
    /// The version at which the notification was queued, which identifies it.
    pub(crate) queued_version: Version,
    pub(crate) queued_at_ms: u64,
    pub(crate) job: JobId,
    pub(crate) kind: FailureKind,
    pub(crate) slot: Slot,
    /// Why the execution failed.
    pub(crate) reason: String,
    pub(crate) worker: String,

    pub(crate) attempts: u32,
    /// The attempt in progress.
    claim: Option<ClaimId>,
    /// The time until the next attempt, or `None` if the workers have given up.
    pub(crate) retry: Option<Delay>,
    /// Why the last attempt failed.
    pub(crate) error: Option<String>,
}

/// Identifies a webhook or a command. `None` stands for the URL that the workers were started with.
pub(crate) type DestinationId = Option<u64>;

/// A notification with its current destination, which follows changes to the on-failure action.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct QueuedNotification {
    pub(crate) row: NotificationRow,
    pub(crate) destination: DestinationId,
}

/// A destination that has an attempt in progress or is cooling down after one.
#[derive(Encode, Decode)]
struct BusyDestination {
    destination: DestinationId,
    /// The attempt in progress.
    claim: Option<ClaimId>,
    delay: Delay,
}

/// A worker's step on one notification of the command's job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NotifyCommand {
    pub(crate) kind: FailureKind,
    pub(crate) queued_version: Version,
    pub(crate) step: NotifyStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum NotifyStep {
    /// Starts this attempt; the first is 1. The number makes a late duplicate harmless.
    Claim { attempt: u32 },
    /// Ends the claim that has the command's ID. Its destination stays busy for `cooldown_ms`.
    Settle {
        result: DeliveryResult,
        cooldown_ms: u64,
    },
    /// Removes the notification if it has had exactly this many attempts.
    Discard { attempts: u32 },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum DeliveryResult {
    Delivered,
    Retry { error: String, after_ms: u64 },
    GiveUp { error: String },
}

impl NotifyCommand {
    pub(super) fn check(&self) -> Result<(), &'static str> {
        match &self.step {
            NotifyStep::Settle {
                result: DeliveryResult::Retry { error, .. } | DeliveryResult::GiveUp { error },
                ..
            } if error.len() > ERROR_BYTES_MAX => {
                Err("the error of a notification exceeds 256 bytes")
            }
            _ => Ok(()),
        }
    }
}

/// Returns the kind and reason of an execution's failure, or `None` if it is running, has succeeded
/// or awaits a retry.
pub(crate) fn failure_of(job: &JobRow, execution: &ExecutionRow) -> Option<(FailureKind, String)> {
    if job.phase(execution) == ExecutionPhase::Waiting {
        return None;
    }

    let missed = |ticks| (FailureKind::Missed, format!("ticks missed: {ticks}"));
    Some(match execution.result()? {
        ExecutionResult::Ended(Outcome::Succeeded { .. }) => return None,
        ExecutionResult::Ended(Outcome::Failed(failure))
        | ExecutionResult::Failed { failure, .. } => (FailureKind::Failed, failure.to_string()),
        ExecutionResult::Expired | ExecutionResult::Abandoned => {
            let reason = format!("its worker {} has stopped reporting", execution.worker);
            (FailureKind::Abandoned, reason)
        }
        ExecutionResult::Missed => missed(1),
        ExecutionResult::Skipped { ticks, .. } => missed(*ticks),
    })
}

/// Queues a notification for each execution that has failed between `before` and `job`.
pub(super) fn enqueue<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    now_ms: u64,
    before: &JobRow,
    job: &JobRow,
) -> Result<(), R::Error> {
    // A failure is new if the command added its execution or changed the execution's phase.
    let is_new = |execution: &&ExecutionRow| {
        let earlier = before.execution(execution.slot);
        earlier.is_none_or(|earlier| before.phase(earlier) != job.phase(execution))
    };

    for execution in job.executions.iter().filter(is_new) {
        let Some((kind, reason)) = failure_of(job, execution) else {
            continue;
        };
        if !has_level(rows, QUEUE_LEVEL)? || is_quiet(rows, group, job.id, kind, now_ms)? {
            continue;
        }

        let earlier = get(rows, group, job.id, kind)?;
        // A pending notification of this kind already covers the job. Only one that the workers
        // gave up on is replaced.
        if earlier.as_ref().is_some_and(|row| row.retry.is_some()) {
            continue;
        }

        let row = NotificationRow {
            queued_version: job.changed,
            queued_at_ms: now_ms,
            job: job.id,
            kind,
            slot: execution.slot,
            reason,
            worker: execution.worker.clone(),
            attempts: 0,
            claim: None,
            retry: Some(delay(now_ms, 0)),
            // Keep the last error visible to operators until a notification is delivered.
            error: earlier.and_then(|row| row.error),
        };
        put(rows, group, &row);
    }
    Ok(())
}

/// Returns a page of the notifications of the jobs from `from` to `to` inclusive, and the job at
/// which the next page starts.
pub(crate) fn notifications<R: Rows>(
    rows: &R,
    group: GroupId,
    from: JobId,
    to: JobId,
) -> Result<rows::Page<QueuedNotification, JobId>, R::Error> {
    let mut keys = rows::keys_upto(JOB_NOTIFICATION, group, to.as_u64());
    keys.start = key(JOB_NOTIFICATION, group, from, FailureKind::Failed);
    let (entries, next_key) = rows::page(rows, &keys)?;

    let mut page = Vec::new();
    for (_, value) in entries {
        let row: NotificationRow = rows::unpack(&value)?;
        let destination = destination(rows, group, row.job)?;
        page.push(QueuedNotification { row, destination });
    }

    // The cursor is a job ID, so leave all notifications of that job to the next page.
    let next = match next_key {
        Some(key) => rows::find::<NotificationRow, _>(rows, &key)?.map(|row| row.job),
        None => None,
    };
    page.retain(|queued| Some(queued.row.job) != next);
    Ok((page, next))
}

/// Returns how long a claim has to wait, in milliseconds, or why it cannot succeed.
pub(crate) fn claim_wait_ms<R: Rows>(
    rows: &R,
    group: GroupId,
    command: &JobCommand,
    notify: &NotifyCommand,
    attempt: u32,
) -> Result<Result<u64, JobRefusal>, R::Error> {
    let Some(row) = find(rows, group, command, notify)? else {
        return Ok(Err(JobRefusal::Missing));
    };

    // A repeated claim has already waited. A new one must be for the next attempt, and waits until
    // the backoff has ended or the previous claim has expired.
    let backoff_ms = match row.retry {
        _ if row.claim == Some(command.id) => 0,
        Some(retry) if row.attempts.checked_add(1) == Some(attempt) => {
            retry.remaining_ms(command.at_ms)
        }
        _ => return Ok(Err(JobRefusal::Ended)),
    };

    let destination = destination(rows, group, row.job)?;
    let mut busy = busy_destinations(rows, group, command.at_ms)?;
    busy.retain(|other| other.claim != Some(command.id));

    // The claim also waits for its destination. When the list is full, it waits for any destination
    // to become free.
    let is_full = busy.len() >= DESTINATIONS_MAX;
    let destination_wait_ms = busy
        .iter()
        .filter(|other| is_full || other.destination == destination)
        .map(|other| other.delay.remaining_ms(command.at_ms))
        .min()
        .unwrap_or(0);
    Ok(Ok(destination_wait_ms.max(backoff_ms)))
}

/// Applies a worker's step, and returns why it was refused.
pub(super) fn apply<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    command: &JobCommand,
    notify: &NotifyCommand,
) -> Result<Option<JobRefusal>, R::Error> {
    let id = command.id;
    let now_ms = command.at_ms;
    let mut busy = busy_destinations(rows, group, now_ms)?;

    match (&notify.step, find(rows, group, command, notify)?) {
        (
            NotifyStep::Settle {
                result,
                cooldown_ms,
            },
            row,
        ) => {
            // Release the destination even if the job was deleted meanwhile.
            if let Some(claimed) = busy.iter_mut().find(|other| other.claim == Some(id)) {
                claimed.claim = None;
                claimed.delay = delay(now_ms, *cooldown_ms);
                rows.put(destinations_key(group), rows::pack(&busy));
            }

            if let Some(row) = row {
                settle(rows, group, command, row, result);
            }
        }
        (_, None) => return Ok(Some(JobRefusal::Missing)),
        (NotifyStep::Claim { attempt }, Some(mut row)) => {
            match claim_wait_ms(rows, group, command, notify, *attempt)? {
                Ok(0) => {}
                Ok(_) => return Ok(Some(JobRefusal::Running)),
                Err(refusal) => return Ok(Some(refusal)),
            }

            // A repeated claim starts its timeout again, so a response never grants an expired one.
            let timeout = delay(now_ms, CLAIM_TIMEOUT_MS);
            busy.retain(|other| other.claim != Some(id));
            busy.push(BusyDestination {
                destination: destination(rows, group, row.job)?,
                claim: Some(id),
                delay: timeout,
            });
            rows.put(destinations_key(group), rows::pack(&busy));

            row.attempts = *attempt;
            row.claim = Some(id);
            row.retry = Some(timeout);
            put(rows, group, &row);
        }
        (NotifyStep::Discard { attempts }, Some(row)) if row.attempts == *attempts => {
            rows.delete(key(JOB_NOTIFICATION, group, row.job, row.kind));
        }
        (NotifyStep::Discard { .. }, Some(_)) => return Ok(Some(JobRefusal::Changed)),
    }
    Ok(None)
}

/// Records the result of a delivery attempt.
fn settle<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    command: &JobCommand,
    mut row: NotificationRow,
    result: &DeliveryResult,
) {
    let now_ms = command.at_ms;
    let (error, retry) = match result {
        // A delivery counts even if its claim has expired.
        DeliveryResult::Delivered => return start_quiet_period(rows, group, &row, now_ms),
        _ if row.claim != Some(command.id) => return,
        DeliveryResult::Retry { error, after_ms } => (error, Some(delay(now_ms, *after_ms))),
        DeliveryResult::GiveUp { error } => (error, None),
    };

    row.claim = None;
    row.retry = retry;
    row.error = Some(error.clone());
    put(rows, group, &row);
}

/// Applies `ClaimFailureReport`, with which a worker sends a notification without the queue.
/// The worker takes over a queued notification that has had no attempt.
pub(super) fn claim_directly<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: Option<&JobRow>,
    command: &JobCommand,
    slot: Slot,
) -> Result<Option<JobRefusal>, R::Error> {
    let end_version = match on_failure::check_report(rows, group, job, command, slot)? {
        Ok(Some(end_version)) => end_version,
        repeated_or_refused => return Ok(repeated_or_refused.err()),
    };

    // Check the report against the queue, so that one failure is not sent both ways.
    if let Some((kind, _)) = job.and_then(|job| failure_of(job, job.execution(slot)?)) {
        match get(rows, group, command.job, kind)? {
            // The sender takes over a queued notification that has had no attempt.
            Some(row) if row.attempts == 0 => start_quiet_period(rows, group, &row, command.at_ms),
            // A worker has already attempted to send this failure from the queue.
            Some(row) if row.slot == slot => return Ok(Some(JobRefusal::Ended)),
            _ if is_quiet(rows, group, command.job, kind, command.at_ms)? => {
                return Ok(Some(JobRefusal::Ended));
            }
            _ => {}
        }
    }

    on_failure::record_report(rows, group, command, end_version);
    Ok(None)
}

/// Removes the rows of a job that is deleted.
pub(super) fn remove_all<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    job: JobId,
) -> Result<(), R::Error> {
    for table in [JOB_NOTIFICATION, JOB_QUIET] {
        let prefix = job.key(table, group);
        let (entries, _) = rows::page(rows, &(prefix.clone()..rows::prefix_end(prefix)))?;
        for (key, _) in entries {
            rows.delete(key);
        }
    }
    Ok(())
}

/// Removes a notification, and suppresses the job's next ones of this kind for
/// `REPORT_INTERVAL_MS`.
fn start_quiet_period<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    row: &NotificationRow,
    now_ms: u64,
) {
    rows.delete(key(JOB_NOTIFICATION, group, row.job, row.kind));
    let quiet = rows::pack(&delay(now_ms, REPORT_INTERVAL_MS));
    rows.put(key(JOB_QUIET, group, row.job, row.kind), quiet);
}

fn is_quiet<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
    kind: FailureKind,
    now_ms: u64,
) -> Result<bool, R::Error> {
    let quiet: Option<Delay> = rows::find(rows, &key(JOB_QUIET, group, job, kind))?;
    Ok(quiet.is_some_and(|quiet| quiet.remaining_ms(now_ms) > 0))
}

/// Returns the destination of a job's notifications. Jobs with the same URL or command share a
/// destination and its rate limit.
fn destination<R: Rows>(rows: &R, group: GroupId, job: JobId) -> Result<DestinationId, R::Error> {
    let action = match on_failure(rows, group, job)? {
        None => on_failure(rows, group, ALL_JOBS)?,
        job_action => job_action,
    };

    // The leading format byte keeps a URL and a command from having the same encoding.
    let encoded = match &action {
        None => return Ok(None),
        Some(Action::Call(call)) => codec::encode(0, &call.url),
        Some(Action::Command(argv)) => codec::encode(1, argv),
    };
    let hash = blake3::hash(&encoded);
    let prefix = hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
    Ok(Some(u64::from_be_bytes(*prefix)))
}

/// Returns the destinations that are still busy at `now_ms`.
fn busy_destinations<R: Rows>(
    rows: &R,
    group: GroupId,
    now_ms: u64,
) -> Result<Vec<BusyDestination>, R::Error> {
    let mut busy: Vec<BusyDestination> =
        rows::find(rows, &destinations_key(group))?.unwrap_or_default();
    busy.retain(|entry| entry.delay.remaining_ms(now_ms) > 0);
    Ok(busy)
}

/// Returns the notification that `notify` refers to, unless it was removed or replaced.
fn find<R: Rows>(
    rows: &R,
    group: GroupId,
    command: &JobCommand,
    notify: &NotifyCommand,
) -> Result<Option<NotificationRow>, R::Error> {
    let row = get(rows, group, command.job, notify.kind)?;
    Ok(row.filter(|row| row.queued_version == notify.queued_version))
}

fn get<R: Rows>(
    rows: &R,
    group: GroupId,
    job: JobId,
    kind: FailureKind,
) -> Result<Option<NotificationRow>, R::Error> {
    rows::find(rows, &key(JOB_NOTIFICATION, group, job, kind))
}

fn put<R: RowsMut>(rows: &mut R, group: GroupId, row: &NotificationRow) {
    rows.put(
        key(JOB_NOTIFICATION, group, row.job, row.kind),
        rows::pack(row),
    );
}

fn delay(start_ms: u64, duration_ms: u64) -> Delay {
    Delay {
        start_ms,
        duration_ms,
    }
}

fn key(table: u8, group: GroupId, job: JobId, kind: FailureKind) -> Vec<u8> {
    [&job.key(table, group)[..], &[kind as u8]].concat()
}

fn destinations_key(group: GroupId) -> Vec<u8> {
    rows::key(JOB_DESTINATIONS, group, &[])
}

#[cfg(test)]
mod tests;
