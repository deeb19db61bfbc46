//! The worker's event loop: watches the jobs of a namespace, claims due ticks, runs them and
//! records their outcomes. Any number of workers on any nodes can share a namespace.
//!
//! All waiting jobs share one timer queue. A job with nothing scheduled is untracked until the
//! change feed delivers it again.

use std::cmp::max_by_key;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::changes::wait_for_changes;
use super::executor::{ExecutionClaim, Executor, StepOutcome, WorkerStep};
use super::heartbeat::LeaderTime;
use crate::engine::node_state::{RequestError, State};
use crate::engine::server::LIVENESS_TIMEOUT_MS;
use crate::engine::state_machine::job::{ExecutionRow, JobRow, Marker, SkipReason};
use crate::engine::state_machine::task::ClaimId;
use crate::id::Version;
use crate::job::action::call::ActionRunner;
use crate::job::action::command::{TERMINATION_TIMEOUT, terminate_leftovers};
use crate::job::client::JobsClient;
use crate::job::notification::dispatcher::run_dispatcher;
use crate::job::notification::notifier::Notifier;
use crate::job::notification::watchdog::{Blockage, Watchdog};
use crate::job::plan::{DEFAULT_START_WITHIN_MS, LeaderClock, Plan, plan, start_by_ms};
use crate::job::schedule::Schedule;
use crate::job::{JobId, JobsError, Slot};
use crate::node::drain::Activity;

/// The longest time that the loop sleeps, because the leader's clock may be adjusted at any time.
const POLL_INTERVAL_MS: u64 = 1_000;

/// The maximum jitter before a worker claims a due tick. It is derived from the worker and the job,
/// so that workers do not all claim simultaneously.
pub(crate) const JITTER_MS_MAX: u64 = 200;

/// Maximum concurrent steps and executions per worker.
const RUNNING_MAX: usize = 1_024;

/// Maximum concurrent steps of a worker that is full. It still records missed ticks.
const STEPS_WHILE_FULL_MAX: usize = 64;

/// Maximum concurrent executions of one job per worker. It stops a hanging target from starving
/// other jobs, and lets the job's row hold all its running executions.
const RUNNING_PER_JOB_MAX: u32 = 4;

/// The delay before retrying a step that was refused or panicked.
const REFUSED_BACKOFF_MS: u64 = 60_000;

/// The maximum number of tracked jobs, which is more than a namespace can hold. The change feed
/// omits deletions, so a worker notices one only at the job's next tick. Above this limit, it drops
/// its idle jobs and reloads the namespace.
const TRACKED_MAX: usize = 20_000;

/// The due time of a job that has just changed, and must be evaluated immediately. All jobs get it
/// when the leader's clock is set back.
const JUST_CHANGED: u64 = 0;

struct Worker {
    client: JobsClient,
    runner: ActionRunner,
    notifier: Arc<Notifier>,
    watchdog: Watchdog,

    tracked: BTreeMap<JobId, TrackedJob>,
    time: LeaderTime,
    /// The timer queue: when to evaluate each job, by the leader's clock, or `JUST_CHANGED`.
    due: BTreeSet<(u64, JobId)>,
    /// The leader's time at the previous poll, to detect a clock that was set back.
    last_poll_ms: u64,
    /// When this worker started, by the leader's time.
    started_ms: u64,

    /// Whether the warning about disallowed commands has been logged.
    has_warned_of_commands: bool,
    /// Set during a graceful shutdown, when no new step starts.
    is_stopping: bool,
    /// Set if the grace period of the node's shutdown has ended before the work. The shutdown then
    /// waits for the last notifications, unless they stall.
    interruption: Option<TaskTrackerToken>,
    /// Interrupts the running executions.
    exiting: CancellationToken,
    /// See `track_work`.
    work_guard: Option<(Activity, DropGuard)>,

    steps: JoinSet<CompletedStep>,
    running: JoinSet<JobId>,
    running_by_job: BTreeMap<JobId, RunningJob>,
}

struct TrackedJob {
    job: Arc<JobRow>,
    schedule: Arc<Schedule>,
    /// The job's entry in the timer queue, if it has one.
    due_ms: Option<u64>,
    /// Whether a step for this job is in progress.
    is_busy: bool,
    /// The pending claim, until its execution starts here. A retry reuses its ID, because a
    /// duplicate of the first request may still commit.
    claim: Option<ExecutionClaim>,
    blockage: Blockage,
}

