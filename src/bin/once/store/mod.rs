//! Where the tasks are: on this machine, or in a cluster. Both have the same rules, and are asked in
//! the same way ([`TaskLink`]).

use std::fs::File;
use std::time::Duration;

use futures::stream::iter;
use futures::{FutureExt, StreamExt, TryStreamExt};
use raft_once::Ticket;
use raft_once::internal::protocol::{Process, Response, TasksAnswer, TasksQuery};
use raft_once::internal::server::RENEW_MS;
use raft_once::internal::state_machine::task::{AttemptRow, TaskCommand, TaskSpec};
use raft_once::internal::task::steps::{Steps, TaskClaim};
use raft_once::internal::task::{TaskLink, history, page_at};
use raft_once::job::{Jobs, JobsError};
use raft_once::task::{ClaimId, HistoryEntry, Outcome, State, Status, Tasks};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::args::Common;
use crate::error::{FAILED, IN_DOUBT, NO_TASK, Problem, UNAVAILABLE};
use crate::files::secret_file;
use crate::local::{Keeper, LocalTasks, TaskStoreError, state_dir};
use crate::nesting;
use crate::output::console;
use crate::resource::desired::{AppliedTask, WantedTask};
use crate::task_steps::{new_id, release};
use cluster::{AGAIN, Cluster, join, leave};
use outbox::{KEEP_AFTER, deliver, deliver_or_save};

/// Holds a ticket, in place of a file.
const TICKET: &str = "ONCE_TICKET";

/// How often a process that waits looks whether the task still has the same executor.
const EXECUTOR_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How often the embedded store is looked at where nothing tells of changes.
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// How many tasks of a manifest are created at a time.
const AT_ONCE: usize = 32;

/// The longest file of a ticket, in bytes; one with five voters has less than a tenth.
const TICKET_BYTES_MAX: u64 = 64 * 1024;

/// Whether something is about a job, and not about a task.
pub(super) type IsJob = bool;

/// The tasks of one namespace.
pub(super) enum TaskStore {
    Local(LocalTasks),
    Cluster(Box<Cluster>),
}

/// A claim that holds.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) attempt: AttemptRow,
    /// On one machine, the claim holds until this is dropped and the command that inherits it has
    /// ended.
    pub(super) lock: Option<File>,
}

impl TaskLink for &TaskStore {
    type Error = TaskStoreError;

    fn who(&self) -> &str {
        match self {
            TaskStore::Local(tasks) => tasks.who(),
            TaskStore::Cluster(cluster) => cluster.tasks.who(),
        }
    }

    fn new_claim_id(&self) -> ClaimId {
        new_id()
    }

    async fn ask(&self, query: TasksQuery) -> Result<TasksAnswer, TaskStoreError> {
        match self {
            TaskStore::Local(tasks) => tasks.ask(query).await,
            TaskStore::Cluster(cluster) => Ok(TaskLink::ask(&cluster.tasks, query).await?),
        }
    }

    async fn commit(&self, command: TaskCommand) -> Result<Response, TaskStoreError> {
        match self {
            TaskStore::Local(tasks) => tasks.commit(command).await,
            TaskStore::Cluster(cluster) => Ok(cluster.tasks.commit(command).await?),
        }
    }
}

/// In whose name things are done.
pub(super) fn who(common: &Common) -> String {
    common.who.clone().unwrap_or_else(|| {
        let name = nix::unistd::gethostname().ok();
        name.and_then(|name| name.into_string().ok())
            .unwrap_or_else(|| "unknown".into())
    })
}

/// The ticket that is to be used, if one is.
pub(super) fn ticket(common: &Common) -> Result<Option<Ticket>, Problem> {
    // Empty is as unset: composed files can hardly say it otherwise.
    let file = common.ticket_file.as_ref();
    let text = match file.filter(|path| !path.as_os_str().is_empty()) {
        Some(path) => Some(secret_file::read(path, TICKET_BYTES_MAX)?),
        None => std::env::var(TICKET).ok().filter(|text| !text.is_empty()),
    };
    if text.is_none() {
        nesting::warn_if_cluster_is_left(common.json);
    }
    Ok(text.map(|text| text.parse()).transpose()?)
}

impl TaskStore {
    /// Opens what the command line names. In a cluster, outcomes that are kept here are delivered
    /// first.
    pub(super) async fn open(common: &Common) -> Result<Self, Problem> {
        Self::open_with(ticket(common)?, common).await
    }

