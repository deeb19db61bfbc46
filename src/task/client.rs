//! The client side of the task protocol, generic over its backend: a cluster or the local database.
//!
//! Changes use optimistic concurrency control: read the task, commit a step that is conditional on
//! the version read, and retry on a conflict.

use std::time::Duration;

use super::attempt::{Attempt, Claimed};
use super::error::invalid;
use super::status::{State, Status};
use super::{ClaimId, HistoryEntry, Outcome, Policy, TaskError, Tasks};
use crate::backoff::Backoff;
use crate::engine::client::FromResponse;
use crate::engine::protocol::{ObservedTask, Response, TasksQuery, TasksResponse};
use crate::engine::server::{HEARTBEAT_INTERVAL_MS, LIVENESS_TIMEOUT_MS};
use crate::engine::state_machine::task::{
    self, REASON_BYTES_MAX, TaskCommand, TaskMetadata, TaskRefusal, TaskReply, TaskSpec, TaskStep,
    check_actor, check_name, check_outcome,
};
use crate::id::Version;
use crate::subscription::NameWatcher;

/// How many times a step is tried before conflicts make it fail with `TaskError::Busy`.
const CONFLICT_RETRIES_MAX: u32 = 64;

/// The error of a task backend: a [`TaskError`], or a failure that only this backend has.
pub trait TaskServiceError: From<TaskError> {
    /// Returns the [`TaskError`], unless the failure is specific to the backend.
    fn as_task_error(&self) -> Option<&TaskError>;
}

impl TaskServiceError for TaskError {
    fn as_task_error(&self) -> Option<&TaskError> {
        Some(self)
    }
}

/// The backend that stores a namespace's tasks: a cluster's leader or the local database.
pub trait TaskService {
    type Error: TaskServiceError;

    /// Returns the identity that operations are attributed to.
    fn caller(&self) -> &str;

    /// Generates a random ID for a claim or another step.
    fn new_claim_id(&self) -> ClaimId;

    /// Sends a query and waits for its response.
    fn query(
        &self,
        query: TasksQuery,
    ) -> impl Future<Output = Result<TasksResponse, Self::Error>> + Send;

    /// Commits a command, retrying it unchanged until it gets a response or times out.
    fn commit(
        &self,
        command: TaskCommand,
    ) -> impl Future<Output = Result<Response, Self::Error>> + Send;
}

/// Returns up to `limit` tasks starting at `from`, the name of the next task, and the version that
/// the page is at least as recent as.
pub async fn page_at<B: TaskService>(
    backend: &B,
    from: &str,
    limit: usize,
) -> Result<(Vec<Status>, Option<String>, Version), B::Error> {
    let mut page = Vec::new();
    let mut cursor = Some(from.to_string());
    let mut first_version = None;

    // Only the first request is short. Expired tasks count toward its limit, and passing thousands
    // of them in short pages would take as many requests.
    let mut short_limit = u16::try_from(limit).ok();

    while page.len() < limit
        && let Some(start) = cursor.take()
    {
        let query = match short_limit.take() {
            Some(short) => TasksQuery::ShortPage {
                from: start,
                limit: short,
            },
            None => TasksQuery::Page { from: start },
        };

        let TasksResponse::Page {
            tasks,
            next,
            version,
        } = backend.query(query).await?
        else {
            return Err(TaskError::NO_RESPONSE.into());
        };

        first_version.get_or_insert(version);
        for (name, observed) in tasks {
            page.push(Status::new(name, &observed));
        }
        cursor = next;
    }

    // A page that is not short may have exceeded the limit.
    if let Some(first_excess) = page.get(limit) {
        cursor = Some(first_excess.name.clone());
        page.truncate(limit);
    }
    Ok((page, cursor, first_version.unwrap_or_default()))
}

