//! The top-level command lines of `once` and `koncli`. Doc comments here are the `--help` text.

pub(crate) mod cell;
pub(crate) mod cluster;
pub(crate) mod exempt;
pub(crate) mod ignored;
pub(crate) mod inspect;
pub(crate) mod job;
pub(crate) mod lock;
pub(crate) mod task;
pub(crate) mod tick;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgAction, Args, Parser, Subcommand};
use raft_once::internal::RelayUrl;
use raft_once::internal::duration::parse as duration;

use cell::CellArgs;
use cluster::{
    ApiServiceArgs, BackupArgs, CellsArgs, InitArgs, KubeconfigArgs, MembersArgs, PageArgs,
    RestoreArgs, SecretArgs, ServeArgs, TicketArgs, TicketsArgs, UpgradeArgs,
};
use exempt::ExemptArgs;
use inspect::InspectArgs;
use job::JobsArgs;
use lock::LockArgs;
use task::{
    ApplyArgs, CheckArgs, ClaimArgs, CreateArgs, DeleteArgs, FinishArgs, GetArgs, KoncliName,
    ListArgs, ResetArgs, ResolveArgs, RunArgs, WaitArgs, WatchArgs,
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
  once run backup --every day --timezone UTC -- /usr/local/bin/backup
  once --ticket-file /etc/once/ticket run db-init -- run-migrations
  once lock deploy -- ./deploy.sh
  once list

Exit codes:
  0    the command succeeded, here or elsewhere
  N    the command failed with N, here or elsewhere (128+N: killed by signal N)
  1    the operation failed, or the result is negative
  2    only `once check`: the task has failed
  64   the command line, the environment or a manifest is invalid
  66   there is no task to wait for
  69   no quorum responds, or the store cannot be used; nothing was claimed
  75   the command is still running elsewhere
  79   the outcome of the command is unknown: see `once get NAME`
  126  the command cannot be executed; nothing ran
  127  the command was not found; nothing was claimed")]
pub(super) struct OnceArgs {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    #[command(subcommand)]
    pub(super) command: OnceCommand,
}

#[derive(Debug, Args)]
pub(super) struct CommonArgs {
    /// The namespace to use [default: default]
    #[arg(short, long, global = true, env = "ONCE_NAMESPACE")]
    pub(super) namespace: Option<String>,
    /// Connect to a cluster with the ticket in this file, or put the ticket itself in ONCE_TICKET.
    /// Without a ticket, `once` uses this user's local state.
    #[arg(long, global = true, value_name = "FILE", env = "ONCE_TICKET_FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub(super) ticket_file: Option<PathBuf>,
    /// Reach other nodes through this iroh-relay server when UDP has no direct path. Give all
    /// voters and clients the same URL; a ticket does not contain it.
    #[arg(long, global = true, value_name = "URL", env = "ONCE_RELAY")]
    pub(super) relay: Option<RelayUrl>,
    /// The executor name shown in task listings. In a cluster, the history shows the name of your
    /// ticket instead [default: the host name]
    #[arg(long = "as", global = true, value_name = "WHO", env = "ONCE_EXECUTOR")]
    pub(super) who: Option<String>,
    /// Give up if a quorum of the voters is unreachable for this long. Commands that start together
    /// on one host connect in turns, which can take as long again.
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = duration, env = "ONCE_ANSWER_WITHIN")]
    pub(super) answer_within: Duration,
    /// Print machine-readable JSON.
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Increase logging: -v for info, -vv for debug. RUST_LOG is also supported.
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(super) verbose: u8,
}

impl CommonArgs {
    pub(super) fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum OnceCommand {
    Run(RunArgs),
    Lock(LockArgs),
    /// List the locks in the namespace, with their holders and waiters.
    #[command(after_help = "Examples:\n  once locks\n  once locks --json")]
    Locks,
    Exempt(ExemptArgs),
    Cell(CellArgs),
    Claim(ClaimArgs),
    Finish(FinishArgs),
    Check(CheckArgs),
    Create(CreateArgs),
    List(ListArgs),
    #[command(alias = "describe")]
    Get(GetArgs),
    Wait(WaitArgs),
    Delete(DeleteArgs),
    Reset(ResetArgs),
    Resolve(ResolveArgs),
    Watch(WatchArgs),
    /// Show the audit log: who changed tasks and jobs, and with which ticket (the last 256 changes
    /// of each).
    ///
    /// Without a ticket, only local tasks are shown, and no jobs.
    #[command(
        alias = "deeds",
        after_help = "Examples:\n  once history\n  once history --json"
    )]
    History,
    Apply(ApplyArgs),
    Jobs(JobsArgs),
    Serve(Box<ServeArgs>),
    Init(InitArgs),
    Page(PageArgs),
    Kubeconfig(KubeconfigArgs),
    #[command(name = "apiservice")]
    ApiService(ApiServiceArgs),
    Ticket(TicketArgs),
    Tickets(TicketsArgs),
    Secret(SecretArgs),
    /// Show the status of the cluster. Exit with 0 if it can tolerate another failure.
    ///
    /// Exit with 1 if another voter failure would stop all writes; a voter that is behind or cannot
    /// fsync counts as failed. Exit with 69 if there is no quorum. In a single-voter cluster, exit
    /// with 0 if that voter is healthy.
    #[command(
        after_help = "Examples:\n  once --ticket-file ticket status\n  once --ticket-file ticket status \
             --json"
    )]
    Status,
    Members(MembersArgs),
    Upgrade(UpgradeArgs),
    Cells(CellsArgs),
    Backup(BackupArgs),
    Restore(RestoreArgs),
    Inspect(InspectArgs),
    /// Print a shell completion script.
    #[command(after_help = "Example:\n  once completions bash > /etc/bash_completion.d/once")]
    Completions {
        /// The name of the shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages, one per subcommand, to a directory.
    #[command(after_help = "Example:\n  once man /usr/local/share/man/man1")]
    Man {
        /// The output directory. It must exist.
        folder: PathBuf,
    },
}

/// Use the tasks of `once` from scripts that were written for koncli.
#[derive(Debug, Parser)]
#[command(name = "koncli", version, subcommand_required = true)]
pub(super) struct KoncliArgs {
    #[command(flatten)]
    pub(super) common: CommonArgs,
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