    /// Opens the cluster of `ticket`, or the local store without one. Cancel safe.
    pub(super) async fn open_with(
        ticket: Option<Ticket>,
        common: &Common,
    ) -> Result<Self, Problem> {
        let who = who(common);
        let Some(ticket) = ticket else {
            // With local state, every host would run the command.
            if common.relay.is_some() {
                return Err(Problem::usage(
                    "a relay is set but no ticket: use --ticket-file (or --pass-ticket on an outer \
                     `once`), or unset --relay and ONCE_RELAY to use local state",
                ));
            }
            let tasks = LocalTasks::open(&state_dir()?, common.namespace(), &who)?;
            return Ok(Self::Local(tasks));
        };
        let cluster_id = data_encoding::HEXLOWER.encode(&ticket.cluster);
        let network = join(ticket, common).await?;
        let tasks = Tasks::new(&network, common.namespace()).identity(who);
        deliver(&network, &cluster_id).await;
        let namespace = common.namespace().to_owned();
        Ok(Self::Cluster(Box::new(Cluster {
            network,
            tasks,
            namespace,
            id: cluster_id,
            answer_within: common.answer_within,
            json: common.json,
            has_said: Default::default(),
        })))
    }

    /// Adds to a problem why the voters are not reached, if that is the cause.
    pub(super) fn explain(&self, problem: Problem) -> Problem {
        match self {
            Self::Local(_) => problem,
            Self::Cluster(cluster) => problem.with_reason(&cluster.network),
        }
    }

    /// Leaves the cluster in order.
    pub(super) async fn close(self) {
        if let Self::Cluster(cluster) = self {
            leave(&cluster.network).await;
        }
    }

    /// A task by its name.
    pub(super) fn task(&self, name: &str) -> Steps<&Self> {
        Steps::new(self, name.into(), TaskSpec::default())
    }

