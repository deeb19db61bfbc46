//! What a worker does about one job: it claims a slot, runs it, says that a tick was missed, or
//! asks how the job stands.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::sleep;

use super::Slot;
use super::call::Caller;
use super::document::{AT_LEAST_ONCE, AT_MOST_ONCE};
use super::failure_report::Incident;
use super::heartbeat::LeaderTime;
use super::leader::{JobsLeader, until_known};
use super::notifier::Notifier;
use super::outcome::EndedExecution;
use super::tick::{self, ClaimedTick, key};
use crate::engine::protocol::JobsQuery;
use crate::engine::server::{RENEW_MS, SILENT_MS};
use crate::engine::state_machine::job::{ExecutionRow, FailureKind, JobRow, Retry, SkippedTicks};
use crate::engine::state_machine::task::{ClaimId, Outcome};
use crate::metrics::{Counter, Counts};

/// What the answer to a claim may take without being late, in milliseconds.
const ANSWER_MS: u64 = 10_000;

/// What a worker does about a job.
pub(super) enum Todo {
    Claim(ExecutionClaim),
    Skip(SkippedTicks),
    /// Ask the leader whether it still hears from the worker that runs it. Look at the job again
    /// before this pause is over.
    Look(Duration),
}

/// What is claimed, and by which id.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExecutionClaim {
    pub(super) id: ClaimId,
    pub(super) slot: Slot,
    pub(super) attempt: u32,
    /// By when it must have started, in milliseconds since 1970.
    pub(super) start_by_ms: u64,
}

/// The result of a step.
pub(super) enum Progress {
    /// The job is so now, if it is there.
    Job(Option<Arc<JobRow>>),
    /// The job is so now, and a tick that did not run is to be reported.
    NotRun(Option<Arc<JobRow>>, BoxFuture<'static, ()>),
    /// An attempt is to be run here.
    Claimed {
        id: ClaimId,
        execution: ExecutionRow,
        job: Arc<JobRow>,
    },
    /// Not before this pause.
    Later(Duration),
    /// The network goes down, or cannot be asked.
    Down,
}

/// Acts on one job for a worker.
#[derive(Clone)]
pub(super) struct Executor {
    pub(super) leader: JobsLeader,
    pub(super) caller: Caller,
    pub(super) notifier: Arc<Notifier>,
    /// The cluster queued notifications before this executor recorded anything.
    pub(super) has_queue: bool,
    pub(super) job: Arc<JobRow>,
    pub(super) time: LeaderTime,
}

impl Executor {
    pub(super) async fn run(&self, todo: Todo) -> Progress {
        match todo {
            Todo::Claim(claim) => self.claim(claim).await,
            Todo::Skip(skipped) => self.skip(skipped).await,
            // The leader judges when it is asked, and what comes of it is a change.
            Todo::Look(pause) => match self.leader.look(JobsQuery::Look { job: self.job.id }).await
            {
                Ok(looked) if looked.seen.is_none() => Progress::Job(None),
                _ => Progress::Later(pause.min(Duration::from_millis(SILENT_MS / 3))),
            },
        }
    }

    fn slots(&self) -> tick::WorkerJob {
        tick::WorkerJob::new(self.leader.clone(), self.job.id)
    }

    async fn skip(&self, skipped: SkippedTicks) -> Progress {
        let (job, id) = (self.slots(), self.leader.new_claim_id());
        match until_known(|| job.skip(id, skipped)).await {
            Ok((now, is_recorded)) => {
                let SkippedTicks { ticks, last, .. } = skipped;
                if is_recorded {
                    self.count(|counts| &counts.job_executions_missed, "missed");
                    tracing::warn!(
                        job = self.job.spec.name(),
                        "Job {} ({}) missed {last}, not run; ticks missed: {ticks}",
                        self.job.id,
                        kind(&self.job)
                    );
                    let reason = format!("ticks missed: {ticks}");
                    let incident = self.incident(FailureKind::Missed, Slot::Tick(last), reason);
                    return Progress::NotRun(now, self.alert(incident));
                }
                Progress::Job(now)
            }
            Err(_) => Progress::Down,
        }
    }

    async fn claim(&self, claim: ExecutionClaim) -> Progress {
        let job = self.slots();
        let (id, slot) = (claim.id, claim.slot);
        // If an answer is lost, repeat the claim with the same id. Then the next answer says who
        // has the slot.
        match until_known(|| job.claim(id, slot, claim.attempt)).await {
            Ok(ClaimedTick::Here(execution, job)) => {
                let time = if self.time.is_known(self.leader.hold.network().clock()) {
                    self.time
                } else {
                    LeaderTime::ask(&self.leader).await
                };
                let late_ms = time.now_ms().saturating_sub(claim.start_by_ms);
                if late_ms > ANSWER_MS {
                    self.give_up(claim, late_ms, job).await
                } else {
                    Progress::Claimed { id, execution, job }
                }
            }
            Ok(ClaimedTick::RetryAfter(pause)) => Progress::Later(pause),
            Ok(ClaimedTick::Elsewhere(job)) => Progress::Job(job),
            Err(_) => Progress::Down,
        }
    }

