//! `once upgrade`: shows the feature level of each voter during a rolling upgrade, and finalizes
//! it.

use clap::Args;
use raft_once::admin::{AdminError, UpgradeStatus};
use serde_json::{Value, json};

use super::members::require_cluster;
use crate::error::{CliError, ExitResult};
use crate::output::{confirm, console, table};
use crate::store::TaskStore;

/// Show the feature levels of the cluster and its voters, or finalize a rolling upgrade.
///
/// Several releases can have the same level. An upgrade between those does not show here, and needs
/// no `--finalize`.
///
/// During an upgrade to a higher level, each voter can be rolled back to the old release. After
/// `--finalize`, none can, and the cluster uses the features of the new release.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket upgrade
  once --ticket-file ticket upgrade --finalize")]
pub(super) struct UpgradeArgs {
    /// Finalize the upgrade. All voters must be up and running the new release.
    #[arg(long)]
    finalize: bool,
    /// Confirm the finalization. Only required on a terminal.
    #[arg(long, requires = "finalize")]
    yes: bool,
}

pub(super) async fn upgrade(store: &TaskStore, args: &UpgradeArgs) -> ExitResult {
    let cluster = require_cluster(store)?;
    if args.finalize && !args.yes && confirm::is_interactive() {
        return Err(CliError::usage(
            "after finalizing, no voter can roll back to the old release, except from an earlier \
             backup. Upgrade `once` on the operators' machines first, then add --yes",
        ));
    }

    let network = &cluster.network;
    let request = || async {
        if args.finalize {
            network.finalize_upgrade().await
        } else {
            network.upgrade_status().await
        }
    };
    let status = cluster
        .request(request)
        .await?
        .map_err(|error| match error {
            AdminError::Offline(cause) if args.finalize => CliError::no_response(format!(
                "{cause}; try again, and keep the new release on all voters until you have a result"
            )),
            error => error.into(),
        })?;
    console::print_result(&to_json(&status), to_text(&status))
}

fn to_text(status: &UpgradeStatus) -> String {
    let rows = status.voters.iter().map(|(name, level)| {
        let level = level.map_or("no answer".into(), |level| level.to_string());
        [name.clone(), level]
    });

    let missing = status.missing();
    let outdated = status.outdated();
    let advice = if !missing.is_empty() {
        format!(
            "start these voters, or replace them: {}",
            missing.join(", ")
        )
    } else if !outdated.is_empty() {
        format!(
            "upgrade these voters, one after the other: {}",
            outdated.join(", ")
        )
    } else if status.can_finalize() {
        "all voters support a higher level, and can still roll back. To end the upgrade, run \
         `once upgrade --finalize`"
            .into()
    } else {
        "there is nothing to finalize. Several releases can have the same level, so run `once \
         --version` on a voter's host to see its release"
            .into()
    };

    let table = table::format(["VOTER", "LEVEL"], rows);
    format!(
        "{table}level of the cluster: {}\n{}\n",
        status.level,
        console::escape(&advice)
    )
}

fn to_json(status: &UpgradeStatus) -> Value {
    let voters = status.voters.iter();
    let voters = voters.map(|(name, level)| json!({ "name": name, "level": level }));
    json!({
        "level": status.level,
        "voters": voters.collect::<Value>(),
        "canFinalize": status.can_finalize(),
    })
}