/// A job that has executions on this worker. It need not be tracked.
struct RunningJob {
    executions: u32,
    /// The job's latest row, which the executions check for a stop request.
    rows: watch::Sender<Arc<JobRow>>,
}

/// The result of a step, which was planned from the job as of `base_version`.
struct CompletedStep {
    id: JobId,
    base_version: Version,
    outcome: StepOutcome,
}

/// Runs due jobs until `stop` resolves and all executions have finished, or until the node has
/// stopped. Ticks due after `started_at` are not treated as missed.
pub(crate) async fn run_worker(
    client: &JobsClient,
    mut runner: ActionRunner,
    started_at: Instant,
    stop: impl Future<Output = ()>,
) -> Result<(), JobsError> {
    tokio::pin!(stop);

    let preparing = async {
        // The scope is derived after the first heartbeat, because an observer knows the cluster's
        // ID only once it is connected.
        let time = LeaderTime::fetch(client).await;
        runner.scope = command_scope(client);
        terminate_leftovers(runner.scope).await;
        time
    };
    let first_heartbeat = async {
        tokio::select! {
            time = preparing => Some(time),
            () = &mut stop => None,
        }
    };
    let Some(time) = client.subscription.unless_down(first_heartbeat).await? else {
        return Ok(());
    };

    let mut worker = Worker::new(client.clone(), runner, time?, started_at);

    let result = client.subscription.unless_down(worker.run(stop)).await;

    // Executions are still running only if the node has stopped without waiting for them, or the
    // event loop has failed. Interrupt them, and give their commands time to exit.
    worker.exiting.cancel();
    let terminated = async { while worker.running.join_next().await.is_some() {} };
    let _ = timeout(TERMINATION_TIMEOUT, terminated).await;

    // Abort the remaining tasks and wait for them, so that no command outlives this call.
    worker.running.shutdown().await;

    Ok(result??)
}

impl Worker {
    fn new(
        client: JobsClient,
        runner: ActionRunner,
        time: LeaderTime,
        started_at: Instant,
    ) -> Self {
        let notifier = Arc::new(Notifier::new(client.clone(), runner.clone()));
        Self {
            watchdog: Watchdog::new(notifier.clone()),
            notifier,
            client,
            runner,
            tracked: BTreeMap::new(),
            time,
            due: BTreeSet::new(),
            last_poll_ms: time.now_ms(),
            started_ms: time.ms_at(started_at),
            has_warned_of_commands: false,
            is_stopping: false,
            interruption: None,
            exiting: CancellationToken::new(),
            work_guard: None,
            steps: JoinSet::new(),
            running: JoinSet::new(),
            running_by_job: BTreeMap::new(),
        }
    }

    /// Runs the event loop and the dispatcher of notifications. Fails with `NetworkDown` if the
    /// node's shutdown has ended the work instead of `stop`.
    async fn run(
        &mut self,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), RequestError> {
        let network = self.client.network().clone();

        let mut is_asked_to_stop = false;
        let stopping = async {
            tokio::select! {
                biased;
                () = &mut stop => is_asked_to_stop = true,
                _ = network.state_cell().wait_until(State::is_stopping) => {}
            }
        };

        // The dispatcher stops only after the event loop, so that it can send the notifications of
        // the last executions. The loop's last guard covers those.
        let loop_ended = CancellationToken::new();
        let dispatching = run_dispatcher(self.notifier.clone(), loop_ended.clone());
        let running = self.run_loop(stopping).inspect(|_| loop_ended.cancel());
        let (result, ()) = tokio::join!(running, dispatching);

        self.work_guard = None;
        let was_interrupted = self.interruption.take().is_some();
        result?;

        if !was_interrupted && is_asked_to_stop {
            return Ok(());
        }

        // Fail no earlier than the node has stopped, because the program may then exit.
        tokio::select! {
            biased;
            () = stop, if !was_interrupted => Ok(()),
            () = network.stopped() => Err(RequestError::NetworkDown),
        }
    }

