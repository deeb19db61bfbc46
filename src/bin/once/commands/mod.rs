//! The command line of `once`, and the dispatch to its subcommands.
//!
//! A subcommand's arguments are in the file that runs it. The doc comments of the types that derive
//! clap's traits, and of their fields, are the `--help` text.

mod api_port;
mod api_service;
mod apply;
mod backup;
mod cell;
mod cells;
mod claim;
mod command_exit;
mod credentials;
mod exempt;
pub(crate) mod help;
pub(crate) mod ignored;
mod init;
mod inspect;
mod jobs;
pub(crate) mod koncli;
mod list;
mod lock;
mod members;
mod outdated_ticket;
mod repair;
mod run;
mod runtime;
mod serve;
mod status;
mod task_names;
mod task_output;
mod tasks;
mod tick;
mod tickets;
mod upgrade;

use std::path::{Path, PathBuf};

use clap::{CommandFactory, Parser, Subcommand};
use tokio::runtime::Builder;
use tracing::Level;

use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::log;
use crate::output::console;
use crate::process::stop_signals::StopSignals;
use runtime::{block_on, block_on_runtime, with_store};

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
pub(crate) struct OnceArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(subcommand)]
    command: OnceCommand,
}

#[derive(Debug, Subcommand)]
enum OnceCommand {
    Run(run::RunArgs),
    Lock(lock::LockArgs),
    Locks(lock::LocksArgs),
    Exempt(exempt::ExemptArgs),
    Cell(cell::CellArgs),
    Claim(claim::ClaimArgs),
    Finish(claim::FinishArgs),
    Check(tasks::CheckArgs),
    Create(tasks::CreateArgs),
    List(list::ListArgs),
    #[command(alias = "describe")]
    Get(list::GetArgs),
    Wait(tasks::WaitArgs),
    Delete(repair::DeleteArgs),
    Reset(repair::ResetArgs),
    Resolve(repair::ResolveArgs),
    Watch(list::WatchArgs),
    History(tasks::HistoryArgs),
    Apply(apply::ApplyArgs),
    Jobs(jobs::JobsArgs),
    Serve(Box<serve::ServeArgs>),
    Init(init::InitArgs),
    Page(api_port::PageArgs),
    Kubeconfig(api_port::KubeconfigArgs),
    #[command(name = "apiservice")]
    ApiService(api_service::ApiServiceArgs),
    Ticket(tickets::TicketArgs),
    Tickets(tickets::TicketsArgs),
    Secret(credentials::SecretArgs),
    Status(status::StatusArgs),
    Members(members::MembersArgs),
    Upgrade(upgrade::UpgradeArgs),
    Cells(cells::CellsArgs),
    Backup(backup::BackupArgs),
    Restore(backup::RestoreArgs),
    Inspect(inspect::InspectArgs),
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

pub(crate) fn dispatch(once: &OnceArgs) -> ExitResult {
    let common = &once.common;
    // A voter logs warnings by default. The other subcommands log only on request.
    let default_level = matches!(once.command, OnceCommand::Serve(_)).then_some(Level::WARN);
    log::init(common, default_level);

    match &once.command {
        OnceCommand::Run(args) => block_on(run::run(args, common)),
        OnceCommand::Lock(args) => block_on(lock::lock(args, common)),
        OnceCommand::Locks(args) => with_store(lock::locks, args, common),
        OnceCommand::Exempt(args) => exempt::exempt(args),
        OnceCommand::Cell(args) => with_store(cell::cell, args, common),
        OnceCommand::Claim(args) => with_store(claim::claim, args, common),
        OnceCommand::Finish(args) => with_store(claim::finish, args, common),
        OnceCommand::Check(args) => with_store(tasks::check, args, common),
        OnceCommand::Create(args) => with_store(tasks::create, args, common),
        OnceCommand::List(args) => with_store(list::list, args, common),
        OnceCommand::Get(args) => with_store(list::get, args, common),
        OnceCommand::Wait(args) => with_store(tasks::wait, args, common),
        OnceCommand::Delete(args) => with_store(repair::delete_all, args, common),
        OnceCommand::Reset(args) => with_store(repair::reset, args, common),
        OnceCommand::Resolve(args) => with_store(repair::resolve, args, common),
        OnceCommand::Watch(args) => with_store(list::watch, args, common),
        OnceCommand::History(args) => with_store(tasks::history, args, common),
        OnceCommand::Apply(args) => block_on(apply::apply(args, common)),
        OnceCommand::Jobs(args) => block_on(jobs::jobs(args, common)),
        OnceCommand::Serve(args) => {
            let signals = StopSignals::catch()?;
            block_on_runtime(
                Builder::new_multi_thread(),
                serve::serve(args, common, signals),
            )
        }
        OnceCommand::Init(args) => block_on(init::init(args, common)),
        OnceCommand::Page(args) => api_port::page(args, common),
        OnceCommand::Kubeconfig(args) => api_port::kubeconfig(args, common),
        OnceCommand::ApiService(args) => api_service::api_service(args, common),
        OnceCommand::Ticket(args) => tickets::ticket(args, common),
        OnceCommand::Tickets(args) => with_store(tickets::tickets, args, common),
        OnceCommand::Secret(args) => credentials::new_secret(args),
        OnceCommand::Status(args) => with_store(status::status, args, common),
        OnceCommand::Members(args) => with_store(members::members, args, common),
        OnceCommand::Upgrade(args) => with_store(upgrade::upgrade, args, common),
        OnceCommand::Cells(args) => with_store(cells::cells, args, common),
        OnceCommand::Backup(args) => block_on(backup::backup(args, common)),
        OnceCommand::Restore(args) => block_on(backup::restore(args)),
        OnceCommand::Inspect(args) => inspect::inspect(args),
        OnceCommand::Completions { shell } => {
            let mut bytes = Vec::new();
            clap_complete::generate(*shell, &mut OnceArgs::command(), "once", &mut bytes);
            console::print_bytes(&bytes)
        }
        OnceCommand::Man { folder } => write_man_pages(folder),
    }
}

fn write_man_pages(dir: &Path) -> ExitResult {
    clap_mangen::generate_to(OnceArgs::command(), dir)
        .map_err(|error| CliError::io("cannot write manual pages to", dir, &error))?;
    Ok(0)
}
