//! Reports options and environment variables that have no effect on this invocation.
//!
//! These are warnings instead of errors, because scripts that were written for earlier releases
//! pass such options and must keep their exit codes.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::cells::CellsCommand;
use super::credentials::ClusterArgs;
use super::jobs::JobsCommand;
use super::koncli::{KoncliArgs, KoncliCommand, ResourceArgs};
use super::list::OutputArgs;
use super::serve::ServeArgs;
use super::{OnceArgs, OnceCommand};
use crate::args::CommonArgs;
use crate::output::console;
use crate::output::format::OutputFormat;

/// An option: its ID in clap, its flag, and its environment variable (empty if it has none).
#[derive(Clone, Copy)]
struct Setting(&'static str, &'static str, &'static str);

const NAMESPACE: Setting = Setting("namespace", "--namespace", "ONCE_NAMESPACE");
const TICKET_FILE: Setting = Setting("ticket_file", "--ticket-file", "ONCE_TICKET_FILE");
const RELAY: Setting = Setting("relay", "--relay", "ONCE_RELAY");
const WHO: Setting = Setting("who", "--as", "ONCE_EXECUTOR");
const ANSWER_WITHIN: Setting = Setting("answer_within", "--answer-within", "ONCE_ANSWER_WITHIN");
const JSON: Setting = Setting("json", "--json", "");
const TTL: Setting = Setting("ttl", "--ttl", "");
const PASS_TICKET: Setting = Setting("pass_ticket", "--pass-ticket", "");
const VOTERS: Setting = Setting("voters", "--voters", "ONCE_VOTERS");
const OTHER_SECRET: Setting = Setting(
    "other_secret_file",
    "--other-secret-file",
    "ONCE_OTHER_SECRET_FILE",
);
const COMMAND_USER: Setting = Setting("command_user", "--command-user", "ONCE_COMMAND_USER");

const CLUSTER: Setting = Setting("cluster", "--cluster", "ONCE_CLUSTER");

/// The options of `once serve` that only a worker uses.
const WORKER_SETTINGS: [Setting; 4] = [
    COMMAND_USER,
    Setting(
        "allow_local_calls",
        "--allow-local-calls",
        "ONCE_ALLOW_LOCAL_CALLS",
    ),
    Setting("job_secrets", "--job-secrets", "ONCE_JOB_SECRETS"),
    Setting("on_failure", "--on-failure", "ONCE_ON_FAILURE"),
];

/// The options that only a connection to a cluster uses.
const CONNECTION_SETTINGS: [Setting; 3] = [TICKET_FILE, RELAY, ANSWER_WITHIN];

// Reasons why a setting has no effect.
const NO_CONNECTION: &str = "this subcommand does not connect to a cluster";
const NO_NAME: &str = "this subcommand records no name";
const NO_NAMESPACE: &str = "this subcommand is not limited to a namespace";
const NO_TICKET: &str = "without a ticket, `once` uses this machine's state";
const NOT_JSON: &str = "the result is not JSON, only notes and errors are";
const TICKET_NAME: &str = "a cluster records the name of the ticket instead";
const SHARED_CELLS: &str = "all namespaces share the same cells. To separate them, put the \
                            namespace in the cell's name, as in prod/NAME";

/// Warns about each setting that `once` will not use.
pub(crate) fn report(once: &OnceArgs, matches: &ArgMatches) {
    let check = OptionCheck::new(&once.common, matches);
    check.check_global_options(&once.command);
    check.check_dependent_options(&once.command);
}

/// Warns about each setting that `koncli` will not use.
pub(crate) fn report_koncli(koncli: &KoncliArgs, matches: &ArgMatches) {
    let check = OptionCheck::new(&koncli.common, matches);
    let ResourceArgs::Once(command) = &koncli.resource;
    match command {
        KoncliCommand::Check(_) => {
            check.check_shadowed_ticket();
            check.warn_unused(&[WHO], NO_NAME);
        }
        KoncliCommand::Create(_) | KoncliCommand::Delete(_) => {
            check.check_store();
            check.check_operator_name();
        }
        KoncliCommand::List(args) => {
            check.check_store();
            check.warn_unused(&[WHO], NO_NAME);
            check.check_output_format(&args.output);
        }
    }
}

/// Finds the settings of one invocation that have no effect, and warns about them.
struct OptionCheck<'a> {
    common: &'a CommonArgs,
    /// The matches of the innermost subcommand, which include the global options.
    matches: &'a ArgMatches,
}