    /// Runs the event loop until `stop` has resolved and all work has drained.
    async fn run_loop(&mut self, stop: impl Future<Output = ()>) -> Result<(), RequestError> {
        let mut stop = pin!(stop);
        let mut changes = wait_for_changes(self.client.clone(), Version::ZERO);
        let client = self.client.clone();
        let mut heartbeat = Box::pin(LeaderTime::next_heartbeat(&client));

        let network = client.network();
        while !self.is_stopping || !self.is_idle() {
            let sleep_for = Duration::from_millis(self.sleep_ms());
            tokio::select! {
                () = &mut stop, if !self.is_stopping => self.is_stopping = true,
                _ = network.state_cell().wait_until(State::has_grace_ended),
                    if self.interruption.is_none() && !self.is_idle() =>
                {
                    self.interruption = Some(network.drain().track(Activity::Session));
                }
                time = &mut heartbeat => {
                    self.time = time.map_err(RequestError::Denied)?;
                    self.check_blocked();
                    heartbeat = Box::pin(LeaderTime::next_heartbeat(&client));
                }
                changed = &mut changes => {
                    let (mut cursor, changed) = changed?;
                    self.notifier.changed.notify_one();
                    for job in changed {
                        self.track(job);
                    }

                    if self.tracked.len() > TRACKED_MAX {
                        self.untrack_idle();
                        cursor = Version::ZERO;
                    }
                    changes = wait_for_changes(self.client.clone(), cursor);
                }
                Some(completed) = self.steps.join_next() => {
                    if let Ok(completed) = completed {
                        self.on_step_completed(completed);
                    }
                }
                Some(finished) = self.running.join_next() => {
                    if let Ok(id) = finished {
                        self.on_execution_finished(id);
                    }
                }
                () = sleep(sleep_for), if !self.is_stopping => {}
            }

            // Take a guard before checking the state, so that a shutdown sees every step that starts.
            let _starting = network.drain().track(Activity::Execution);
            if !self.is_stopping && !network.state_cell().get().is_stopping() {
                self.start_due();
            }
            self.track_work();
        }

        Ok(())
    }

    /// Returns whether all work has drained. Steps count, because an unconfirmed claim may be this
    /// worker's to run.
    fn is_idle(&self) -> bool {
        self.steps.is_empty() && self.running.is_empty()
    }

    /// Updates the guard that makes this node's grace period and stopping voters wait while an
    /// outcome is still to be recorded. A worker that is stopping keeps its last one.
    fn track_work(&mut self) {
        let activity = match (self.is_idle(), self.is_stopping) {
            (true, false) => {
                self.work_guard = None;
                return;
            }
            (true, true) => return,
            (false, false) => Activity::Execution,
            (false, true) => Activity::LastExecution,
        };

        if !matches!(self.work_guard, Some((tracked, _)) if tracked == activity) {
            let guard = self
                .client
                .network()
                .drain()
                .track_until_grace_ends(activity);
            self.work_guard = Some((activity, guard));
        }
    }

    fn sleep_ms(&self) -> u64 {
        if !self.can_start() {
            return POLL_INTERVAL_MS;
        }

        let next_due_ms = self.due.first().map_or(u64::MAX, |(due_ms, _)| *due_ms);
        next_due_ms
            .saturating_sub(self.time.now_ms())
            .clamp(1, POLL_INTERVAL_MS)
    }

    fn running_max(&self) -> usize {
        let rules = self.client.network().job_rules();
        rules.concurrency_max.unwrap_or(usize::MAX).min(RUNNING_MAX)
    }

    /// Returns whether another step may start: there is capacity for it, and this worker's sample
    /// of the leader's time is still valid.
    fn can_start(&self) -> bool {
        let steps_max = match self.running_max().saturating_sub(self.running.len()) {
            0 => STEPS_WHILE_FULL_MAX,
            free => free,
        };
        let has_capacity = self.steps.len() < steps_max;

        let clock = self.client.network().clock();
        has_capacity && self.time.is_valid(clock)
    }

    fn check_blocked(&mut self) {
        let now_ms = self.time.now_ms();
        let mut blocked_jobs = 0;
        for tracked in self.tracked.values_mut() {
            if tracked.check_blocked(&mut self.watchdog, now_ms) {
                blocked_jobs += 1;
            }
        }
        self.watchdog.set_blocked_jobs(blocked_jobs);
    }

