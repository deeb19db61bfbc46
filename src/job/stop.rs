//! The operator's side of stopping executions, alone or before deleting their job.
//!
//! The operator only commits a request (`state_machine/job/marker.rs`) and waits. The worker
//! records the end after its action has ended, so nothing that the execution excludes can start
//! earlier.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::client::JobsClient;
use super::{JobId, JobsError, Slot, Status};
use crate::engine::client::MembersResponse;
use crate::engine::protocol::{JobsQuery, MembersRequest, RequestBody};
use crate::engine::server::LIVENESS_TIMEOUT_MS;
use crate::engine::state_machine::job::{ExecutionRow, JobRow, JobStep, Marker};
use crate::engine::state_machine::task::{HistoryAction, HistoryRow};
use crate::id::Version;

/// How long a stop waits for executions to end. It is long enough for a command's grace period, and
/// for the attempt of a dead worker to expire.
const STOP_TIMEOUT: Duration = Duration::from_millis(LIVENESS_TIMEOUT_MS + 5_000);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A tick that is due this soon could be claimed between a lookup and the deletion that follows.
const IMMINENT_MS: u64 = 5_000;

/// The reason that [`Jobs::stop`](super::Jobs::stop) did not see all executions end.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopError {
    /// The request failed, or its outcome is unknown.
    #[error(transparent)]
    Jobs(#[from] JobsError),
    /// An execution was still running after 20 s. The request stays in effect.
    #[error("worker {worker} has not stopped the job within 20 s: check its log and try again")]
    #[non_exhaustive]
    StillRunning {
        /// The worker that runs it.
        worker: String,
    },
    /// Nothing is running, but an execution still waits for a retry.
    #[error(
        "a retry is still pending: if the job is paused, resume it, which drops the retry; \
         otherwise try again"
    )]
    RetryPending,
    /// A command may still be running on a worker that has stopped sending heartbeats. That worker
    /// ran the execution, or is a voter that is down and may have run an earlier attempt of it. The
    /// execution is not retried.
    #[error(
        "worker {worker} stopped sending heartbeats, so a command of this job may still be running \
         there unless that worker has restarted since: restart it, or end the command on its \
         machine"
    )]
    #[non_exhaustive]
    Unreached {
        /// The unresponsive worker.
        worker: String,
    },
}

debug_is_display!(StopError);

/// Stops the job's active executions, and returns their slots once they have ended.
pub(super) async fn stop(client: &JobsClient, id: JobId) -> Result<Vec<Slot>, StopError> {
    let initial = lookup(client, id).await?;
    let before = initial.row();
    let slots: Vec<Slot> = before
        .active_executions()
        .map(|active| active.slot)
        .collect();

    // The last run may have been abandoned before this call. The first stop after that always
    // reports it, and later stops report it only while its worker is known to be down.
    let last_run = before
        .last_run()
        .filter(|run| before.stop_request(run).is_none());
    let mut watched = slots.clone();
    watched.extend(last_run.map(|run| run.slot));
    let mut unreached = UnreachedWorkers::default();
    unreached.update(&initial, &watched);

    // Commit the request even if nothing is active, because an abandoned execution may be alive.
    request_stop(client, before).await?;

    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        let status = lookup(client, id).await?;
        unreached.update(&status, &watched);

        let job = status.row();
        let is_target = |active: &&ExecutionRow| slots.contains(&active.slot);
        let Some(active) = job.active_executions().find(is_target) else {
            // All executions have ended in the cluster's state, but a command may still be running
            // on a worker that did not see the request.
            let worker = match unreached.0.into_values().next() {
                Some(worker) => Some(worker),
                None => find_dead_worker(client, job, &slots).await?,
            };
            return match worker {
                Some(worker) => Err(StopError::Unreached { worker }),
                None => Ok(slots),
            };
        };

        let is_late = Instant::now() >= deadline;
        if active.end.is_none() && is_late {
            let worker = active.worker.clone();
            return Err(StopError::StillRunning { worker });
        }

        // A tick's retry is not claimed while the job is paused, so waiting for it is pointless.
        let is_retry_paused = job.is_paused_for(active.slot);
        if job.stop_request(active).is_none() && !is_late {
            // A retry was claimed after the version that the request covers, so send another.
            request_stop(client, job).await?;
        } else if active.end.is_some() && (is_late || is_retry_paused) {
            return Err(StopError::RetryPending);
        }

        sleep(POLL_INTERVAL).await;
    }
}

