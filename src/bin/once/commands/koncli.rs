//! The command line of `koncli`, whose subcommands are those of `once` except for `check`.
//!
//! `check` exits only with an answer, even after a usage error. Scripts call it as
//! `if ! koncli once check NAME | grep -q "has been executed"`, which takes any failure for "not
//! executed", and would repeat a finished migration.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::iter::successors;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Parser, Subcommand};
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
use crate::error::{CliError, ExitResult, USAGE};
use crate::log;
use crate::output::console;
use crate::store::{TaskStore, load_ticket};

const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The file in which Kubernetes gives a pod its namespace.
const POD_NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

/// An option of Konductor's `koncli` that `check` accepts and ignores.
struct ForeignOption {
    /// The long flag, which is also the option's ID in clap.
    flag: &'static str,
    short: Option<char>,
    /// Why it has no effect.
    reason: &'static str,
}

const FOREIGN_OPTIONS: [ForeignOption; 4] = [
    ForeignOption {
        flag: "--timeout",
        short: None,
        reason: "a script would take a timeout for \"not executed\"",
    },
    ForeignOption {
        flag: "--output",
        short: Some('o'),
        reason: "scripts match the sentence that `check` prints",
    },
    ForeignOption {
        flag: "--log-level",
        short: None,
        reason: "-v and RUST_LOG control logging",
    },
    ForeignOption {
        flag: "--kubeconfig",
        short: None,
        reason: "the ticket selects the cluster, and -n the namespace",
    },
];

/// Defines the foreign options, for each level of the command line down to `check`. They cannot be
/// global, because `list` has its own `-o`.
fn foreign_args() -> [Arg; 4] {
    FOREIGN_OPTIONS.map(|option| {
        let long = option.flag.trim_start_matches('-');
        let arg = Arg::new(option.flag).long(long).short(option.short);
        arg.hide(true)
    })
}

/// Use the tasks of `once` from scripts that were written for koncli.
#[derive(Debug, Parser)]
#[command(name = "koncli", version, subcommand_required = true, args = foreign_args())]
pub(crate) struct KoncliArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(subcommand)]
    pub(super) resource: ResourceArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum ResourceArgs {
    /// Manage run-once tasks.
    #[command(subcommand, args = foreign_args())]
    Once(KoncliCommand),
}

#[derive(Debug, Subcommand)]
pub(super) enum KoncliCommand {
    /// Report whether a task has been executed.
    ///
    /// After an error, this retries until it has an answer. After a usage error, it waits to be
    /// stopped, unless standard output is a terminal. With --answer-within, it exits in both cases.
    ///
    /// In a pod, without -n or ONCE_NAMESPACE, an execution counts in both `default` and the pod's
    /// namespace.
    ///
    /// The options --timeout, -o, --log-level and --kubeconfig are accepted and have no effect.
    #[command(after_help = "Example:\n  koncli once check db-init", args = foreign_args())]
    Check(KoncliName),
    /// Create a task, unless it exists.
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
    #[arg(value_parser = parse_name)]
    name: String,
}

/// Accepts the name of a task, with or without the prefix that `list -o name` prints.
fn parse_name(argument: &str) -> Result<String, String> {
    let unprefixed = argument.strip_prefix(task_names::PREFIX);
    if unprefixed.is_none_or(|name| check_name(name).is_err()) {
        check_name(argument)?;
    }
    Ok(argument.into())
}

pub(crate) fn dispatch(koncli: &KoncliArgs, matches: &ArgMatches) -> ExitResult {
    let common = &koncli.common;
    let ResourceArgs::Once(command) = &koncli.resource;
    log::init(common, None);

    if !matches!(command, KoncliCommand::Check(_)) {
        refuse_foreign_options(matches)?;
        warn_if_pod_namespace_is_unused(common);
    }

    match command {
        KoncliCommand::Check(args) => {
            for ForeignOption { flag, reason, .. } in given_foreign_options(matches) {
                console::note(format!("{flag} has no effect: {reason}"));
            }

            let source = matches.value_source("answer_within");
            // The variable is set for all commands, not for a script that tests this one's output.
            let may_give_up = source == Some(ValueSource::CommandLine);
            block_on(check(common, &args.name, may_give_up))
        }
        KoncliCommand::Create(args) => with_store(tasks::create_if_missing, args, common),
        KoncliCommand::List(args) => with_store(list::list, args, common),
        KoncliCommand::Delete(args) => with_store(delete, args, common),
    }
}

/// Keeps a `check` whose command line is invalid from exiting while a script may read its output.
pub(crate) fn wait_after_usage_error(args: &[OsString]) {
    // The command line could not be parsed, so only its words are known.
    let words: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).collect();
    // A namespace can have the name of a subcommand, as in `-n list`. `check` counts even there,
    // because an unset variable leaves the option without its value.
    let subcommand = words.array_windows().find_map(|&[previous, word]| {
        let is_namespace = ["-n", "--namespace"].contains(&previous);
        let is_subcommand = KoncliCommand::has_subcommand(word) && !is_namespace;
        (is_subcommand || word == "check").then_some(word)
    });
    let may_give_up = words.iter().any(|word| word.starts_with("--answer-within"));
    if subcommand != Some("check") || may_give_up || io::stdout().is_terminal() {
        return;
    }

    let text = "waiting instead of exiting, because a script would take that for \"not \
                executed\": stop the script and correct its command line";
    console::note(text);

    // The caller exits with the usage error either way.
    let _ = block_on(async {
        console::wait_for_stdout_close().await;
        Ok(USAGE)
    });
}

