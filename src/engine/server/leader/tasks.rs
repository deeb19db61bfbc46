//! Tasks: who may claim one, and when. The same rules decide in a cluster and on one machine.

use std::time::Duration;

use super::liveness::{Holding, SILENT};
use super::{Failed, Leader};
use crate::engine::protocol::{Process, Response, Seen, TasksAnswer, TasksQuery};
use crate::engine::state_machine::task::{
    self, AttemptResult, ClaimId, Policy, TaskName, TaskPhase, TaskRow, TaskStep,
};
use crate::engine::state_machine::{self, Command, Op, Reply, Rows};
use crate::engine::storage::StorageFailed;
use crate::id::{GroupId, NodeId, Version};

/// Where tasks are kept, and how it is known who runs them. The leader of a cluster has Raft, and
/// hears from the executors. One machine has a transaction and file locks.
pub trait TaskBackend {
    /// Who decides here.
    fn me(&self) -> NodeId;

    fn rows(&self) -> Result<impl Rows<Error = StorageFailed>, Failed>;

    /// Resolves when the rows have all that was committed before the call.
    fn confirm(&self) -> impl Future<Output = Result<Version, Failed>> + Send;

    fn write(&self, command: Command) -> impl Future<Output = Result<Reply, Failed>> + Send;

    /// In milliseconds since 1970.
    fn now_ms(&self) -> Result<u64, Failed>;

    /// The latest that it can be, while one of two clocks is wrong.
    fn latest_ms(&self) -> Result<u64, Failed> {
        self.now_ms()
    }

    /// For how long nothing says that the executor of a task is alive, and what runs there.
    fn silence(&self, group: GroupId, name: &str, task: &TaskRow) -> (Duration, Option<Process>);

    /// For how long a task that waits must not be claimed yet.
    fn backoff(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
    ) -> Result<Option<Duration>, Failed>;

    /// The executor of a task is alive, and may have said what runs there.
    fn renew(&self, group: GroupId, name: &str, task: &TaskRow, process: Option<Process>);
}

pub struct TaskLeader<'a, B>(pub &'a B);

impl<B: TaskBackend> TaskLeader<'_, B> {
    pub async fn commit(
        &self,
        group: GroupId,
        command: task::TaskCommand,
    ) -> Result<Response, Failed> {
        if matches!(command.step, TaskStep::Claim(_)) {
            for is_confirmed in [false, true] {
                self.judge(group, &command.task).await?;
                let wait = self.backoff(group, &command.task)?;
                let is_behind = state_machine::version(&self.0.rows()?, group)? < command.seen;
                match wait {
                    Some(wait) if is_confirmed => {
                        let wait_ms = wait.as_millis().try_into().unwrap_or(u64::MAX);
                        return Ok(Response::Tasks(TasksAnswer::NotYet { wait_ms }));
                    }
                    None if is_confirmed || !is_behind => break,
                    // A new leader may not have applied yet what an old one has answered, this very
                    // claim for instance.
                    _ => drop(self.0.confirm().await?),
                }
            }
        }
        let reply = self.write(group, command).await?;
        let leader = self.0.me();
        Ok(Response::Committed { reply, leader })
    }

    async fn write(&self, group: GroupId, mut command: task::TaskCommand) -> Result<Reply, Failed> {
        let ends = match &command.step {
            TaskStep::Finish(_)
            | TaskStep::Release(_)
            | TaskStep::Expire
            | TaskStep::Resolve(_) => task::get(&self.0.rows()?, group, &command.task)?,
            _ => None,
        };
        command.at_ms = if ends.is_some_and(|task| !task.has_ended()) {
            // The time to live may begin: the task must not be forgotten too early.
            self.0.latest_ms()?
        } else {
            self.0.now_ms()?
        };
        let (name, id) = (command.task.clone(), command.id);
        let op = Op::Task(command);
        let reply = self.0.write(Command { group, op }).await?;
        // A claim that is repeated changes nothing, and its executor is alive.
        if let Some(task) = reply.task.as_ref().and_then(|answer| answer.task.as_ref())
            && (task.changed == reply.version || task.running() == Some(id))
        {
            self.0.renew(group, &name, task, None);
        }
        Ok(reply)
    }

    fn backoff(&self, group: GroupId, name: &TaskName) -> Result<Option<Duration>, Failed> {
        let task = task::get(&self.0.rows()?, group, name)?;
        match task.filter(|task| task.phase() == TaskPhase::Waiting) {
            Some(task) => self.0.backoff(group, name, &task),
            None => Ok(None),
        }
    }

    /// Removes a task that is past its time to live, and expires an attempt whose executor is
    /// silent where another may follow.
    async fn judge(&self, group: GroupId, name: &TaskName) -> Result<(), Failed> {
        let Some(task) = task::get(&self.0.rows()?, group, name)? else {
            return Ok(());
        };
        let (id, step) = match (task.running(), task.spec.policy) {
            (Some(claim), Policy::AtLeastOnce { .. })
                if self.0.silence(group, name, &task).0 >= SILENT =>
            {
                (claim, TaskStep::Expire)
            }
            _ if task.is_over(self.0.now_ms()?) => (ClaimId([0; 16]), TaskStep::Judge),
            _ => return Ok(()),
        };
        let command = task::TaskCommand {
            task: name.clone(),
            id,
            by: String::new(),
            seen: Version::ZERO,
            at_ms: 0,
            step,
        };
        self.write(group, command).await.map(drop)
    }

    pub async fn answer(&self, group: GroupId, query: TasksQuery) -> Result<TasksAnswer, Failed> {
        self.0.confirm().await?;
        Ok(match query {
            TasksQuery::Look { task: name } => {
                self.judge(group, &name).await?;
                let (rows, now_ms) = (self.0.rows()?, self.0.now_ms()?);
                let task = task::get(&rows, group, &name)?.filter(|task| !task.is_over(now_ms));
                let seen = task.map(|task| Box::new(self.seen(group, &name, task)));
                let version = state_machine::version(&rows, group)?;
                TasksAnswer::Seen { version, seen }
            }
            TasksQuery::Page { from } => {
                let (rows, now_ms) = (self.0.rows()?, self.0.now_ms()?);
                let (page, next) = task::page(&rows, group, &from)?;
                // A task whose ttl is over keeps its row until somebody asks for it by name.
                let there = page.into_iter().filter(|(_, task)| !task.is_over(now_ms));
                let seen = there.map(|(name, task)| {
                    let seen = self.seen(group, &name, task);
                    (name, seen)
                });
                TasksAnswer::Page {
                    tasks: seen.collect(),
                    next,
                    version: state_machine::version(&rows, group)?,
                }
            }
            TasksQuery::History => {
                let history = task::history(&self.0.rows()?, group)?;
                let leader = self.0.me();
                TasksAnswer::History { history, leader }
            }
            TasksQuery::Renew { task: name, claim } => self.renew(group, &name, claim, None)?,
            TasksQuery::Report {
                task: name,
                claim,
                process,
            } => self.renew(group, &name, claim, Some(process))?,
        })
    }

    fn renew(
        &self,
        group: GroupId,
        name: &TaskName,
        claim: ClaimId,
        process: Option<Process>,
    ) -> Result<TasksAnswer, Failed> {
        let task = task::get(&self.0.rows()?, group, name)?;
        let task = task.filter(|task| task.running() == Some(claim));
        if let Some(task) = &task {
            self.0.renew(group, name, task, process);
        }
        Ok(TasksAnswer::Renewed(task.is_some()))
    }

    fn seen(&self, group: GroupId, name: &TaskName, task: TaskRow) -> Seen {
        let (silent, process) = match task.running() {
            Some(_) => self.0.silence(group, name, &task),
            None => (Duration::ZERO, None),
        };
        Seen {
            task,
            process,
            silent_ms: silent.as_millis().try_into().unwrap_or(u64::MAX),
        }
    }
}

