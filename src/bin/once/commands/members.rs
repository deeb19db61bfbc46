//! `once members`: lists the members of a cluster, and changes or replaces its voters.

use std::time::Duration;

use clap::{Args, Subcommand};
use raft_once::admin::{AdminError, MemberRole, MemberStatus, NetworkStatus, VoterHealth};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::credentials::parse_voter;
use super::outdated_ticket;
use crate::error::{CliError, ExitResult};
use crate::output::console;
use crate::output::progress::Progress;
use crate::output::{confirm, table};
use crate::store::TaskStore;
use crate::store::cluster::{Cluster, retry_while_offline, wait_for_connection_errors};

/// How long a membership change may take before a notice explains the delay.
const SLOW_NOTICE_DELAY: Duration = Duration::from_secs(5);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn require_cluster(store: &TaskStore) -> Result<&Cluster, CliError> {
    match store {
        TaskStore::Cluster(cluster) => Ok(cluster),
        TaskStore::Local(_) => Err(CliError::usage(
            "this needs a cluster: pass a ticket with --ticket-file",
        )),
    }
}

/// Show or change the cluster's voters.
///
/// Start a new voter before adding it, with an empty data directory and a --voters list that
/// includes a running voter.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once members
  once members set a=a.internal:7400,b=b.internal:7400,c=c.internal:7400
  once members replace c        # c lost its disk, and runs with an empty one")]
pub(super) struct MembersArgs {
    #[command(subcommand)]
    command: Option<MembersCommand>,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    Set(SetVotersArgs),
    /// Replace a voter that lost its disk. Start it with an empty data directory first.
    ///
    /// The other voters need a quorum. If the voter still has a data directory, move it aside and
    /// keep it. The old disk can never vote again, so if it may come back, wait for it instead.
    #[command(after_help = "Example:\n  once members replace c")]
    Replace {
        /// The name of the voter.
        name: String,
    },
}

/// Set the voters (1, 3 or 5). All others are permanently removed.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, to add two voters:
  once members set a=a.internal:7400,b=b.internal:7400,c=c.internal:7400,d=d.internal:7400,e=e.internal:7400")]
struct SetVotersArgs {
    /// All voters with their addresses.
    #[arg(value_name = "NAME=HOST:PORT", value_delimiter = ',', required = true, value_parser = parse_voter)]
    voters: Vec<(String, String)>,
    /// Confirm the removal of running voters. Only required on a terminal.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn members(store: &TaskStore, args: &MembersArgs) -> ExitResult {
    let cluster = require_cluster(store)?;

    let members = match &args.command {
        None => list(cluster).await?,
        Some(MembersCommand::Set(args)) => set_voters(cluster, args).await?,
        Some(MembersCommand::Replace { name }) => replace_voter(cluster, name).await?,
    };

    if args.command.is_some()
        && let Some(text) = outdated_ticket::warning(&cluster.ticket_voters, &members)
    {
        console::note(text);
    }
    console::print_result(&members_json(&members), members_table(&members))
}

pub(super) async fn list(cluster: &Cluster) -> Result<Vec<MemberStatus>, AdminError> {
    retry_while_offline(cluster.retry_timeout, || cluster.network.members()).await
}

async fn set_voters(
    cluster: &Cluster,
    args: &SetVotersArgs,
) -> Result<Vec<MemberStatus>, CliError> {
    if !args.yes && confirm::is_interactive() {
        check_keeps_running_voters(&list(cluster).await?, args)?;
    }

    let request = || cluster.network.set_voters(args.voters.clone());
    let members = tokio::select! {
        members = retry_while_offline(cluster.retry_timeout, request) => members?,
        never = explain_delay() => never,
    };

    if let Some(text) = address_mismatch_warning(&members, args) {
        console::note(text);
    }
    Ok(members)
}

async fn replace_voter(cluster: &Cluster, name: &str) -> Result<Vec<MemberStatus>, CliError> {
    let request = || cluster.network.replace_voter(name);
    let members = tokio::select! {
        members = retry_while_offline(cluster.retry_timeout, request) => members?,
        never = explain_delay() => never,
        never = print_progress(cluster, name) => never,
    };

    check_has_directory(cluster, name).await?;
    Ok(members)
}

/// Explains why a change is slow, unless the caller drops this future first.
async fn explain_delay() -> ! {
    sleep(SLOW_NOTICE_DELAY).await;
    console::note(
        "new voters must be reachable and receive a copy of all data first; this can take a while",
    );
    std::future::pending().await
}

/// Shows what a replacement waits for: beside a spinner, or else in a note whenever that changes.
async fn print_progress(cluster: &Cluster, name: &str) -> ! {
    let spinner = Progress::new();
    spinner.spin(format_args!("replacing {name}"));

    let mut printed = None;
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let progress = catch_up_progress(cluster, name).await;
        if progress != printed
            && let Some(text) = &progress
        {
            spinner.spin_or_note(text);
            printed = progress;
        }
    }
}

