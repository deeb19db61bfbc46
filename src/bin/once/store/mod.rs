//! One interface to local and clustered tasks. Both backends follow the same rules and implement
//! `TaskService`.

use std::fs::File;
use std::time::Duration;

use futures::stream::iter;
use futures::{StreamExt, TryStreamExt};
use raft_once::internal::{
    AttemptRow, HEARTBEAT_INTERVAL_MS, Process, Response, TaskClaim, TaskClient, TaskCommand,
    TaskService, TaskSpec, TasksQuery, TasksResponse, history, page_at,
};
use raft_once::job::{Jobs, JobsError};
use raft_once::task::{ClaimId, HistoryEntry, Outcome, State, Status, TaskError, Tasks};
use raft_once::{Network, Ticket};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::args::CommonArgs;
use crate::error::{CliError, FAILED, IN_DOUBT, NO_TASK, UNAVAILABLE};
use crate::files::secret_file;
use crate::local::{ClaimHolder, LocalTasks, TaskStoreError, own_voter, state_dir};
use crate::nesting;
use crate::output::console;
use crate::output::progress::Progress;
use crate::resource::desired::{AppliedTask, DesiredTask};
use crate::task_steps::new_claim_id;
use cluster::{Cluster, RETRY_BACKOFF, join, leave};
use outbox::{SAVE_DELAY, deliver_or_save, deliver_saved};

/// Holds the ticket, as an alternative to a file.
const TICKET_ENV: &str = "ONCE_TICKET";

/// How often a waiter checks whether the task still has the same executor.
const EXECUTOR_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the local store is polled, because it has no change notifications.
pub(super) const LOCAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many tasks of a manifest are applied concurrently.
const APPLY_CONCURRENCY: usize = 32;

/// The size limit for a ticket file. A ticket with five voters needs less than a tenth of it.
const TICKET_BYTES_MAX: u64 = 64 * 1024;

/// `true` if a history entry is about a job, `false` if it is about a task.
pub(super) type IsJob = bool;

/// The tasks of one namespace.
pub(super) enum TaskStore {
    Local(LocalTasks),
    Cluster(Box<Cluster>),
}

/// A claim that this process has won.
#[derive(Debug)]
pub(super) struct HeldClaim {
    pub(super) attempt: AttemptRow,
    /// The lock of a local claim. The claim is alive until this is dropped and the command that
    /// inherits it has exited.
    pub(super) lock: Option<File>,
}

impl TaskService for &TaskStore {
    type Error = TaskStoreError;

    fn caller(&self) -> &str {
        match self {
            TaskStore::Local(tasks) => tasks.caller(),
            TaskStore::Cluster(cluster) => cluster.tasks.caller(),
        }
    }

    fn new_claim_id(&self) -> ClaimId {
        new_claim_id()
    }

    async fn query(&self, query: TasksQuery) -> Result<TasksResponse, TaskStoreError> {
        match self {
            TaskStore::Local(tasks) => tasks.query(query).await,
            TaskStore::Cluster(cluster) => Ok(TaskService::query(&cluster.tasks, query).await?),
        }
    }

    async fn commit(&self, command: TaskCommand) -> Result<Response, TaskStoreError> {
        match self {
            TaskStore::Local(tasks) => tasks.commit(command).await,
            TaskStore::Cluster(cluster) => Ok(cluster.tasks.commit(command).await?),
        }
    }
}

/// Returns the name that is recorded for this process: `--as`, or the host name.
pub(super) fn identity(common: &CommonArgs) -> String {
    common.who.clone().unwrap_or_else(|| {
        let system = rustix::system::uname();
        system.nodename().to_string_lossy().into_owned()
    })
}

/// Loads the ticket from `--ticket-file` or `ONCE_TICKET`, if either is set.
pub(super) fn load_ticket(common: &CommonArgs) -> Result<Option<Ticket>, CliError> {
    // An empty setting yields to the other one: `--pass-ticket` exports both.
    let file = common.ticket_file.as_ref();
    let text = match file.filter(|path| !path.as_os_str().is_empty()) {
        Some(path) => Some(secret_file::read(path, TICKET_BYTES_MAX)?),
        None => std::env::var_os(TICKET_ENV)
            .filter(|text| !text.is_empty())
            .map(|text| text.to_string_lossy().into_owned()),
    };

    Ok(text.map(|text| text.parse()).transpose()?)
}

