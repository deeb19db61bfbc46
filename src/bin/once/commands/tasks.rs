//! The subcommands that create, claim, inspect and watch tasks.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use raft_once::internal::{TaskClaim, TaskClient, TaskMetadata, TaskSpec};
use raft_once::task::{HistoryAction, HistoryEntry, State, Status, TaskChange, TaskError};
use serde_json::json;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{run, task_names, task_output};
use crate::args::CommonArgs;
use crate::args::task::{
    ApplyArgs, CheckArgs, ClaimArgs, CreateArgs, FinishArgs, GetArgs, ListArgs, OutputArgs,
    SpecArgs, WaitArgs, WatchArgs,
};
use crate::error::{
    CliError, ExitResult, FAILED, IN_DOUBT, NAME_HINT, RUNNING, TASK_FAILED, describe_outcome,
    status_exit_code,
};
use crate::local::ClaimHolder;
use crate::output::console;
use crate::output::format::OutputFormat;
use crate::resource::Resource;
use crate::resource::desired::{AppliedTask, DesiredTask};
use crate::resource::manifest::Manifest;
use crate::store::{LOCAL_POLL_INTERVAL, TaskStore};
use crate::task_steps::new_claim_id;

fn spec_of(args: &SpecArgs) -> TaskSpec {
    TaskSpec {
        policy: args.policy(),
        ttl_ms: args.ttl.map(|ttl| ttl.as_millis() as u64),
    }
}

fn not_found_error(name: &str) -> CliError {
    let text = format!(
        "task {name} not found: it was never created, was deleted, or has expired. Or {NAME_HINT}"
    );
    CliError::new(FAILED, text)
}

/// Claims a task for a script, and prints the claim ID that `once finish` needs.
pub(crate) async fn claim(store: &TaskStore, common: &CommonArgs, args: &ClaimArgs) -> ExitResult {
    let spec = TaskSpec {
        ttl_ms: args.ttl.map(|ttl| ttl.as_millis() as u64),
        ..TaskSpec::default()
    };
    store.check_durability(common.json)?;
    task_names::warn_if_prefixed(store, &args.name, common.json).await;
    warn_if_ttl_ignored(store, common, args).await?;

    let id = new_claim_id();
    let stop = CancellationToken::new();
    let claim = store
        .claim(&args.name, spec, ClaimHolder::Script, id, &stop)
        .await?;
    match claim {
        TaskClaim::Here(held) => {
            let printed = if common.json {
                console::print_json(&json!({
                    "name": args.name,
                    "claim": held.attempt.claim.to_string(),
                    "attempt": held.attempt.number,
                    "version": held.attempt.version.as_u64(),
                }))
            } else {
                console::print(&format!("{}\n", held.attempt.claim))
            };

            // The task is claimed even if printing fails, so the error must contain the claim ID.
            printed.map_err(|_| {
                let name = &args.name;
                let once = console::hint_command(common.namespace());
                let message = format!(
                    "{name} is claimed, but the claim ID could not be printed: finish it with \
                     `{once} finish {name} --claim {}`",
                    held.attempt.claim
                );
                CliError::new(FAILED, message)
            })
        }
        TaskClaim::Elsewhere(status) if status.state == State::Abandoned => {
            Err(run::abandoned_error(common, &status))
        }
        TaskClaim::Elsewhere(status) => {
            let message = format!(
                "{}: {}; nothing was claimed",
                args.name,
                run::describe_status(&status)
            );
            Err(CliError::new(FAILED, message))
        }
        TaskClaim::RetryAfter(delay) => {
            let message = format!(
                "{} has failed, and may be claimed again in {} s",
                args.name,
                delay.as_secs_f32()
            );
            Err(CliError::new(RUNNING, message))
        }
    }
}

/// Warns if `--ttl` differs from the TTL that the task was created with, which it keeps.
async fn warn_if_ttl_ignored(
    store: &TaskStore,
    common: &CommonArgs,
    args: &ClaimArgs,
) -> Result<(), CliError> {
    if args.ttl.is_some()
        && let Some(task) = store.status(&args.name).await?
        && task.ttl != args.ttl
    {
        console::note(
            common.json,
            "--ttl has no effect: the task exists, and keeps its TTL",
        );
    }
    Ok(())
}

