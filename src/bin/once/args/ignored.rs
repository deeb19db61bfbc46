//! Reports options and environment variables that have no effect on this invocation.
//!
//! They are warnings, because scripts of earlier releases pass them and must keep their exit codes.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::cluster::{CellsCommand, ClusterArgs, ServeArgs};
use super::job::JobsCommand;
use super::task::OutputArgs;
use super::{CommonArgs, KoncliCommand, OnceArgs, OnceCommand};
use crate::output::console;
use crate::output::format::OutputFormat;

/// An option: its ID in clap, its flag, and its environment variable if it has one.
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

/// The options of `once serve` that only a worker uses.
const WORKER_SETTINGS: [Setting; 5] = [
    COMMAND_USER,
    Setting(
        "allow_local_calls",
        "--allow-local-calls",
        "ONCE_ALLOW_LOCAL_CALLS",
    ),
    Setting("job_secrets", "--job-secrets", "ONCE_JOB_SECRETS"),
    Setting("on_failure", "--on-failure", "ONCE_ON_FAILURE"),
    Setting("drain", "--drain", "ONCE_DRAIN"),
];

const CONNECTION: [Setting; 3] = [TICKET_FILE, RELAY, ANSWER_WITHIN];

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
    check.global_options(&once.verb);
    check.own_options(&once.verb);
}