/// Fails if a ticket setting is present but empty, which is how a missing CI secret arrives. Call
/// it when [`load_ticket`] has found no ticket.
pub(super) fn refuse_empty_ticket(common: &CommonArgs) -> Result<(), CliError> {
    let variable = ["ONCE_TICKET_FILE", TICKET_ENV]
        .into_iter()
        .find(|name| std::env::var_os(name).is_some());
    let (setting, removal) = match (&common.ticket_file, variable) {
        (Some(_), _) => ("--ticket-file", "omit"),
        (None, Some(variable)) => (variable, "unset"),
        (None, None) => return Ok(()),
    };

    Err(CliError::usage(format!(
        "{setting} is empty, so the cluster is unknown: give it a ticket, or {removal} it to use \
         only this machine"
    )))
}

/// Fails if a cluster was meant although there is no ticket. With local state, every host would run
/// the command.
fn refuse_if_cluster_is_meant(common: &CommonArgs) -> Result<(), CliError> {
    refuse_empty_ticket(common)?;
    nesting::refuse_if_outer_uses_cluster()?;

    if let Some(variable) = variable_naming_a_cluster() {
        return Err(CliError::usage(format!(
            "{variable} names a cluster, but `once` has no ticket for it: set ONCE_TICKET_FILE or \
             --ticket-file, or unset {variable} to use only this machine"
        )));
    }

    if common.relay.is_some() {
        return Err(CliError::usage(
            "a relay is set but no ticket: use --ticket-file (or --pass-ticket on an outer \
             `once`), or unset --relay and ONCE_RELAY to use local state",
        ));
    }
    Ok(())
}

/// Finds a variable with a ticket for the library, or with a list of several voters.
fn variable_naming_a_cluster() -> Option<&'static str> {
    let value = |name| std::env::var(name).unwrap_or_default();
    let ticket = ["RAFT_ONCE_TICKET_FILE", "RAFT_ONCE_TICKET"]
        .into_iter()
        .find(|name| !value(*name).is_empty());
    let voters = ["ONCE_VOTERS", "RAFT_ONCE_VOTERS"]
        .into_iter()
        .find(|name| value(*name).contains(','));
    ticket.or(voters)
}

/// Warns if the user's own voter is running, because its tasks and cells are separate from the
/// local state that this invocation uses.
fn warn_if_own_voter_is_running() {
    if let Some(path) = own_voter::running_ticket_path() {
        let text = format!(
            "there is no ticket, so `once` uses local state and not your running voter: add \
             --ticket-file {} or, if this is intended, use another ONCE_STATE_DIR",
            path.display()
        );
        console::note(text);
    }
}

impl TaskStore {
    /// Opens the store that the command line selects. For a cluster, first delivers any outcomes
    /// that are saved locally.
    pub(super) async fn open(common: &CommonArgs) -> Result<Self, CliError> {
        Self::open_with(load_ticket(common)?, common).await
    }

    /// Opens the cluster of `ticket`, or the local store without one. Cancel safe.
    pub(super) async fn open_with(
        ticket: Option<Ticket>,
        common: &CommonArgs,
    ) -> Result<Self, CliError> {
        let executor = identity(common);
        let Some(ticket) = ticket else {
            refuse_if_cluster_is_meant(common)?;
            warn_if_own_voter_is_running();
            let tasks = LocalTasks::open(&state_dir()?, common.namespace(), &executor)?;
            return Ok(Self::Local(tasks));
        };

        let cluster_id = data_encoding::HEXLOWER.encode(&ticket.cluster);
        let ticket_voters = ticket.voter_addresses();
        let network = join(ticket, common).await?;
        let tasks = Tasks::new(&network, common.namespace()).identity(executor);
        deliver_saved(&network, &cluster_id).await;

        let namespace = common.namespace().to_owned();
        Ok(Self::Cluster(Box::new(Cluster {
            network,
            tasks,
            namespace,
            id: cluster_id,
            ticket_voters,
            retry_timeout: common.answer_within,
            has_reported_slow: Default::default(),
        })))
    }

    pub(super) fn namespace(&self) -> &str {
        match self {
            Self::Local(tasks) => &tasks.namespace,
            Self::Cluster(cluster) => &cluster.namespace,
        }
    }

    /// Selects the tasks of another namespace, without connecting again.
    pub(super) fn switch_namespace(&mut self, namespace: &str) -> Result<(), CliError> {
        match self {
            Self::Local(tasks) => {
                *tasks = LocalTasks::open(&state_dir()?, namespace, tasks.caller())?;
            }
            Self::Cluster(cluster) => {
                let tasks = Tasks::new(&cluster.network, namespace);
                cluster.tasks = tasks.identity(cluster.tasks.caller());
                cluster.namespace = namespace.into();
            }
        }
        Ok(())
    }