impl<'a> OptionCheck<'a> {
    fn new(common: &'a CommonArgs, mut matches: &'a ArgMatches) -> Self {
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        Self { common, matches }
    }

    /// Checks the global options. The match is exhaustive, so each new subcommand must declare
    /// which ones it uses.
    fn check_global_options(&self, command: &OnceCommand) {
        use OnceCommand::*;

        match command {
            Run(_) | Lock(_) | Claim(_) => {
                self.check_store();
            }
            Create(_) | Delete(_) | Reset(_) | Resolve(_) | Apply(_) => {
                self.check_store();
                self.check_operator_name();
            }
            Locks(_) | Finish(_) | Check(_) | List(_) | Get(_) | Wait(_) | Watch(_)
            | History(_) => {
                self.check_store();
                self.warn_unused(&[WHO], NO_NAME);
            }
            Cell(_) | Cells(_) => {
                self.check_store();
                self.warn_unused(&[WHO], NO_NAME);
                self.warn_if_set(NAMESPACE, SHARED_CELLS, true);
            }
            Jobs(_) => {
                self.check_shadowed_ticket();
                self.warn_unused(&[WHO], TICKET_NAME);
            }
            Init(_) | Tickets(_) | Status(_) | Members(_) | Upgrade(_) | Backup(_) => {
                self.check_shadowed_ticket();
                self.warn_unused(&[WHO], NO_NAME);
                self.warn_unused(&[NAMESPACE], NO_NAMESPACE);
            }
            Serve(_) => {
                self.warn_unused(&[TICKET_FILE, ANSWER_WITHIN], "a voter is not a client");
            }
            // These two wait for a voter that is starting.
            Page(_) | Kubeconfig(_) => {
                self.check_offline(&[TICKET_FILE, RELAY]);
            }
            // `once ticket` prints its own note about a relay.
            Ticket(_) => self.check_offline(&[TICKET_FILE, ANSWER_WITHIN]),
            ApiService(_) => self.check_offline(&CONNECTION_SETTINGS),
            Secret(_) | Exempt(_) | Restore(_) | Inspect(_) | Completions { .. } | Man { .. } => {
                self.check_offline(&CONNECTION_SETTINGS);
                self.warn_unused(&[NAMESPACE], NO_NAMESPACE);
            }
        }
    }

    /// Checks the options whose effect depends on other options.
    fn check_dependent_options(&self, command: &OnceCommand) {
        use OnceCommand::*;

        match command {
            Run(_) => self.check_pass_ticket(),
            Lock(_) => {
                self.check_pass_ticket();
                if !self.has_ticket() {
                    self.warn_unused(&[TTL], "a local lock is released when its command ends");
                }
            }
            List(args) => self.check_output_format(&args.output),
            Get(args) => self.check_output_format(&args.output),
            Jobs(args) if matches!(args.command, JobsCommand::Delete(_)) => {
                self.warn_unused(&[JSON], NOT_JSON);
            }
            Cells(args) if matches!(&args.command, Some(CellsCommand::Get(get)) if get.raw) => {
                self.warn_unused(&[JSON], NOT_JSON);
            }
            Backup(args) if args.data_dir.is_some() => {
                self.warn_unused(&CONNECTION_SETTINGS, "--data-dir reads a stopped voter");
            }
            Serve(args) => self.check_serve(args),
            Init(_) if self.has_ticket() => {
                self.warn_unused(&[CLUSTER, OTHER_SECRET], "the ticket takes precedence");
            }
            Init(args) => self.check_shadowed_secret(&args.cluster),
            Page(_) => {
                self.warn_unused(&[JSON], NOT_JSON);
                self.warn_unused(&[NAMESPACE], "add ?namespace=NAME to the dashboard's URL");
            }
            Ticket(args) => {
                self.warn_unused(&[JSON], NOT_JSON);
                self.check_shadowed_secret(&args.cluster);
            }
            ApiService(args) => {
                self.warn_unused(&[VOTERS], "the APIService names a Service");
                self.warn_unused(
                    &[OTHER_SECRET],
                    "only the main secret signs the certificate",
                );
                self.check_shadowed_secret(&args.cluster);
            }
            Secret(_) | Completions { .. } | Man { .. } => {
                self.warn_unused(&[JSON], NOT_JSON);
            }
            _ => {}
        }
    }