pub(crate) async fn finish(
    store: &TaskStore,
    common: &CommonArgs,
    args: &FinishArgs,
) -> ExitResult {
    let outcome = args.outcome.to_outcome();
    let name = task_names::resolve(store, &args.name).await?;
    let status = store.finish(&name, args.claim, outcome.clone()).await?;

    // The first recorded outcome wins.
    if let Some(recorded) = &status.outcome
        && *recorded != outcome
    {
        let message = format!(
            "{name} has already ended: it {}. This outcome was not recorded",
            describe_outcome(recorded)
        );
        return Err(CliError::new(FAILED, message));
    }
    print_action(common, &status, "recorded")
}

/// Prints what was done to a task, as text or JSON.
pub(crate) fn print_action(common: &CommonArgs, status: &Status, action: &str) -> ExitResult {
    if common.json {
        console::print_json(&Resource::of(common.namespace(), status))
    } else {
        let line = format!("once {} {action}", status.name);
        console::print(&format!("{}\n", console::escape(&line)))
    }
}

/// Prints a task's state, and exits with 0 only if it has succeeded.
pub(crate) async fn check(store: &TaskStore, common: &CommonArgs, args: &CheckArgs) -> ExitResult {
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

    if common.json {
        console::print_json(&json!({ "name": name, "succeeded": code == 0, "state": label }))?
    } else {
        console::print(&format!("{name} {label}\n"))?
    };
    Ok(code)
}

pub(crate) async fn create(
    store: &TaskStore,
    common: &CommonArgs,
    args: &CreateArgs,
) -> ExitResult {
    let spec = spec_of(&args.spec);
    spec.check().map_err(CliError::usage)?;
    task_names::warn_if_prefixed(store, &args.name, common.json).await;

    let task = TaskClient::new(store, args.name.clone(), spec);
    let created = task.create(TaskMetadata::default());
    let status = store.change(&args.name, created).await?;
    print_action(common, &status, "created")
}

pub(crate) async fn list(store: &TaskStore, common: &CommonArgs, args: &ListArgs) -> ExitResult {
    if args.abandoned {
        let tasks = list_abandoned(store).await?;
        let format = output_format(common, &args.output);
        return task_output::print(common.namespace(), &tasks, &format, true);
    }
    print_all(store, common, &args.output).await
}

pub(crate) async fn list_abandoned(store: &TaskStore) -> Result<Vec<Status>, CliError> {
    let mut tasks = store.list().await?;
    tasks.retain(|status| status.state == State::Abandoned);
    Ok(tasks)
}

async fn print_all(store: &TaskStore, common: &CommonArgs, output_args: &OutputArgs) -> ExitResult {
    let tasks = store.list().await?;
    let is_local = matches!(store, TaskStore::Local(_));
    if is_local && tasks.is_empty() && io::stderr().is_terminal() {
        let text = "there are no local tasks; to list those of a cluster, add --ticket-file FILE";
        console::note(common.json, text);
    }

    task_output::print(
        common.namespace(),
        &tasks,
        &output_format(common, output_args),
        true,
    )?;

    if output_args.watch {
        watch_names(store, common, &[]).await
    } else {
        Ok(0)
    }
}

fn output_format(common: &CommonArgs, output_args: &OutputArgs) -> OutputFormat {
    match (&output_args.output, common.json) {
        (OutputFormat::Table, true) => OutputFormat::Json,
        (output, _) => output.clone(),
    }
}