    /// Appends why the voters are unreachable to an error, if that is its cause.
    pub(super) fn with_outage_reason(&self, error: CliError) -> CliError {
        match self {
            Self::Local(_) => error,
            Self::Cluster(cluster) => error.with_reason(&cluster.network),
        }
    }

    /// Leaves the cluster gracefully.
    pub(super) async fn close(self) {
        if let Self::Cluster(cluster) = self {
            leave(&cluster.network).await;
        }
    }

    /// Returns a handle to the task with this name.
    pub(super) fn task(&self, name: &str) -> TaskClient<&Self> {
        TaskClient::new(self, name.into(), TaskSpec::default())
    }

    /// Sends an idempotent request. In a cluster, it is retried for up to `--answer-within`.
    async fn request<T, F>(&self, mut request: impl FnMut() -> F) -> Result<T, CliError>
    where
        F: Future<Output = Result<T, TaskStoreError>>,
    {
        match self {
            Self::Local(_) => Ok(request().await?),
            Self::Cluster(cluster) => Ok(cluster.request(request).await??),
        }
    }

    /// Applies a change that cannot be retried. In a cluster, a retried status read first waits
    /// until the voters respond.
    pub(super) async fn change<T>(
        &self,
        name: &str,
        change: impl Future<Output = Result<T, TaskStoreError>>,
    ) -> Result<T, CliError> {
        if self.is_cluster() {
            self.status(name).await?;
        }

        change.await.map_err(|error| match error {
            TaskStoreError::Task(TaskError::Offline(_) | TaskError::Refused(_)) => {
                let get = console::task_hint(self.namespace(), "get", name);
                let message = format!(
                    "no quorum confirmed the change in time, but it may still \
                     commit: check with `{get}` before you repeat it"
                );
                CliError::no_response(message)
            }
            error => error.into(),
        })
    }

    /// Claims a task. `id` must not have been used to start a command. Stops retrying when `stop`
    /// is canceled.
    pub(super) async fn claim(
        &self,
        name: &str,
        spec: TaskSpec,
        holder: ClaimHolder,
        id: ClaimId,
        stop: &CancellationToken,
    ) -> Result<TaskClaim<HeldClaim>, CliError> {
        match self {
            Self::Local(tasks) => {
                let tasks = tasks.for_claim(holder, stop);
                let claim = TaskClient::new(tasks.clone(), name.into(), spec)
                    .claim(id)
                    .await;
                let claim = claim.map_err(|error| {
                    let mut cli_error = CliError::from(error);
                    if cli_error.code == IN_DOUBT {
                        cli_error.message =
                            format!("nothing was started here: {}", cli_error.message);
                    }
                    cli_error
                });

                let lock = tasks.take_lock();
                Ok(attach_lock(claim?, lock))
            }
            Self::Cluster(cluster) => {
                let task = TaskClient::new(cluster.tasks.clone(), name.into(), spec);
                Ok(attach_lock(cluster.claim(&task, id, stop).await?, None))
            }
        }
    }

    /// Records an outcome. Only a cluster can fail with `Offline`.
    pub(super) async fn finish(
        &self,
        name: &str,
        claim: ClaimId,
        outcome: Outcome,
    ) -> Result<Status, CliError> {
        let task = self.task(name);
        self.request(|| task.finish(claim, outcome.clone())).await
    }

