//! Reports options and environment variables that have no effect on this invocation.
//!
//! They are warnings, because scripts of earlier releases pass them and must keep their exit codes.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::cluster::{CellsVerb, ClusterArgs, Serve};
use super::job::JobsVerb;
use super::task::Shown;
use super::{Common, KoncliVerb, OnceArgs, Verb};
use crate::output::console;
use crate::output::format::Output;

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
const OF_WORKERS: [Setting; 5] = [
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
pub(crate) fn report_koncli(common: &Common, verb: &KoncliVerb, matches: &ArgMatches) {
    let check = OptionCheck::new(common, matches);
    check.store();
    match verb {
        KoncliVerb::Check(_) => check.unused(&[WHO], NO_NAME),
        KoncliVerb::Create(_) | KoncliVerb::Delete(_) => check.operator_name(),
        KoncliVerb::List(args) => {
            check.unused(&[WHO], NO_NAME);
            check.format(&args.shown);
        }
    }
}

struct OptionCheck<'a> {
    common: &'a Common,
    /// Of the innermost subcommand, which includes the global options.
    matches: &'a ArgMatches,
}

impl<'a> OptionCheck<'a> {
    fn new(common: &'a Common, mut matches: &'a ArgMatches) -> Self {
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        Self { common, matches }
    }

    /// No `_` here: each new subcommand must say which global options it uses.
    fn global_options(&self, verb: &Verb) {
        match verb {
            Verb::Run(_) | Verb::Lock(_) | Verb::Claim(_) => self.store(),
            Verb::Create(_)
            | Verb::Delete(_)
            | Verb::Reset(_)
            | Verb::Resolve(_)
            | Verb::Apply(_) => {
                self.store();
                self.operator_name();
            }
            Verb::Locks
            | Verb::Finish(_)
            | Verb::Check(_)
            | Verb::List(_)
            | Verb::Get(_)
            | Verb::Wait(_)
            | Verb::Watch(_)
            | Verb::History => {
                self.store();
                self.unused(&[WHO], NO_NAME);
            }
            Verb::Cell(_) | Verb::Cells(_) => {
                self.store();
                self.unused(&[WHO], NO_NAME);
                self.warn(NAMESPACE, SHARED_CELLS, true);
            }
            Verb::Jobs(_) => {
                self.shadowed_ticket();
                self.unused(&[WHO], TICKET_NAME);
            }
            Verb::Tickets(_)
            | Verb::Status
            | Verb::Members(_)
            | Verb::Upgrade(_)
            | Verb::Backup(_) => {
                self.shadowed_ticket();
                self.unused(&[WHO], NO_NAME);
                self.unused(&[NAMESPACE], NO_NAMESPACE);
            }
            Verb::Serve(_) => self.unused(&[TICKET_FILE, ANSWER_WITHIN], "a voter is not a client"),
            // These two wait for a voter that is starting.
            Verb::Page(_) | Verb::Kubeconfig(_) => self.offline(&[TICKET_FILE, RELAY]),
            // It has its own note about a relay.
            Verb::Ticket(_) => self.offline(&[TICKET_FILE, ANSWER_WITHIN]),
            Verb::ApiService(_) => self.offline(&CONNECTION),
            Verb::Secret(_) | Verb::Restore(_) | Verb::Completions { .. } | Verb::Man { .. } => {
                self.offline(&CONNECTION);
                self.unused(&[NAMESPACE], NO_NAMESPACE);
            }
        }
    }

    /// Checks the options whose effect depends on other options.
    fn own_options(&self, verb: &Verb) {
        match verb {
            Verb::Run(_) => self.passed_ticket(),
            Verb::Lock(_) => {
                self.passed_ticket();
                if !self.has_ticket() {
                    self.unused(&[TTL], "a local lock is released when its command ends");
                }
            }
            Verb::List(args) => self.format(&args.shown),
            Verb::Get(args) => self.format(&args.shown),
            Verb::Jobs(args) if matches!(args.verb, JobsVerb::Delete(_)) => {
                self.unused(&[JSON], NOT_JSON);
            }
            Verb::Cells(args) if matches!(&args.verb, Some(CellsVerb::Get(get)) if get.raw) => {
                self.unused(&[JSON], NOT_JSON);
            }
            Verb::Backup(args) if args.data_dir.is_some() => {
                self.unused(&CONNECTION, "--data-dir reads a stopped voter");
            }
            Verb::Serve(args) => self.voter(args),
            Verb::Page(_) => {
                self.unused(&[JSON], NOT_JSON);
                self.unused(&[NAMESPACE], "add ?namespace=NAME to the dashboard's URL");
            }
            Verb::Ticket(args) => {
                self.unused(&[JSON], NOT_JSON);
                self.shadowed_secret(&args.cluster);
            }
            Verb::ApiService(args) => {
                self.unused(&[VOTERS], "the APIService names a Service");
                self.unused(
                    &[OTHER_SECRET],
                    "only the main secret signs the certificate",
                );
                self.shadowed_secret(&args.cluster);
            }
            Verb::Secret(_) | Verb::Completions { .. } | Verb::Man { .. } => {
                self.unused(&[JSON], NOT_JSON);
            }
            _ => {}
        }
    }

    fn voter(&self, args: &Serve) {
        self.shadowed_secret(&args.cluster);
        match &args.jobs {
            None => {
                for setting in OF_WORKERS {
                    self.warn(setting, "without --jobs, this voter runs no jobs", true);
                }
                if args.http.is_none() {
                    self.unused(&[NAMESPACE, WHO], "it applies only to --jobs and --http");
                }
            }
            Some(namespace) => {
                if args.allow_commands.is_none() {
                    let why = "without --allow-commands, jobs run no commands";
                    self.warn(COMMAND_USER, why, true);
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

    fn format(&self, shown: &Shown) {
        match shown.output {
            Output::Table => {}
            Output::Json if self.common.json => {}
            _ if shown.watch => self.note(
                "--output applies only to the first listing; changes are printed as text, or as \
                 JSON with --json",
            ),
            Output::Json => {}
            _ => self.unused(&[JSON], "--output takes precedence"),
        }
    }

    fn has_ticket(&self) -> bool {
        let file = self.common.ticket_file.as_ref();
        file.is_some_and(|path| !path.as_os_str().is_empty()) || is_set("ONCE_TICKET")
    }

    /// A flag overrides a variable as usual, but between two variables the winner is not obvious.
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

    /// Reports flags. A shell exports a variable for many subcommands, so only `-v` reports those.
    fn unused(&self, settings: &[Setting], why: &str) {
        for setting in settings {
            self.warn(*setting, why, self.common.verbose > 0);
        }
    }

    fn warn(&self, Setting(id, flag, variable): Setting, why: &str, includes_variable: bool) {
        let given = match self.source(id) {
            Some(ValueSource::CommandLine) => flag,
            Some(ValueSource::EnvVariable) if includes_variable => variable,
            _ => return,
        };
        self.note(&format!("{given} has no effect: {why}"));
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