/// Warns about each setting that `koncli` will not use.
pub(crate) fn report_koncli(common: &CommonArgs, command: &KoncliCommand, matches: &ArgMatches) {
    let check = OptionCheck::new(common, matches);
    check.store();
    match command {
        KoncliCommand::Check(_) => check.unused(&[WHO], NO_NAME),
        KoncliCommand::Create(_) | KoncliCommand::Delete(_) => check.operator_name(),
        KoncliCommand::List(args) => {
            check.unused(&[WHO], NO_NAME);
            check.format(&args.shown);
        }
    }
}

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
    fn global_options(&self, command: &OnceCommand) {
        match command {
            OnceCommand::Run(_) | OnceCommand::Lock(_) | OnceCommand::Claim(_) => self.store(),
            OnceCommand::Create(_)
            | OnceCommand::Delete(_)
            | OnceCommand::Reset(_)
            | OnceCommand::Resolve(_)
            | OnceCommand::Apply(_) => {
                self.store();
                self.operator_name();
            }
            OnceCommand::Locks
            | OnceCommand::Finish(_)
            | OnceCommand::Check(_)
            | OnceCommand::List(_)
            | OnceCommand::Get(_)
            | OnceCommand::Wait(_)
            | OnceCommand::Watch(_)
            | OnceCommand::History => {
                self.store();
                self.unused(&[WHO], NO_NAME);
            }
            OnceCommand::Cell(_) | OnceCommand::Cells(_) => {
                self.store();
                self.unused(&[WHO], NO_NAME);
                self.warn(NAMESPACE, SHARED_CELLS, true);
            }
            OnceCommand::Jobs(_) => {
                self.shadowed_ticket();
                self.unused(&[WHO], TICKET_NAME);
            }
            OnceCommand::Tickets(_)
            | OnceCommand::Status
            | OnceCommand::Members(_)
            | OnceCommand::Upgrade(_)
            | OnceCommand::Backup(_) => {
                self.shadowed_ticket();
                self.unused(&[WHO], NO_NAME);
                self.unused(&[NAMESPACE], NO_NAMESPACE);
            }
            OnceCommand::Serve(_) => {
                self.unused(&[TICKET_FILE, ANSWER_WITHIN], "a voter is not a client")
            }
            // These two wait for a voter that is starting.
            OnceCommand::Page(_) | OnceCommand::Kubeconfig(_) => {
                self.offline(&[TICKET_FILE, RELAY])
            }
            // `once ticket` prints its own note about a relay.
            OnceCommand::Ticket(_) => self.offline(&[TICKET_FILE, ANSWER_WITHIN]),
            OnceCommand::ApiService(_) => self.offline(&CONNECTION),
            OnceCommand::Secret(_)
            | OnceCommand::Restore(_)
            | OnceCommand::Completions { .. }
            | OnceCommand::Man { .. } => {
                self.offline(&CONNECTION);
                self.unused(&[NAMESPACE], NO_NAMESPACE);
            }
        }
    }

    /// Checks the options whose effect depends on other options.
    fn own_options(&self, command: &OnceCommand) {
        match command {
            OnceCommand::Run(_) => self.passed_ticket(),
            OnceCommand::Lock(_) => {
                self.passed_ticket();
                if !self.has_ticket() {
                    self.unused(&[TTL], "a local lock is released when its command ends");
                }
            }
            OnceCommand::List(args) => self.format(&args.shown),
            OnceCommand::Get(args) => self.format(&args.shown),
            OnceCommand::Jobs(args) if matches!(args.verb, JobsCommand::Delete(_)) => {
                self.unused(&[JSON], NOT_JSON);
            }
            OnceCommand::Cells(args) if matches!(&args.verb, Some(CellsCommand::Get(get)) if get.raw) =>
            {
                self.unused(&[JSON], NOT_JSON);
            }
            OnceCommand::Backup(args) if args.data_dir.is_some() => {
                self.unused(&CONNECTION, "--data-dir reads a stopped voter");
            }
            OnceCommand::Serve(args) => self.voter(args),
            OnceCommand::Page(_) => {
                self.unused(&[JSON], NOT_JSON);
                self.unused(&[NAMESPACE], "add ?namespace=NAME to the dashboard's URL");
            }
            OnceCommand::Ticket(args) => {
                self.unused(&[JSON], NOT_JSON);
                self.shadowed_secret(&args.cluster);
            }
            OnceCommand::ApiService(args) => {
                self.unused(&[VOTERS], "the APIService names a Service");
                self.unused(
                    &[OTHER_SECRET],
                    "only the main secret signs the certificate",
                );
                self.shadowed_secret(&args.cluster);
            }
            OnceCommand::Secret(_) | OnceCommand::Completions { .. } | OnceCommand::Man { .. } => {
                self.unused(&[JSON], NOT_JSON);
            }
            _ => {}
        }
    }

    fn voter(&self, args: &ServeArgs) {
        self.shadowed_secret(&args.cluster);
        match &args.jobs {
            None => {
                for setting in WORKER_SETTINGS {
                    self.warn(setting, "without --jobs, this voter runs no jobs", true);
                }
                if args.http.is_none() {
                    self.unused(&[NAMESPACE, WHO], "it applies only to --jobs and --http");
                }
            }
            Some(namespace) => {
                if args.allow_commands.is_none() {
                    let reason = "without --allow-commands, jobs run no commands";
                    self.warn(COMMAND_USER, reason, true);
                }
                if namespace != self.common.namespace() {
                    self.unused(&[NAMESPACE], "the namespace of --jobs takes precedence");
                }
            }
        }
    }

    /// Checks a subcommand that uses either a cluster or local state.
    fn store(&self) {
        self.shadowed_ticket();
        if !self.has_ticket() {
            self.unused(&[ANSWER_WITHIN], NO_TICKET);
        }
    }

    fn offline(&self, settings: &[Setting]) {
        self.unused(settings, NO_CONNECTION);
        self.unused(&[WHO], NO_NAME);
    }

    fn operator_name(&self) {
        if self.has_ticket() {
            self.unused(&[WHO], TICKET_NAME);
        }
    }

    fn passed_ticket(&self) {
        if !self.has_ticket() && self.common.namespace.is_none() {
            self.unused(&[PASS_TICKET], NO_TICKET);
        }
    }

    fn format(&self, output_args: &OutputArgs) {
        match output_args.output {
            OutputFormat::Table => {}
            OutputFormat::Json if self.common.json => {}
            _ if output_args.watch => self.note(
                "--output applies only to the first listing; changes are printed as text, or as \
                 JSON with --json",
            ),
            OutputFormat::Json => {}
            _ => self.unused(&[JSON], "--output takes precedence"),
        }
    }

    fn has_ticket(&self) -> bool {
        let file = self.common.ticket_file.as_ref();
        file.is_some_and(|path| !path.as_os_str().is_empty()) || is_set("ONCE_TICKET")
    }

    /// Warns if both ticket variables are set. A flag overrides a variable as usual, but between
    /// two variables the winner is not obvious.
    fn shadowed_ticket(&self) {
        if self.source(TICKET_FILE.0) == Some(ValueSource::EnvVariable) && is_set("ONCE_TICKET") {
            self.note("ONCE_TICKET has no effect: ONCE_TICKET_FILE takes precedence");
        }
    }

    fn shadowed_secret(&self, cluster: &ClusterArgs) {
        if cluster.secret_file.is_some() && is_set("ONCE_SECRET") {
            self.note("ONCE_SECRET has no effect: the secret file takes precedence");
        }
    }

    /// Warns about unused flags. Environment variables are reported only with `-v`, because a shell
    /// exports them for many subcommands.
    fn unused(&self, settings: &[Setting], reason: &str) {
        for setting in settings {
            self.warn(*setting, reason, self.common.verbose > 0);
        }
    }

    fn warn(&self, Setting(id, flag, variable): Setting, reason: &str, includes_variable: bool) {
        let name = match self.source(id) {
            Some(ValueSource::CommandLine) => flag,
            Some(ValueSource::EnvVariable) if includes_variable => variable,
            _ => return,
        };
        self.note(&format!("{name} has no effect: {reason}"));
    }

    fn source(&self, id: &str) -> Option<ValueSource> {
        self.matches.value_source(id)
    }

    fn note(&self, text: &str) {
        console::note(self.common.json, text);
    }
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}
