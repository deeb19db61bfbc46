//! The command line.

pub(crate) mod cell;
pub(crate) mod cluster;
pub(crate) mod ignored;
pub(crate) mod job;
pub(crate) mod lock;
pub(crate) mod task;
pub(crate) mod tick;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgAction, Args, Parser, Subcommand};
use raft_once::internal::job::duration::parse as duration;
use raft_once::internal::transport::RelayUrl;

use cell::CellArgs;
use cluster::{
    ApiService, BackupArgs, Cells, Kubeconfig, MembersArgs, PageArgs, Restore, SecretArgs, Serve,
    TicketArgs, Tickets, Upgrade,
};
use job::JobsArgs;
use lock::Lock;
use task::{
    Apply, Check, ClaimArgs, Create, Delete, Finish, Get, KoncliName, List, Reset, Resolve, Run,
    Wait, WatchArgs,
};

/// Run a command at most once, on one machine or across a cluster.
#[derive(Debug, Parser)]
#[command(
    name = "once",
    version,
    propagate_version = true,
    subcommand_required = true,
    arg_required_else_help = true
)]
#[command(after_help = "\
Examples:
  once run db-init -- run-migrations
  once run backup --every day -- /usr/local/bin/backup
  once --ticket-file /etc/once/ticket run db-init -- run-migrations
  once lock deploy -- ./deploy.sh
  once list

Exit codes:
  0    the command succeeded, here or elsewhere
  N    the command failed with N, here or elsewhere (128+N: signal N ended it)
  1    `once` cannot do this, or the answer is no
  2    only `once check`: the task has failed
  64   the command line or a manifest is wrong
  66   there is no task to wait for
  69   no majority of the voters answers, or the store cannot be used; nothing was claimed
  75   the command still runs elsewhere
  79   nobody knows how the command ended: see `once get NAME`
  126  the command cannot be executed; nothing ran
  127  the command was not found; nothing was claimed")]
pub(super) struct OnceArgs {
    #[command(flatten)]
    pub(super) common: Common,
    #[command(subcommand)]
    pub(super) verb: Verb,
}

#[derive(Debug, Args)]
pub(super) struct Common {
    /// The namespace of the task. If you give none: `default`.
    #[arg(short, long, global = true, env = "ONCE_NAMESPACE")]
    pub(super) namespace: Option<String>,
    /// Use a cluster, with the ticket in this file. The ticket itself can also be in ONCE_TICKET.
    /// Without a ticket, `once` uses the tasks of this user on this machine.
    #[arg(long, global = true, value_name = "FILE", env = "ONCE_TICKET_FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub(super) ticket_file: Option<PathBuf>,
    /// Reach other nodes through this iroh-relay server when UDP has no direct path. Give all
    /// voters and clients the same URL; a ticket does not contain it.
    #[arg(long, global = true, value_name = "URL", env = "ONCE_RELAY")]
    pub(super) relay: Option<RelayUrl>,
    /// Your name in the list of tasks. If you give none: the name of this host. In a cluster, the
    /// history shows the name of your ticket instead.
    #[arg(long = "as", global = true, value_name = "WHO", env = "ONCE_EXECUTOR")]
    pub(super) who: Option<String>,
    /// Give up if no majority of the voters answers for this long.
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = duration, env = "ONCE_ANSWER_WITHIN")]
    pub(super) answer_within: Duration,
    /// Print JSON, for programs.
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Log more: -v shows what happens, -vv also why. RUST_LOG works, too.
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(super) verbose: u8,
}

impl Common {
    pub(super) fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    Run(Run),
    Lock(Lock),
    /// List the locks of the namespace: who holds them, and who waits for them.
    #[command(after_help = "Examples:\n  once locks\n  once locks --json")]
    Locks,
    Cell(CellArgs),
    Claim(ClaimArgs),
    Finish(Finish),
    Check(Check),
    Create(Create),
    List(List),
    #[command(alias = "describe")]
    Get(Get),
    Wait(Wait),
    Delete(Delete),
    Reset(Reset),
    Resolve(Resolve),
    Watch(WatchArgs),
    /// Show who changed tasks and jobs, and with which ticket: the last 256 changes of each.
    ///
    /// Without a ticket, it shows only the tasks of this machine, and no jobs.
    #[command(
        alias = "deeds",
        after_help = "Examples:\n  once history\n  once history --json"
    )]
    History,
    Apply(Apply),
    Jobs(JobsArgs),
    Serve(Box<Serve>),
    Page(PageArgs),
    Kubeconfig(Kubeconfig),
    #[command(name = "apiservice")]
    ApiService(ApiService),
    Ticket(TicketArgs),
    Tickets(Tickets),
    Secret(SecretArgs),
    /// Show the status of the cluster. Exit with 0 if it can tolerate another failure.
    ///
    /// Exit with 1 if the next lost voter stops all writes; a voter that is behind or cannot fsync
    /// counts as lost. Exit with 69 if no majority answers. In a cluster of one voter, exit with 0 if
    /// this voter is healthy.
    #[command(
        after_help = "Examples:\n  once --ticket-file ticket status\n  once --ticket-file ticket status --json"
    )]
    Status,
    Members(MembersArgs),
    Upgrade(Upgrade),
    Cells(Cells),
    Backup(BackupArgs),
    Restore(Restore),
    /// Print completions for a shell.
    #[command(after_help = "Example:\n  once completions bash > /etc/bash_completion.d/once")]
    Completions {
        /// The name of the shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages, one for each verb, into a folder.
    #[command(after_help = "Example:\n  once man /usr/local/share/man/man1")]
    Man {
        /// The folder. It must exist.
        folder: PathBuf,
    },
}

/// Use the tasks of `once` from scripts that were written for koncli.
#[derive(Debug, Parser)]
#[command(name = "koncli", version, subcommand_required = true)]
pub(super) struct Koncli {
    #[command(flatten)]
    pub(super) common: Common,
    #[command(subcommand)]
    pub(super) resource: ResourceArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum ResourceArgs {
    /// Use tasks that run once.
    #[command(subcommand)]
    Once(KoncliVerb),
}

#[derive(Debug, Subcommand)]
pub(super) enum KoncliVerb {
    /// Say whether a task has been executed.
    #[command(after_help = "Example:\n  koncli once check db-init")]
    Check(KoncliName),
    /// Create a task.
    Create(Create),
    /// List the tasks.
    List(List),
    /// Delete a task.
    #[command(after_help = "Example:\n  koncli once delete db-init")]
    Delete(KoncliName),
}
