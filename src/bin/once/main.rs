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
mod shell;
mod store;
mod task_steps;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, Command, CommandFactory, Parser};

use commands::koncli::{self, KoncliArgs};
use commands::{OnceArgs, help, ignored};
use error::USAGE;
use output::console;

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

    let result = if is_koncli {
        match parse::<KoncliArgs>(KoncliArgs::command(), &args) {
            Ok((parsed, matches)) => {
                console::set_json(parsed.common.json);
                ignored::report_koncli(&parsed, &matches);
                koncli::dispatch(&parsed, &matches)
            }
            Err(error) => {
                let exit_code = report_parse_error(&error);
                if error.use_stderr() {
                    koncli::wait_after_usage_error(&args);
                }
                return exit_code;
            }
        }
    } else {
        // Rendering the groups takes time, so only a run that may print the help does it.
        let parsed = parse::<OnceArgs>(OnceArgs::command(), &args)
            .or_else(|_| parse(help::with_groups(OnceArgs::command()), &args));
        match parsed {
            Ok((once, matches)) => {
                console::set_json(once.common.json);
                ignored::report(&once, &matches);
                commands::dispatch(&once)
            }
            Err(error) => {
                let exit_code = report_parse_error(&error);
                if error.use_stderr() && lacks_command_separator(&args) {
                    console::note("put `--` before the command");
                }
                return exit_code;
            }
        }
    };

    let code = match result {
        Ok(code) => code,
        Err(error) => {
            console::error(&error);
            error.code
        }
    };
    output::stderr::flush_before_exit();
    code.into()
}

/// Parses the arguments and the environment. Empty environment variables count as unset, because
/// Compose and Kubernetes often produce them.
fn parse<T: Parser>(command: Command, args: &[OsString]) -> Result<(T, ArgMatches), clap::Error> {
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

    let mut command = without_empty_env(command);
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