    fn on_execution_finished(&mut self, id: JobId) {
        if let Some(running) = self.running_by_job.get_mut(&id) {
            running.executions -= 1;
            if running.executions == 0 {
                self.running_by_job.remove(&id);
            }
        }
    }

    /// Tracks a job's row unless a newer one is already tracked, and schedules its evaluation.
    fn track(&mut self, job: Arc<JobRow>) {
        let id = job.id;

        // Pass the row to the job's executions, which check it for a stop request.
        if let Some(running) = self.running_by_job.get(&id)
            && running.rows.borrow().changed < job.changed
        {
            running.rows.send_replace(job.clone());
        }

        let previous = self.tracked.get(&id);
        if previous.is_some_and(|tracked| tracked.job.changed >= job.changed) {
            return;
        }

        // Parse the schedule only if it has changed.
        let with_same_schedule = previous.filter(|tracked| {
            let spec = &tracked.job.spec;
            spec.schedule == job.spec.schedule && spec.zone == job.spec.zone
        });
        let schedule = match with_same_schedule {
            Some(tracked) => Ok(tracked.schedule.clone()),
            None => Schedule::from_spec(&job.spec).map(Arc::new),
        };

        if !self.allows(&job) {
            return self.untrack(id);
        }
        let schedule = match schedule {
            Ok(schedule) => schedule,
            Err(error) => {
                tracing::warn!(%id, error, "a job cannot be scheduled by this build");
                return self.untrack(id);
            }
        };

        let tracked = self.tracked.entry(id).or_insert_with(|| TrackedJob {
            job: job.clone(),
            schedule: schedule.clone(),
            due_ms: None,
            is_busy: false,
            claim: None,
            blockage: Blockage::default(),
        });

        // If a run has started, the job no longer waits for capacity.
        let last_start = |row: &JobRow| row.last_run().map(|run| run.version);
        if last_start(&job) > last_start(&tracked.job) {
            tracked.blockage.full_since = None;
        }
        tracked.job = job;
        tracked.schedule = schedule;

        // Check for a blockage now, because a retry may replace this row before the next periodic
        // check.
        tracked.check_blocked(&mut self.watchdog, self.time.now_ms());
        self.set_due(id, Some(JUST_CHANGED));
    }

    /// Returns whether this worker may run the job, and logs a warning the first time it may not.
    fn allows(&mut self, job: &JobRow) -> bool {
        let rules = self.client.network().job_rules();
        let is_allowed = job
            .spec
            .program()
            .is_none_or(|program| rules.allows(program));

        if !is_allowed && !self.has_warned_of_commands {
            self.has_warned_of_commands = true;
            let id = job.id;
            tracing::warn!(
                "Job {id} has a command that is not allowed here: this worker leaves such jobs \
                 to workers that are started with `once serve --allow-commands`"
            );
        }

        is_allowed
    }

    fn untrack(&mut self, id: JobId) {
        self.set_due(id, None);
        self.tracked.remove(&id);
    }

    fn set_due(&mut self, id: JobId, due_ms: Option<u64>) {
        let Some(tracked) = self.tracked.get_mut(&id) else {
            return;
        };

        if let Some(previous_ms) = std::mem::replace(&mut tracked.due_ms, due_ms) {
            self.due.remove(&(previous_ms, id));
        }
        if let Some(due_ms) = due_ms {
            self.due.insert((due_ms, id));
        }
    }

    /// Untracks all jobs that have no step in progress.
    fn untrack_idle(&mut self) {
        self.tracked.retain(|_, tracked| tracked.is_busy);
        self.due.retain(|(_, id)| self.tracked.contains_key(id));
    }

    /// Evaluates every job that is due, as far as capacity allows.
    fn start_due(&mut self) {
        let now_ms = self.time.now_ms();
        if now_ms + POLL_INTERVAL_MS < self.last_poll_ms {
            // The clock was set back, and the times in `due` come from the old clock.
            let ids: Vec<JobId> = self.tracked.keys().copied().collect();
            for id in ids {
                self.set_due(id, Some(JUST_CHANGED));
            }
            self.started_ms = self.started_ms.min(now_ms);
        }
        self.last_poll_ms = now_ms;

        while let Some((due_ms, id)) = self.due.first().copied()
            && due_ms <= now_ms
            && self.can_start()
        {
            self.set_due(id, None);
            self.evaluate(id, due_ms, now_ms);
        }
    }