/// Returns the audit history of the backend's namespace.
pub async fn history<B: TaskService>(backend: &B) -> Result<Vec<HistoryEntry>, B::Error> {
    match backend.query(TasksQuery::History).await? {
        TasksResponse::History { history, .. } => {
            Ok(history.into_iter().map(HistoryEntry::from_row).collect())
        }
        _ => Err(TaskError::NO_RESPONSE.into()),
    }
}

/// Returns whether a command that has failed with `error` may still commit.
fn is_unconfirmed(error: &TaskError) -> bool {
    matches!(error, TaskError::Offline(_) | TaskError::Refused(_))
}

/// Returns whether the task's action may have started under another claim than `claim`.
fn has_other_attempt(observed: &ObservedTask, claim: ClaimId) -> bool {
    let last = observed.task.attempt.as_ref();
    last.is_some_and(|last| last.claim != claim)
}

/// The result of a claim, independent of the backend.
pub enum TaskClaim<A = task::AttemptRow> {
    /// The claim succeeded.
    Here(A),
    /// Another claim holds the task, which is running or abandoned, or the task has ended.
    Elsewhere(Box<Status>),
    /// The last attempt failed, and the next one may be claimed after this backoff.
    RetryAfter(Duration),
}

/// The refusal of a committed step, if any, and the task's status after it.
type StepResult = (Option<TaskRefusal>, Option<Status>);

/// The operations on one named task.
#[derive(Clone)]
pub struct TaskClient<B = Tasks> {
    pub(super) backend: B,
    pub(super) name: String,
    /// Applies only if a step creates the task.
    pub(super) spec: TaskSpec,
}

impl TaskClient {
    /// Claims the task for an [`Attempt`]. See [`claim_with`](Self::claim_with) for `before_send`.
    pub(super) async fn claim_as(
        &self,
        claim: ClaimId,
        mut before_send: impl FnMut(Version) -> Result<(), TaskError>,
    ) -> Result<Claimed, TaskError> {
        // A task keeps the policy of its creator, which may allow a retry that this caller does
        // not. The claim is conditional on the version of this read, so the check cannot be
        // overtaken.
        let unless_repeated = |version, observed: Option<&ObservedTask>| {
            if let Some(observed) = observed
                && self.spec.policy == Policy::AtMostOnce
                && has_other_attempt(observed, claim)
            {
                return Err(TaskError::AlreadyStarted(self.status_of(observed).into()));
            }
            before_send(version)
        };

        Ok(match self.claim_with(claim, unless_repeated).await? {
            TaskClaim::Here(attempt) => Claimed::Here(Attempt::new(
                self.backend.clone(),
                self.name.clone(),
                &attempt,
            )),
            TaskClaim::Elsewhere(status) => Claimed::Elsewhere(status),
            TaskClaim::RetryAfter(backoff) => Claimed::RetryAfter(backoff),
        })
    }

    /// Retries an idempotent step until a quorum responds, the node shuts down, or the voters
    /// reject this node permanently.
    pub(super) async fn retry_while_offline<T, Fut>(
        &self,
        mut step: impl FnMut() -> Fut,
    ) -> Result<T, TaskError>
    where
        Fut: Future<Output = Result<T, TaskError>>,
    {
        let network = self.backend.subscription().network();
        let mut backoff = Backoff::AFTER_TIMEOUT;
        loop {
            match step().await {
                Err(TaskError::Offline(_)) => {}
                result => return result,
            }
            network.back_off(&mut backoff).await;
        }
    }

    /// Waits until the task has ended or is abandoned, through any outage.
    pub(super) async fn wait(&self) -> Result<Status, TaskError> {
        self.check()?;

        let subscription = self.backend.subscription();
        let mut watcher = NameWatcher::new(subscription);
        let mut backoff = Backoff::AFTER_TIMEOUT;

        loop {
            let known = self.known_version();
            let status = match self.status().await {
                Ok(Some(status)) if status.has_ended() || status.state == State::Abandoned => {
                    return Ok(status);
                }
                Ok(status) => status,
                Err(TaskError::Offline(_)) => {
                    let delay = subscription.network().back_off(&mut backoff);
                    subscription.unless_down(delay).await?;
                    continue;
                }
                Err(error) => return Err(error),
            };

            // Also poll, because the leader detects missed heartbeats only when queried, and the
            // voter that serves the subscription may have stalled.
            let poll_interval = Duration::from_millis(match &status {
                Some(status) if status.state == State::Running => HEARTBEAT_INTERVAL_MS,
                _ => LIVENESS_TIMEOUT_MS,
            });

            let version = status.map_or(known, |status| status.version.max(known));
            watcher
                .wait_for_change(&self.name, version, poll_interval)
                .await?;
        }
    }

