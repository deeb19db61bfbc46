//! Operator interventions on tasks: `once delete`, `once reset` and `once resolve`.

use clap::Args;
use raft_once::task::{State, Status};
use serde_json::json;

use super::claim::OutcomeArgs;
use super::list::list_abandoned;
use super::tasks::print_action;
use super::tick::PeriodArgs;
use super::{run, task_names};
use crate::error::{CliError, ExitResult};
use crate::output::confirm;
use crate::output::console;
use crate::store::TaskStore;

/// Warns that changing a task does not stop its command. `status` is the state before the change.
fn warn_if_still_running(status: Option<&Status>) {
    let Some(status) = status else { return };

    let name = &status.name;
    let executor = status.executor.as_deref().unwrap_or("another host");
    let pid = run::pid_suffix(status);
    let description = match status.state {
        State::Running => format!("is still running on {executor}{pid}"),
        State::Abandoned => {
            format!("may still be running on {executor}{pid}, which has stopped sending heartbeats")
        }
        State::Pending | State::Succeeded | State::Failed => return,
    };

    let text = format!(
        "{name} {description}. This does not stop it: stop it there, or two commands may run \
         concurrently"
    );
    console::note(text);
}

/// Runs `action` for each name, continuing after errors. Returns the last error and prints the
/// earlier ones.
async fn for_each(names: &[String], mut action: impl AsyncFnMut(&str) -> ExitResult) -> ExitResult {
    let mut result: ExitResult = Ok(0);
    for name in names {
        let Err(mut error) = action(name).await else {
            continue;
        };
        if names.len() > 1 && !error.message.is_empty() {
            error.message = format!("{name}: {}", error.message);
        }

        if let Err(earlier) = &result {
            console::error(earlier);
        }
        result = Err(error);
    }
    result
}

/// Returns the names of the tasks that the arguments refer to in this period.
async fn resolve_names(
    store: &TaskStore,
    period: &PeriodArgs,
    arguments: &[String],
) -> Result<Vec<String>, CliError> {
    let full_names = arguments.iter().map(|argument| period.task_name(argument));
    task_names::resolve_all(store, &full_names.collect::<Result<Vec<_>, _>>()?).await
}

/// Delete tasks. The next `once run` runs them again.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once delete db-init\n  once delete db-init seed")]
pub(super) struct DeleteArgs {
    /// The names of the tasks.
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    period: PeriodArgs,
}

pub(super) async fn delete_all(store: &TaskStore, args: &DeleteArgs) -> ExitResult {
    let names = resolve_names(store, &args.period, &args.names).await?;
    for_each(&names, async |name| delete(store, name).await).await
}

pub(super) async fn delete(store: &TaskStore, name: &str) -> ExitResult {
    let before = store.status(name).await?;
    let existed = store.change(name, store.task(name).delete()).await?;
    warn_if_still_running(before.as_ref());

    let text = if existed {
        format!("once {name} deleted\n")
    } else {
        format!("task {name:?} not found\n")
    };
    console::print_result(&json!({ "name": name, "deleted": existed }), text)
}

/// Reset tasks so that they can run again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once reset db-init && once run db-init -- run-migrations
  once reset backup --every day --timezone UTC
  once reset --abandoned        # asks first, on a terminal")]
pub(super) struct ResetArgs {
    /// The names of the tasks.
    #[arg(required_unless_present = "abandoned")]
    names: Vec<String>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Reset all abandoned tasks in the namespace.
    #[arg(long, conflicts_with_all = ["names", "every"])]
    abandoned: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "abandoned")]
    yes: bool,
}

pub(super) async fn reset(store: &TaskStore, args: &ResetArgs) -> ExitResult {
    let reset = async |name: &str| {
        let before = store.status(name).await?;
        let status = store.change(name, store.task(name).reset()).await?;
        warn_if_still_running(before.as_ref());
        print_action(store.namespace(), &status, "reset: it can run again")
    };

    if !args.abandoned {
        let names = resolve_names(store, &args.period, &args.names).await?;
        return for_each(&names, reset).await;
    }

    let tasks = list_abandoned(store).await?;
    let names: Vec<String> = tasks.into_iter().map(|status| status.name).collect();
    if names.is_empty() {
        console::note("no task is abandoned");
        return Ok(0);
    }

    let prompt = format!("Let these tasks run again: {}?", names.join(", "));
    if !args.yes && !confirm::prompt(&prompt)? {
        return Err(CliError::failed("nothing was reset"));
    }
    for_each(&names, reset).await
}

/// Record the outcome of an abandoned task.
///
/// A task is abandoned if its `once` stopped sending heartbeats while the command was running.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once resolve db-init --succeeded
  once resolve db-init --failed \"the host burned down\"
  once reset db-init        # lets it run again instead")]
pub(super) struct ResolveArgs {
    /// The name of the task.
    name: String,
    /// Record a success.
    #[arg(long, conflicts_with_all = ["failed", "exit_code"])]
    succeeded: bool,
    #[command(flatten)]
    outcome: OutcomeArgs,
}

pub(super) async fn resolve(store: &TaskStore, args: &ResolveArgs) -> ExitResult {
    let outcome_args = &args.outcome;
    let has_outcome =
        args.succeeded || outcome_args.failed.is_some() || outcome_args.exit_code.is_some();
    if !has_outcome {
        return Err(CliError::usage(
            "specify the outcome: add --succeeded, --failed REASON or --exit-code N",
        ));
    }

    let name = task_names::resolve(store, &args.name).await?;
    let before = store.status(&name).await?;
    let status = store.resolve(&name, outcome_args.to_outcome()).await?;
    warn_if_still_running(before.as_ref());
    print_action(store.namespace(), &status, "resolved")
}