    /// Plans a job, and either spawns its next step or sets its timer. `due_ms` is the time of the
    /// timer that has fired, or `JUST_CHANGED`.
    fn evaluate(&mut self, id: JobId, due_ms: u64, now_ms: u64) {
        let running_max = self.running_max();
        let Some(tracked) = self.tracked.get_mut(&id).filter(|tracked| !tracked.is_busy) else {
            return;
        };

        let clock = LeaderClock {
            now_ms,
            started_ms: self.started_ms,
            jitter_ms: jitter_ms(&self.client.identity, id),
        };
        let running_here = self.running_by_job.get(&id).map_or(0, |job| job.executions);
        let is_full = running_here >= RUNNING_PER_JOB_MAX || self.running.len() >= running_max;
        let plan = plan(&tracked.job, &tracked.schedule, clock);

        // Remember whether a tick is waiting for capacity, for the watchdog and for the record of
        // missed ticks.
        match plan {
            Plan::Claim(Slot::Tick(tick), 1)
                if is_full || !tracked.job.has_room_for(&self.client.identity) =>
            {
                tracked.blockage.full_since.get_or_insert(tick);
            }
            // No tick is waiting. A shorter wait may be only this worker's jitter.
            Plan::WaitUntil(at_ms) if at_ms > now_ms + POLL_INTERVAL_MS => {
                tracked.blockage.full_since = None;
            }
            _ => {}
        }

        let step = match plan {
            Plan::Idle => return self.untrack(id),
            // An execution is active, and its worker may die before the next tick.
            Plan::WaitUntil(at_ms) if tracked.job.is_active() => {
                if due_ms == JUST_CHANGED {
                    return self.set_due(id, Some(at_ms.min(now_ms + LIVENESS_TIMEOUT_MS)));
                }
                WorkerStep::CheckLiveness(Duration::from_millis(at_ms.saturating_sub(now_ms)))
            }
            Plan::WaitUntil(at_ms) => return self.set_due(id, Some(at_ms)),
            // This worker has only just seen the execution, so give its owner time to send a
            // heartbeat.
            Plan::CheckLiveness if due_ms == JUST_CHANGED => {
                return self.set_due(id, Some(now_ms + LIVENESS_TIMEOUT_MS));
            }
            Plan::CheckLiveness => WorkerStep::CheckLiveness(Duration::MAX),
            // The marker records that the ticks were missed for lack of capacity.
            Plan::Skip(skipped)
                if skipped.reason == SkipReason::Late && tracked.blockage.full_since.is_some() =>
            {
                WorkerStep::Skip(self.client.new_marked_id(Marker::Full), skipped)
            }
            Plan::Skip(skipped) => WorkerStep::Skip(self.client.new_claim_id(), skipped),
            Plan::Claim(..) if is_full => {
                return self.set_due(id, Some(now_ms + POLL_INTERVAL_MS));
            }
            Plan::Claim(slot, attempt) => {
                // A repeated claim on the same attempt reuses its ID, because a duplicate of the
                // first request may still commit.
                let claim_id = match tracked.claim {
                    Some(pending) if pending.slot == slot && pending.attempt == attempt => {
                        pending.id
                    }
                    _ => self.client.new_claim_id(),
                };
                let claim = ExecutionClaim {
                    id: claim_id,
                    slot,
                    attempt,
                    start_by_ms: tracked.start_by_ms(slot, attempt, now_ms),
                };
                tracked.claim = Some(claim);
                WorkerStep::Claim(claim)
            }
        };

        tracked.is_busy = true;
        let base_version = tracked.job.changed;
        let job = tracked.job.clone();
        let executor = self.executor(job);
        self.steps.spawn(async move {
            let outcome = catch_step_panic(id, executor.run(step)).await;
            CompletedStep {
                id,
                base_version,
                outcome,
            }
        });
    }

    fn executor(&self, job: Arc<JobRow>) -> Executor {
        Executor {
            client: self.client.clone(),
            runner: self.runner.clone(),
            job,
            time: self.time,
            exiting: self.exiting.clone(),
        }
    }

