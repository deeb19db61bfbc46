//! The client through which handles and workers send queries and commands for one namespace to the
//! Raft leader.
//!
//! Operator changes use optimistic concurrency control: read the job, commit a step conditional on
//! that version, and retry on conflict. All retries share one claim ID, which makes them
//! idempotent.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::sleep;

use super::document::{self, JobDocument};
use super::export::CurrentJob;
use super::schedule::timestamp;
use super::{JobId, JobsError, Status};
use crate::backoff::Backoff;
use crate::engine::client::JobStepResponse;
use crate::engine::protocol::{
    JobDetails, JobWorkers, JobsQuery, JobsResponse, NotificationPage, ObservedJob, RequestBody,
};
use crate::engine::state_machine::Op;
use crate::engine::state_machine::job::{JobCommand, JobRefusal, JobReply, JobStep, Marker};
use crate::engine::state_machine::task::{ClaimId, HistoryRow};
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::subscription::Subscription;

/// Maximum attempts at a change that conflicts with concurrent ones.
pub(super) const CONFLICT_RETRIES_MAX: u32 = 64;

/// The backoff while no leader is reachable.
const OFFLINE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Sends requests for one namespace to the leader, on behalf of `identity`.
#[derive(Clone)]
pub(super) struct JobsClient {
    pub(super) subscription: Arc<Subscription>,
    pub(super) identity: String,
    pub(super) namespace: String,
}

/// The leader's response to a proposed step.
pub(super) enum StepResponse {
    /// The step was committed. The reply may still be a refusal.
    Committed(Box<JobReply>),
    /// The claim came too early, and nothing was committed.
    NotYet { wait_ms: u64 },
}

/// The result of looking up one job. `status` is `None` if the job does not exist.
struct JobLookup {
    version: Version,
    status: Option<Status>,
    workers: JobWorkers,
}

impl JobsClient {
    pub(super) fn network(&self) -> &Network {
        self.subscription.network()
    }

    pub(super) fn group(&self) -> GroupId {
        self.subscription.group()
    }

    pub(super) fn command(
        &self,
        job: JobId,
        id: ClaimId,
        read_version: Version,
        step: JobStep,
    ) -> JobCommand {
        JobCommand {
            job,
            id,
            by: self.identity.clone(),
            read_version,
            at_ms: 0,
            step,
        }
    }

    /// Returns a random claim ID.
    pub(super) fn new_claim_id(&self) -> ClaimId {
        ClaimId(self.network().random_id())
    }

    /// Returns a random claim ID with this marker.
    pub(super) fn new_marked_id(&self, marker: Marker) -> ClaimId {
        // The payload is the lower half of a random ID.
        marker.id(u128::from_be_bytes(self.new_claim_id().0) as u64)
    }

    /// Derives a deterministic claim ID from an idempotency key. Returns `None` until this node has
    /// connected.
    pub(super) fn claim_id_for_key(&self, key: &str) -> Option<ClaimId> {
        // The ID becomes part of each call's idempotency key, so it must differ across clusters and
        // namespaces.
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.network().network_id()?.0);
        hasher.update(self.group().as_bytes());
        hasher.update(key.as_bytes());