    /// Returns a version of the namespace that every later read of the task reflects, so any change
    /// that such a read misses has a greater version. The result is at least 1, because that is the
    /// version that voters report for a task that has never existed.
    pub(super) fn known_version(&self) -> Version {
        let view = self.backend.subscription().view();
        view.cached_version().max(Version::new(1))
    }
}

impl<B: TaskService> TaskClient<B> {
    pub fn new(backend: B, name: String, spec: TaskSpec) -> Self {
        Self {
            backend,
            name,
            spec,
        }
    }

    pub async fn claim(&self, claim: ClaimId) -> Result<TaskClaim, B::Error> {
        self.claim_with(claim, |_, _| Ok(())).await
    }

    /// Claims the task. Before each proposal, `before_send` receives the version that the proposal
    /// is conditional on and the task as of that version, and can abort the call.
    async fn claim_with(
        &self,
        claim: ClaimId,
        mut before_send: impl FnMut(Version, Option<&ObservedTask>) -> Result<(), TaskError>,
    ) -> Result<TaskClaim, B::Error> {
        self.check()?;

        for _ in 0..CONFLICT_RETRIES_MAX {
            let (version, observed) = self.read().await?;
            let is_taken = |current: &&ObservedTask| {
                // An at-least-once attempt that has missed its heartbeats can be taken over. A Raft
                // leader expires it before responding, whereas the local backend does so only when
                // the task is claimed.
                let can_take_over = current.heartbeat_age_ms >= LIVENESS_TIMEOUT_MS
                    && current.task.spec.policy != Policy::AtMostOnce;
                let is_held_by_other = current
                    .task
                    .running_claim()
                    .is_some_and(|running| running != claim);
                current.task.has_ended() || (is_held_by_other && !can_take_over)
            };
            if let Some(observed) = observed.as_deref().filter(is_taken) {
                return Ok(TaskClaim::Elsewhere(Box::new(self.status_of(observed))));
            }

            before_send(version, observed.as_deref())?;
            let response = self.send_claim(claim, version).await;
            if let Ok(Response::Tasks(TasksResponse::RetryAfter { wait_ms })) = response {
                return Ok(TaskClaim::RetryAfter(Duration::from_millis(wait_ms)));
            }

            let reply = match response.and_then(Self::reply_of) {
                // The claim was sent, so it may still commit.
                Err(error) if error.as_task_error().is_some_and(is_unconfirmed) => {
                    return Err(TaskError::InDoubt(claim).into());
                }
                reply => reply?,
            };

            let attempt = reply.task.and_then(|task| task.base.attempt);
            match (reply.refusal, attempt) {
                (None, Some(attempt)) => return Ok(TaskClaim::Here(attempt)),
                (Some(TaskRefusal::Full), _) => return Err(TaskError::Full.into()),
                (Some(TaskRefusal::Superseded), _) => return Err(TaskError::Superseded.into()),
                // The task changed concurrently, so read it again.
                _ => {}
            }
        }
        Err(TaskError::Busy.into())
    }

    /// Proposes a claim that takes effect only if the task has not changed since `read_version`.
    pub(super) async fn send_claim(
        &self,
        claim: ClaimId,
        read_version: Version,
    ) -> Result<Response, B::Error> {
        let command = self.command(claim, read_version, TaskStep::Claim(self.spec));
        self.backend.commit(command).await
    }

