//! The `once` command: parses the arguments and dispatches to a subcommand. See docs/once.md.
//!
//! Without a ticket it runs the cluster's state machine on local storage, so both modes follow the
//! same rules.

// Tests may reuse a variable name for unrelated steps.
#![cfg_attr(not(test), warn(clippy::shadow_unrelated))]

mod args;
mod cell_value;
mod commands;
mod error;
mod files;
mod http;
mod local;
mod log;
mod nesting;
mod output;
mod process;
mod resource;
mod store;
mod task_steps;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, CommandFactory, Parser};
use tokio::runtime::{Builder, Runtime};
use tracing::Level;

use args::{CommonArgs, KoncliArgs, KoncliCommand, OnceArgs, OnceCommand, ResourceArgs};
use error::{CliError, ExitResult, USAGE};
use process::stop_signals::StopSignals;
use store::TaskStore;

/// When the program is invoked under this name, it emulates koncli's command line.
const KONCLI: &str = "koncli";

/// Runs the subcommand given in this process's arguments, and returns the exit code.
fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let name = args.first().and_then(|name| Path::new(name).file_name());
    if name.is_some_and(|name| name == process::watcher::NAME) {
        return process::watcher::main();
    }

    let is_koncli = name.is_some_and(|name| name == KONCLI);

    let (result, json) = if is_koncli {
        match parse::<KoncliArgs>(&args) {
            Ok((koncli, matches)) => {
                let ResourceArgs::Once(command) = &koncli.resource;
                args::ignored::report_koncli(&koncli.common, command, &matches);
                let result = block_on(false, dispatch_koncli(&koncli, &matches));
                (result, koncli.common.json)
            }
            Err(error) => return report_parse_error(&error),
        }
    } else {
        match parse::<OnceArgs>(&args) {
            Ok((once, matches)) => {
                args::ignored::report(&once, &matches);
                (dispatch(&once), once.common.json)
            }
            Err(error) => {
                let exit_code = report_parse_error(&error);
                if error.use_stderr() && lacks_command_separator(&args) {
                    output::console::note(false, "put `--` before the command");
                }
                return exit_code;
            }
        }
    };

    let code = match result {
        Ok(code) => code,
        Err(error) => {
            output::console::error(json, &error);
            error.code
        }
    };
    output::stderr::flush_before_exit();
    code.into()
}

/// Parses the arguments and the environment. Empty environment variables count as unset, because
/// Compose and Kubernetes often produce them.
fn parse<T: Parser>(args: &[OsString]) -> Result<(T, ArgMatches), clap::Error> {
    fn without_empty_env(command: Command) -> Command {
        let command = command.mut_args(|arg| {
            let value = arg.get_env().and_then(std::env::var_os);
            if value.is_some_and(|value| value.is_empty()) {
                arg.env(None::<&'static str>)
            } else {
                arg
            }
        });
        command.mut_subcommands(without_empty_env)
    }

    let mut command = without_empty_env(T::command());
    let matches = command.try_get_matches_from_mut(args)?;
    let parsed = T::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok((parsed, matches))
}

/// Detects `once run NAME COMMAND` or `once lock NAME COMMAND` without `--`, which other tools
/// accept.
fn lacks_command_separator(args: &[OsString]) -> bool {
    let lenient = OnceArgs::command().ignore_errors(true);
    let takes_command = lenient
        .try_get_matches_from(args)
        .is_ok_and(|matches| matches!(matches.subcommand_name(), Some("run" | "lock")));

    takes_command && !args.iter().any(|arg| arg == "--")
}

/// Prints a clap error and returns its exit code. Help and version output count as success.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    // There is nowhere left to report a failure to print.
    let _ = error.print();
    if error.use_stderr() {
        USAGE.into()
    } else {
        ExitCode::SUCCESS
    }
}

fn dispatch(once: &OnceArgs) -> ExitResult {
    let common = &once.common;
    // A voter logs warnings by default. The other subcommands log only on request.
    let default_level = matches!(once.command, OnceCommand::Serve(_)).then_some(Level::WARN);
    log::init(common, default_level);

    match &once.command {
        OnceCommand::Serve(args) => {
            let signals = StopSignals::catch()?;
            block_on(true, commands::serve::serve(args, common, signals))
        }
        OnceCommand::Init(args) => block_on(false, commands::init::init(args, common)),
        OnceCommand::Ticket(args) => commands::tickets::ticket(args, common),
        OnceCommand::Secret(args) => commands::credentials::new_secret(args, common),
        OnceCommand::Page(args) => commands::api_port::page(args, common),
        OnceCommand::Kubeconfig(args) => commands::api_port::kubeconfig(args, common),
        OnceCommand::ApiService(args) => commands::api_service::api_service(args, common),
        OnceCommand::Completions { shell } => {
            let mut bytes = Vec::new();
            clap_complete::generate(*shell, &mut OnceArgs::command(), "once", &mut bytes);
            output::console::print(&String::from_utf8_lossy(&bytes))
        }
        OnceCommand::Man { folder: dir } => write_man_pages(dir),
        OnceCommand::Run(args) => block_on(false, commands::run::run(args, common)),
        OnceCommand::Lock(args) => block_on(false, commands::lock::lock(args, common)),
        OnceCommand::Exempt(args) => commands::exempt::exempt(args),
        OnceCommand::Apply(args) => block_on(false, commands::tasks::apply(common, args)),
        OnceCommand::Jobs(args) => block_on(false, commands::jobs::jobs(common, &args.command)),
        OnceCommand::Backup(args) => block_on(false, commands::backup::backup(args, common)),
        OnceCommand::Restore(args) => block_on(false, commands::backup::restore(args, common)),
        OnceCommand::Inspect(args) => commands::inspect::inspect(args, common),
        command => {
            let work = async |store: &TaskStore| dispatch_with_store(store, command, common).await;
            block_on(false, with_store(common, work))
        }
    }
}