/// Prints the named tasks. If some are missing, it prints the others and then fails.
pub(crate) async fn get(store: &TaskStore, common: &CommonArgs, args: &GetArgs) -> ExitResult {
    if args.names.is_empty() {
        return print_all(store, common, &args.output).await;
    }

    let names = task_names::resolve_all(store, &args.names).await?;
    let mut tasks = Vec::new();
    let mut first_error = None;
    for name in &names {
        match store.status(name).await? {
            Some(status) => tasks.push(status),
            None if first_error.is_none() => first_error = Some(not_found_error(name)),
            None => {}
        }
    }

    if !tasks.is_empty() {
        let format = output_format(common, &args.output);
        let is_list = args.names.len() > 1;
        task_output::print(common.namespace(), &tasks, &format, is_list)?;
    }
    match first_error {
        Some(error) => Err(error),
        None if args.output.watch => watch_names(store, common, &names).await,
        None => Ok(0),
    }
}

/// Waits until a task has ended, and exits with its code.
pub(crate) async fn wait(store: &TaskStore, common: &CommonArgs, args: &WaitArgs) -> ExitResult {
    let waiting = async {
        if args.for_creation {
            task_names::warn_if_prefixed(store, &args.name, common.json).await;
            return store.wait(&args.name, true).await;
        }
        let name = task_names::resolve_through_outage(store, &args.name).await?;
        store.wait(&name, false).await
    };

    let waited = match args.timeout {
        None => Ok(waiting.await),
        Some(wait_timeout) => timeout(wait_timeout, waiting).await,
    };
    let status = waited.map_err(|_| {
        let name = &args.name;
        let once = console::hint_command(common.namespace());
        let message = match store {
            TaskStore::Cluster(cluster) if !cluster.network.can_write() => format!(
                "the state of {name} is unknown: {}; run `once status`",
                cluster.network.diagnose().summary()
            ),
            _ => format!(
                "{name} has not ended: use a longer --timeout, or check with `{once} get {name}`"
            ),
        };
        CliError::new(RUNNING, message)
    })??;

    if status.state == State::Abandoned {
        return Err(run::abandoned_error(common, &status));
    }
    let description = status
        .outcome
        .as_ref()
        .map(describe_outcome)
        .unwrap_or_default();
    print_action(common, &status, &description)?;
    Ok(status_exit_code(&status))
}

pub(crate) async fn history(store: &TaskStore, common: &CommonArgs) -> ExitResult {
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

    if common.json {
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
        let name = console::escape(&entry.task);
        let by = console::escape(&entry.by);
        vec![console::format_time(entry.at), name, action, by]
    });
    console::print(&console::table(
        &["AT", "NAME", "ACTION", "BY"],
        &rows.collect::<Vec<_>>(),
    ))
}

pub(crate) async fn watch(store: &TaskStore, common: &CommonArgs, args: &WatchArgs) -> ExitResult {
    let name = match &args.name {
        Some(argument) => Some(task_names::resolve_through_outage(store, argument).await?),
        None => None,
    };
    watch_names(store, common, name.as_slice()).await
}