impl TaskBackend for Leader {
    fn me(&self) -> NodeId {
        self.me
    }

    fn rows(&self) -> Result<impl Rows<Error = StorageFailed>, Failed> {
        Leader::rows(self)
    }

    async fn confirm(&self) -> Result<Version, Failed> {
        Leader::confirm(self).await
    }

    async fn write(&self, command: Command) -> Result<Reply, Failed> {
        Leader::write(self, command).await
    }

    fn now_ms(&self) -> Result<u64, Failed> {
        Leader::now_ms(self)
    }

    fn latest_ms(&self) -> Result<u64, Failed> {
        Leader::latest_ms(self)
    }

    fn silence(&self, group: GroupId, name: &str, task: &TaskRow) -> (Duration, Option<Process>) {
        let holding = holding(group, name, task);
        self.heard.silence(self.term(), holding)
    }

    /// An attempt that has expired was silent for longer than a pause.
    fn backoff(
        &self,
        group: GroupId,
        name: &str,
        task: &TaskRow,
    ) -> Result<Option<Duration>, Failed> {
        let last = task.attempt.as_ref();
        let Some((last, end)) = last.and_then(|last| Some((last, last.end.as_ref()?))) else {
            return Ok(None);
        };
        if !matches!(end.how, AttemptResult::Ended(_)) {
            return Ok(None);
        }
        let pause = Duration::from_millis(task.spec.policy.backoff_ms(last.number));
        let holding = holding(group, name, task);
        let (silent, _) = self.heard.silent_for(self.term(), holding);
        self.rest_of_pause(pause, silent, end.at_ms)
    }

    fn renew(&self, group: GroupId, name: &str, task: &TaskRow, process: Option<Process>) {
        let holding = holding(group, name, task);
        self.heard.renew(self.term(), holding, process);
    }
}

fn holding(group: GroupId, name: &str, task: &TaskRow) -> Holding {
    Holding {
        group,
        name: name.into(),
        changed: task.changed,
        is_open: matches!(task.phase(), TaskPhase::Running | TaskPhase::Waiting),
    }
}

#[cfg(test)]
mod tests;
