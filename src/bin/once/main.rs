//! The command `once`: see docs/once.md.

// Steps of a test may take over the name of the step before.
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

use clap::{ArgMatches, Command, CommandFactory, Parser};
use tokio::runtime::{Builder, Runtime};
use tracing::Level;

use args::{Common, Koncli, KoncliVerb, OnceArgs, ResourceArgs, Verb};
use error::{ExitResult, Problem, USAGE};
use store::TaskStore;

/// Under this name it behaves as the scripts of that tool expect.
const KONCLI: &str = "koncli";

/// Runs the command that the arguments of this process ask for.
fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let name = args.first().and_then(|name| Path::new(name).file_name());
    let (done, json) = if name.is_some_and(|name| name == KONCLI) {
        match parse::<Koncli>(&args) {
            Ok((koncli, matches)) => {
                let ResourceArgs::Once(verb) = &koncli.resource;
                args::ignored::report_koncli(&koncli.common, verb, &matches);
                (runtime(false, koncli_run(&koncli)), koncli.common.json)
            }
            Err(error) => return refuse(&error),
        }
    } else {
        match parse::<OnceArgs>(&args) {
            Ok((once, matches)) => {
                args::ignored::report(&once, &matches);
                (start(&once), once.common.json)
            }
            Err(error) => {
                let refused = refuse(&error);
                if error.use_stderr() && lacks_dashes(&args) {
                    output::console::note(
                        false,
                        "put `--` before the command: once run NAME -- COMMAND",
                    );
                }
                return refused;
            }
        }
    };
    match done {
        Ok(code) => code.into(),
        Err(problem) => {
            output::console::problem(json, &problem);
            problem.code.into()
        }
    }
}

