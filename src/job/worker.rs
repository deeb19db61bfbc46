//! A worker: it watches the jobs of a namespace, claims what is due, runs it and records how it
//! ended. Any number of them, on any nodes, share the work.
//!
//! All idle jobs share one timer. A job about which nothing is to be done is not kept: a change of
//! it brings it back.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::call::Caller;
use super::changes::changes;
use super::dispatcher::dispatch;
use super::executor::{ExecutionClaim, Executor, Progress, Todo};
use super::heartbeat::LeaderTime;
use super::leader::JobsLeader;
use super::notifier::{Notifier, abandoned};
use super::plan::{LATE_MS_MAX, LeaderClock, Plan, plan, start_by_ms};
use super::schedule::Schedule;
use super::{JobId, JobsError, Slot};
use crate::engine::client::NoAnswer;
use crate::engine::server::SILENT_MS;
use crate::engine::state_machine::job::{JobRow, TOLD_PAUSE_MS};
use crate::id::Version;

/// The clock is looked at this often at least, in milliseconds: the leader's may be set.
const LOOK_MS_MAX: u64 = 1_000;

/// The longest delay, in milliseconds, before a worker claims a tick that is due. The delay
/// depends on the worker and the job, so workers do not all claim at once.
pub(super) const DELAY_MS_MAX: u64 = 200;

/// The most executions that one worker runs at a time.
const RUNNING_MAX: usize = 1_024;

/// The most executions of one job that one worker runs at a time. So a job whose target hangs
/// leaves room for other jobs, and the job can remember all its running executions.
const RUNNING_OF_JOB_MAX: u32 = 4;

/// How long a worker waits, in milliseconds, before it repeats a step that was refused or that
/// panicked.
const REFUSED_MS: u64 = 60_000;

/// A namespace has fewer jobs. Nobody tells a worker which jobs are deleted: it learns that at
/// their next tick. With more jobs than this, it forgets all, and reads those that are left.
const KNOWN_MAX: usize = 20_000;

struct Worker {
    leader: JobsLeader,
    caller: Caller,
    notifier: Arc<Notifier>,
    known: BTreeMap<JobId, KnownJobs>,
    time: LeaderTime,
    /// When each is to be looked at, by the leader's time.
    due: BTreeSet<(u64, JobId)>,
    /// The leader's time when it was looked at last.
    looked_ms: u64,
    /// When this worker started, by the leader's time.
    since_ms: u64,
    /// It has said that it leaves jobs with commands to others.
    has_left_commands: bool,
    /// It begins nothing more.
    is_stopping: bool,
    doing: JoinSet<StepDone>,
    running: JoinSet<JobId>,
    running_of: BTreeMap<JobId, u32>,
    /// Direct notifications for ticks that this worker did not run. They take no room from executions,
    /// or a slow webhook would cause more missed ticks. The quiet period bounds their number.
    alerts: JoinSet<()>,
}

struct KnownJobs {
    job: Arc<JobRow>,
    schedule: Arc<Schedule>,
    /// When it stands in `due`, if it does.
    due_ms: Option<u64>,
    /// Something is being done about it.
    is_busy: bool,
    /// The last claim, until its execution starts here. A retry of the claim has the same id,
    /// because a copy of the first try may be committed.
    claim: Option<ExecutionClaim>,
}

/// The result of a step on a job. `seen` is the version of the job that the step was based on.
struct StepDone {
    id: JobId,
    seen: Version,
    what: Progress,
}

/// Runs what is due until `stop` resolves and nothing runs any more. Ticks that came after `since`
/// are on time.
pub(super) async fn work(
    leader: &JobsLeader,
    caller: Caller,
    since: Instant,
    stop: impl Future<Output = ()>,
) -> Result<(), JobsError> {
    tokio::pin!(stop);
    let asked = async {
        tokio::select! {
            time = LeaderTime::ask(leader) => Some(time),
            () = &mut stop => None,
        }
    };
    let Some(time) = leader.hold.unless_down(asked).await? else {
        return Ok(());
    };
    let mut worker = Worker::new(leader.clone(), caller, time, since);
    let stopped = CancellationToken::new();
    let dispatching = dispatch(worker.notifier.clone(), stopped.clone());
    let running = worker.run(stop).inspect(|_| stopped.cancel());
    let working = async { tokio::join!(running, dispatching).0 };
    let worked = leader.hold.unless_down(working).await;
    // So that no command is left when this has returned.
    worker.running.shutdown().await;
    worker.alerts.shutdown().await;
    Ok(worked??)
}

