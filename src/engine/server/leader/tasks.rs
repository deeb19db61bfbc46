//! Decides when a task may be claimed, retried or expired. The same rules apply in a cluster and
//! on a single machine, through `TaskBackend`.

use std::time::Duration;

use futures::TryFutureExt;

use super::claims::{self, ClaimCheck};
use super::liveness::{AttemptRef, LIVENESS_TIMEOUT};
use super::{Leader, LeaderError};
use crate::engine::protocol::{ObservedTask, Process, Response, TasksQuery, TasksResponse};
use crate::engine::state_machine::task::{
    self, AttemptResult, ClaimId, Policy, TaskCommand, TaskName, TaskPhase, TaskRow, TaskStep,
};
use crate::engine::state_machine::{self, Command, Op, Reply, Rows};
use crate::engine::storage::StorageError;
use crate::id::{GroupId, NodeId, Version};

/// Storage and liveness for tasks. A cluster's leader uses Raft and heartbeats; a single machine
/// uses a transaction and file locks.
pub trait TaskBackend {
    /// Returns the ID of the node that decides.
    fn local_id(&self) -> NodeId;

    /// Returns a snapshot of the applied state.
    fn rows(&self) -> Result<impl Rows<Error = StorageError>, LeaderError>;

    /// Waits until `rows` reflects everything committed before the call.
    fn read_barrier(&self) -> impl Future<Output = Result<Version, LeaderError>> + Send;

    /// Waits until `rows` reflects everything acknowledged before the call.
    fn heartbeat_barrier(&self) -> impl Future<Output = Result<(), LeaderError>> + Send {
        self.read_barrier().map_ok(drop)
    }

    /// Commits and applies a command.
    fn write(&self, command: Command) -> impl Future<Output = Result<Reply, LeaderError>> + Send;

    /// Returns the time in milliseconds since the Unix epoch.
    fn now_ms(&self) -> Result<u64, LeaderError>;

    /// Returns the upper bound of the time, which exceeds `now_ms` while two clocks disagree.
    fn latest_ms(&self) -> Result<u64, LeaderError> {
        self.now_ms()
    }

    /// Returns the time since the task's executor was last known to be alive, and its reported
    /// process.
    fn heartbeat_age(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
    ) -> (Duration, Option<Process>);

    /// Returns the remaining backoff of a task that is waiting for a retry.
    fn backoff(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
    ) -> Result<Option<Duration>, LeaderError>;

    /// Records a heartbeat of the task's executor, and its process if it reported one.
    fn record_heartbeat(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
        process: Option<Process>,
    );
}

/// Handles task commands and queries on a backend.
pub struct TaskLeader<'a, B>(pub &'a B);