/// Fails if the voter `name` still runs on a deleted directory. It is then still the member, so its
/// replacement has succeeded without doing anything.
async fn check_has_directory(cluster: &Cluster, name: &str) -> Result<(), CliError> {
    cluster.network.dial_all_voters();
    wait_for_connection_errors(cluster).await;

    let health = health_of(cluster, name).await;
    if !health.is_some_and(|health| health.is_data_dir_missing) {
        return Ok(());
    }

    let message = format!(
        "{name} still runs without its data directory: run `once backup`, restart {name}, and \
         then repeat this command"
    );
    Err(CliError::failed(message))
}

async fn health_of(cluster: &Cluster, name: &str) -> Option<VoterHealth> {
    let status = NetworkStatus::refresh(&cluster.network, false).await;
    status
        .voters
        .iter()
        .find(|voter| voter.name == name)?
        .health
}

/// Describes how far the voter `name` has caught up. Returns `None` unless it is known to lag.
async fn catch_up_progress(cluster: &Cluster, name: &str) -> Option<String> {
    let health = health_of(cluster, name).await;
    let health = health.filter(|health| health.lag > 0)?;
    let progress = health.fault().unwrap_or_else(|| {
        let megabytes = health.received_bytes as f64 / 1e6;
        format!(
            "{megabytes:.1} MB received, {} log entries behind",
            health.lag
        )
    });
    Some(format!("{name}: {progress}"))
}

/// Fails if the new list omits a running voter. This guards against listing only the new voters,
/// which would permanently remove all others.
fn check_keeps_running_voters(
    members: &[MemberStatus],
    args: &SetVotersArgs,
) -> Result<(), CliError> {
    let running = members
        .iter()
        .filter(is_voter)
        .filter(|member| member.error.is_none());
    let removed: Vec<&str> = running
        .map(|member| member.name.as_str())
        .filter(|name| !args.voters.iter().any(|(listed, _)| listed == name))
        .collect();

    if removed.is_empty() {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "these running voters would be removed permanently: {}. List all voters that should \
         remain, or add --yes",
        removed.join(", ")
    )))
}

/// Returns a warning for voters whose actual port differs from the list. A voter advertises its own
/// address when it starts, so the list cannot change it.
fn address_mismatch_warning(members: &[MemberStatus], args: &SetVotersArgs) -> Option<String> {
    let port = |addr: &str| addr.rsplit_once(':').map(|(_, port)| port.to_owned());
    let moved = args.voters.iter().filter_map(|(name, addr)| {
        let member = members.iter().find(|member| member.name == *name)?;
        let is_same_port = port(&member.addr) == port(addr);
        (!is_same_port).then(|| format!("{name} is at {}, not at {addr}", member.addr))
    });
    let moved: Vec<String> = moved.collect();
    if moved.is_empty() {
        return None;
    }

    Some(format!(
        "{}: to move a voter, start it with its new address",
        moved.join("; ")
    ))
}

pub(super) fn is_voter(member: &&MemberStatus) -> bool {
    matches!(member.role, MemberRole::Leader | MemberRole::Voter)
}

pub(super) fn role(member: &MemberStatus) -> &'static str {
    match member.role {
        MemberRole::Leader => "leader",
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::Guest => "guest",
        _ => "unknown",
    }
}

fn members_table(members: &[MemberStatus]) -> String {
    let rows = members.iter().map(|member| {
        let state = member.error.as_deref().unwrap_or("up");
        [&*member.name, &member.addr, role(member), state].map(String::from)
    });
    table::format(["NAME", "ADDRESS", "ROLE", "STATE"], rows)
}

pub(super) fn members_json(members: &[MemberStatus]) -> Vec<Value> {
    let members = members.iter().map(|member| {
        json!({
            "name": member.name,
            "nodeId": member.node_id.to_string(),
            "address": member.addr,
            "role": role(member),
            "up": member.error.is_none(),
            "error": member.error,
        })
    });
    members.collect()
}

#[cfg(test)]
mod tests {
    use raft_once::internal::fixtures::member;

    use super::*;

    #[test]
    fn removing_a_running_voter_needs_confirmation() {
        let members = [
            member("a", None),
            member("b", None),
            member("c", Some("down")),
        ];
        let set = |names: &[&str]| SetVotersArgs {
            voters: names
                .iter()
                .map(|name| (name.to_string(), String::new()))
                .collect(),
            yes: false,
        };
        assert_eq!(
            check_keeps_running_voters(&members, &set(&["a", "b", "d"])),
            Ok(())
        );
        let error = check_keeps_running_voters(&members, &set(&["a"])).unwrap_err();
        assert!(
            error.message.contains("permanently: b."),
            "{}",
            error.message
        );
    }
}
