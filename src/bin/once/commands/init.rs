//! `once init`: lets voters with empty data directories start a new cluster.

use std::cell::RefCell;
use std::time::Duration;

use clap::Args;
use raft_once::Network;
use raft_once::internal::{Initialized, init_cluster};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::credentials::{ClusterArgs, cluster_builder};
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::output::console;
use crate::store::cluster::{join, leave};
use crate::store::load_ticket;

/// How often the command looks for a new obstacle to report. An ordinary start is over sooner.
const NOTICE_INTERVAL: Duration = Duration::from_secs(2);

/// Start a new cluster on voters that wait with empty data directories.
///
/// This needs either an admin ticket, or the secret and the voter list. It waits until all voters
/// are up, for as long as --answer-within allows, and prints the cluster's ID. If any voter has
/// data, it changes nothing and exits with 0.
///
/// Run it by hand, once. After the loss of all disks, an automatic run would start a second
/// cluster, in which cells get new values and tasks run again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file admin init
  once init --secret-file secret --voters a=a.internal:7400,b=b.internal:7400,c=c.internal:7400")]
pub(super) struct InitArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) async fn init(args: &InitArgs, common: &CommonArgs) -> ExitResult {
    let network = connect(args, common).await?;
    let result = wait_for_cluster(&network, common).await;
    leave(&network).await;

    let Initialized { id, is_new } = result?;
    let object = json!({ "clusterId": id.to_string(), "started": is_new });
    let text = if is_new {
        format!("started the cluster {id}\n")
    } else {
        format!("the cluster {id} already exists, so nothing was changed\n")
    };
    console::print_result(&object, text)
}

/// Starts an observer with the ticket or with the secret. Refuses both together, because they may
/// name two clusters, and a start of the wrong one cannot be undone.
async fn connect(args: &InitArgs, common: &CommonArgs) -> Result<Network, CliError> {
    if let Some(ticket) = load_ticket(common)? {
        if args.cluster.names_a_cluster() {
            return Err(CliError::usage(
                "a ticket is set as well as a voter list or a secret file, and they may name two \
                 clusters. To use the list, omit --ticket-file and unset ONCE_TICKET_FILE and \
                 ONCE_TICKET. To use the ticket, omit --voters and --secret-file, and unset \
                 ONCE_VOTERS and ONCE_SECRET_FILE",
            ));
        }
        return join(ticket, common).await;
    }

    let mut builder = cluster_builder(&args.cluster)?;
    if let Some(relay) = &common.relay {
        builder = builder.relay(relay.to_string());
    }
    Ok(builder.start().await?)
}

/// Keeps up the voters' permission until they have a cluster, or `--answer-within` has passed.
async fn wait_for_cluster(network: &Network, common: &CommonArgs) -> Result<Initialized, CliError> {
    let obstacle = RefCell::new(String::from("no voter responds"));
    let started_at = Instant::now();

    let give_up = async {
        let mut reported = String::new();
        loop {
            let remaining = common.answer_within.saturating_sub(started_at.elapsed());
            sleep(remaining.min(NOTICE_INTERVAL)).await;
            if let Some(refusal) = network.permanent_fault() {
                return refusal;
            }

            let current = obstacle.borrow().clone();
            if remaining <= NOTICE_INTERVAL {
                return format!("no cluster has started: {current}");
            }
            if current != reported {
                console::note(format!("waiting: {current}"));
                reported = current;
            }
        }
    };

    tokio::select! {
        biased;
        result = init_cluster(network, |latest| drop(obstacle.replace(latest))) => Ok(result?),
        reason = give_up => Err(CliError::unavailable(reason)),
    }
}