/// Returns the foreign options that the command line has, at any level.
fn given_foreign_options(matches: &ArgMatches) -> impl Iterator<Item = ForeignOption> {
    FOREIGN_OPTIONS.into_iter().filter(move |option| {
        let levels = successors(Some(matches), |level| Some(level.subcommand()?.1));
        let mut ids = levels.flat_map(ArgMatches::ids);
        ids.any(|id| id == option.flag)
    })
}

/// Fails if a foreign option is given. Ignoring `--kubeconfig` could change the wrong cluster.
fn refuse_foreign_options(matches: &ArgMatches) -> Result<(), CliError> {
    match given_foreign_options(matches).next() {
        Some(ForeignOption { flag, .. }) => Err(CliError::usage(format!(
            "only `koncli once check` accepts {flag} here: remove it"
        ))),
        None => Ok(()),
    }
}

/// Returns the namespace that Konductor's `koncli` would use where `once` uses `default`.
fn pod_namespace(common: &CommonArgs) -> Option<String> {
    if common.namespace.is_some() {
        return None;
    }

    let text = std::fs::read_to_string(POD_NAMESPACE_FILE).ok()?;
    let namespace = text.trim();
    (!namespace.is_empty() && namespace != common.namespace()).then(|| namespace.into())
}

fn warn_if_pod_namespace_is_unused(common: &CommonArgs) {
    if let Some(namespace) = pod_namespace(common) {
        let text = format!(
            "using the namespace default, not this pod's namespace {namespace}: choose one with \
             -n or ONCE_NAMESPACE"
        );
        console::note(text);
    }
}

async fn delete(store: &TaskStore, args: &KoncliName) -> ExitResult {
    let name = task_names::resolve(store, &args.name).await?;
    repair::delete(store, &name).await
}

/// What `check` has found.
struct Answer {
    name: String,
    namespace: String,
    is_executed: bool,
}

/// Prints whether a task has been executed, in the exact words that koncli scripts match. A running
/// task counts as executed. An error ends the command only if `may_give_up` is set.
async fn check(common: &CommonArgs, argument: &str, may_give_up: bool) -> ExitResult {
    let mut ticket = None;
    let mut reported = None;
    let answer = loop {
        match look_up(common, argument, &mut ticket).await {
            Ok(answer) => break answer,
            Err(error) if may_give_up => return Err(error),
            Err(error) if reported.as_ref() == Some(&error) => {}
            Err(error) => {
                console::note(format!("{}. Retrying until that is fixed", error.message));
                reported = Some(error);
            }
        }
        sleep(RETRY_BACKOFF).await;
    };

    let name = &answer.name;
    let label = if answer.is_executed {
        "has been executed"
    } else {
        // Scripts may match this stream too, so the hint contains neither answer.
        let run = console::task_hint(&answer.namespace, "run", name);
        let hint = format!(
            "`check` records nothing, so the work repeats at every start unless it runs as \
             `{run} -- COMMAND`"
        );
        console::note(hint);
        "has not been executed"
    };

    let value = json!({ "name": name, "executed": answer.is_executed });
    console::print_result(&value, format!("once {name} {label}\n"))
}

/// Looks for an execution of the task. `ticket` is the last one that could be read: its file may be
/// repaired meanwhile, but a pipe can be read only once.
async fn look_up(
    common: &CommonArgs,
    argument: &str,
    ticket: &mut Option<Ticket>,
) -> Result<Answer, CliError> {
    match load_ticket(common) {
        Ok(loaded) => *ticket = loaded,
        Err(_) if ticket.is_some() => {}
        Err(error) => return Err(error),
    }

    let mut store = TaskStore::open_with(ticket.clone(), common).await?;
    let lookup = async {
        let (first, second) = namespaces_to_read(common, ticket.as_ref());
        let answer = look_up_in(&mut store, &first, argument).await?;

        if let Some(second) = second.filter(|_| !answer.is_executed) {
            let other = look_up_in(&mut store, &second, argument).await?;
            if other.is_executed {
                return Ok(other);
            }
        }
        Ok(answer)
    };

    let answer = lookup.await;
    let answer = answer.map_err(|error| store.with_outage_reason(error));
    store.close().await;
    answer
}

/// Returns the one or two namespaces in which `check` looks for the task.
///
/// In a pod, `once run` records a task in `default`, whereas a script for Konductor's `koncli`
/// expects it in the pod's namespace. An execution in either must not be repeated.
fn namespaces_to_read(common: &CommonArgs, ticket: Option<&Ticket>) -> (String, Option<String>) {
    let selected = common.namespace().to_owned();
    let Some(of_pod) = pod_namespace(common) else {
        return (selected, None);
    };

    match ticket.and_then(|ticket| ticket.scope().only_namespace()) {
        None => (selected, Some(of_pod)),
        Some(allowed) if allowed == of_pod => (of_pod, None),
        // If the ticket denies this one too, the read fails and says so.
        Some(_) => (selected, None),
    }
}

async fn look_up_in(
    store: &mut TaskStore,
    namespace: &str,
    argument: &str,
) -> Result<Answer, CliError> {
    store.switch_namespace(namespace)?;
    let name = task_names::resolve(store, argument).await?;
    let status = store.status(&name).await?;

    Ok(Answer {
        name,
        namespace: namespace.into(),
        is_executed: status.as_ref().is_some_and(Status::executed),
    })
}