/// Prints changes to the named tasks, or to all tasks if `names` is empty.
async fn watch_names(store: &TaskStore, common: &CommonArgs, names: &[String]) -> ExitResult {
    let outages = async {
        match store {
            TaskStore::Cluster(cluster) => cluster.report_outages().await,
            TaskStore::Local(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        result = print_changes(store, common, names) => result,
        () = console::wait_for_stdout_close() => Ok(0),
        error = outages => Err(error),
    }
}

async fn print_changes(store: &TaskStore, common: &CommonArgs, names: &[String]) -> ExitResult {
    let is_selected =
        |name: &str| names.is_empty() || names.iter().any(|selected| selected == name);

    match store {
        TaskStore::Cluster(cluster) => {
            let mut changes = cluster.tasks.watch();
            while let Some(change) = changes.next().await {
                match change? {
                    TaskChange::Changed(status) if is_selected(&status.name) => {
                        print_change(common, &status)?;
                    }
                    TaskChange::Removed(name) if is_selected(&name) => {
                        print_removal(common, &name)?;
                    }
                    _ => {}
                }
            }
            Err(TaskError::NetworkDown.into())
        }
        TaskStore::Local(_) => {
            // Local state has no stream of changes, so poll it and print the differences.
            let mut last_printed: BTreeMap<String, (_, State)> = BTreeMap::new();
            loop {
                let tasks: BTreeMap<_, _> = store
                    .list()
                    .await?
                    .into_iter()
                    .map(|status| (status.name.clone(), status))
                    .collect();

                let removed: Vec<String> = last_printed
                    .keys()
                    .filter(|name| !tasks.contains_key(*name))
                    .cloned()
                    .collect();
                for name in removed.iter().filter(|name| is_selected(name)) {
                    print_removal(common, name)?;
                }
                last_printed.retain(|name, _| tasks.contains_key(name));

                for (name, status) in tasks.into_iter().filter(|(name, _)| is_selected(name)) {
                    let current = (status.version, status.state);
                    if last_printed.insert(name, current) != Some(current) {
                        print_change(common, &status)?;
                    }
                }

                tokio::time::sleep(LOCAL_POLL_INTERVAL).await;
            }
        }
    }
}

fn print_change(common: &CommonArgs, status: &Status) -> ExitResult {
    if common.json {
        return console::print_json(&Resource::of(common.namespace(), status));
    }

    let name = console::escape(&status.name);
    let state = console::colored_state(status.state);
    let executor = console::escape(status.executor.as_deref().unwrap_or("-"));
    let description = console::escape(
        &status
            .outcome
            .as_ref()
            .map(describe_outcome)
            .unwrap_or_default(),
    );
    let line = format!("{name} {state} {executor} {description}");
    console::print(&format!("{}\n", line.trim_end()))
}

fn print_removal(common: &CommonArgs, name: &str) -> ExitResult {
    if common.json {
        console::print_json(&json!({ "name": name, "removed": true }))
    } else {
        console::print(&format!("{} removed\n", console::escape(name)))
    }
}

/// Applies manifests. Each document may specify its own namespace.
pub(crate) async fn apply(common: &CommonArgs, args: &ApplyArgs) -> ExitResult {
    let manifest = Manifest::read(&args.files)?;
    let desired = manifest.tasks.iter().map(|task| {
        let namespace = task.metadata.namespace.as_deref();
        Ok(DesiredTask {
            namespace: namespace.unwrap_or(common.namespace()).to_owned(),
            name: task.metadata.name.clone(),
            spec: task.spec()?,
            metadata: task.metadata.to_task_metadata(),
            started_state: task.started_state().map(String::from),
        })
    });
    let desired = desired.collect::<Result<Vec<_>, CliError>>()?;

    // Reject duplicates before anything is changed.
    let mut names = BTreeMap::new();
    for (task, file) in desired.iter().zip(&manifest.files) {
        if let Some(first) = names.insert((&task.namespace, &task.name), file) {
            let name = &task.name;
            let text = format!("{name} appears twice, in {first} and {file}; nothing was created");
            return Err(CliError::usage(text));
        }
    }

    if let Some(requested) = &common.namespace
        && let Some(task) = desired.iter().find(|task| task.namespace != *requested)
    {
        let name = &task.name;
        let declared = &task.namespace;
        let text = format!(
            "the namespace {requested} has no effect on {name}: its manifest names {declared}"
        );
        console::note(common.json, &text);
    }

    let applied = if desired.is_empty() {
        Vec::new()
    } else {
        let store = TaskStore::open(common).await?;
        let applied = store.apply(&desired).await;
        store.close().await;
        applied?
    };

    for warning in applied.iter().filter_map(AppliedTask::warning) {
        console::note(common.json, warning);
    }
    for other in &manifest.others {
        let text = format!("{other} is not a Once, and is left for `kubectl apply`");
        console::note(common.json, &text);
    }

    if common.json {
        let results = desired.iter().zip(&applied).map(|(task, applied)| {
            json!({
                "name": task.name,
                "namespace": task.namespace,
                "result": applied.to_string(),
            })
        });
        return console::print_json(&results.collect::<Vec<_>>());
    }

    let results = desired
        .iter()
        .zip(&applied)
        .map(|(task, result)| format!("once {} {result}\n", task.name));
    console::print(&results.collect::<String>())
}