    /// Releases a claim whose command never started, and returns whether another process can start
    /// the task now. If the release fails, records `outcome` instead, retrying until
    /// `stop` is canceled.
    pub(super) async fn release_claim(
        &self,
        name: &str,
        claim: ClaimId,
        outcome: Outcome,
        record_timeout: Duration,
        stop: &CancellationToken,
    ) -> Result<bool, CliError> {
        // If no voter responds, fall back quickly so that the outcome is saved locally.
        let release_timeout = if self.is_cluster() {
            SAVE_DELAY
        } else {
            Duration::MAX
        };

        let task = self.task(name);
        let released = timeout(release_timeout, task.release(claim, outcome.clone())).await;
        if let Ok(Ok(())) = released {
            return Ok(true);
        }

        // The release has failed or timed out.
        match self
            .record(name, claim, outcome, record_timeout, stop)
            .await
        {
            Ok(_) => Ok(false),
            // The claim is already gone: the release succeeded, and only its response was lost.
            Err(error) if error.code == FAILED => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Records an outcome, retrying for up to `record_timeout` or until `stop` is canceled. In a
    /// cluster, the outcome is saved locally meanwhile, and stays there if it could not be
    /// delivered.
    pub(super) async fn record(
        &self,
        name: &str,
        claim: ClaimId,
        outcome: Outcome,
        record_timeout: Duration,
        stop: &CancellationToken,
    ) -> Result<Status, CliError> {
        let deadline = Instant::now() + record_timeout;
        if let Self::Cluster(cluster) = self {
            return deliver_or_save(cluster, name, claim, outcome, deadline, stop).await;
        }

        loop {
            match self.finish(name, claim, outcome.clone()).await {
                // The disk may be full only briefly, and recording an outcome is idempotent.
                Err(CliError {
                    code: UNAVAILABLE | IN_DOUBT,
                    ..
                }) if Instant::now() < deadline && !stop.is_cancelled() => {
                    sleep(RETRY_BACKOFF).await;
                }
                finished => return finished,
            }
        }
    }

    /// Sends heartbeats for a running attempt. Returns when the leader reports that the claim is no
    /// longer current.
    pub(super) async fn run_heartbeats(&self, name: &str, claim: ClaimId, process: Process) {
        let Self::Cluster(cluster) = self else {
            // The claim's file lock already proves liveness.
            return std::future::pending().await;
        };

        let renew = || cluster.tasks.renew(name, claim, Some(process.clone()));
        while !matches!(renew().await, Ok(false)) {
            sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS)).await;
        }
    }

    pub(super) async fn status(&self, name: &str) -> Result<Option<Status>, CliError> {
        let task = self.task(name);
        self.request(|| task.status()).await
    }

    pub(super) async fn list(&self) -> Result<Vec<Status>, CliError> {
        let list = || page_at(&self, "", usize::MAX);
        Ok(self.request(list).await?.0)
    }

    /// Creates missing tasks and updates existing ones. Locally this is atomic. In a cluster, all
    /// tasks are validated before the first is written.
    pub(super) async fn apply(
        &self,
        desired: &[DesiredTask],
        progress: Progress,
    ) -> Result<Vec<AppliedTask>, CliError> {
        let cluster = match self {
            Self::Local(tasks) => {
                progress.spin("applying");
                return tasks.apply(desired);
            }
            Self::Cluster(cluster) => cluster,
        };

        let tasks_for = |task: &DesiredTask| {
            Tasks::new(&cluster.network, &task.namespace).identity(cluster.tasks.caller())
        };

        let validation = iter(progress.track("checking", desired))
            .map(Ok)
            .try_for_each_concurrent(APPLY_CONCURRENCY, async |task| {
                let handle = tasks_for(task).task(&task.name);
                let status = cluster.request(|| handle.status()).await??;
                task.check(status.as_ref())
            });
        validation.await?;

        let applied =
            iter(progress.track("applying", desired)).map(|task| task.apply(tasks_for(task)));
        applied.buffered(APPLY_CONCURRENCY).try_collect().await
    }

    /// Prepares for a write: fails if it would be lost with its container, and otherwise works like
    /// [`warn_if_ephemeral`](Self::warn_if_ephemeral).
    pub(super) fn check_durability(&self) -> Result<(), CliError> {
        if let Self::Local(tasks) = self {
            tasks.check_may_write()?;
        }

        self.warn_if_ephemeral();
        Ok(())
    }

    /// Warns if local state is private to a container, in which case each container would run every
    /// task.
    pub(super) fn warn_if_ephemeral(&self) {
        let Self::Local(tasks) = self else { return };
        let reason = match tasks.ephemeral_storage() {
            Some(description) => format!("tasks, locks and cells are kept on a disk {description}"),
            None if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() => {
                "tasks, locks and cells are kept in this pod".into()
            }
            None => return,
        };

        let text = format!(
            "{reason}, so other containers cannot see them: use a cluster (--ticket-file), or \
             set ONCE_STATE_DIR to a directory that they share on this machine"
        );
        console::note(text);
    }

    pub(super) async fn resolve(&self, name: &str, outcome: Outcome) -> Result<Status, CliError> {
        let task = self.task(name);
        let is_unheld = match self {
            Self::Local(tasks) => tasks.is_unheld(name)?,
            Self::Cluster(_) => false,
        };
        self.change(name, task.resolve(outcome, is_unheld)).await
    }