    /// Records the outcome of the attempt with this claim.
    pub async fn finish(&self, claim: ClaimId, outcome: Outcome) -> Result<Status, B::Error> {
        let step = TaskStep::Finish(outcome.truncated(REASON_BYTES_MAX));
        match self.commit(claim, Version::ZERO, step).await? {
            (None, Some(status)) => Ok(status),
            (Some(TaskRefusal::Ended), Some(status)) => {
                Err(TaskError::Ended(Box::new(status)).into())
            }
            (Some(TaskRefusal::Superseded), _) => Err(TaskError::Superseded.into()),
            _ => Err(TaskError::Missing.into()),
        }
    }

    /// Releases a claim whose action never started.
    pub async fn release(&self, claim: ClaimId, outcome: Outcome) -> Result<(), B::Error> {
        let step = TaskStep::Release(outcome.truncated(REASON_BYTES_MAX));
        self.commit(claim, Version::ZERO, step).await.map(drop)
    }

    /// Returns the status that [`create`](Self::create) would give the task, without its versions,
    /// time and metadata.
    pub fn draft(&self) -> Status {
        let task = task::BaseTask {
            generation: Version::ZERO,
            changed: Version::ZERO,
            spec: self.spec,
            origin: task::TaskOrigin {
                id: ClaimId::default(),
                by: self.backend.caller().into(),
                at_ms: 0,
            },
            attempt: None,
        };
        self.status_after_commit(task.into())
    }

    /// Creates the task without claiming it.
    pub async fn create(&self, metadata: TaskMetadata) -> Result<Status, B::Error> {
        self.check()?;
        let step = if metadata == TaskMetadata::default() {
            TaskStep::Create(self.spec)
        } else {
            TaskStep::CreateWith(self.spec, metadata)
        };

        match self.commit_with_retry(step).await? {
            (None, Some(status)) => Ok(status),
            (Some(TaskRefusal::Exists), Some(status)) => {
                Err(TaskError::Exists(Box::new(status)).into())
            }
            (Some(TaskRefusal::Superseded), _) => Err(TaskError::Missing.into()),
            _ => Err(TaskError::Full.into()),
        }
    }

    /// Gives the task the TTL, labels and annotations of `desired`. Returns `None` if it has
    /// changed since `current` was read.
    pub async fn update(
        &self,
        current: &Status,
        desired: &Status,
    ) -> Result<Option<Status>, B::Error> {
        let metadata = desired.metadata.clone();
        metadata.check().map_err(invalid)?;

        let step = if desired.ttl == current.ttl {
            TaskStep::SetMetadata(metadata)
        } else {
            TaskStep::Update(desired.ttl.map(|ttl| ttl.as_millis() as u64), metadata)
        };

        let id = self.backend.new_claim_id();
        match self.commit(id, current.version, step).await? {
            (None, Some(status)) => Ok(Some(status)),
            (Some(TaskRefusal::Changed), _) => Ok(None),
            _ => Err(TaskError::Missing.into()),
        }
    }

    pub async fn status(&self) -> Result<Option<Status>, B::Error> {
        self.check()?;
        let (_, observed) = self.read().await?;
        Ok(observed.map(|observed| self.status_of(&observed)))
    }

    pub async fn reset(&self) -> Result<Status, B::Error> {
        self.check()?;
        match self.commit_with_retry(TaskStep::Reset).await? {
            (None, Some(status)) => Ok(status),
            _ => Err(TaskError::Missing.into()),
        }
    }

    /// Deletes the task, and returns whether it existed.
    pub async fn delete(&self) -> Result<bool, B::Error> {
        if self.status().await?.is_none() {
            return Ok(false);
        }

        self.commit_with_retry(TaskStep::Delete).await?;
        Ok(true)
    }

    /// Deletes the task unless it has changed since `version`. Returns whether it was deleted.
    pub async fn delete_if_unchanged(&self, version: Version) -> Result<bool, B::Error> {
        let id = self.backend.new_claim_id();
        let (refusal, _) = self.commit(id, version, TaskStep::Delete).await?;
        Ok(refusal.is_none())
    }