impl Worker {
    fn new(leader: JobsLeader, caller: Caller, time: LeaderTime, since: Instant) -> Self {
        Self {
            notifier: Arc::new(Notifier::new(leader.clone(), caller.clone())),
            leader,
            caller,
            known: BTreeMap::new(),
            time,
            due: BTreeSet::new(),
            looked_ms: time.now_ms(),
            since_ms: time.ms_at(since),
            has_left_commands: false,
            is_stopping: false,
            doing: JoinSet::new(),
            running: JoinSet::new(),
            running_of: BTreeMap::new(),
            alerts: JoinSet::new(),
        }
    }

    /// Returns when it was told to stop, and nothing runs any more.
    async fn run(&mut self, mut stop: Pin<&mut impl Future<Output = ()>>) -> Result<(), NoAnswer> {
        let mut changes = changes(self.leader.clone(), Version::ZERO);
        let leader = self.leader.clone();
        let mut told = Box::pin(LeaderTime::next(&leader));
        while !self.is_stopping || !self.is_idle() {
            let pause = Duration::from_millis(self.pause_ms());
            tokio::select! {
                () = &mut stop, if !self.is_stopping => self.is_stopping = true,
                time = &mut told => {
                    self.time = time;
                    told = Box::pin(LeaderTime::next(&leader));
                }
                changed = &mut changes => {
                    let (mut read, changed) = changed?;
                    self.notifier.changed.notify_one();
                    for job in changed {
                        self.learn(job);
                    }
                    if self.known.len() > KNOWN_MAX {
                        self.forget_idle();
                        read = Version::ZERO;
                    }
                    changes = self::changes(self.leader.clone(), read);
                }
                Some(done) = self.doing.join_next() => {
                    if let Ok(done) = done {
                        self.take(done);
                    }
                }
                Some(ran) = self.running.join_next() => {
                    if let Ok(id) = ran {
                        self.has_run(id);
                    }
                }
                Some(_) = self.alerts.join_next() => {}
                () = sleep(pause), if !self.is_stopping => {}
            }
            if !self.is_stopping {
                self.start_due();
            }
        }
        Ok(())
    }

    /// A claim that is in doubt may be ours to run, and an alert may already be recorded as sent.
    fn is_idle(&self) -> bool {
        self.doing.is_empty() && self.running.is_empty() && self.alerts.is_empty()
    }

    fn pause_ms(&self) -> u64 {
        let next = self.due.first().map_or(u64::MAX, |(due_ms, _)| *due_ms);
        if self.can_start() {
            next.saturating_sub(self.time.now_ms())
                .clamp(1, LOOK_MS_MAX)
        } else {
            LOOK_MS_MAX
        }
    }

    fn can_start(&self) -> bool {
        let has_room = self.doing.len() + self.running.len() < RUNNING_MAX;
        has_room && self.time.is_known(self.leader.hold.network().clock())
    }

    fn has_run(&mut self, id: JobId) {
        if let Some(count) = self.running_of.get_mut(&id) {
            *count -= 1;
            if *count == 0 {
                self.running_of.remove(&id);
            }
        }
    }

    fn learn(&mut self, job: Arc<JobRow>) {
        let id = job.id;
        self.tell_abandoned(&job);
        let before = self.known.get(&id);
        if before.is_some_and(|known| known.job.changed >= job.changed) {
            return;
        }
        let same = before.filter(|known| {
            let spec = &known.job.spec;
            (&spec.schedule, &spec.zone) == (&job.spec.schedule, &job.spec.zone)
        });
        let schedule = match same {
            Some(known) => Ok(known.schedule.clone()),
            None => Schedule::of(&job.spec).map(Arc::new),
        };
        if !self.allows(&job) {
            return self.forget(id);
        }
        let schedule = match schedule {
            Ok(schedule) => schedule,
            Err(error) => {
                tracing::warn!(%id, error, "a job cannot be scheduled by this build");
                return self.forget(id);
            }
        };
        let known = match self.known.remove(&id) {
            Some(old) => KnownJobs {
                job,
                schedule,
                ..old
            },
            None => KnownJobs {
                job,
                schedule,
                due_ms: None,
                is_busy: false,
                claim: None,
            },
        };
        self.known.insert(id, known);
        self.set_due(id, Some(0));
    }

