//! `once ticket` and `once tickets`: issues, lists and revokes tickets.

use std::io::{self, IsTerminal};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use raft_once::TicketScope;
use raft_once::admin::{Permission, TicketStatus};
use raft_once::internal::duration;
use serde_json::{Value, json};

use super::credentials::{self, ClusterArgs};
use super::members::require_cluster;
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::output::console;
use crate::output::table::{self, time_cell};
use crate::store::TaskStore;
use crate::store::cluster::retry_while_offline;

/// Print a ticket, the credential with which applications and operators use the cluster. Treat it
/// like a password.
///
/// This needs the cluster secret, but no running voter. With --namespace, the ticket is limited to
/// the tasks, locks and jobs of that namespace, and cannot access cells.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once ticket > ticket
  once ticket --may admin --name maria --expires 90d
  once ticket --may read --namespace shop --name dashboard")]
pub(super) struct TicketArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    /// The ticket's permission. `read` is read-only. `run` also creates and runs tasks and writes
    /// cells. `admin` also deletes, resets, manages jobs, takes backups and changes the membership.
    #[arg(long, value_name = "WHAT", default_value = "run")]
    may: Permission,
    /// The name under which `once tickets` lists and revokes the ticket [default: the value of
    /// --may]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Make the ticket expire after this long.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    expires: Option<Duration>,
}

/// Prints a new ticket. This needs only the cluster secret and contacts no voter.
pub(super) fn ticket(args: &TicketArgs, common: &CommonArgs) -> ExitResult {
    let mut scope = TicketScope::new(args.may);
    if let Some(name) = &args.name {
        scope = scope.name(name);
    }
    if let Some(namespace) = &common.namespace {
        scope = scope.namespace(namespace);
    }
    if let Some(expires) = args.expires {
        let at = SystemTime::now().checked_add(expires);
        let at = at.ok_or_else(|| CliError::usage("--expires is too far in the future"))?;
        scope = scope.expires_at(at);
    }
    let ticket = credentials::cluster_builder(&args.cluster)?.ticket_for(scope)?;

    // A single loopback voter is the default of `--voters`. Together with a secret file, it
    // suggests that the operator has forgotten that option.
    if let [(_, addr)] = &*args.cluster.voters
        && args.cluster.secret_file.is_some()
        && addr.starts_with("127.")
        && io::stderr().is_terminal()
    {
        let text =
            format!("this ticket lists only one voter, at {addr}: list all of them with --voters");
        console::note(text);
    }
    if common.relay.is_some() {
        let text = "a ticket does not contain the relay: give its holders --relay or ONCE_RELAY";
        console::note(text);
    }

    console::print_secret(&format!("{ticket}\n"))
}

/// List the tickets that have been used, or revoke a ticket.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once tickets
  once tickets revoke web        # all tickets with this name, permanently")]
pub(super) struct TicketsArgs {
    #[command(subcommand)]
    command: Option<TicketsCommand>,
}

#[derive(Debug, Subcommand)]
enum TicketsCommand {
    /// Permanently revoke all tickets with this name. Their connections are closed immediately.
    ///
    /// Exit with 1 if no ticket of this name has been used, because the name may be misspelled. It
    /// is revoked nevertheless.
    #[command(after_help = "Example:\n  once tickets revoke web")]
    Revoke {
        /// The name of the tickets.
        name: String,
    },
}

pub(super) async fn tickets(store: &TaskStore, args: &TicketsArgs) -> ExitResult {
    let cluster = require_cluster(store)?;
    let network = &cluster.network;
    let list = || retry_while_offline(cluster.retry_timeout, || network.tickets());

    if let Some(TicketsCommand::Revoke { name }) = &args.command {
        let revoke = || network.revoke_ticket(name);
        retry_while_offline(cluster.retry_timeout, revoke).await?;

        // Fail if no ticket of this name was ever used, because the name may be misspelled, and
        // the ticket that was meant would work on.
        let is_unused = |ticket: &TicketStatus| ticket.name == *name && ticket.used_at.is_none();
        if list().await?.iter().any(is_unused) {
            let message = format!(
                "no use of a ticket named {name} is recorded: check the spelling with `once \
                 tickets`. The name {name} is revoked nevertheless"
            );
            return Err(CliError::failed(message));
        }

        let revoked = json!({ "name": name, "revoked": true });
        return console::print_result(&revoked, format!("ticket {name} revoked\n"));
    }

    let tickets = list().await?;
    let entries: Vec<Value> = tickets.iter().map(to_json).collect();
    console::print_result(&entries, table(&tickets))
}

fn expiry(ticket: &TicketStatus) -> Option<SystemTime> {
    ticket.scope.as_ref()?.expiry()
}

fn state(ticket: &TicketStatus) -> &'static str {
    match (ticket.revoked_at, expiry(ticket)) {
        (Some(_), _) => "revoked",
        (None, Some(at)) if at <= SystemTime::now() => "expired",
        _ => "good",
    }
}

fn table(tickets: &[TicketStatus]) -> String {
    let time = |at: Option<SystemTime>| at.map_or("-".into(), time_cell);
    let rows = tickets.iter().map(|ticket| {
        let scope = ticket.scope.as_ref();
        [
            ticket.name.clone(),
            scope.map_or("-".into(), ToString::to_string),
            time(expiry(ticket)),
            time(ticket.used_at),
            state(ticket).into(),
        ]
    });
    let header = ["NAME", "MAY", "EXPIRES", "FIRST USED", "STATE"];
    table::format(header, rows)
}

fn to_json(ticket: &TicketStatus) -> Value {
    json!({
        "name": ticket.name,
        "may": ticket.scope.as_ref().map(ToString::to_string),
        "expires": expiry(ticket).map(console::format_time),
        "firstUsed": ticket.used_at.map(console::format_time),
        "revoked": ticket.revoked_at.map(console::format_time),
        "state": state(ticket),
    })
}