impl<B: TaskBackend> TaskLeader<'_, B> {
    /// Commits a command, unless it is a claim that must still wait for a backoff.
    pub async fn commit(
        &self,
        group: GroupId,
        command: TaskCommand,
    ) -> Result<Response, LeaderError> {
        if matches!(command.step, TaskStep::Claim(_)) {
            let check = || self.check_claim(group, &command);
            if let Some(wait_ms) = claims::decide(check, || self.0.read_barrier()).await? {
                return Ok(Response::Tasks(TasksResponse::RetryAfter { wait_ms }));
            }
        }

        let reply = self.write(group, command).await?;
        let leader = self.0.local_id();
        Ok(Response::Committed { reply, leader })
    }

    async fn check_claim(
        &self,
        group: GroupId,
        claim: &TaskCommand,
    ) -> Result<ClaimCheck, LeaderError> {
        self.expire_overdue(group, &claim.task).await?;
        let wait = match task::get(&self.0.rows()?, group, &claim.task)? {
            Some(task) if task.phase() == TaskPhase::Waiting => {
                self.0.backoff(group, &claim.task, &task)?
            }
            _ => None,
        };
        let is_behind = state_machine::version(&self.0.rows()?, group)? < claim.read_version;
        Ok(ClaimCheck { wait, is_behind })
    }

    /// Stamps a command with the time and commits it. A step that changes the task also counts as a
    /// heartbeat of its executor.
    async fn write(&self, group: GroupId, mut command: TaskCommand) -> Result<Reply, LeaderError> {
        let ending_task = match &command.step {
            TaskStep::Finish(_)
            | TaskStep::Release(_)
            | TaskStep::Expire
            | TaskStep::Resolve(_) => task::get(&self.0.rows()?, group, &command.task)?,
            _ => None,
        };
        command.at_ms = if ending_task.is_some_and(|task| !task.has_ended()) {
            // This step may start the TTL, so use the upper bound: the task must not expire early.
            self.0.latest_ms()?
        } else {
            self.0.now_ms()?
        };

        let name = command.task.clone();
        let id = command.id;
        let op = Op::Task(command);
        let reply = self.0.write(Command { group, op }).await?;

        if let Some(task_reply) = &reply.task
            && let Some(task) = &task_reply.task
        {
            // A repeated claim changes nothing, but proves that its executor is alive.
            let has_changed = task.changed == reply.version;
            if has_changed || task.running_claim() == Some(id) {
                self.0.record_heartbeat(group, &name, task, None);
            }
        }

        Ok(reply)
    }

    /// Removes a task whose TTL has passed, or expires an at-least-once attempt whose executor is
    /// unresponsive.
    async fn expire_overdue(&self, group: GroupId, name: &TaskName) -> Result<(), LeaderError> {
        let Some(task) = task::get(&self.0.rows()?, group, name)? else {
            return Ok(());
        };

        let (id, step) = match (task.running_claim(), task.spec.policy) {
            (Some(claim), Policy::AtLeastOnce { .. })
                if self.0.heartbeat_age(group, name, &task).0 >= LIVENESS_TIMEOUT =>
            {
                (claim, TaskStep::Expire)
            }
            _ if task.is_expired(self.0.now_ms()?) => {
                (ClaimId::default(), TaskStep::RemoveIfExpired)
            }
            _ => return Ok(()),
        };

        let command = TaskCommand {
            task: name.clone(),
            id,
            by: String::new(),
            read_version: Version::ZERO,
            at_ms: 0,
            step,
        };
        self.write(group, command).await?;
        Ok(())
    }

    fn page(&self, group: GroupId, from: &str, limit: usize) -> Result<TasksResponse, LeaderError> {
        let rows = self.0.rows()?;
        let now_ms = self.0.now_ms()?;
        let (page, next) = task::page(&rows, group, from, limit)?;

        // An expired task keeps its row until it is requested by name.
        let unexpired = page
            .into_iter()
            .filter(|(_, task)| !task.is_expired(now_ms));
        let observed = unexpired.map(|(name, task)| {
            let observed = self.with_liveness(group, &name, task);
            (name, observed)
        });

        Ok(TasksResponse::Page {
            tasks: observed.collect(),
            next,
            version: state_machine::version(&rows, group)?,
        })
    }

    /// Serves a query after the barrier that its kind needs.
    pub async fn handle_query(
        &self,
        group: GroupId,
        query: TasksQuery,
    ) -> Result<TasksResponse, LeaderError> {
        if query.is_heartbeat() {
            self.0.heartbeat_barrier().await?;
        } else {
            self.0.read_barrier().await?;
        }

        Ok(match query {
            TasksQuery::Get { task: name } => {
                self.expire_overdue(group, &name).await?;
                let rows = self.0.rows()?;
                let now_ms = self.0.now_ms()?;
                let task = task::get(&rows, group, &name)?.filter(|task| !task.is_expired(now_ms));
                let observed = task.map(|task| Box::new(self.with_liveness(group, &name, task)));
                let version = state_machine::version(&rows, group)?;
                TasksResponse::Task { version, observed }
            }
            TasksQuery::Page { from } => self.page(group, &from, usize::MAX)?,
            TasksQuery::ShortPage { from, limit } => self.page(group, &from, limit.into())?,
            TasksQuery::History => {
                let history = task::history(&self.0.rows()?, group)?;
                let leader = self.0.local_id();
                TasksResponse::History { history, leader }
            }
            TasksQuery::Time => TasksResponse::Time {
                now_ms: self.0.now_ms()?,
                version: state_machine::version(&self.0.rows()?, group)?,
            },
            TasksQuery::Renew { task: name, claim } => self.renew(group, &name, claim, None)?,
            TasksQuery::Report {
                task: name,
                claim,
                process,
            } => self.renew(group, &name, claim, Some(process))?,
        })
    }

    /// Records a heartbeat if `claim` still runs the task, and responds with whether it does.
    fn renew(
        &self,
        group: GroupId,
        name: &TaskName,
        claim: ClaimId,
        process: Option<Process>,
    ) -> Result<TasksResponse, LeaderError> {
        let task = task::get(&self.0.rows()?, group, name)?;
        let task = task.filter(|task| task.running_claim() == Some(claim));

        if let Some(task) = &task {
            self.0.record_heartbeat(group, name, task, process);
        }
        Ok(TasksResponse::Renewed(task.is_some()))
    }

    /// Adds the executor's heartbeat age and process to a task's row.
    fn with_liveness(&self, group: GroupId, name: &TaskName, task: TaskRow) -> ObservedTask {
        let (age, process) = match task.running_claim() {
            Some(_) => self.0.heartbeat_age(group, name, &task),
            None => (Duration::ZERO, None),
        };
        ObservedTask {
            task,
            process,
            heartbeat_age_ms: age.as_millis().try_into().unwrap_or(u64::MAX),
        }
    }
}

