//! The command line of `koncli`, whose subcommands are those of `once` except for `check`.
//!
//! `check` exits only with an answer. Scripts call it as
//! `if ! koncli once check NAME | grep -q "has been executed"`, which takes any failure for "not
//! executed", and would repeat a finished migration.

use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Parser, Subcommand};
use raft_once::Ticket;
use raft_once::internal::check_name;
use raft_once::task::Status;
use serde_json::json;
use tokio::time::sleep;

use super::list::{self, ListArgs};
use super::runtime::{block_on, with_store};
use super::tasks::{self, CreateArgs};
use super::{repair, task_names};
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::log;
use crate::output::console;
use crate::store::{TaskStore, load_ticket};

const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Use the tasks of `once` from scripts that were written for koncli.
#[derive(Debug, Parser)]
#[command(name = "koncli", version, subcommand_required = true)]
pub(crate) struct KoncliArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(subcommand)]
    pub(super) resource: ResourceArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum ResourceArgs {
    /// Manage run-once tasks.
    #[command(subcommand)]
    Once(KoncliCommand),
}

#[derive(Debug, Subcommand)]
pub(super) enum KoncliCommand {
    /// Report whether a task has been executed.
    ///
    /// After an error, this retries until it has an answer, unless --answer-within is given.
    #[command(after_help = "Example:\n  koncli once check db-init")]
    Check(KoncliName),
    /// Create a task.
    Create(CreateArgs),
    /// List the tasks.
    List(ListArgs),
    /// Delete a task.
    #[command(after_help = "Example:\n  koncli once delete db-init")]
    Delete(KoncliName),
}

/// A task name, as koncli scripts pass it.
#[derive(Debug, Args)]
pub(super) struct KoncliName {
    /// The name of the task.
    name: String,
}

pub(crate) fn dispatch(koncli: &KoncliArgs, matches: &ArgMatches) -> ExitResult {
    let common = &koncli.common;
    let ResourceArgs::Once(command) = &koncli.resource;
    log::init(common, None);

    match command {
        KoncliCommand::Check(args) => {
            let source = matches.value_source("answer_within");
            // The variable is set for all commands, not for a script that tests this one's output.
            let may_give_up = source == Some(ValueSource::CommandLine);
            block_on(check(common, &args.name, may_give_up))
        }
        KoncliCommand::Create(args) => with_store(tasks::create, args, common),
        KoncliCommand::List(args) => with_store(list::list, args, common),
        KoncliCommand::Delete(args) => with_store(delete, args, common),
    }
}

async fn delete(store: &TaskStore, common: &CommonArgs, args: &KoncliName) -> ExitResult {
    let name = task_names::resolve(store, &args.name).await?;
    repair::delete(store, common, &name).await
}

/// Prints whether a task has been executed, in the exact words that koncli scripts match. A running
/// task counts as executed. An error ends the command only if `may_give_up` is set.
async fn check(common: &CommonArgs, argument: &str, may_give_up: bool) -> ExitResult {
    // No task has such a name, so none can be repeated, and no retry would help.
    let unprefixed = argument.strip_prefix(task_names::PREFIX);
    if unprefixed.is_none_or(|name| check_name(name).is_err()) {
        check_name(argument).map_err(CliError::usage)?;
    }

    let mut ticket = None;
    let mut reported = None;
    let (name, executed) = loop {
        let error = match look_up(common, argument, &mut ticket).await {
            Ok(answer) => break answer,
            Err(error) if may_give_up => return Err(error),
            Err(error) => error,
        };

        if reported.as_ref() != Some(&error) {
            let cause = &error.message;
            let text = format!("{cause}. Retrying until that is fixed");
            console::note(common.json, &text);
            reported = Some(error);
        }
        sleep(RETRY_BACKOFF).await;
    };

    let label = if executed {
        "has been executed"
    } else {
        "has not been executed"
    };
    let answer = json!({ "name": name, "executed": executed });
    console::print_result(common.json, &answer, || format!("once {name} {label}\n"))
}

/// Returns the task's name, and whether it has been executed. `ticket` is the last one that could
/// be read: its file may be repaired meanwhile, but a pipe can be read only once.
async fn look_up(
    common: &CommonArgs,
    argument: &str,
    ticket: &mut Option<Ticket>,
) -> Result<(String, bool), CliError> {
    match load_ticket(common) {
        Ok(loaded) => *ticket = loaded,
        Err(_) if ticket.is_some() => {}
        Err(error) => return Err(error),
    }

    let store = TaskStore::open_with(ticket.clone(), common).await?;
    let lookup = async {
        let name = task_names::resolve(&store, argument).await?;
        let status = store.status(&name).await?;
        Ok((name, status.as_ref().is_some_and(Status::executed)))
    };

    let answer = lookup.await;
    let answer = answer.map_err(|error| store.with_outage_reason(error));
    store.close().await;
    answer
}
