//! The leader's handling of jobs. It stamps each command with the cluster time, enforces retry
//! backoff, expires unresponsive workers, and rejects commands that are certain to lose without
//! logging them.

mod stop;

use std::sync::Arc;
use std::time::Duration;

use super::claims::{self, ClaimCheck};
use super::liveness::{AttemptRef, LIVENESS_TIMEOUT};
use super::{Leader, LeaderError};
use crate::engine::protocol::{
    JobDetails, JobWorkers, JobsQuery, JobsResponse, NotificationPage, ObservedJob, Response,
};
use crate::engine::state_machine::job::{
    self, ExecutionPhase, ExecutionResult, ExecutionRow, JobCommand, JobId, JobRefusal, JobReply,
    JobRow, JobStep, NotifyCommand, NotifyStep, Retry, Slot, Tick,
};
use crate::engine::state_machine::task::{self, ClaimId, Failure};
use crate::engine::state_machine::{self, Command, Op, Reply};
use crate::engine::storage::StateReader;
use crate::id::{GroupId, Version};

/// The backoff for a claim while too many executions of the job are running.
const CONCURRENCY_BACKOFF: Duration = Duration::from_millis(1_000);

/// The response to a command that is not logged, or `None` if the command passes the check.
type Rejection = Result<Option<Response>, LeaderError>;

/// Handles job commands and queries on the leader.
pub(crate) struct JobLeader<'a>(pub(crate) &'a Leader);

