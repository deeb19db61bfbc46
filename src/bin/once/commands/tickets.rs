//! `once ticket` and `once tickets`: who may use the cluster.

use std::io::{self, IsTerminal};
use std::time::SystemTime;

use raft_once::{TicketScope, TicketStatus, TicketsError};
use serde_json::{Value, json};

use super::members::cluster;
use super::serve;
use crate::args::Common;
use crate::args::cluster::{TicketArgs, Tickets, TicketsVerb};
use crate::error::{ExitResult, Problem};
use crate::output::console;
use crate::store::TaskStore;
use crate::store::cluster::ask_again;

/// Prints a new ticket. No voter is asked.
pub(crate) fn ticket(args: &TicketArgs, common: &Common) -> ExitResult {
    let mut scope = TicketScope::new(args.may);
    if let Some(name) = &args.name {
        scope = scope.name(name);
    }
    if let Some(namespace) = &common.namespace {
        scope = scope.namespace(namespace);
    }
    if let Some(expires) = args.expires {
        let at = SystemTime::now().checked_add(expires);
        let at = at.ok_or_else(|| Problem::usage("the ticket would expire too late"))?;
        scope = scope.expires_at(at);
    }
    let ticket = serve::builder(&args.cluster)?.ticket_for(scope)?;
    if let ([(_, addr)], Some(_)) = (&*args.cluster.voters, &args.cluster.secret_file)
        && addr.starts_with("127.")
        && io::stderr().is_terminal()
    {
        let text = format!("this ticket names one voter, at {addr}: name all with --voters");
        console::note(common.json, &text);
    }
    if common.relay.is_some() {
        let text = "a ticket does not contain the relay: give its holders --relay or ONCE_RELAY";
        console::note(common.json, text);
    }
    console::print_secret(common.json, &format!("{ticket}\n"))
}

pub(crate) async fn tickets(store: &TaskStore, common: &Common, args: &Tickets) -> ExitResult {
    let cluster = cluster(store)?;
    let network = &cluster.network;
    if let Some(TicketsVerb::Revoke { name }) = &args.verb {
        let revoke = || network.revoke_ticket(name);
        ask_again(cluster.answer_within, TicketsError::Offline, revoke).await?;
        let list = || network.tickets();
        let known = ask_again(cluster.answer_within, TicketsError::Offline, list).await?;
        let is_unused = |ticket: &TicketStatus| ticket.name == *name && ticket.used_at.is_none();
        if known.iter().any(is_unused) {
            let text = format!("nobody has used a ticket called {name}: see `once tickets`");
            console::note(common.json, &text);
        }
        let revoked = json!({ "name": name, "revoked": true });
        return console::result(common.json, &revoked, || format!("ticket {name} revoked\n"));
    }
    let list = || network.tickets();
    let tickets = ask_again(cluster.answer_within, TicketsError::Offline, list).await?;
    let all: Vec<Value> = tickets.iter().map(json).collect();
    console::result(common.json, &all, || table(&tickets))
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
    let time = |at: Option<SystemTime>| at.map_or("-".into(), console::time);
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
    let head = ["NAME", "MAY", "EXPIRES", "FIRST USED", "STATE"];
    console::plain_table(head, rows)
}

fn json(ticket: &TicketStatus) -> Value {
    json!({
        "name": ticket.name,
        "may": ticket.scope.as_ref().map(ToString::to_string),
        "expires": expiry(ticket).map(console::time),
        "firstUsed": ticket.used_at.map(console::time),
        "revoked": ticket.revoked_at.map(console::time),
        "state": state(ticket),
    })
}
