//! Jobs: the leader stamps each step with its clock, and judges which workers are silent.

use std::sync::Arc;
use std::time::Duration;

use super::liveness::{Holding, SILENT};
use super::{Failed, Leader};
use crate::engine::protocol::{
    JobMore, JobSeen, JobWorkers, JobsAnswer, JobsQuery, NotificationPage, Response,
};
use crate::engine::state_machine::job::{
    self, ExecutionPhase, ExecutionResult, ExecutionRow, JobId, JobRefusal, JobReply, JobRow,
    JobStep, NotifyStep, Retry, Slot,
};
use crate::engine::state_machine::task::{self, ClaimId};
use crate::engine::state_machine::{self, Command, Op, Reply, level};
use crate::id::{GroupId, Version};

/// The pause before a worker claims again while too many executions of the job run.
const NO_ROOM_PAUSE: Duration = Duration::from_millis(1_000);

pub(crate) struct JobLeader<'a>(pub(crate) &'a Leader);

impl JobLeader<'_> {
    pub(crate) async fn commit(
        &self,
        group: GroupId,
        command: job::JobCommand,
    ) -> Result<Response, Failed> {
        if let Some(reply) = self.not_finalized(group, &command).await? {
            return Ok(self.0.committed(reply));
        }
        if let Some(response) = self.lost_notification(group, &command)? {
            return Ok(response);
        }
        let rules = &self.0.job_rules;
        if command
            .step
            .programs()
            .any(|program| !rules.allows(program))
        {
            // Another leader may have created it already.
            self.0.confirm().await?;
            let rows = self.0.rows()?;
            let spec = command.step.spec();
            let is_done = match command.step {
                JobStep::Create(_) | JobStep::CreateWith(..) => {
                    job::created_by(&rows, group, command.id)?.is_some()
                }
                _ => job::get(&rows, group, command.job)?
                    .is_some_and(|job| spec.is_some_and(|spec| *job.spec == *spec)),
            };
            if !is_done {
                let at = state_machine::version(&rows, group)?;
                let refused = refused(at, JobRefusal::CommandsNotAllowed, None);
                return Ok(self.0.committed(refused));
            }
        }
        if let Some(reply) = self.taken(group, &command)? {
            return Ok(self.0.committed(reply));
        }
        if let Some(reply) = self.outdated(group, &command).await? {
            return Ok(self.0.committed(reply));
        }
        if let JobStep::Claim { slot, .. } = command.step {
            for is_confirmed in [false, true] {
                self.judge(group, command.job, command.id).await?;
                match self.backoff(group, &command, slot)? {
                    None => break,
                    Some(wait) if is_confirmed => {
                        let wait_ms = wait.as_millis().try_into().unwrap_or(u64::MAX);
                        return Ok(Response::Jobs(JobsAnswer::NotYet { wait_ms }));
                    }
                    // A new leader may not have applied yet what an old one has answered, this very
                    // claim for instance.
                    Some(_) => drop(self.0.confirm().await?),
                }
            }
        }
        self.write(group, command).await
    }

    /// The answer to a step that has no older form, while a voter may go back to an older release.
    /// Also that to a worker that is not to tell of a failure: so most of these are not logged.
    async fn not_finalized(
        &self,
        group: GroupId,
        command: &job::JobCommand,
    ) -> Result<Option<Reply>, Failed> {
        let (op, slot) = match &command.step {
            JobStep::CreateWith(..)
            | JobStep::ChangeWith(..)
            | JobStep::SetOnFailure(_)
            | JobStep::Notify(_) => (Op::JobStep(command.clone()), None),
            JobStep::TellFailure { slot } => (Op::JobStep(command.clone()), Some(*slot)),
            _ => return Ok(None),
        };
        self.0.confirm().await?;
        let rows = self.0.rows()?;
        let at = state_machine::version(&rows, group)?;
        if level::get(&rows)? < level::of(&Command { group, op }) {
            return Ok(Some(refused(at, JobRefusal::NotFinalized, None)));
        }
        let Some(slot) = slot else { return Ok(None) };
        let mut command = command.clone();
        command.at_ms = self.0.now_ms()?;
        let known = job::get(&rows, group, command.job)?;
        let told = job::may_tell(&rows, group, known.as_deref(), &command, slot)?;
        Ok(told.err().map(|refusal| refused(at, refusal, None)))
    }

    /// Responds to a claim of a notification that would be refused, so that it is not logged: all
    /// workers race for each notification.
    fn lost_notification(
        &self,
        group: GroupId,
        command: &job::JobCommand,
    ) -> Result<Option<Response>, Failed> {
        let JobStep::Notify(notify) = &command.step else {
            return Ok(None);
        };
        let NotifyStep::Claim { attempt } = notify.step else {
            return Ok(None);
        };
        let rows = self.0.rows()?;
        let mut stamped = command.clone();
        stamped.at_ms = self.0.now_ms()?;
        let wait = job::claim_wait_ms(&rows, group, &stamped, notify, attempt)?;
        Ok(match wait {
            Ok(0) => None,
            Ok(wait_ms) => Some(Response::Jobs(JobsAnswer::NotYet { wait_ms })),
            Err(refusal) => {
                let at = state_machine::version(&rows, group)?;
                Some(self.0.committed(refused(at, refusal, None)))
            }
        })
    }

    async fn write(
        &self,
        group: GroupId,
        mut command: job::JobCommand,
    ) -> Result<Response, Failed> {
        command.at_ms = self.0.now_ms()?;
        let slot = match &command.step {
            JobStep::Claim { slot, .. }
            | JobStep::Finish { slot, .. }
            | JobStep::Fail { slot, .. }
            | JobStep::Succeed { slot, .. }
            | JobStep::Expire { slot }
            | JobStep::Abandon { slot } => Some(*slot),
            _ => None,
        };
        let id = command.id;
        let op = Op::JobStep(command);
        let reply = self.0.write(Command { group, op }).await?;
        if let (Some(slot), Some(answer)) = (slot, &reply.job)
            && let Some(job) = &answer.job
            && let Some(execution) = job.execution(slot)
            // A claim that is repeated changes nothing, and its worker is alive.
            && (job.changed == reply.version || (execution.end.is_none() && execution.claim == id))
        {
            self.renew(group, job, execution);
        }
        Ok(self.0.committed(reply))
    }

    /// The answer to the first claim of a tick that another worker has taken. The tick stays taken,
    /// whichever voter leads, and most claims that lose the race for a tick come after it: so they
    /// are not logged.
    fn taken(&self, group: GroupId, command: &job::JobCommand) -> Result<Option<Reply>, Failed> {
        let JobStep::Claim {
            slot: slot @ Slot::Tick(tick),
            attempt: 1,
        } = command.step
        else {
            return Ok(None);
        };
        let rows = self.0.rows()?;
        let job = job::get(&rows, group, command.job)?.filter(|job| tick <= job.last);
        let Some(job) = job else { return Ok(None) };
        // The worker that has it is told so by the log.
        let known = job.execution(slot);
        if known.is_some_and(|known| known.claim == command.id) {
            return Ok(None);
        }
        let at = state_machine::version(&rows, group)?;
        Ok(Some(refused(at, JobRefusal::Ended, Some(job))))
    }

    /// The answer to an operator who has not seen the last tick of a job, and sets anew after which
    /// tick the job goes on: that tick would run again. The operator looks again.
    async fn outdated(
        &self,
        group: GroupId,
        command: &job::JobCommand,
    ) -> Result<Option<Reply>, Failed> {
        if !matches!(
            command.step,
            JobStep::ResumeFrom { .. } | JobStep::Change(_) | JobStep::ChangeWith(..)
        ) {
            return Ok(None);
        }
        self.0.confirm().await?;
        let rows = self.0.rows()?;
        let is_outdated =
            |job: &Arc<JobRow>| job.changed > command.seen && !job.operations.contains(&command.id);
        let job = job::get(&rows, group, command.job)?.filter(is_outdated);
        let at = state_machine::version(&rows, group)?;
        Ok(job.map(|job| refused(at, JobRefusal::Changed, Some(job))))
    }

    /// For how long a claim has to wait yet: after an attempt that failed, or while so many
    /// executions run that the job would forget one of them.
    fn backoff(
        &self,
        group: GroupId,
        claim: &job::JobCommand,
        slot: Slot,
    ) -> Result<Option<Duration>, Failed> {
        let Some(job) = job::get(&self.0.rows()?, group, claim.job)? else {
            return Ok(None);
        };
        if job.execution(slot).is_none() && !job.has_room_for(&claim.by) {
            return Ok(Some(NO_ROOM_PAUSE));
        }
        let failed = job.execution(slot);
        let failed = failed.filter(|failed| job.phase(failed) == ExecutionPhase::Waiting);
        let Some((failed, end)) = failed.and_then(|failed| Some((failed, failed.end.as_ref()?)))
        else {
            return Ok(None);
        };
        let asked_ms = match end.how {
            ExecutionResult::Expired => return Ok(None),
            ExecutionResult::Failed {
                retry: Retry::After { pause_ms },
                ..
            } => pause_ms,
            _ => 0,
        };
        let usual_ms = job.spec.policy.backoff_ms(failed.attempt);
        let pause = Duration::from_millis(usual_ms.max(asked_ms));
        let holding = holding(group, &job, failed);
        let (silent, _) = self.0.heard.silent_for(self.0.term(), holding);
        let ended_ms = failed.at_ms.saturating_add(end.took_ms);
        self.0.rest_of_pause(pause, silent, ended_ms)
    }

    fn silence(&self, group: GroupId, job: &JobRow, execution: &ExecutionRow) -> Duration {
        let holding = holding(group, job, execution);
        self.0.heard.silence(self.0.term(), holding).0
    }

    fn renew(&self, group: GroupId, job: &JobRow, execution: &ExecutionRow) {
        let holding = holding(group, job, execution);
        self.0.heard.renew(self.0.term(), holding, None);
    }

    /// Ends the attempts whose workers are silent, but not that of the claim `asker`. Another
    /// attempt may follow, if the job allows it.
    async fn judge(&self, group: GroupId, id: JobId, asker: ClaimId) -> Result<(), Failed> {
        let Some(job) = job::get(&self.0.rows()?, group, id)? else {
            return Ok(());
        };
        let is_judged = |open: &&ExecutionRow| open.end.is_none() && open.claim != asker;
        let running = job.open().filter(is_judged);
        let silent = running.filter(|running| self.silence(group, &job, running) >= SILENT);
        for ExecutionRow { slot, claim, .. } in silent {
            let slot = *slot;
            let command = job::JobCommand {
                job: id,
                id: *claim,
                by: String::new(),
                seen: Version::ZERO,
                at_ms: 0,
                step: if job.is_at_least_once() {
                    JobStep::Expire { slot }
                } else {
                    JobStep::Abandon { slot }
                },
            };
            self.write(group, command).await?;
        }
        Ok(())
    }

    pub(crate) async fn answer(
        &self,
        group: GroupId,
        query: JobsQuery,
    ) -> Result<JobsAnswer, Failed> {
        self.0.confirm().await?;
        Ok(match query {
            JobsQuery::Look { job } => self.look(group, job).await?,
            JobsQuery::LookUp { name } => {
                let job = job::named(&self.0.rows()?, group, &name)?;
                let job = job.map_or(JobId::default(), |job| job.id);
                self.look(group, job).await?
            }
            JobsQuery::Page { from } => {
                let rows = self.0.rows()?;
                let (jobs, next) = job::page(&rows, group, from)?;
                JobsAnswer::Page {
                    version: state_machine::version(&rows, group)?,
                    jobs: jobs.into_iter().map(|job| self.seen(group, job)).collect(),
                    workers: self.workers(group)?,
                    next,
                }
            }
            JobsQuery::Renew { job, slot, claim } => {
                let known = job::get(&self.0.rows()?, group, job)?;
                let running = known.as_ref().and_then(|row| {
                    let execution = row.execution(slot)?;
                    let is_running = execution.end.is_none() && execution.claim == claim;
                    is_running.then_some((row, execution))
                });
                if let Some((row, execution)) = running {
                    self.renew(group, row, execution);
                }
                JobsAnswer::Renewed(running.is_some())
            }
            JobsQuery::LookUpMade { by } => {
                let job = job::created_by(&self.0.rows()?, group, by)?;
                let job = job.map_or(JobId::default(), |job| job.id);
                self.look(group, job).await?
            }
            JobsQuery::History => {
                let rows = self.0.rows()?;
                let mut history = task::history(&rows, group)?;
                for entry in &mut history {
                    let job = match entry.task.parse() {
                        Ok(id) => job::get(&rows, group, id)?,
                        Err(_) => None,
                    };
                    if let Some(name) = job.as_ref().and_then(|job| job.spec.name()) {
                        entry.task = name.into();
                    }
                }
                JobsAnswer::History(history)
            }
            JobsQuery::Attend { worker, programs } => {
                let term = self.0.term();
                self.0.heard.attend(term, group, worker, programs);
                JobsAnswer::Time(self.0.now_ms()?)
            }
            JobsQuery::Executions { job, before } => {
                JobsAnswer::Executions(job::past(&self.0.rows()?, group, job, before)?)
            }
            JobsQuery::More { job } => {
                let rows = self.0.rows()?;
                JobsAnswer::More(Box::new(JobMore {
                    on_failure: job::on_failure(&rows, group, job)?,
                    of_all: job::on_failure(&rows, group, job::ALL_JOBS)?,
                    outputs: job::outputs(&rows, group, job)?,
                }))
            }
            JobsQuery::Notifications { from, to } => self.notifications(group, from, to)?,
        })
    }

    fn notifications(&self, group: GroupId, from: JobId, to: JobId) -> Result<JobsAnswer, Failed> {
        let rows = self.0.rows()?;
        if level::get(&rows)? < job::QUEUE_LEVEL {
            return Ok(JobsAnswer::Notifications(None));
        }
        let (queued, next) = job::notifications(&rows, group, from, to)?;
        let now_ms = self.0.now_ms()?;
        Ok(JobsAnswer::Notifications(Some(NotificationPage {
            queued,
            next,
            now_ms,
        })))
    }

    async fn look(&self, group: GroupId, id: JobId) -> Result<JobsAnswer, Failed> {
        self.judge(group, id, ClaimId::default()).await?;
        let rows = self.0.rows()?;
        let job = job::get(&rows, group, id)?;
        Ok(JobsAnswer::Seen {
            version: state_machine::version(&rows, group)?,
            seen: job.map(|job| Box::new(self.seen(group, job))),
            workers: self.workers(group)?,
        })
    }

    fn workers(&self, group: GroupId) -> Result<JobWorkers, Failed> {
        let now_ms = self.0.now_ms()?;
        Ok(self.0.heard.workers(self.0.term(), group, now_ms))
    }

    fn seen(&self, group: GroupId, job: Arc<JobRow>) -> JobSeen {
        let running = job.executions.iter().filter(|open| open.end.is_none());
        let silent_ms = running.map(|running| {
            let silent = self.silence(group, &job, running).as_millis();
            (running.slot, silent.try_into().unwrap_or(u64::MAX))
        });
        JobSeen {
            silent_ms: silent_ms.collect(),
            job,
        }
    }
}

fn refused(at: Version, refusal: JobRefusal, job: Option<Arc<JobRow>>) -> Reply {
    let refused = Some(refusal);
    Reply {
        job: Some(Box::new(JobReply { refused, job })),
        ..Reply::at(at)
    }
}

fn holding(group: GroupId, job: &JobRow, execution: &ExecutionRow) -> Holding {
    Holding {
        group,
        name: format!("{}/{}", job.id, execution.slot),
        changed: execution.changed(),
        is_open: matches!(
            job.phase(execution),
            ExecutionPhase::Running | ExecutionPhase::Waiting
        ),
    }
}

#[cfg(test)]
mod tests;