impl JobLeader<'_> {
    /// Logs a command, unless one of the leader's checks already has the response to it.
    pub(crate) async fn commit(
        &self,
        group: GroupId,
        command: JobCommand,
    ) -> Result<Response, LeaderError> {
        if let Some(response) = self.reject_forbidden_program(group, &command).await? {
            return Ok(response);
        }

        let rejection = match command.step {
            JobStep::Claim {
                slot: Slot::Tick(tick),
                attempt: 1,
            } if let Some(response) = self.reject_taken_tick(group, &command, tick)? => {
                Some(response)
            }
            JobStep::Claim { slot, .. } => {
                let check = || self.check_claim(group, &command, slot);
                let wait_ms = claims::decide(check, || self.0.confirm_leadership()).await?;
                wait_ms.map(|wait_ms| Response::Jobs(JobsResponse::RetryAfter { wait_ms }))
            }
            JobStep::ClaimFailureReport { slot } => {
                self.reject_failure_report(group, &command, slot).await?
            }
            JobStep::Notify(ref notify) if let NotifyStep::Claim { attempt } = notify.step => {
                self.reject_notification_claim(group, &command, notify, attempt)?
            }
            JobStep::ResumeFrom { .. } | JobStep::Change(_) | JobStep::ChangeWith(..) => {
                self.reject_outdated(group, &command).await?
            }
            _ => None,
        };

        match rejection {
            Some(response) => Ok(response),
            None => self.write(group, command).await,
        }
    }

    /// Ends the job's overdue attempts and completes a pending stop, then returns whether the claim
    /// must wait.
    async fn check_claim(
        &self,
        group: GroupId,
        claim: &JobCommand,
        slot: Slot,
    ) -> Result<ClaimCheck, LeaderError> {
        self.expire_overdue(group, claim.job, claim.id).await?;
        stop::complete(self, group, claim.job).await?;
        Ok(ClaimCheck {
            wait: self.backoff(group, claim, slot)?,
            is_behind: false,
        })
    }

    /// Rejects a worker that may not report a failure, which keeps most such attempts out of the
    /// log.
    async fn reject_failure_report(
        &self,
        group: GroupId,
        command: &JobCommand,
        slot: Slot,
    ) -> Rejection {
        self.0.confirm_leadership().await?;
        let rows = self.0.rows()?;

        let mut command = command.clone();
        command.at_ms = self.0.now_ms()?;
        let existing = job::get(&rows, group, command.job)?;
        match job::check_report(&rows, group, existing.as_deref(), &command, slot)? {
            Ok(_) => Ok(None),
            Err(refusal) => self.refuse(&rows, group, refusal, None),
        }
    }

    /// Rejects a command that names a program which this leader's job rules do not allow, unless
    /// the command has already been applied.
    async fn reject_forbidden_program(&self, group: GroupId, command: &JobCommand) -> Rejection {
        let rules = &self.0.job_rules;
        let is_allowed = command.step.programs().all(|program| rules.allows(program));
        if is_allowed {
            return Ok(None);
        }

        // A previous leader with other rules may already have committed this command.
        self.0.confirm_leadership().await?;
        let rows = self.0.rows()?;
        let spec = command.step.spec();
        let is_applied = match command.step {
            JobStep::Create(_) | JobStep::CreateWith(..) => {
                job::get_by_creation_id(&rows, group, command.id)?.is_some()
            }
            _ => job::get(&rows, group, command.job)?
                .is_some_and(|job| spec.is_some_and(|spec| *job.spec == *spec)),
        };
        if is_applied {
            return Ok(None);
        }

        self.refuse(&rows, group, JobRefusal::CommandsNotAllowed, None)
    }

    /// Responds to a claim of a notification that would be refused, without logging it. All workers
    /// race for each notification, so most claims lose.
    fn reject_notification_claim(
        &self,
        group: GroupId,
        command: &JobCommand,
        notify: &NotifyCommand,
        attempt: u32,
    ) -> Rejection {
        let rows = self.0.rows()?;
        let mut stamped = command.clone();
        stamped.at_ms = self.0.now_ms()?;
        match job::claim_wait_ms(&rows, group, &stamped, notify, attempt)? {
            Ok(0) => Ok(None),
            Ok(wait_ms) => Ok(Some(Response::Jobs(JobsResponse::RetryAfter { wait_ms }))),
            Err(refusal) => self.refuse(&rows, group, refusal, None),
        }
    }

    /// Responds to a refused command without logging it.
    fn refuse(
        &self,
        rows: &StateReader,
        group: GroupId,
        refusal: JobRefusal,
        job: Option<Arc<JobRow>>,
    ) -> Rejection {
        let refusal = Some(refusal);
        let reply = Reply {
            job: Some(Box::new(JobReply { refusal, job })),
            ..Reply::empty(state_machine::version(rows, group)?)
        };
        Ok(Some(self.0.committed(reply)))
    }

    /// Stamps a command with the cluster time and commits it. A step that changes an execution also
    /// counts as a heartbeat of that execution.
    async fn write(
        &self,
        group: GroupId,
        mut command: JobCommand,
    ) -> Result<Response, LeaderError> {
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

        if let Some(slot) = slot
            && let Some(job_reply) = &reply.job
            && let Some(job) = &job_reply.job
            && let Some(execution) = job.execution(slot)
        {
            // A repeated claim changes nothing, but proves that its worker is alive.
            let has_changed = job.changed == reply.version;
            let holds_execution = execution.end.is_none() && execution.claim == id;
            if has_changed || holds_execution {
                self.record_heartbeat(group, job, execution);
            }
        }

        Ok(self.0.committed(reply))
    }

    /// Rejects the first claim of a tick that another worker has already taken, without logging it.
    /// This needs no leadership check, because a taken tick stays taken, and it covers most claims
    /// that lose the race.
    fn reject_taken_tick(&self, group: GroupId, command: &JobCommand, tick: Tick) -> Rejection {
        let rows = self.0.rows()?;
        let job = job::get(&rows, group, command.job)?.filter(|job| tick <= job.last_tick);
        let Some(job) = job else { return Ok(None) };

        // The winner's repeated claim goes through the log, which confirms it.
        let existing = job.execution(Slot::Tick(tick));
        if existing.is_some_and(|existing| existing.claim == command.id) {
            return Ok(None);
        }

        self.refuse(&rows, group, JobRefusal::Ended, Some(job))
    }

    /// Rejects a change that resets a job's schedule position if the operator has not seen the
    /// job's latest version, because the last tick could run again. The operator rereads the job
    /// and retries.
    async fn reject_outdated(&self, group: GroupId, command: &JobCommand) -> Rejection {
        self.0.confirm_leadership().await?;
        let rows = self.0.rows()?;

        // A retry of a command that has been applied is not outdated by its own change.
        let is_outdated = |job: &Arc<JobRow>| {
            job.changed > command.read_version && !job.operations.contains(&command.id)
        };
        match job::get(&rows, group, command.job)?.filter(is_outdated) {
            None => Ok(None),
            job => self.refuse(&rows, group, JobRefusal::Changed, job),
        }
    }

    /// Returns how long a claim must still wait. It waits after a failed attempt, and while another
    /// execution would make the job lose track of a running one.
    fn backoff(
        &self,
        group: GroupId,
        claim: &JobCommand,
        slot: Slot,
    ) -> Result<Option<Duration>, LeaderError> {
        let Some(job) = job::get(&self.0.rows()?, group, claim.job)? else {
            return Ok(None);
        };

        let Some(failed) = job.execution(slot) else {
            return Ok((!job.has_room_for(&claim.by)).then_some(CONCURRENCY_BACKOFF));
        };
        let (ExecutionPhase::Waiting, Some(end)) = (job.phase(failed), &failed.end) else {
            return Ok(None);
        };

        // The failure may request a longer delay than the policy has.
        let requested_ms = match end.result {
            // An expired attempt has already waited for the liveness timeout.
            ExecutionResult::Expired => return Ok(None),
            ExecutionResult::Failed {
                retry: Retry::After { delay_ms },
                ..
            } => delay_ms,
            _ => 0,
        };
        let policy_ms = job.spec.policy.backoff_ms(failed.attempt);
        let mut backoff = Duration::from_millis(policy_ms.max(requested_ms));

        // A shutdown is no fault of the job, so its retry waits no longer than after a crash. An
        // immediate one would start on the worker that a rollout stops next, and use up an attempt.
        // That can still happen, so the last retry keeps its delay, which may outlast the rollout.
        let is_last_retry = failed.attempt >= job.retries();
        let is_shutdown = |failure: &Failure| failure.to_string().starts_with(job::SHUTDOWN_REASON);
        if end.result.failure().is_some_and(is_shutdown) && !is_last_retry {
            backoff = backoff.min(LIVENESS_TIMEOUT);
        }

        let attempt = attempt_ref(group, &job, failed);
        let (elapsed, _) = self.0.liveness.raw_heartbeat_age(self.0.term(), attempt);
        let ended_ms = failed.at_ms.saturating_add(end.duration_ms);
        self.0.remaining_backoff(backoff, elapsed, ended_ms)
    }

    fn heartbeat_age(&self, group: GroupId, job: &JobRow, execution: &ExecutionRow) -> Duration {
        let attempt = attempt_ref(group, job, execution);
        self.0.liveness.heartbeat_age(self.0.term(), attempt).0
    }

    fn record_heartbeat(&self, group: GroupId, job: &JobRow, execution: &ExecutionRow) {
        let attempt = attempt_ref(group, job, execution);
        self.0
            .liveness
            .record_heartbeat(self.0.term(), attempt, None);
    }

    /// Ends the attempts of unresponsive workers, except the one that `requester` holds. An
    /// at-least-once attempt expires and may be retried; an at-most-once attempt is abandoned.
    async fn expire_overdue(
        &self,
        group: GroupId,
        id: JobId,
        requester: ClaimId,
    ) -> Result<(), LeaderError> {
        let Some(job) = job::get(&self.0.rows()?, group, id)? else {
            return Ok(());
        };

        let is_overdue = |running: &&ExecutionRow| {
            running.claim != requester
                && self.heartbeat_age(group, &job, running) >= LIVENESS_TIMEOUT
        };

        for &ExecutionRow { slot, claim, .. } in job.running_executions().filter(is_overdue) {
            let command = JobCommand {
                job: id,
                id: claim,
                by: String::new(),
                read_version: Version::ZERO,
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

    /// Serves a query linearizably.
    pub(crate) async fn handle_query(
        &self,
        group: GroupId,
        query: JobsQuery,
    ) -> Result<JobsResponse, LeaderError> {
        self.0.confirm_leadership().await?;
        Ok(match query {
            JobsQuery::Get { job } => self.get(group, job).await?,
            JobsQuery::GetByName { name } => {
                let job = job::get_by_name(&self.0.rows()?, group, &name)?;
                self.get(group, job.map_or_default(|job| job.id)).await?
            }
            JobsQuery::Page { from } => self.page(group, from, usize::MAX)?,
            JobsQuery::ShortPage { from, limit } => self.page(group, from, limit.into())?,
            JobsQuery::Renew { job, slot, claim } => {
                if let Some(job) = job::get(&self.0.rows()?, group, job)?
                    && let Some(execution) = job.execution(slot)
                    && execution.end.is_none()
                    && execution.claim == claim
                {
                    self.record_heartbeat(group, &job, execution);
                    JobsResponse::Renewed(true)
                } else {
                    JobsResponse::Renewed(false)
                }
            }
            JobsQuery::GetByCreation { by } => {
                let job = job::get_by_creation_id(&self.0.rows()?, group, by)?;
                self.get(group, job.map_or_default(|job| job.id)).await?
            }
            JobsQuery::History => {
                let rows = self.0.rows()?;
                let mut history = task::history(&rows, group)?;

                for entry in &mut history {
                    // The history names each job by its ID. Show its name instead if it has one.
                    if let Ok(id) = entry.task.parse()
                        && let Some(job) = job::get(&rows, group, id)?
                        && let Some(name) = job.spec.name()
                    {
                        entry.task = name.into();
                    }
                }
                JobsResponse::History(history)
            }
            JobsQuery::WorkerHeartbeat { worker, programs } => {
                let term = self.0.term();
                self.0.liveness.record_worker(term, group, worker, programs);
                JobsResponse::Time(self.0.now_ms()?)
            }
            JobsQuery::Executions { job, before } => JobsResponse::Executions(
                job::archived_executions(&self.0.rows()?, group, job, before)?,
            ),
            JobsQuery::Details { job } => {
                let rows = self.0.rows()?;
                JobsResponse::Details(Box::new(JobDetails {
                    on_failure: job::on_failure(&rows, group, job)?,
                    default_on_failure: job::on_failure(&rows, group, job::ALL_JOBS)?,
                    outputs: job::outputs(&rows, group, job)?,
                }))
            }
            JobsQuery::Notifications { from, to } => {
                let (queued, next) = job::notifications(&self.0.rows()?, group, from, to)?;
                let now_ms = self.0.now_ms()?;
                JobsResponse::Notifications(Some(NotificationPage {
                    queued,
                    next,
                    now_ms,
                }))
            }
        })
    }

    fn page(&self, group: GroupId, from: JobId, limit: usize) -> Result<JobsResponse, LeaderError> {
        let rows = self.0.rows()?;
        let (jobs, next) = job::page(&rows, group, from, limit)?;
        Ok(JobsResponse::Page {
            version: state_machine::version(&rows, group)?,
            jobs: jobs
                .into_iter()
                .map(|job| self.with_liveness(group, job))
                .collect(),
            workers: self.workers(group)?,
            next,
        })
    }

    /// Returns a job after ending its overdue attempts and completing a pending stop.
    async fn get(&self, group: GroupId, id: JobId) -> Result<JobsResponse, LeaderError> {
        self.expire_overdue(group, id, ClaimId::default()).await?;
        stop::complete(self, group, id).await?;

        let rows = self.0.rows()?;
        let job = job::get(&rows, group, id)?;
        Ok(JobsResponse::Job {
            version: state_machine::version(&rows, group)?,
            observed: job.map(|job| Box::new(self.with_liveness(group, job))),
            workers: self.workers(group)?,
        })
    }

    fn workers(&self, group: GroupId) -> Result<JobWorkers, LeaderError> {
        let now_ms = self.0.now_ms()?;
        Ok(self.0.liveness.workers(self.0.term(), group, now_ms))
    }

    /// Adds the heartbeat age of each running execution to a job's row.
    fn with_liveness(&self, group: GroupId, job: Arc<JobRow>) -> ObservedJob {
        let ages_ms = job.running_executions().map(|running| {
            let age_ms = self.heartbeat_age(group, &job, running).as_millis();
            (running.slot, age_ms.try_into().unwrap_or(u64::MAX))
        });
        ObservedJob {
            heartbeat_ages_ms: ages_ms.collect(),
            job,
        }
    }
}

fn attempt_ref(group: GroupId, job: &JobRow, execution: &ExecutionRow) -> AttemptRef {
    AttemptRef {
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
