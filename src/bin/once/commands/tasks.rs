//! `once check`, `once create`, `once wait` and `once history`.

use std::time::Duration;

use clap::Args;
use raft_once::internal::{TaskClient, TaskMetadata, TaskSpec, duration};
use raft_once::task::{HistoryAction, HistoryEntry, State, Status, TaskError};
use serde_json::json;
use tokio::time::timeout;

use super::run::{self, SpecArgs};
use super::task_names;
use super::tick::PeriodArgs;
use crate::error::{
    CliError, ExitResult, FAILED, IN_DOUBT, RUNNING, TASK_FAILED, describe_outcome,
    status_exit_code,
};
use crate::local::TaskStoreError;
use crate::output::{console, table};
use crate::resource::Resource;
use crate::store::TaskStore;
use crate::task_steps::ttl_of;

/// Prints what was done to a task, as text or JSON.
pub(super) fn print_action(namespace: &str, status: &Status, action: &str) -> ExitResult {
    let line = console::escape(&format!("once {} {action}", status.name));
    console::print_result(&Resource::of(namespace, status), line + "\n")
}

/// Report whether a task has succeeded.
///
/// The exit code is 0 if the task has succeeded, 1 if it has not run yet, 2 if it has failed, 75 if
/// it is running, and 79 if its outcome is unknown.
///
/// This only reads, so another process can start the task immediately afterwards. `once run` checks
/// and starts atomically.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once check db-init && start-app")]
pub(super) struct CheckArgs {
    /// The name of the task.
    name: String,
    #[command(flatten)]
    period: PeriodArgs,
}

/// Prints a task's state, and exits with 0 only if it has succeeded.
pub(super) async fn check(store: &TaskStore, args: &CheckArgs) -> ExitResult {
    let name = task_names::resolve(store, &args.period.task_name(&args.name)?).await?;
    let status = store.status(&name).await?;
    let state = status
        .as_ref()
        .map_or(State::Pending, |status| status.state);
    let (code, label) = match state {
        State::Succeeded => (0, "has succeeded"),
        State::Pending => (FAILED, "has not run yet"),
        State::Failed => (TASK_FAILED, "has failed"),
        State::Running => (RUNNING, "is running"),
        State::Abandoned => (IN_DOUBT, "was started, and nobody knows how it ended"),
    };

    let answer = json!({ "name": name, "succeeded": code == 0, "state": label });
    console::print_result(&answer, format!("{name} {label}\n"))?;
    Ok(code)
}

/// Create a task without running it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once create db-init --ttl 24h")]
pub(super) struct CreateArgs {
    /// The name of the task.
    name: String,
    #[command(flatten)]
    spec: SpecArgs,
}

pub(super) async fn create(store: &TaskStore, args: &CreateArgs) -> ExitResult {
    match try_create(store, &args.name, args.spec.to_spec(None)?).await? {
        Creation::Created(status) => print_action(store.namespace(), &status, "created"),
        Creation::Exists(status) => Err(TaskError::Exists(Box::new(status)).into()),
    }
}

/// Creates a task, or leaves an existing one as it is.
pub(super) async fn create_if_missing(store: &TaskStore, args: &CreateArgs) -> ExitResult {
    let spec = args.spec.to_spec(None)?;
    let status = match try_create(store, &args.name, spec).await? {
        Creation::Created(status) => return print_action(store.namespace(), &status, "created"),
        Creation::Exists(status) => status,
    };

    if status.policy != spec.policy || status.ttl != ttl_of(spec) {
        let text = format!(
            "{} exists with another TTL or policy, and keeps it",
            status.name
        );
        console::note(text);
    }
    print_action(store.namespace(), &status, "unchanged")
}

/// The task after an attempt to create it.
enum Creation {
    Created(Status),
    Exists(Status),
}

async fn try_create(store: &TaskStore, name: &str, spec: TaskSpec) -> Result<Creation, CliError> {
    task_names::warn_if_prefixed(store, name).await;

    let task = TaskClient::new(store, name.into(), spec);
    let creation = async {
        match task.create(TaskMetadata::default()).await {
            Err(TaskStoreError::Task(TaskError::Exists(status))) => Ok(Creation::Exists(*status)),
            created => created.map(Creation::Created),
        }
    };
    store.change(name, creation).await
}

/// Wait until a task has ended, and exit with its code. Exit with 66 if there is no such task.
///
/// The wait continues while there is no quorum. Set --timeout to limit it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once wait stage-1 --for-creation && start-stage-2")]
pub(super) struct WaitArgs {
    /// The name of the task.
    name: String,
    /// If the task does not exist yet, wait for it to be created.
    #[arg(long)]
    for_creation: bool,
    /// Wait at most this long, then exit with 75.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    timeout: Option<Duration>,
}

/// Waits until a task has ended, and exits with its code.
pub(super) async fn wait(store: &TaskStore, args: &WaitArgs) -> ExitResult {
    let waiting = async {
        if args.for_creation {
            task_names::warn_if_prefixed(store, &args.name).await;
            return store.wait(&args.name, true).await;
        }
        let name = task_names::resolve_through_outage(store, &args.name).await?;
        store.wait(&name, false).await
    };

    let waited = timeout(args.timeout.unwrap_or(Duration::MAX), waiting).await;
    let status = waited.map_err(|_| {
        let name = &args.name;
        let get = console::task_hint(store.namespace(), "get", name);
        let message = match store {
            TaskStore::Cluster(cluster) if !cluster.network.can_write() => format!(
                "the state of {name} is unknown: {}; run `once status`",
                cluster.network.diagnose().summary()
            ),
            _ => format!("{name} has not ended: use a longer --timeout, or check with `{get}`"),
        };
        CliError::new(RUNNING, message)
    })??;

    if status.state == State::Abandoned {
        return Err(run::abandoned_error(store.namespace(), &status));
    }
    let description = status.outcome.as_ref().map_or_default(describe_outcome);
    print_action(store.namespace(), &status, &description)?;
    Ok(status_exit_code(&status))
}

/// Show the audit log: who changed tasks and jobs, and with which ticket (the last 256 changes
/// of each).
///
/// Without a ticket, only local tasks are shown, and no jobs.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once history\n  once history --json")]
pub(super) struct HistoryArgs;

pub(super) async fn history(store: &TaskStore, _: &HistoryArgs) -> ExitResult {
    let history = store.history().await?;
    let label = |entry: &HistoryEntry, is_job| match entry.kind {
        HistoryAction::Reset => "reset",
        HistoryAction::Deleted if is_job => "job deleted",
        HistoryAction::Deleted => "deleted",
        HistoryAction::Resolved => "resolved",
        HistoryAction::Created => "job created",
        HistoryAction::Paused => "job paused",
        HistoryAction::Resumed => "job resumed",
        HistoryAction::RunNow => "job asked to run",
        HistoryAction::Changed if entry.is_stop => "job stopped",
        HistoryAction::Changed => "job changed",
    };

    if console::is_json() {
        let entries = history.iter().map(|(entry, is_job)| {
            json!({
                "task": entry.task,
                "action": label(entry, *is_job),
                "by": entry.by,
                "at": console::format_time(entry.at),
                "version": entry.version.as_u64(),
            })
        });
        return console::print_json(&entries.collect::<Vec<_>>());
    }

    let rows = history.into_iter().map(|(entry, is_job)| {
        let action = label(&entry, is_job).into();
        [console::format_time(entry.at), entry.task, action, entry.by]
    });
    console::print(&table::format(["AT", "NAME", "ACTION", "BY"], rows))
}