impl TaskBackend for Leader {
    fn local_id(&self) -> NodeId {
        self.local_id
    }

    fn rows(&self) -> Result<impl Rows<Error = StorageError>, LeaderError> {
        Leader::rows(self)
    }

    async fn read_barrier(&self) -> Result<Version, LeaderError> {
        self.confirm_leadership().await
    }

    async fn heartbeat_barrier(&self) -> Result<(), LeaderError> {
        self.confirm_term().await
    }

    async fn write(&self, command: Command) -> Result<Reply, LeaderError> {
        Leader::write(self, command).await
    }

    fn now_ms(&self) -> Result<u64, LeaderError> {
        Leader::now_ms(self)
    }

    fn latest_ms(&self) -> Result<u64, LeaderError> {
        self.clock.latest_ms().ok_or(LeaderError::NotLeader)
    }

    fn heartbeat_age(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
    ) -> (Duration, Option<Process>) {
        let attempt = attempt_ref(group, name, task);
        self.liveness.heartbeat_age(self.term(), attempt)
    }

    /// Only an attempt that reported its end has a backoff. An expired one has already waited for
    /// the liveness timeout.
    fn backoff(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
    ) -> Result<Option<Duration>, LeaderError> {
        if let Some(last) = &task.attempt
            && let Some(end) = &last.end
            && let AttemptResult::Ended(_) = end.result
        {
            let backoff = Duration::from_millis(task.spec.policy.backoff_ms(last.number));
            let attempt = attempt_ref(group, name, task);
            let (elapsed, _) = self.liveness.raw_heartbeat_age(self.term(), attempt);
            self.remaining_backoff(backoff, elapsed, end.at_ms)
        } else {
            Ok(None)
        }
    }

    fn record_heartbeat(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
        process: Option<Process>,
    ) {
        let attempt = attempt_ref(group, name, task);
        self.liveness
            .record_heartbeat(self.term(), attempt, process);
    }
}

fn attempt_ref(group: GroupId, name: &str, task: &TaskRow) -> AttemptRef {
    AttemptRef {
        group,
        name: name.into(),
        changed: task.changed,
        is_open: matches!(task.phase(), TaskPhase::Running | TaskPhase::Waiting),
    }
}

#[cfg(test)]
mod tests;