    /// The claim was in doubt for so long that nobody expects the call any more.
    async fn give_up(&self, claim: ExecutionClaim, late_ms: u64, claimed: Arc<JobRow>) -> Progress {
        let late = late_ms / 1_000;
        let mut ended = EndedExecution::failed(format!(
            "claimed {late} s too late, not run: no majority answered in time"
        ));
        let (job, slot) = (self.slots(), claim.slot);
        if matches!(slot, Slot::Tick(_)) {
            // A retry would be later still.
            ended.retry = Some(Retry::Never);
        }
        if until_known(|| job.finish(claim.id, slot, ended.clone()))
            .await
            .is_err()
        {
            return Progress::Down;
        }
        self.count(|counts| &counts.job_executions_missed, "missed");
        let (id, kind) = (self.job.id, kind(&self.job));
        tracing::error!(
            job = self.job.spec.name(),
            "Job {id} ({kind}) was claimed {late} s too late for {slot}, not run"
        );
        if matches!(slot, Slot::Tick(_)) {
            let incident = self.incident(FailureKind::Failed, slot, ended.reason());
            return Progress::NotRun(Some(claimed), self.alert(incident));
        }
        Progress::Job(Some(claimed))
    }

    /// Runs it, and has its outcome recorded.
    pub(super) async fn execute(&self, id: ClaimId, execution: &ExecutionRow) {
        let (spec, slot) = (&self.job.spec, execution.slot);
        let key = key(&self.job, slot);
        let job = self.slots();
        let ended = {
            let running = self.caller.run(spec, &key, execution.attempt);
            let running = AssertUnwindSafe(running).catch_unwind();
            let renewing = async {
                loop {
                    sleep(Duration::from_millis(RENEW_MS)).await;
                    // Ignore the answer: the action has started and goes on in any case.
                    let _ = job.renew(id, slot).await;
                }
            };
            tokio::select! {
                ended = running => ended.unwrap_or_else(|_| Outcome::failed("the worker panicked").into()),
                () = renewing => unreachable!("it never ends"),
            }
        };
        self.log(execution, &ended);
        // It ends when it is known, or with the network.
        let recorded = until_known(|| job.finish(id, slot, ended.clone())).await;
        let has_failed = matches!(ended.outcome, Outcome::Failed(_));
        if recorded == Ok(true) && has_failed && self.is_last(execution, &ended) {
            let incident = self.incident(FailureKind::Failed, slot, ended.reason());
            self.alert(incident).await;
        }
    }

    fn incident(&self, kind: FailureKind, slot: Slot, reason: String) -> Incident {
        Incident {
            kind,
            slot,
            reason,
            worker: self.leader.who.clone(),
        }
    }

    /// Returns a future that reports a failure, unless the cluster has queued its notification.
    pub(super) fn alert(&self, incident: Incident) -> BoxFuture<'static, ()> {
        let notifier = (!self.has_queue).then(|| self.notifier.clone());
        let job = self.job.clone();
        Box::pin(async move {
            if let Some(notifier) = notifier {
                notifier.notify_directly(&job, &incident).await;
            }
        })
    }

    /// No retry follows.
    fn is_last(&self, execution: &ExecutionRow, ended: &EndedExecution) -> bool {
        execution.attempt > self.job.retries() || ended.retry == Some(Retry::Never)
    }

    pub(super) fn log(&self, execution: &ExecutionRow, ended: &EndedExecution) {
        let (id, kind, name) = (self.job.id, kind(&self.job), self.job.spec.name());
        let verb = match &ended.outcome {
            Outcome::Succeeded { .. } => {
                self.count(|counts| &counts.job_executions_succeeded, "succeeded");
                tracing::info!(job = name, "Job {id} ({kind}) succeeded");
                "executed"
            }
            Outcome::Failed(_) => {
                self.count(|counts| &counts.job_executions_failed, "failed");
                let (attempt, reason) = (execution.attempt, ended.reason());
                let is_last = self.is_last(execution, ended);
                match (self.job.is_at_least_once(), is_last) {
                    (true, false) => tracing::warn!(
                        job = name,
                        "Job {id} ({kind}) failed, attempt {attempt}, to be retried: {reason}"
                    ),
                    (true, true) => tracing::error!(
                        job = name,
                        "Job {id} ({kind}) failed, attempt {attempt}, given up: {reason}"
                    ),
                    (false, _) => {
                        tracing::error!(
                            error = %reason,
                            job = name,
                            "Job {id} ({kind}) failed, no retry attempted"
                        );
                    }
                }
                "failed"
            }
        };
        if !self.job.spec.is_recurring && matches!(execution.slot, Slot::Tick(_)) {
            tracing::info!("Non-recurring job {id} {verb}, schedule deleted");
        }
    }

    fn count(&self, all: impl Fn(&Counts) -> &Counter, outcome: &'static str) {
        let counts = &self.leader.hold.network().client().counts;
        all(counts).one();
        let (group, job) = (self.leader.group(), self.job.id.as_u64());
        counts.by_job.one(group, job, outcome);
    }
}

fn kind(job: &JobRow) -> &'static str {
    if job.is_at_least_once() {
        AT_LEAST_ONCE
    } else {
        AT_MOST_ONCE
    }
}