    /// Asks again for as long as `--answer-within` says. One machine answers at once.
    async fn ask<T, F>(&self, mut ask: impl FnMut() -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, TaskStoreError>>,
    {
        match self {
            Self::Local(_) => Ok(ask().await?),
            Self::Cluster(cluster) => {
                // The retry loop handles task errors; any other error passes through it.
                let attempt = || {
                    ask().map(|result| match result {
                        Err(TaskStoreError::Task(error)) => Err(error),
                        result => Ok(result),
                    })
                };
                Ok(cluster.ask(attempt).await??)
            }
        }
    }

    /// Changes a task. A cluster is asked for its status before, again and again: once somebody
    /// answers, the change is not in vain.
    pub(super) async fn change<T>(
        &self,
        name: &str,
        change: impl Future<Output = Result<T, TaskStoreError>>,
    ) -> Result<T, Problem> {
        if self.is_cluster() {
            self.status(name).await?;
        }
        Ok(change.await?)
    }

    /// Claims a task by an id that nothing was started under. Told to stop, it is not tried again.
    pub(super) async fn claim(
        &self,
        name: &str,
        spec: TaskSpec,
        keeper: Keeper,
        id: ClaimId,
        stop: &CancellationToken,
    ) -> Result<TaskClaim<Held>, Problem> {
        match self {
            Self::Local(tasks) => {
                let tasks = tasks.claiming(keeper, stop);
                let claim = Steps::new(tasks.clone(), name.into(), spec).claim(id).await;
                let claim = claim.map_err(|error| {
                    let mut problem = Problem::from(error);
                    if problem.code == IN_DOUBT {
                        problem.message = format!("nothing was started here: {}", problem.message);
                    }
                    problem
                });
                let lock = tasks.take_lock();
                Ok(held(claim?, lock))
            }
            Self::Cluster(cluster) => {
                let task = Steps::new(cluster.tasks.clone(), name.into(), spec);
                Ok(held(cluster.claim(&task, id, stop).await?, None))
            }
        }
    }

    /// Records an outcome; `Offline` is an error of the cluster alone.
    pub(super) async fn finish(
        &self,
        name: &str,
        claim: ClaimId,
        outcome: Outcome,
    ) -> Result<Status, Problem> {
        let task = self.task(name);
        self.ask(|| task.finish(claim, outcome.clone())).await
    }

    /// Gives back a claim under which nothing was started. Returns whether another process can start
    /// the task now. If not, `outcome` is recorded, as an older release does it, until `stop`.
    pub(super) async fn give_back(
        &self,
        name: &str,
        claim: ClaimId,
        outcome: Outcome,
        within: Duration,
        stop: &CancellationToken,
    ) -> Result<bool, Problem> {
        // If no voter answers, the outcome must be kept here soon.
        let patience = if self.is_cluster() {
            KEEP_AFTER
        } else {
            Duration::MAX
        };
        let task = self.task(name);
        if let Ok(Ok(is_free)) = timeout(patience, release(&task, claim, outcome.clone())).await {
            return Ok(is_free);
        }
        // Voters of the first release do not know the question.
        match self.record(name, claim, outcome, within, stop).await {
            Ok(_) => Ok(false),
            // The claim holds no more: only the answer was lost.
            Err(problem) if problem.code == FAILED => Ok(true),
            Err(problem) => Err(problem),
        }
    }

    /// Records an outcome, and tries to for a while if nobody is there to record it. A record of
    /// it is kept on this machine meanwhile, and left if that was in vain, or if it is told to
    /// stop.
    pub(super) async fn record(
        &self,
        name: &str,
        claim: ClaimId,
        outcome: Outcome,
        within: Duration,
        stop: &CancellationToken,
    ) -> Result<Status, Problem> {
        let until = Instant::now() + within;
        if let Self::Cluster(cluster) = self {
            return deliver_or_save(cluster, name, claim, outcome, until, stop).await;
        }
        loop {
            match self.finish(name, claim, outcome.clone()).await {
                // The disk may be full for a moment. The same outcome can be recorded twice.
                Err(Problem {
                    code: UNAVAILABLE | IN_DOUBT,
                    ..
                }) if Instant::now() < until && !stop.is_cancelled() => sleep(AGAIN).await,
                finished => return finished,
            }
        }
    }

    /// Tells the leader again and again what runs for the task. Returns when the leader says that
    /// the task is not run under this claim any more.
    pub(super) async fn keep(&self, name: &str, claim: ClaimId, process: Process) {
        let Self::Cluster(cluster) = self else {
            // The lock says it.
            return std::future::pending().await;
        };
        let renew = || cluster.tasks.renew(name, claim, Some(process.clone()));
        while !matches!(renew().await, Ok(false)) {
            sleep(Duration::from_millis(RENEW_MS)).await;
        }
    }

    pub(super) async fn status(&self, name: &str) -> Result<Option<Status>, Problem> {
        let task = self.task(name);
        self.ask(|| task.status()).await
    }

    pub(super) async fn list(&self) -> Result<Vec<Status>, Problem> {
        let list = || page_at(&self, "", usize::MAX);
        Ok(self.ask(list).await?.0)
    }

    /// Creates the tasks that are not there yet, and updates the labels of others. On one machine
    /// this happens to all or none; in a cluster all are looked at before the first is created.
    pub(super) async fn apply(&self, wanted: &[WantedTask]) -> Result<Vec<AppliedTask>, Problem> {
        let cluster = match self {
            Self::Local(tasks) => return tasks.apply(wanted),
            Self::Cluster(cluster) => cluster,
        };
        let within = |task: &WantedTask| {
            Tasks::new(&cluster.network, &task.namespace).identity(cluster.tasks.who())
        };
        let compared = iter(wanted)
            .map(Ok)
            .try_for_each_concurrent(AT_ONCE, async |task| {
                let there = within(task).task(&task.name);
                let status = cluster.ask(|| there.status()).await?;
                task.check(status.as_ref(), &cluster.network).await
            });
        compared.await?;
        let applied = iter(wanted).map(|task| task.apply(within(task)));
        applied.buffered(AT_ONCE).try_collect().await
    }

    /// Without a ticket, each container is a machine of its own. So three containers run each task
    /// three times.
    pub(super) fn warn_if_short_lived(&self, json: bool) {
        let Self::Local(tasks) = self else { return };
        let why = match tasks.is_short_lived() {
            Some(what) => format!("tasks, locks and cells are kept on a disk {what}"),
            None if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() => {
                "tasks, locks and cells are kept in this pod".into()
            }
            None => return,
        };
        let text = format!(
            "{why}, so other containers cannot see them: use a cluster (--ticket-file), or set \
             ONCE_STATE_DIR to a folder that they share on this machine"
        );
        console::note(json, &text);
    }

    pub(super) async fn resolve(&self, name: &str, outcome: Outcome) -> Result<Status, Problem> {
        let task = self.task(name);
        let is_free = match self {
            Self::Local(tasks) => tasks.is_free(name)?,
            Self::Cluster(_) => false,
        };
        self.change(name, task.resolve(outcome, is_free)).await
    }

    pub(super) async fn history(&self) -> Result<Vec<(HistoryEntry, IsJob)>, Problem> {
        let of_tasks = self.ask(|| history(&self)).await?;
        let of_tasks = of_tasks.into_iter().map(|entry| (entry, false));
        let Self::Cluster(cluster) = self else {
            return Ok(of_tasks.collect());
        };
        let jobs = Jobs::new(&cluster.network, &cluster.namespace);
        let of_jobs = match jobs.history().await {
            Ok(of_jobs) => of_jobs,
            // This ticket sees no jobs.
            Err(JobsError::Denied(_)) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let of_jobs = of_jobs.into_iter().map(|entry| (entry, true));
        let mut history: Vec<_> = of_tasks.chain(of_jobs).collect();
        history.sort_by_key(|(entry, _)| entry.version);
        Ok(history)
    }

    /// Returns when the task may have left this state. It may also return without a change.
    pub(super) async fn changed(&self, name: &str, state: Option<State>) -> Result<(), Problem> {
        match (self, state) {
            (Self::Local(tasks), Some(State::Running)) => {
                let (send, mut is_over) = oneshot::channel();
                let version = async || {
                    let status = self.status(name).await?;
                    Ok::<_, Problem>(status.map(|status| status.version))
                };
                let before = version().await?;
                let (waiting, task) = (tasks.clone(), name.to_owned());
                // A thread, since nothing ends a wait for a lock; it ends with the process.
                std::thread::Builder::new()
                    .spawn(move || send.send(waiting.wait_for_executor(&task)))?;
                loop {
                    let ended = timeout(EXECUTOR_CHECK_EVERY, &mut is_over).await;
                    let has_changed = version().await? != before;
                    if let Ok(how) = ended {
                        how.unwrap_or(Ok(()))?;
                        // It may have died, and then nobody changes the task for a while.
                        if !has_changed {
                            sleep(LOOK_AGAIN).await;
                        }
                        return Ok(());
                    }
                    // It may have been reset, and that executor runs on for nobody.
                    if has_changed {
                        return Ok(());
                    }
                }
            }
            (Self::Local(_), _) => {
                sleep(LOOK_AGAIN).await;
                Ok(())
            }
            (Self::Cluster(cluster), _) => {
                let task = cluster.tasks.task(name);
                match timeout(Duration::from_millis(RENEW_MS), task.wait()).await {
                    Ok(Err(error)) => Err(error.into()),
                    // The caller then claims again: the task may be free by now.
                    _ => Ok(()),
                }
            }
        }
    }

    /// Waits until the task has ended or is abandoned. A task that is not there is an error,
    /// unless its creation is waited for, too.
    pub(super) async fn wait(&self, name: &str, for_creation: bool) -> Result<Status, Problem> {
        loop {
            let status = match self.status(name).await {
                // A majority may come back.
                Err(problem) if problem.code == UNAVAILABLE && !self.is_refused() => {
                    sleep(AGAIN).await;
                    continue;
                }
                status => status?,
            };
            let state = status.as_ref().map(|status| status.state);
            match status {
                Some(status) if status.has_ended() || status.state == State::Abandoned => {
                    return Ok(status);
                }
                None if !for_creation => {
                    let message = format!(
                        "there is no task {name}: check the name, or add --for-creation to wait \
                         until somebody creates it"
                    );
                    return Err(Problem::new(NO_TASK, message));
                }
                _ => self.changed(name, state).await?,
            }
        }
    }

    /// The voters refuse the ticket, or there are none and the disk does not answer.
    pub(super) fn is_refused(&self) -> bool {
        match self {
            Self::Cluster(cluster) => cluster.network.is_refused(),
            Self::Local(_) => true,
        }
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }
}

fn held(claim: TaskClaim, lock: Option<File>) -> TaskClaim<Held> {
    match claim {
        TaskClaim::Here(attempt) => TaskClaim::Here(Held { attempt, lock }),
        TaskClaim::Elsewhere(status) => TaskClaim::Elsewhere(status),
        TaskClaim::RetryAfter(pause) => TaskClaim::RetryAfter(pause),
    }
}

pub(crate) mod cluster;
mod dial_permit;
mod outbox;
#[cfg(test)]
mod tests;