    /// Tells of executions whose worker has died. Each worker that learns of one tries to.
    fn tell_abandoned(&mut self, job: &Arc<JobRow>) {
        let known = self.known.get(&job.id);
        let seen = known.map_or(Version::ZERO, |known| known.job.changed);
        let since_ms = self.time.now_ms().saturating_sub(TOLD_PAUSE_MS);
        for incident in abandoned(job, seen, since_ms) {
            let executor = self.executor(Arc::clone(job));
            self.alerts.spawn(executor.alert(incident));
        }
    }

    /// Whether this worker may run the job. The first time that it may not, the log says so.
    fn allows(&mut self, job: &JobRow) -> bool {
        let rules = self.leader.hold.network().job_rules();
        let is_allowed = job
            .spec
            .program()
            .is_none_or(|program| rules.allows(program));
        if !is_allowed && !std::mem::replace(&mut self.has_left_commands, true) {
            let id = job.id;
            tracing::warn!(
                "Job {id} has a command that is not allowed here: this worker leaves such jobs to workers \
                 that are started with `once serve --allow-commands`"
            );
        }
        is_allowed
    }

    fn forget(&mut self, id: JobId) {
        self.set_due(id, None);
        self.known.remove(&id);
    }

    fn set_due(&mut self, id: JobId, due_ms: Option<u64>) {
        let Some(known) = self.known.get_mut(&id) else {
            return;
        };
        if let Some(before) = std::mem::replace(&mut known.due_ms, due_ms) {
            self.due.remove(&(before, id));
        }
        if let Some(due_ms) = due_ms {
            self.due.insert((due_ms, id));
        }
    }

    /// Forgets all jobs about which nothing is being done.
    fn forget_idle(&mut self) {
        let idle = self.known.iter().filter(|(_, known)| !known.is_busy);
        let idle: Vec<JobId> = idle.map(|(id, _)| *id).collect();
        idle.into_iter().for_each(|id| self.forget(id));
    }

    /// Begins whatever is due by now.
    fn start_due(&mut self) {
        let now_ms = self.time.now_ms();
        if now_ms + LOOK_MS_MAX < self.looked_ms {
            // The clock was set back, and the times in `due` come from the old clock.
            let all: Vec<JobId> = self.known.keys().copied().collect();
            all.into_iter().for_each(|id| self.set_due(id, Some(0)));
            self.since_ms = self.since_ms.min(now_ms);
        }
        self.looked_ms = now_ms;
        while let Some((due_ms, id)) = self.due.first().copied()
            && due_ms <= now_ms
            && self.can_start()
        {
            self.set_due(id, None);
            self.start(id, due_ms, now_ms);
        }
    }

    fn start(&mut self, id: JobId, due_ms: u64, now_ms: u64) {
        let Some(known) = self.known.get_mut(&id).filter(|known| !known.is_busy) else {
            return;
        };
        let clock = LeaderClock {
            now_ms,
            since_ms: self.since_ms,
            delay_ms: delay_ms(&self.leader.who, id),
        };
        let what = match plan(&known.job, &known.schedule, clock) {
            Plan::Nothing => return self.forget(id),
            // The worker that runs it may die before the next tick.
            Plan::At(at_ms) if known.job.open().next().is_some() => {
                if due_ms == 0 {
                    return self.set_due(id, Some(at_ms.min(now_ms + SILENT_MS)));
                }
                Todo::Look(Duration::from_millis(at_ms.saturating_sub(now_ms)))
            }
            Plan::At(at_ms) => return self.set_due(id, Some(at_ms)),
            // This worker has just learned of the execution. Give the worker that runs it time to
            // report.
            Plan::Look if due_ms == 0 => return self.set_due(id, Some(now_ms + SILENT_MS)),
            Plan::Look => Todo::Look(Duration::MAX),
            Plan::Skip(skipped) => Todo::Skip(skipped),
            Plan::Claim(..) if self.running_of.get(&id) >= Some(&RUNNING_OF_JOB_MAX) => {
                return self.set_due(id, Some(now_ms + LOOK_MS_MAX));
            }
            Plan::Claim(slot, attempt) => {
                let before = known.claim;
                let same = before.filter(|claim| (claim.slot, claim.attempt) == (slot, attempt));
                let claim = ExecutionClaim {
                    id: same.map_or_else(|| self.leader.new_claim_id(), |claim| claim.id),
                    slot,
                    attempt,
                    start_by_ms: known.start_by_ms(slot, attempt, now_ms),
                };
                known.claim = Some(claim);
                Todo::Claim(claim)
            }
        };
        known.is_busy = true;
        let (seen, job) = (known.job.changed, known.job.clone());
        let executor = self.executor(job);
        self.spawn(id, seen, async move { executor.run(what).await });
    }