    pub(super) async fn history(&self) -> Result<Vec<(HistoryEntry, IsJob)>, CliError> {
        let task_entries = self.request(|| history(&self)).await?;
        let task_entries = task_entries.into_iter().map(|entry| (entry, false));
        let Self::Cluster(cluster) = self else {
            return Ok(task_entries.collect());
        };

        let jobs = Jobs::new(&cluster.network, &cluster.namespace);
        let job_entries = match jobs.history().await {
            Ok(job_entries) => job_entries,
            // This ticket has no access to jobs.
            Err(JobsError::Denied(_)) => Vec::new(),
            Err(error) => return Err(error.into()),
        };

        let job_entries = job_entries.into_iter().map(|entry| (entry, true));
        let mut history: Vec<_> = task_entries.chain(job_entries).collect();
        history.sort_by_key(|(entry, _)| entry.version);
        Ok(history)
    }

    /// Waits until the task may have left `state`. Spurious wakeups are possible.
    pub(super) async fn wait_for_change(
        &self,
        name: &str,
        state: Option<State>,
    ) -> Result<(), CliError> {
        match (self, state) {
            (Self::Local(tasks), Some(State::Running)) => {
                let version = async || {
                    let status = self.status(name).await?;
                    Ok::<_, CliError>(status.map(|status| status.version))
                };
                let initial_version = version().await?;

                // A wait for a file lock cannot be canceled, so it runs on a detached thread that
                // exits with the process.
                let (exit_tx, mut exit_rx) = oneshot::channel();
                let local_tasks = tasks.clone();
                let task = name.to_owned();
                std::thread::Builder::new()
                    .spawn(move || exit_tx.send(local_tasks.wait_for_executor_blocking(&task)))?;

                loop {
                    let exit = timeout(EXECUTOR_CHECK_INTERVAL, &mut exit_rx).await;
                    let has_changed = version().await? != initial_version;

                    if let Ok(wait_result) = exit {
                        wait_result.unwrap_or(Ok(()))?;
                        // If the executor died, the task stays unchanged for a while, so avoid a
                        // busy loop.
                        if !has_changed {
                            sleep(LOCAL_POLL_INTERVAL).await;
                        }
                        return Ok(());
                    }

                    // The task may have been reset while its old executor keeps running.
                    if has_changed {
                        return Ok(());
                    }
                }
            }
            (Self::Local(_), _) => {
                sleep(LOCAL_POLL_INTERVAL).await;
                Ok(())
            }
            (Self::Cluster(cluster), _) => {
                let task = cluster.tasks.task(name);
                match timeout(Duration::from_millis(HEARTBEAT_INTERVAL_MS), task.wait()).await {
                    Ok(Err(error)) => Err(error.into()),
                    // The caller retries the claim, because the task may be free by now.
                    _ => Ok(()),
                }
            }
        }
    }

    /// Waits until the task has ended or is abandoned. A missing task is an error unless
    /// `for_creation` is set.
    pub(super) async fn wait(&self, name: &str, for_creation: bool) -> Result<Status, CliError> {
        loop {
            let status = match self.status(name).await {
                // The quorum may recover.
                Err(error) if error.code == UNAVAILABLE && !self.is_permanently_unavailable() => {
                    sleep(RETRY_BACKOFF).await;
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
                        "task {name} not found: check the name, or add --for-creation to wait \
                         until it is created"
                    );
                    return Err(CliError::new(NO_TASK, message));
                }
                _ => self.wait_for_change(name, state).await?,
            }
        }
    }

    /// Returns whether an `UNAVAILABLE` error is permanent: the voters reject the ticket, or the
    /// store is local.
    pub(super) fn is_permanently_unavailable(&self) -> bool {
        self.network()
            .is_none_or(|network| network.permanent_fault().is_some())
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }

    /// Returns this process's node, or `None` with local state.
    pub(super) fn network(&self) -> Option<&Network> {
        match self {
            Self::Local(_) => None,
            Self::Cluster(cluster) => Some(&cluster.network),
        }
    }
}

fn attach_lock(claim: TaskClaim, lock: Option<File>) -> TaskClaim<HeldClaim> {
    match claim {
        TaskClaim::Here(attempt) => TaskClaim::Here(HeldClaim { attempt, lock }),
        TaskClaim::Elsewhere(status) => TaskClaim::Elsewhere(status),
        TaskClaim::RetryAfter(delay) => TaskClaim::RetryAfter(delay),
    }
}

pub(crate) mod cluster;
mod dial_permit;
mod outbox;
#[cfg(test)]
mod tests;
