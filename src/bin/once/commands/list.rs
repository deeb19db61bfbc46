//! `once list`, `once get` and `once watch`, which print tasks and their changes.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use clap::Args;
use raft_once::task::{State, Status, TaskChange, TaskError};
use serde_json::json;

use super::{task_names, task_output};
use crate::error::{CliError, ExitResult, NAME_HINT, describe_outcome};
use crate::output::console;
use crate::output::format::OutputFormat;
use crate::resource::Resource;
use crate::store::{LOCAL_POLL_INTERVAL, TaskStore};

/// List the tasks in the namespace.
///
/// `-o name` prints `once/NAME`, which other subcommands accept for an existing task, unless a task
/// really has that name. `run`, `claim`, `create` and `wait --for-creation` take it literally,
/// because their task need not exist yet.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once list
  once list -o wide
  once list -w
  once list --abandoned")]
pub(super) struct ListArgs {
    /// List only abandoned tasks, whose outcome is unknown.
    #[arg(long, conflicts_with = "watch")]
    abandoned: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

#[derive(Debug, Args)]
pub(super) struct OutputArgs {
    /// The output format: table, wide, name, json, yaml or jsonpath=TEMPLATE.
    #[arg(short, long, default_value = "table")]
    pub(super) output: OutputFormat,
    /// After listing, keep printing changes until interrupted.
    #[arg(short, long)]
    pub(super) watch: bool,
}

pub(super) async fn list(store: &TaskStore, args: &ListArgs) -> ExitResult {
    if args.abandoned {
        let tasks = list_abandoned(store).await?;
        return task_output::print(store.namespace(), &tasks, &args.output.output, true);
    }
    print_all(store, &args.output).await
}

pub(super) async fn list_abandoned(store: &TaskStore) -> Result<Vec<Status>, CliError> {
    let mut tasks = store.list().await?;
    tasks.retain(|status| status.state == State::Abandoned);
    Ok(tasks)
}

async fn print_all(store: &TaskStore, output_args: &OutputArgs) -> ExitResult {
    let tasks = store.list().await?;
    if !store.is_cluster() && tasks.is_empty() && io::stderr().is_terminal() {
        let text = "there are no local tasks; to list those of a cluster, add --ticket-file FILE";
        console::note(text);
    }

    task_output::print(store.namespace(), &tasks, &output_args.output, true)?;

    if output_args.watch {
        watch_names(store, &[]).await
    } else {
        Ok(0)
    }
}

/// Show the state of the named tasks, or of all tasks.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once get db-init
  once get db-init seed -o yaml
  once get db-init -o jsonpath='{.status.state}'")]
pub(super) struct GetArgs {
    /// The names of the tasks.
    names: Vec<String>,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Prints the named tasks. If some are missing, it prints the others and then fails.
pub(super) async fn get(store: &TaskStore, args: &GetArgs) -> ExitResult {
    if args.names.is_empty() {
        return print_all(store, &args.output).await;
    }

    let names = task_names::resolve_all(store, &args.names).await?;
    let mut tasks = Vec::new();
    let mut missing = Vec::new();
    for name in &names {
        match store.status(name).await? {
            Some(status) => tasks.push(status),
            None => missing.push(name),
        }
    }

    if !tasks.is_empty() {
        let is_list = args.names.len() > 1;
        task_output::print(store.namespace(), &tasks, &args.output.output, is_list)?;
    }
    match missing.first() {
        Some(name) => Err(CliError::failed(format!(
            "task {name} not found: it was never created, was deleted, or has expired. Or \
             {NAME_HINT}"
        ))),
        None if args.output.watch => watch_names(store, &names).await,
        None => Ok(0),
    }
}

/// Print changes to the tasks in the namespace as they happen.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once watch\n  once watch db-init --json")]
pub(super) struct WatchArgs {
    /// Watch only this task.
    name: Option<String>,
}

pub(super) async fn watch(store: &TaskStore, args: &WatchArgs) -> ExitResult {
    let name = match &args.name {
        Some(argument) => Some(task_names::resolve_through_outage(store, argument).await?),
        None => None,
    };
    watch_names(store, name.as_slice()).await
}

/// Prints changes to the named tasks, or to all tasks if `names` is empty.
async fn watch_names(store: &TaskStore, names: &[String]) -> ExitResult {
    let outages = async {
        match store {
            TaskStore::Cluster(cluster) => cluster.report_outages().await,
            TaskStore::Local(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        result = print_changes(store, names) => result,
        () = console::wait_for_stdout_close() => Ok(0),
        error = outages => Err(error),
    }
}

async fn print_changes(store: &TaskStore, names: &[String]) -> ExitResult {
    let is_selected = |name: &String| names.is_empty() || names.contains(name);

    match store {
        TaskStore::Cluster(cluster) => {
            let mut changes = cluster.tasks.watch();
            while let Some(change) = changes.next().await {
                match change? {
                    TaskChange::Changed(status) if is_selected(&status.name) => {
                        print_change(store.namespace(), &status)?;
                    }
                    TaskChange::Removed(name) if is_selected(&name) => {
                        print_removal(&name)?;
                    }
                    _ => {}
                }
            }
            Err(TaskError::NetworkDown.into())
        }
        TaskStore::Local(_) => {
            // Local state has no stream of changes, so poll it and print the differences.
            let mut previous = BTreeMap::<String, _>::new();
            loop {
                let mut tasks = store.list().await?;
                tasks.retain(|status| is_selected(&status.name));
                let current: BTreeMap<_, _> = tasks
                    .iter()
                    .map(|status| (status.name.clone(), (status.version, status.state)))
                    .collect();

                for name in previous.keys().filter(|name| !current.contains_key(*name)) {
                    print_removal(name)?;
                }
                for status in &tasks {
                    if previous.get(&status.name) != current.get(&status.name) {
                        print_change(store.namespace(), status)?;
                    }
                }

                previous = current;
                tokio::time::sleep(LOCAL_POLL_INTERVAL).await;
            }
        }
    }
}

fn print_change(namespace: &str, status: &Status) -> ExitResult {
    if console::is_json() {
        return console::print_json(&Resource::of(namespace, status));
    }

    let name = console::escape(&status.name);
    let state = console::colored_state(console::state_label(status.state));
    let executor = console::escape(status.executor.as_deref().unwrap_or("-"));
    let description = console::escape(&status.outcome.as_ref().map_or_default(describe_outcome));
    let line = format!("{name} {state} {executor} {description}");
    console::print_line(line.trim_end())
}

fn print_removal(name: &str) -> ExitResult {
    let removal = json!({ "name": name, "removed": true });
    console::print_result(&removal, format!("{} removed\n", console::escape(name)))
}