    fn check_serve(&self, args: &ServeArgs) {
        self.check_shadowed_secret(&args.cluster);

        // Nothing else would show this mistake before a disk is lost.
        if is_set("RAFT_ONCE_EMPTY_DISK") && args.empty_disk.is_none() {
            console::note("RAFT_ONCE_EMPTY_DISK has no effect: `once serve` reads ONCE_EMPTY_DISK");
        }
        if is_set("RAFT_ONCE_BOOTSTRAP") && args.bootstrap.is_none() {
            console::note("RAFT_ONCE_BOOTSTRAP has no effect: `once serve` reads ONCE_BOOTSTRAP");
        }

        match &args.jobs {
            None => {
                for setting in WORKER_SETTINGS {
                    self.warn_if_set(setting, "without --jobs, this voter runs no jobs", true);
                }
                if args.http.is_none() {
                    self.warn_unused(&[NAMESPACE, WHO], "it applies only to --jobs and --http");
                }
            }
            Some(namespace) => {
                if args.allow_commands.is_none() {
                    let reason = "without --allow-commands, jobs run no commands";
                    self.warn_if_set(COMMAND_USER, reason, true);
                }
                if namespace != self.common.namespace() {
                    self.warn_unused(&[NAMESPACE], "the namespace of --jobs takes precedence");
                }
            }
        }
    }

    /// Checks a subcommand that uses either a cluster or local state.
    fn check_store(&self) {
        self.check_shadowed_ticket();
        if !self.has_ticket() {
            self.warn_unused(&[ANSWER_WITHIN], NO_TICKET);
        }
    }

    /// Checks a subcommand that does not connect to a cluster, and therefore ignores `settings`.
    fn check_offline(&self, settings: &[Setting]) {
        self.warn_unused(settings, NO_CONNECTION);
        self.warn_unused(&[WHO], NO_NAME);
    }

    /// Checks `--as` for a subcommand that records who has made a change.
    fn check_operator_name(&self) {
        if self.has_ticket() {
            self.warn_unused(&[WHO], TICKET_NAME);
        }
    }

    /// Checks `--pass-ticket`, which can matter without a ticket, because it also passes on the
    /// namespace.
    fn check_pass_ticket(&self) {
        if !self.has_ticket() && self.common.namespace.is_none() {
            self.warn_unused(&[PASS_TICKET], NO_TICKET);
        }
    }

    fn check_output_format(&self, output_args: &OutputArgs) {
        match output_args.output {
            OutputFormat::Table => {}
            OutputFormat::Json if console::is_json() => {}
            _ if output_args.watch => console::note(
                "--output applies only to the first listing; changes are printed as text, or as \
                 JSON with --json",
            ),
            OutputFormat::Json => {}
            _ => self.warn_unused(&[JSON], "--output takes precedence"),
        }
    }

    fn has_ticket(&self) -> bool {
        let file = self.common.ticket_file.as_ref();
        file.is_some_and(|path| !path.as_os_str().is_empty()) || is_set("ONCE_TICKET")
    }

    /// Warns if both ticket variables are set. A flag overrides a variable as usual, but between
    /// two variables the winner is not obvious.
    fn check_shadowed_ticket(&self) {
        let Setting(id, ..) = TICKET_FILE;
        if self.matches.value_source(id) == Some(ValueSource::EnvVariable) && is_set("ONCE_TICKET")
        {
            console::note("ONCE_TICKET has no effect: ONCE_TICKET_FILE takes precedence");
        }
    }

    fn check_shadowed_secret(&self, cluster: &ClusterArgs) {
        if cluster.secret_file.is_some() && is_set("ONCE_SECRET") {
            console::note("ONCE_SECRET has no effect: the secret file takes precedence");
        }
    }

    /// Warns about unused flags. Environment variables are reported only with `-v`, because a shell
    /// exports them for many subcommands.
    fn warn_unused(&self, settings: &[Setting], reason: &str) {
        for setting in settings {
            self.warn_if_set(*setting, reason, self.common.verbose > 0);
        }
    }

    /// Warns if the setting was passed as a flag or, with `includes_env`, as an environment
    /// variable.
    fn warn_if_set(&self, Setting(id, flag, variable): Setting, reason: &str, includes_env: bool) {
        let name = match self.matches.value_source(id) {
            Some(ValueSource::CommandLine) => flag,
            Some(ValueSource::EnvVariable) if includes_env => variable,
            _ => return,
        };
        console::note(format!("{name} has no effect: {reason}"));
    }
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}
