//! What is asked about tasks, and what is committed about them, in a cluster or on one machine.

use std::time::Duration;

use super::attempt::{Attempt, Claimed};
use super::error::invalid;
use super::status::{State, Status};
use super::{ClaimId, HistoryEntry, Outcome, Policy, TaskError, Tasks};
use crate::engine::client::{FromResponse, NoAnswer};
use crate::engine::protocol::{Response, Seen, TasksAnswer, TasksQuery};
use crate::engine::server::{RENEW_MS, SILENT_MS};
use crate::engine::state_machine::task::{
    self, REASON_BYTES_MAX, TaskCommand, TaskRefusal, TaskReply, TaskSpec, TaskStep, check_name,
    check_outcome, check_who,
};
use crate::executor::{sleep, timeout};
use crate::id::Version;

/// How often a step is tried on a task that others change at the same time.
const TRIES_MAX: u32 = 64;

/// The pause before a question that failed is repeated, in milliseconds.
pub(super) const AGAIN_MS: u64 = 200;

/// The error of a task backend: a [`TaskError`], or a failure that only this backend has.
pub trait TaskLinkError: From<TaskError> + From<NoAnswer> {
    /// Returns the [`TaskError`], unless the failure is specific to the backend.
    fn as_task_error(&self) -> Option<&TaskError>;
}

impl TaskLinkError for TaskError {
    fn as_task_error(&self) -> Option<&TaskError> {
        Some(self)
    }
}

/// Who is asked about the tasks of a namespace: the leader of a cluster, or this machine.
pub trait TaskLink {
    type Error: TaskLinkError;

    /// Who asks.
    fn who(&self) -> &str;

    fn new_claim_id(&self) -> ClaimId;

    fn ask(
        &self,
        query: TasksQuery,
    ) -> impl Future<Output = Result<TasksAnswer, Self::Error>> + Send;

    /// Commits a step, the same one until it is answered or time is up.
    fn commit(
        &self,
        command: TaskCommand,
    ) -> impl Future<Output = Result<Response, Self::Error>> + Send;
}

/// Up to `at_most` tasks from a name on, the name of the next one, and a version: later changes of
/// these tasks may be missing.
pub async fn page_at<L: TaskLink>(
    link: &L,
    from: &str,
    at_most: usize,
) -> Result<(Vec<Status>, Option<String>, Version), L::Error> {
    let (mut page, mut rest) = (Vec::new(), Some(from.to_string()));
    let mut at = None;
    while page.len() < at_most
        && let Some(next_name) = rest.take()
    {
        match link.ask(TasksQuery::Page { from: next_name }).await? {
            TasksAnswer::Page {
                tasks,
                next,
                version,
            } => {
                at.get_or_insert(version);
                let statuses = tasks.into_iter();
                page.extend(statuses.map(|(name, seen)| Status::of(name, &seen)));
                rest = next;
            }
            _ => return Err(TaskError::Offline.into()),
        }
    }
    if let Some(beyond) = page.get(at_most) {
        rest = Some(beyond.name.clone());
        page.truncate(at_most);
    }
    Ok((page, rest, at.unwrap_or_default()))
}

pub async fn history<L: TaskLink>(link: &L) -> Result<Vec<HistoryEntry>, L::Error> {
    match link.ask(TasksQuery::History).await? {
        TasksAnswer::History { history, .. } => {
            Ok(history.into_iter().map(HistoryEntry::of).collect())
        }
        _ => Err(TaskError::Offline.into()),
    }
}

/// The answer to a claim.
pub enum TaskClaim<A = task::AttemptRow> {
    /// It holds.
    Here(A),
    Elsewhere(Box<Status>),
    RetryAfter(Duration),
}

/// One task by its name.
#[derive(Clone)]
pub struct Steps<L = Tasks> {
    pub(super) tasks: L,
    pub(super) name: String,
    /// For a task that is created by a step.
    pub(super) spec: TaskSpec,
}

impl Steps {
    /// Claims the task for an [`Attempt`]. See [`claim_with`](Self::claim_with) for `before_send`.
    pub(super) async fn claim_as(
        &self,
        claim: ClaimId,
        before_send: impl FnMut(Version) -> Result<(), TaskError>,
    ) -> Result<Claimed, TaskError> {
        Ok(match self.claim_with(claim, before_send).await? {
            TaskClaim::Here(attempt) => Claimed::Here(Attempt::new(
                self.tasks.clone(),
                self.name.clone(),
                &attempt,
            )),
            TaskClaim::Elsewhere(status) => Claimed::Elsewhere(status),
            TaskClaim::RetryAfter(pause) => Claimed::RetryAfter(pause),
        })
    }