    /// Records the outcome of an abandoned task. `is_claim_orphaned` asserts that no process holds
    /// the claim, even if the task shows as running.
    pub async fn resolve(
        &self,
        outcome: Outcome,
        is_claim_orphaned: bool,
    ) -> Result<Status, B::Error> {
        self.check()?;
        check_outcome(&outcome).map_err(invalid)?;

        let (version, observed) = self.read().await?;
        let Some(status) = observed.map(|observed| self.status_of(&observed)) else {
            return Err(TaskError::Missing.into());
        };
        if status.state != State::Abandoned && !is_claim_orphaned {
            return Err(TaskError::NotAbandoned(Box::new(status)).into());
        }

        // A resolution applies to this attempt only, so a conflict is not retried.
        let id = self.backend.new_claim_id();
        match self.commit(id, version, TaskStep::Resolve(outcome)).await? {
            (None, Some(resolved)) => Ok(resolved),
            (_, Some(current)) => Err(TaskError::NotAbandoned(Box::new(current)).into()),
            (_, None) => Err(TaskError::Missing.into()),
        }
    }

    /// Validates the task's name, the caller's identity and the spec.
    pub(super) fn check(&self) -> Result<(), TaskError> {
        check_name(&self.name).map_err(invalid)?;
        check_actor(self.backend.caller()).map_err(invalid)?;
        self.spec.check().map_err(invalid)
    }

    /// Reads the namespace's version and the task linearizably.
    async fn read(&self) -> Result<(Version, Option<Box<ObservedTask>>), B::Error> {
        let task = self.name.clone();
        match self.backend.query(TasksQuery::Get { task }).await? {
            TasksResponse::Task { version, observed } => Ok((version, observed)),
            _ => Err(TaskError::NO_RESPONSE.into()),
        }
    }

    /// Builds a command for this task. Its time is left at zero, because the leader stamps it.
    fn command(&self, id: ClaimId, read_version: Version, step: TaskStep) -> TaskCommand {
        TaskCommand {
            task: self.name.clone(),
            id,
            by: self.backend.caller().into(),
            read_version,
            at_ms: 0,
            step,
        }
    }

    /// Commits a step to which the leader never responds with `RetryAfter`. `read_version` is the
    /// version at which the caller read the task. `Finish` and `Release` ignore it, because they
    /// are conditional on the claim `id` instead.
    pub(super) async fn commit(
        &self,
        id: ClaimId,
        read_version: Version,
        step: TaskStep,
    ) -> Result<StepResult, B::Error> {
        self.check()?;
        let command = self.command(id, read_version, step);
        let reply = Self::reply_of(self.backend.commit(command).await?)?;
        let status = reply.task.map(|task| self.status_after_commit(task));
        Ok((reply.refusal, status))
    }

    fn reply_of(response: Response) -> Result<TaskReply, B::Error> {
        Ok(TaskReply::from_response(response).map_err(TaskError::from)?)
    }

    /// Commits a step against the task's current version, retrying on conflicts.
    async fn commit_with_retry(&self, step: TaskStep) -> Result<StepResult, B::Error> {
        let id = self.backend.new_claim_id();
        for _ in 0..CONFLICT_RETRIES_MAX {
            let (version, _) = self.read().await?;
            match self.commit(id, version, step.clone()).await? {
                (Some(TaskRefusal::Changed), _) => {}
                result => return Ok(result),
            }
        }
        Err(TaskError::Busy.into())
    }

    pub(super) fn status_of(&self, observed: &ObservedTask) -> Status {
        Status::new(self.name.clone(), observed)
    }

    /// Returns the status of a task that was just changed, and therefore has no missed heartbeats.
    fn status_after_commit(&self, task: task::TaskRow) -> Status {
        self.status_of(&ObservedTask::from_row(task))
    }
}