    fn executor(&self, job: Arc<JobRow>) -> Executor {
        Executor {
            leader: self.leader.clone(),
            caller: self.caller.clone(),
            notifier: self.notifier.clone(),
            has_queue: self.notifier.has_queue(),
            job,
            time: self.time,
        }
    }

    fn spawn(
        &mut self,
        id: JobId,
        seen: Version,
        work: impl Future<Output = Progress> + Send + 'static,
    ) {
        self.doing.spawn(async move {
            let what = unless_it_panics(id, work).await;
            StepDone { id, seen, what }
        });
    }

    fn take(&mut self, done: StepDone) {
        let now_ms = self.time.now_ms();
        let mut is_news = false;
        // A job that is not kept any more may have been claimed a moment before.
        if let Some(known) = self.known.get_mut(&done.id) {
            known.is_busy = false;
            is_news = known.job.changed > done.seen;
        }
        match done.what {
            Progress::Job(Some(job)) => {
                self.learn(job);
                let known = self.known.get(&done.id);
                let has_changed = known.is_some_and(|known| known.job.changed > done.seen);
                // If it has not, the leader would refuse the same step again.
                let due_ms = if has_changed { 0 } else { now_ms + REFUSED_MS };
                self.set_due(done.id, Some(due_ms));
            }
            Progress::Job(None) => self.forget(done.id),
            Progress::NotRun(job, alert) => {
                self.alerts.spawn(alert);
                let what = Progress::Job(job);
                self.take(StepDone { what, ..done });
            }
            Progress::Claimed { id, execution, job } => {
                if let Some(known) = self.known.get_mut(&done.id) {
                    known.claim = None;
                }
                let executor = self.executor(job.clone());
                *self.running_of.entry(job.id).or_default() += 1;
                self.running.spawn(async move {
                    executor.execute(id, &execution).await;
                    executor.job.id
                });
                self.learn(job);
                self.set_due(done.id, Some(0));
            }
            // The pause was about the job as it was.
            Progress::Later(_) if is_news => self.set_due(done.id, Some(0)),
            Progress::Later(pause) => {
                let pause_ms: u64 = pause.as_millis().try_into().unwrap_or(u64::MAX);
                self.set_due(done.id, Some(now_ms.saturating_add(pause_ms)));
            }
            Progress::Down => {}
        }
    }
}

impl KnownJobs {
    /// The latest start, in milliseconds since 1970, of an attempt that is claimed now.
    fn start_by_ms(&self, slot: Slot, attempt: u32, now_ms: u64) -> u64 {
        if attempt > 1 {
            // The first attempt has started in time, and this one takes its place.
            return u64::MAX;
        }
        let due = match slot {
            Slot::Tick(tick) => self.schedule.due(tick),
            Slot::Now(_) => None,
        };
        match due.and_then(|due| due.as_millisecond().try_into().ok()) {
            Some(due_ms) => start_by_ms(&self.job, due_ms),
            None => now_ms.saturating_add(LATE_MS_MAX),
        }
    }
}

/// If the step panics, the worker tries the job again after [`REFUSED_MS`].
async fn unless_it_panics(id: JobId, work: impl Future<Output = Progress>) -> Progress {
    let worked = AssertUnwindSafe(work).catch_unwind().await;
    worked.unwrap_or_else(|_| {
        tracing::error!("a worker panicked over job {id}; it looks at it again in a minute");
        Progress::Later(Duration::from_millis(REFUSED_MS))
    })
}

/// How much later than others this one claims.
fn delay_ms(who: &str, id: JobId) -> u64 {
    let hash = blake3::hash(format!("{who}/{id}").as_bytes());
    let [first, second, ..] = *hash.as_bytes();
    u64::from(u16::from_be_bytes([first, second])) * DELAY_MS_MAX / (1 << 16)
}

#[cfg(test)]
mod tests;