/// Runs `work` on a new runtime, which is multi-threaded only for a server. Blocking threads that
/// still wait for a file lock are abandoned and exit with the process.
fn block_on(is_server: bool, work: impl Future<Output = ExitResult>) -> ExitResult {
    let mut builder = if is_server {
        Builder::new_multi_thread()
    } else {
        Builder::new_current_thread()
    };
    let runtime: Runtime = builder.enable_all().build()?;

    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// Runs a subcommand against the cluster or the local state.
async fn dispatch_with_store(
    store: &TaskStore,
    command: &OnceCommand,
    common: &CommonArgs,
) -> ExitResult {
    match command {
        OnceCommand::Claim(args) => commands::tasks::claim(store, common, args).await,
        OnceCommand::Finish(args) => commands::tasks::finish(store, common, args).await,
        OnceCommand::Check(args) => commands::tasks::check(store, common, args).await,
        OnceCommand::Create(args) => commands::tasks::create(store, common, args).await,
        OnceCommand::List(args) => commands::tasks::list(store, common, args).await,
        OnceCommand::Get(args) => commands::tasks::get(store, common, args).await,
        OnceCommand::Wait(args) => commands::tasks::wait(store, common, args).await,
        OnceCommand::Delete(args) => commands::repair::delete_all(store, common, args).await,
        OnceCommand::Reset(args) => commands::repair::reset(store, common, args).await,
        OnceCommand::Resolve(args) => commands::repair::resolve(store, common, args).await,
        OnceCommand::Watch(args) => commands::tasks::watch(store, common, args).await,
        OnceCommand::Cell(args) => commands::cell::cell(store, common, args).await,
        OnceCommand::Locks => commands::lock::locks(store, common).await,
        OnceCommand::History => commands::tasks::history(store, common).await,
        OnceCommand::Status => commands::status::status(store, common).await,
        OnceCommand::Members(args) => commands::members::members(store, common, args).await,
        OnceCommand::Upgrade(args) => commands::upgrade::upgrade(store, common, args).await,
        OnceCommand::Cells(args) => commands::cells::cells(store, common, args).await,
        OnceCommand::Tickets(args) => commands::tickets::tickets(store, common, args).await,
        OnceCommand::Run(_)
        | OnceCommand::Lock(_)
        | OnceCommand::Exempt(_)
        | OnceCommand::Apply(_)
        | OnceCommand::Jobs(_)
        | OnceCommand::Serve(_)
        | OnceCommand::Init(_)
        | OnceCommand::Page(_)
        | OnceCommand::Kubeconfig(_)
        | OnceCommand::ApiService(_)
        | OnceCommand::Ticket(_)
        | OnceCommand::Secret(_)
        | OnceCommand::Backup(_)
        | OnceCommand::Restore(_)
        | OnceCommand::Inspect(_)
        | OnceCommand::Completions { .. }
        | OnceCommand::Man { .. } => {
            Err(CliError::usage("this subcommand does not use a task store"))
        }
    }
}

async fn dispatch_koncli(koncli: &KoncliArgs, matches: &ArgMatches) -> ExitResult {
    let common = &koncli.common;
    let ResourceArgs::Once(command) = &koncli.resource;
    log::init(common, None);

    match command {
        KoncliCommand::Check(args) => {
            let source = matches.value_source("answer_within");
            // The variable is set for all commands, not for a script that tests this one's output.
            let may_give_up = source == Some(ValueSource::CommandLine);
            commands::koncli_check::check(common, &args.name, may_give_up).await
        }
        KoncliCommand::Create(args) => {
            with_store(common, async |store| {
                commands::tasks::create(store, common, args).await
            })
            .await
        }
        KoncliCommand::List(args) => {
            with_store(common, async |store| {
                commands::tasks::list(store, common, args).await
            })
            .await
        }
        KoncliCommand::Delete(args) => {
            let name = &args.name;
            with_store(common, async |store| {
                commands::repair::koncli_delete(store, common, name).await
            })
            .await
        }
    }
}

/// Opens the cluster or the local state, runs `work` against it, and closes it.
async fn with_store(
    common: &CommonArgs,
    work: impl AsyncFnOnce(&TaskStore) -> ExitResult,
) -> ExitResult {
    let store = TaskStore::open(common).await?;
    let result = work(&store).await;

    let result = result.map_err(|error| store.with_outage_reason(error));
    store.close().await;
    result
}

fn write_man_pages(dir: &Path) -> ExitResult {
    clap_mangen::generate_to(OnceArgs::command(), dir)
        .map_err(|error| CliError::io("cannot write manual pages to", dir, &error))?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definitions_are_valid() {
        OnceArgs::command().debug_assert();
        KoncliArgs::command().debug_assert();
    }

    #[test]
    fn every_subcommand_has_help() {
        for command in OnceArgs::command().get_subcommands() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
        }
    }
}