/// Reads the command line and the variables. Empty variables count as missing: Compose and Kubernetes
/// write them.
fn parse<T: Parser>(args: &[OsString]) -> Result<(T, ArgMatches), clap::Error> {
    fn without_empty(command: Command) -> Command {
        let command = command.mut_args(|arg| {
            let value = arg.get_env().and_then(std::env::var_os);
            if value.is_some_and(|value| value.is_empty()) {
                arg.env(None::<&'static str>)
            } else {
                arg
            }
        });
        command.mut_subcommands(without_empty)
    }
    let mut command = without_empty(T::command());
    let matches = command.try_get_matches_from_mut(args)?;
    let parsed = T::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok((parsed, matches))
}

/// `once run NAME COMMAND`, or `once lock NAME COMMAND`, as other tools take it.
fn lacks_dashes(args: &[OsString]) -> bool {
    args.iter().any(|arg| arg == "run" || arg == "lock") && !args.iter().any(|arg| arg == "--")
}

/// Help is no error.
fn refuse(error: &clap::Error) -> ExitCode {
    // Nobody else could be told that this did not work.
    let _ = error.print();
    if error.use_stderr() {
        USAGE.into()
    } else {
        ExitCode::SUCCESS
    }
}

fn start(once: &OnceArgs) -> ExitResult {
    let common = &once.common;
    let usual = matches!(once.verb, Verb::Serve(_)).then_some(Level::WARN);
    log::start(common, usual);
    match &once.verb {
        Verb::Serve(args) => runtime(true, commands::serve::serve(args, common)),
        Verb::Ticket(args) => commands::tickets::ticket(args, common),
        Verb::Secret(args) => commands::serve::new_secret(args),
        Verb::Page(args) => commands::api_port::page(args, common),
        Verb::Kubeconfig(args) => commands::api_port::kubeconfig(args, common),
        Verb::ApiService(args) => commands::serve::api_service(args, common),
        Verb::Completions { shell } => {
            let mut bytes = Vec::new();
            clap_complete::generate(*shell, &mut OnceArgs::command(), "once", &mut bytes);
            output::console::print(&String::from_utf8_lossy(&bytes))
        }
        Verb::Man { folder } => man(folder),
        Verb::Run(args) => runtime(false, commands::run::run(args, common)),
        Verb::Lock(args) => runtime(false, commands::lock::lock(args, common)),
        Verb::Apply(args) => runtime(false, commands::tasks::apply(common, args)),
        Verb::Jobs(args) => runtime(false, commands::jobs::jobs(common, &args.verb)),
        Verb::Backup(args) => runtime(false, commands::backup::backup(args, common)),
        Verb::Restore(args) => runtime(false, commands::backup::restore(args, common)),
        verb => runtime(false, on_tasks(verb, common)),
    }
}

/// What is not ended when the work is: threads that wait for a lock, which end with the process.
fn runtime(is_server: bool, work: impl Future<Output = ExitResult>) -> ExitResult {
    let mut builder = if is_server {
        Builder::new_multi_thread()
    } else {
        Builder::new_current_thread()
    };
    let runtime: Runtime = builder.enable_all().build()?;
    let done = runtime.block_on(work);
    runtime.shutdown_background();
    done
}

async fn on_tasks(verb: &Verb, common: &Common) -> ExitResult {
    let store = TaskStore::open(common).await?;
    let done = match verb {
        Verb::Claim(args) => commands::tasks::claim(&store, common, args).await,
        Verb::Finish(args) => commands::tasks::finish(&store, common, args).await,
        Verb::Check(args) => commands::tasks::check(&store, common, args).await,
        Verb::Create(args) => commands::tasks::create(&store, common, args).await,
        Verb::List(args) => commands::tasks::list(&store, common, args).await,
        Verb::Get(args) => commands::tasks::get(&store, common, args).await,
        Verb::Wait(args) => commands::tasks::wait(&store, common, args).await,
        Verb::Delete(args) => commands::repair::delete_all(&store, common, args).await,
        Verb::Reset(args) => commands::repair::reset(&store, common, args).await,
        Verb::Resolve(args) => commands::repair::resolve(&store, common, args).await,
        Verb::Watch(args) => commands::tasks::watch(&store, common, args).await,
        Verb::Cell(args) => commands::cell::cell(&store, common, args).await,
        Verb::Locks => commands::lock::locks(&store, common).await,
        Verb::History => commands::tasks::history(&store, common).await,
        Verb::Status => commands::members::status(&store, common).await,
        Verb::Members(args) => commands::members::members(&store, common, args).await,
        Verb::Upgrade(args) => commands::upgrade::upgrade(&store, common, args).await,
        Verb::Cells(args) => commands::cells::cells(&store, common, args).await,
        Verb::Tickets(args) => commands::tickets::tickets(&store, common, args).await,
        Verb::Run(_)
        | Verb::Lock(_)
        | Verb::Apply(_)
        | Verb::Jobs(_)
        | Verb::Serve(_)
        | Verb::Page(_)
        | Verb::Kubeconfig(_)
        | Verb::ApiService(_)
        | Verb::Ticket(_)
        | Verb::Secret(_)
        | Verb::Backup(_)
        | Verb::Restore(_)
        | Verb::Completions { .. }
        | Verb::Man { .. } => Err(Problem::usage("this verb needs no tasks")),
    };
    let done = done.map_err(|problem| store.explain(problem));
    store.close().await;
    done
}

async fn koncli_run(koncli: &Koncli) -> ExitResult {
    let (common, ResourceArgs::Once(verb)) = (&koncli.common, &koncli.resource);
    log::start(common, None);
    let store = TaskStore::open(common).await?;
    let done = match verb {
        // Its scripts look at the text, and some end at the first exit code that is not 0.
        KoncliVerb::Check(args) => commands::tasks::koncli_check(&store, common, &args.name).await,
        KoncliVerb::Create(args) => commands::tasks::create(&store, common, args).await,
        KoncliVerb::List(args) => commands::tasks::list(&store, common, args).await,
        KoncliVerb::Delete(args) => {
            commands::repair::koncli_delete(&store, common, &args.name).await
        }
    };
    store.close().await;
    done
}

fn man(folder: &Path) -> ExitResult {
    let written = clap_mangen::generate_to(OnceArgs::command(), folder);
    written.map_err(|error| Problem::io("cannot write manual pages to", folder, &error))?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_lines_are_sound() {
        OnceArgs::command().debug_assert();
        Koncli::command().debug_assert();
    }

    #[test]
    fn every_verb_has_help() {
        for verb in OnceArgs::command().get_subcommands() {
            assert!(verb.get_about().is_some(), "{}", verb.get_name());
        }
    }
}