    /// Retries an idempotent step until a quorum responds, the node shuts down, or the voters
    /// reject this node permanently.
    pub(super) async fn retry_offline<T, Fut>(
        &self,
        mut step: impl FnMut() -> Fut,
    ) -> Result<T, TaskError>
    where
        Fut: Future<Output = Result<T, TaskError>>,
    {
        loop {
            match step().await {
                Err(TaskError::Offline) if !self.tasks.hold().network().is_refused() => {}
                result => return result,
            }
            sleep(Duration::from_millis(AGAIN_MS)).await;
        }
    }

    pub(super) async fn renew(&self, claim: ClaimId) -> Result<bool, TaskError> {
        self.check()?;
        self.tasks.renew(&self.name, claim, None).await
    }

    pub(super) async fn wait(&self) -> Result<Status, TaskError> {
        self.check()?;
        loop {
            let mut versions = self.tasks.hold().view().versions();
            versions.mark_unchanged();
            let is_running = match self.status().await {
                Ok(Some(status)) if status.has_ended() || status.state == State::Abandoned => {
                    return Ok(status);
                }
                Ok(status) => status.is_some_and(|status| status.state == State::Running),
                Err(TaskError::Offline) => {
                    let pause = sleep(Duration::from_millis(AGAIN_MS));
                    self.tasks.hold().unless_down(pause).await?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            // Only the leader notices a silent process, and only when somebody asks. And the voter
            // that tells of changes may apply nothing now.
            let wait_ms = if is_running { RENEW_MS } else { SILENT_MS };
            let changed = timeout(Duration::from_millis(wait_ms), versions.changed());
            let _ = self.tasks.hold().unless_down(changed).await?;
        }
    }
}

impl<L: TaskLink> Steps<L> {
    pub fn new(tasks: L, name: String, spec: TaskSpec) -> Self {
        Self { tasks, name, spec }
    }

    #[cfg(feature = "cli")]
    pub async fn claim(&self, claim: ClaimId) -> Result<TaskClaim, L::Error> {
        self.claim_with(claim, |_| Ok(())).await
    }

    /// Claims the task. Before each proposal, `before_send` receives the version that the proposal
    /// is conditional on, and can abort the call.
    async fn claim_with(
        &self,
        claim: ClaimId,
        mut before_send: impl FnMut(Version) -> Result<(), TaskError>,
    ) -> Result<TaskClaim, L::Error> {
        self.check()?;
        for _ in 0..TRIES_MAX {
            let (version, seen) = self.look().await?;
            let is_taken = |now: &&Seen| {
                // A leader has ended such an attempt before it answers. One machine does so when the
                // task is claimed.
                let may_be_followed = now.silent_ms >= SILENT_MS
                    && matches!(now.task.spec.policy, Policy::AtLeastOnce { .. });
                let is_of_other = now.task.running().is_some_and(|running| running != claim);
                now.task.has_ended() || (is_of_other && !may_be_followed)
            };
            if let Some(seen) = seen.as_deref().filter(is_taken) {
                return Ok(TaskClaim::Elsewhere(Box::new(self.status_of(seen))));
            }
            before_send(version)?;
            let answered = self.send_claim(claim, version).await;
            if let Ok(Response::Tasks(TasksAnswer::NotYet { wait_ms })) = answered {
                return Ok(TaskClaim::RetryAfter(Duration::from_millis(wait_ms)));
            }
            let answer = match answered.and_then(|response| Ok(TaskReply::from_response(response)?))
            {
                Err(error) if error.as_task_error() == Some(&TaskError::Offline) => {
                    return Err(TaskError::InDoubt(claim).into());
                }
                answer => answer?,
            };
            let attempt = answer.task.and_then(|task| task.base.attempt);
            match (answer.refused, attempt) {
                (None, Some(attempt)) => return Ok(TaskClaim::Here(attempt)),
                (Some(TaskRefusal::Full), _) => return Err(TaskError::Full.into()),
                (Some(TaskRefusal::Superseded), _) => return Err(TaskError::Superseded.into()),
                // The next look shows what has become of the task.
                _ => {}
            }
        }
        Err(TaskError::Busy.into())
    }

    /// Proposes a claim that takes effect only if the task has not changed since version `seen`.
    pub(super) async fn send_claim(
        &self,
        claim: ClaimId,
        seen: Version,
    ) -> Result<Response, L::Error> {
        let command = self.command(claim, seen, TaskStep::Claim(self.spec));
        self.tasks.commit(command).await
    }

    pub async fn finish(&self, claim: ClaimId, outcome: Outcome) -> Result<Status, L::Error> {
        let step = TaskStep::Finish(outcome.shortened(REASON_BYTES_MAX));
        let answer = self.commit(claim, Version::ZERO, step).await?;
        match (answer.refused, answer.task) {
            (None, Some(task)) => Ok(self.status_now(task)),
            (Some(TaskRefusal::Ended), Some(task)) => {
                Err(TaskError::Ended(Box::new(self.status_now(task))).into())
            }
            (Some(TaskRefusal::Superseded), _) => Err(TaskError::Superseded.into()),
            _ => Err(TaskError::Missing.into()),
        }
    }

    pub async fn create(&self, create: TaskStep) -> Result<Status, L::Error> {
        self.check()?;
        let answer = self.act(create).await?;
        match (answer.refused, answer.task) {
            (None, Some(task)) => Ok(self.status_now(task)),
            (Some(TaskRefusal::Exists), Some(task)) => {
                Err(TaskError::Exists(Box::new(self.status_now(task))).into())
            }
            (Some(TaskRefusal::Superseded), _) => Err(TaskError::Missing.into()),
            _ => Err(TaskError::Full.into()),
        }
    }

    pub async fn status(&self) -> Result<Option<Status>, L::Error> {
        self.check()?;
        let (_, seen) = self.look().await?;
        Ok(seen.map(|seen| self.status_of(&seen)))
    }

    pub async fn reset(&self) -> Result<Status, L::Error> {
        self.check()?;
        let answer = self.act(TaskStep::Reset).await?;
        match (answer.refused, answer.task) {
            (None, Some(task)) => Ok(self.status_now(task)),
            _ => Err(TaskError::Missing.into()),
        }
    }

    pub async fn delete(&self) -> Result<bool, L::Error> {
        self.check()?;
        if self.look().await?.1.is_none() {
            return Ok(false);
        }
        self.act(TaskStep::Delete).await?;
        Ok(true)
    }

    /// `is_free`: nobody holds the claim, even if the task shows as running.
    pub async fn resolve(&self, outcome: Outcome, is_free: bool) -> Result<Status, L::Error> {
        self.check()?;
        check_outcome(&outcome).map_err(invalid)?;
        let (version, seen) = self.look().await?;
        let Some(status) = seen.map(|seen| self.status_of(&seen)) else {
            return Err(TaskError::Missing.into());
        };
        if status.state != State::Abandoned && !is_free {
            return Err(TaskError::NotAbandoned(Box::new(status)).into());
        }
        // It is about this very attempt, so it is not tried again on a later one.
        let (id, step) = (self.tasks.new_claim_id(), TaskStep::Resolve(outcome));
        let answer = self.commit(id, version, step).await?;
        match (answer.refused, answer.task) {
            (None, Some(task)) => Ok(self.status_now(task)),
            (_, Some(task)) => Err(TaskError::NotAbandoned(Box::new(self.status_now(task))).into()),
            (_, None) => Err(TaskError::Missing.into()),
        }
    }

    pub(super) fn check(&self) -> Result<(), TaskError> {
        check_name(&self.name).map_err(invalid)?;
        check_who(self.tasks.who()).map_err(invalid)?;
        self.spec.check().map_err(invalid)
    }

    /// The task as of now, and the version of the namespace.
    async fn look(&self) -> Result<(Version, Option<Box<Seen>>), L::Error> {
        let task = self.name.clone();
        match self.tasks.ask(TasksQuery::Look { task }).await? {
            TasksAnswer::Seen { version, seen } => Ok((version, seen)),
            _ => Err(TaskError::Offline.into()),
        }
    }

    fn command(&self, id: ClaimId, seen: Version, step: TaskStep) -> TaskCommand {
        TaskCommand {
            task: self.name.clone(),
            id,
            by: self.tasks.who().into(),
            seen,
            at_ms: 0,
            step,
        }
    }

    /// Commits a step that no leader delays. `seen`: the version at which the caller saw the task.
    pub async fn commit(
        &self,
        id: ClaimId,
        seen: Version,
        step: TaskStep,
    ) -> Result<TaskReply, L::Error> {
        self.check()?;
        let answer = self.tasks.commit(self.command(id, seen, step)).await?;
        Ok(TaskReply::from_response(answer)?)
    }

    /// Commits a step on the task as it is; again, if others change the task at the same time.
    async fn act(&self, step: TaskStep) -> Result<TaskReply, L::Error> {
        let id = self.tasks.new_claim_id();
        for _ in 0..TRIES_MAX {
            let (version, _) = self.look().await?;
            let answer = self.commit(id, version, step.clone()).await?;
            if answer.refused != Some(TaskRefusal::Changed) {
                return Ok(answer);
            }
        }
        Err(TaskError::Busy.into())
    }

    pub(super) fn status_of(&self, seen: &Seen) -> Status {
        Status::of(self.name.clone(), seen)
    }

    /// The status of a task that was just changed.
    pub fn status_now(&self, task: task::TaskRow) -> Status {
        self.status_of(&Seen::now(task))
    }
}