/// The workers that were unresponsive when their attempts were last seen, by the attempt's version.
/// They are remembered, because the leader overwrites an expired attempt when it drops the retry.
#[derive(Default)]
struct UnreachedWorkers(BTreeMap<Version, String>);

impl UnreachedWorkers {
    fn update(&mut self, status: &Status, slots: &[Slot]) {
        let job = status.row();
        for attempt in slots.iter().filter_map(|slot| job.execution(*slot)) {
            let is_unreached = match attempt.end {
                None => status.heartbeat_age_ms(attempt.slot) > LIVENESS_TIMEOUT_MS / 2,
                Some(_) => attempt.has_expired(),
            };

            // Only a command can outlive its worker. An HTTP call ends with it.
            if is_unreached && job.spec.program().is_some() {
                self.0.insert(attempt.version, attempt.worker.clone());
            } else {
                self.0.remove(&attempt.version);
            }
        }
    }
}

/// Returns a voter that is down and may have left a command of the stopped executions or of the
/// last run. A row keeps only its latest attempt, so after a retry any such voter is a suspect.
async fn find_dead_worker(
    client: &JobsClient,
    job: &JobRow,
    stopped: &[Slot],
) -> Result<Option<String>, JobsError> {
    let stopped = stopped.iter().filter_map(|slot| job.execution(*slot));
    let executions: Vec<&ExecutionRow> = stopped.chain(job.last_run()).collect();
    let has_suspect = executions
        .iter()
        .any(|run| run.attempt > 1 || run.has_expired());
    if !has_suspect || job.spec.program().is_none() {
        return Ok(None);
    }

    let request = RequestBody::Members(MembersRequest::List);
    let MembersResponse(members) = client.subscription.request(request).await?;
    let members = members.unwrap_or_default().into_iter();
    let down = members.filter(|member| member.error.is_some());

    let may_have_run = |name: &String| {
        executions
            .iter()
            .any(|run| run.attempt > 1 || run.worker == *name)
    };
    Ok(down.map(|member| member.name).find(may_have_run))
}

/// Requests a stop of all executions that were claimed up to this version of the job. The request
/// is a `Change` that keeps the spec, with a marked ID.
async fn request_stop(client: &JobsClient, job: &JobRow) -> Result<(), JobsError> {
    let request = Marker::Stop.id(job.changed.as_u64());
    let keep_spec = |current: Option<&Status>, _| {
        let spec = &current.ok_or(JobsError::Missing)?.row().spec;
        Ok(JobStep::Change(spec.clone()))
    };
    client.update(request, job.id, keep_spec).await?;
    Ok(())
}

/// Stops a job's executions and keeps new ones from starting, so that a job that replaces it cannot
/// overlap with them. The leader completes the deletion if the caller does not, as when a job
/// deletes itself.
pub(super) async fn prepare_deletion(client: &JobsClient, id: JobId) -> Result<(), JobsError> {
    let status = lookup(client, id).await?;
    if !status.row().is_active() && !status.may_start_within(IMMINENT_MS) {
        return Ok(());
    }

    let request = Marker::Delete.id(status.version().as_u64());
    client
        .update(request, id, |_, _| Ok(JobStep::Pause))
        .await?;

    let deadline = Instant::now() + STOP_TIMEOUT;
    while lookup(client, id).await?.row().is_running() {
        if Instant::now() >= deadline {
            tracing::warn!(
                "job {id} is deleted while it is still running: check that its command has ended \
                 before you apply the job again"
            );
            break;
        }
        sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

/// Removes from an audit history the pause with which each completed deletion began, so that one
/// action has one entry.
pub(super) fn without_preparations(history: Vec<HistoryRow>) -> Vec<HistoryRow> {
    let mut kept: Vec<HistoryRow> = Vec::new();
    for entry in history {
        if entry.kind == HistoryAction::Deleted {
            kept.retain(|earlier| {
                let is_preparation =
                    earlier.kind == HistoryAction::Paused && Marker::Delete.is_on(earlier.id);
                !is_preparation || earlier.task != entry.task
            });
        }
        kept.push(entry);
    }
    kept
}

async fn lookup(client: &JobsClient, job: JobId) -> Result<Status, JobsError> {
    let status = client.status(JobsQuery::Get { job }).await?;
    status.ok_or(JobsError::Missing)
}