    fn spawn_execution(&mut self, claim: ClaimId, execution: ExecutionRow, job: &Arc<JobRow>) {
        // The change feed may have delivered a stop request before the claim's response arrived.
        let mut latest = job;
        if let Some(tracked) = self.tracked.get_mut(&job.id) {
            tracked.claim = None;
            latest = max_by_key(job, &tracked.job, |row| row.changed);
        }

        let running = self
            .running_by_job
            .entry(job.id)
            .or_insert_with(|| RunningJob {
                executions: 0,
                rows: watch::Sender::new(latest.clone()),
            });
        running.executions += 1;
        let rows = running.rows.subscribe();

        let executor = self.executor(job.clone());
        self.running.spawn(async move {
            executor.execute(claim, &execution, rows).await;
            executor.job.id
        });
    }

    fn on_step_completed(&mut self, completed: CompletedStep) {
        let now_ms = self.time.now_ms();

        // Handle the outcome even if the job is no longer tracked, because its claim may have just
        // succeeded.
        if let Some(tracked) = self.tracked.get_mut(&completed.id) {
            tracked.is_busy = false;
        }

        let delay_ms = match completed.outcome {
            StepOutcome::Job(Some(job)) => {
                self.track(job);
                // If the job is unchanged, the leader would refuse the same step again.
                REFUSED_BACKOFF_MS
            }
            StepOutcome::Job(None) => return self.untrack(completed.id),
            StepOutcome::Claimed { id, execution, job } => {
                self.spawn_execution(id, execution, &job);
                self.track(job);
                return self.set_due(completed.id, Some(JUST_CHANGED));
            }
            StepOutcome::RetryAfter(delay) => delay.as_millis().try_into().unwrap_or(u64::MAX),
            StepOutcome::Down => return,
        };

        // The delay applies only to the version of the job from which the step was planned.
        let due_ms = match self.tracked.get(&completed.id) {
            Some(tracked) if tracked.job.changed > completed.base_version => JUST_CHANGED,
            _ => now_ms.saturating_add(delay_ms),
        };
        self.set_due(completed.id, Some(due_ms));
    }
}

impl TrackedJob {
    fn check_blocked(&mut self, watchdog: &mut Watchdog, now_ms: u64) -> bool {
        watchdog.check(&self.job, &self.schedule, &mut self.blockage, now_ms)
    }

    /// Returns the start deadline, in Unix milliseconds, of an attempt that is claimed now.
    fn start_by_ms(&self, slot: Slot, attempt: u32, now_ms: u64) -> u64 {
        if attempt > 1 {
            // Retries have no deadline, because the first attempt started in time.
            return u64::MAX;
        }

        if let Slot::Tick(tick) = slot
            && let Some(due_ms) = self.schedule.due_ms(tick)
        {
            start_by_ms(&self.job, due_ms)
        } else {
            now_ms.saturating_add(DEFAULT_START_WITHIN_MS)
        }
    }
}

/// Runs a step, and turns a panic into a retry after `REFUSED_BACKOFF_MS`.
async fn catch_step_panic(id: JobId, work: impl Future<Output = StepOutcome>) -> StepOutcome {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    result.unwrap_or_else(|_| {
        tracing::error!("a worker panicked while handling job {id}; retrying in a minute");
        StepOutcome::RetryAfter(Duration::from_millis(REFUSED_BACKOFF_MS))
    })
}

/// Returns the scope by which a worker recognizes the commands of a killed worker. It is the same
/// for every worker of this cluster and namespace, in every release.
fn command_scope(client: &JobsClient) -> u64 {
    let cluster = client.network().network_id();
    let cluster = cluster.map_or_default(|id| id.to_string());
    let hash = blake3::hash(format!("{cluster}/{}", client.namespace).as_bytes());
    u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Returns this worker's deterministic claim jitter for a job.
fn jitter_ms(identity: &str, id: JobId) -> u64 {
    let hash = blake3::hash(format!("{identity}/{id}").as_bytes());
    let [first, second, ..] = *hash.as_bytes();

    // Scale 16 bits of the hash to `0..JITTER_MS_MAX`.
    u64::from(u16::from_be_bytes([first, second])) * JITTER_MS_MAX / (1 << 16)
}

#[cfg(test)]
mod tests;