        let hash = hasher.finalize();
        hash.as_bytes().first_chunk().copied().map(ClaimId)
    }

    async fn lookup(&self, query: JobsQuery) -> Result<JobLookup, JobsError> {
        match self.query(query).await? {
            JobsResponse::Job {
                version,
                observed,
                workers,
            } => Ok(JobLookup {
                version,
                status: observed.map(|observed| self.to_status(*observed, &workers)),
                workers,
            }),
            _ => Err(JobsError::NO_RESPONSE),
        }
    }

    /// Returns the status of a job without its details and notifications.
    pub(super) async fn status(&self, query: JobsQuery) -> Result<Option<Status>, JobsError> {
        Ok(self.lookup(query).await?.status)
    }

    /// Returns whether the leader confirms that the job no longer exists.
    pub(super) async fn is_deleted(&self, job: JobId) -> bool {
        self.status(JobsQuery::Get { job }).await == Ok(None)
    }

    /// Returns the data stored beside a job's row.
    pub(super) async fn details(&self, job: JobId) -> Result<JobDetails, JobsError> {
        match self.query(JobsQuery::Details { job }).await? {
            JobsResponse::Details(details) => Ok(*details),
            _ => Err(JobsError::NO_RESPONSE),
        }
    }

    /// Lists the undelivered notifications of these jobs.
    pub(super) async fn notifications(
        &self,
        jobs: RangeInclusive<JobId>,
    ) -> Result<NotificationPage, JobsError> {
        let (mut from, to) = jobs.into_inner();
        let mut queued = Vec::new();

        loop {
            let query = JobsQuery::Notifications { from, to };
            let JobsResponse::Notifications(Some(page)) = self.query(query).await? else {
                return Err(JobsError::NO_RESPONSE);
            };

            queued.extend(page.queued);
            match page.next {
                Some(next) => from = next,
                None => return Ok(NotificationPage { queued, ..page }),
            }
        }
    }

    /// Adds the errors of undelivered notifications to jobs that are sorted by ID.
    pub(super) async fn add_notifications(&self, jobs: &mut [Status]) -> Result<(), JobsError> {
        let Some((first, last)) = jobs.first().zip(jobs.last()) else {
            return Ok(());
        };

        let page = self.notifications(first.id()..=last.id()).await?;
        for queued in page.queued {
            if let Ok(index) = jobs.binary_search_by_key(&queued.row.job, Status::id) {
                jobs[index].add_notification(&queued.row);
            }
        }
        Ok(())
    }

    /// Returns the namespace's audit history.
    pub(super) async fn history(&self) -> Result<Vec<HistoryRow>, JobsError> {
        match self.query(JobsQuery::History).await? {
            JobsResponse::History(history) => Ok(history),
            _ => Err(JobsError::NO_RESPONSE),
        }
    }

    pub(super) async fn query(&self, query: JobsQuery) -> Result<JobsResponse, JobsError> {
        let group = self.group();
        let response = self
            .subscription
            .request(RequestBody::Jobs { group, query })
            .await?;

        if let JobsResponse::Job { version, .. } | JobsResponse::Page { version, .. } = &response {
            self.subscription.observe_version(*version, None);
        }

        Ok(response)
    }

    /// Commits a step to which the leader never responds with `NotYet`.
    pub(super) async fn commit(&self, command: JobCommand) -> Result<JobReply, JobsError> {
        match self.propose(command).await? {
            StepResponse::Committed(reply) => Ok(*reply),
            StepResponse::NotYet { .. } => Err(JobsError::NO_RESPONSE),
        }
    }

    /// Proposes a step, resending it until the leader responds or the write timeout expires.
    pub(super) async fn propose(&self, command: JobCommand) -> Result<StepResponse, JobsError> {
        match self.subscription.commit(Op::JobStep(command)).await? {
            JobStepResponse::Committed(reply) => {
                self.subscription.observe_version(reply.version, None);
                Ok(StepResponse::Committed(
                    reply.job.ok_or(JobsError::NO_RESPONSE)?,
                ))
            }
            JobStepResponse::RetryAfter { wait_ms } => Ok(StepResponse::NotYet { wait_ms }),
        }
    }

    pub(super) async fn find(&self, query: JobsQuery) -> Result<Option<Status>, JobsError> {
        let Some(mut status) = self.status(query).await? else {
            return Ok(None);
        };

        status.details = self.details(status.id()).await?;
        self.add_notifications(std::slice::from_mut(&mut status))
            .await?;
        Ok(Some(status))
    }

    pub(super) fn to_status(&self, observed: ObservedJob, workers: &JobWorkers) -> Status {
        Status::new(observed, workers, &self.namespace)
    }

    pub(super) fn parse_document(
        &self,
        json: &str,
        name: Option<&str>,
    ) -> Result<JobDocument, JobsError> {
        JobDocument::parse(json, self.now(), name).map_err(JobsError::Invalid)
    }

    pub(super) async fn create_with_id(
        &self,
        id: ClaimId,
        document: &JobDocument,
    ) -> Result<Status, JobsError> {
        document
            .check_change(CurrentJob::NEW)
            .map_err(JobsError::Invalid)?;

        let created = self.update(id, JobId::default(), |_, now| {
            let spec =
                document::spec_created_at(&document.spec, now).map_err(JobsError::Invalid)?;
            Ok(match &document.on_failure {
                None => JobStep::Create(spec.into()),
                Some(action) => JobStep::CreateWith(spec.into(), action.clone().into()),
            })
        });
        Ok(created.await?.with_on_failure(document))
    }

    /// Replaces the definition of an existing job with `document`.
    pub(super) async fn change(
        &self,
        id: ClaimId,
        existing: &Status,
        document: &JobDocument,
    ) -> Result<Status, JobsError> {
        document
            .check_change(existing.as_current())
            .map_err(JobsError::Invalid)?;

        // Keep past failures final, so that a change that adds retries does not run them again.
        let finalize_id = self.new_claim_id();
        let job = existing.id();
        let finalize = self.command(job, finalize_id, Version::ZERO, JobStep::FinalizeFailures);
        self.commit(finalize).await?;

        let changed = self.update(id, job, |job, _| {
            let spec = job.ok_or(JobsError::Missing)?.updated_spec(&document.spec);
            let spec = spec.map_err(JobsError::Invalid)?.into();
            let action = document.on_failure.clone();
            Ok(JobStep::ChangeWith(spec, action.map(Arc::new)))
        });

        Ok(changed.await?.with_on_failure(document))
    }

    /// Commits a step with `commit_with_retry`, and returns the job's new status.
    pub(super) async fn update(
        &self,
        id: ClaimId,
        job: JobId,
        step: impl Fn(Option<&Status>, Timestamp) -> Result<JobStep, JobsError>,
    ) -> Result<Status, JobsError> {
        let (reply, workers) = self.commit_with_retry(id, job, step).await?;
        let observed = ObservedJob {
            job: reply.job.ok_or(JobsError::Missing)?,
            // A reply has no heartbeat ages, so assume that running executions are alive.
            heartbeat_ages_ms: Vec::new(),
        };
        Ok(self.to_status(observed, &workers))
    }

    /// Builds a step from the job's current status and the leader's time, and commits it. If the
    /// job changes concurrently, starts over with the new status. All attempts share `id`, so at
    /// most one takes effect.
    pub(super) async fn commit_with_retry(
        &self,
        id: ClaimId,
        job: JobId,
        step: impl Fn(Option<&Status>, Timestamp) -> Result<JobStep, JobsError>,
    ) -> Result<(JobReply, JobWorkers), JobsError> {
        for _ in 0..CONFLICT_RETRIES_MAX {
            let JobLookup {
                version,
                status,
                workers,
            } = self.lookup(JobsQuery::Get { job }).await?;

            let step = step(status.as_ref(), timestamp(workers.now_ms))?;
            let programs = step.programs().collect::<Vec<_>>().join(",");
            let command = self.command(job, id, version, step);
            let reply = self.commit(command).await?;

            match reply.refusal {
                None => return Ok((reply, workers)),
                Some(JobRefusal::Changed) => {}
                Some(refusal) => return Err(JobsError::from_refusal(refusal, &programs)),
            }
        }

        Err(JobsError::Busy)
    }

    /// Returns this node's wall-clock time.
    pub(super) fn now(&self) -> Timestamp {
        timestamp(self.network().clock().now_ms())
    }
}

/// Retries `request` with exponential backoff while the cluster is offline or refuses this worker,
/// which can end too. A shutdown ends the loop with `NetworkDown`.
pub(super) async fn retry_while_offline<T, F>(
    mut request: impl FnMut() -> F,
) -> Result<T, JobsError>
where
    F: Future<Output = Result<T, JobsError>>,
{
    let mut backoff = OFFLINE_BACKOFF;
    loop {
        match request().await {
            Err(JobsError::Offline(_) | JobsError::Refused(_)) => sleep(backoff.next_delay()).await,
            result => return result,
        }
    }
}
