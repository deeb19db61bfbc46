//! `once cells`: lists the decided cells of a cluster, or shows the value of one.

use std::io::Write;

use clap::{Args, Subcommand};
use raft_once::admin::DecidedCell;
use raft_once::{DecidedCells, OnceError, StoreId};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::members::require_cluster;
use crate::error::{CliError, ExitResult};
use crate::output::console;
use crate::store::TaskStore;
use crate::store::cluster::{Cluster, RETRY_BACKOFF, retry_while_offline};

/// List the decided cells, or show one cell.
///
/// The entries of maps are omitted. `once inspect --entries` lists those of a backup.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket cells
  once --ticket-file ticket cells get cluster-seed
  once --ticket-file ticket cells get cluster-seed --raw > value")]
pub(super) struct CellsArgs {
    #[command(subcommand)]
    pub(super) command: Option<CellsCommand>,
}

#[derive(Debug, Subcommand)]
pub(super) enum CellsCommand {
    Get(GetCellArgs),
}

/// Show the value of a cell, as the program encoded it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once --ticket-file ticket cells get cluster-seed")]
pub(super) struct GetCellArgs {
    /// The store ID of the cell.
    id: String,
    /// The type name, if several cells have this ID.
    #[arg(long = "type", value_name = "TYPE")]
    type_name: Option<String>,
    /// Print only the raw bytes of the value.
    #[arg(long)]
    pub(super) raw: bool,
}

pub(super) async fn cells(store: &TaskStore, args: &CellsArgs) -> ExitResult {
    let cluster = require_cluster(store)?;
    match &args.command {
        None => list(cluster).await,
        Some(CellsCommand::Get(args)) => get(cluster, args).await,
    }
}

/// Returns the next cell, retrying for up to `--answer-within` while the cluster is unreachable.
async fn next_with_retry(
    cluster: &Cluster,
    cells: &mut DecidedCells,
) -> Result<Option<DecidedCell>, CliError> {
    let deadline = Instant::now() + cluster.retry_timeout;
    loop {
        match cells.next().await.transpose() {
            Err(OnceError::Offline(_)) if Instant::now() < deadline => sleep(RETRY_BACKOFF).await,
            cell => return Ok(cell?),
        }
    }
}

fn proposer_name(cluster: &Cluster, cell: &DecidedCell) -> String {
    let name = cluster.network.name_of(cell.proposer);
    name.unwrap_or_else(|| cell.proposer.to_string())
}

fn as_json(cluster: &Cluster, cell: &DecidedCell) -> Value {
    json!({
        "id": cell.id,
        "type": cell.type_name,
        "bytes": cell.bytes,
        "proposedAt": console::format_time(cell.proposed_at),
        "by": proposer_name(cluster, cell),
        "version": cell.version.as_u64(),
    })
}

/// Prints all cells. There may be millions, so each page is printed before the next one is
/// requested.
async fn list(cluster: &Cluster) -> ExitResult {
    let mut is_first = true;
    let mut cells = DecidedCells::new(&cluster.network, "");
    while let Some(cell) = next_with_retry(cluster, &mut cells).await? {
        if console::is_json() {
            console::print_json(&as_json(cluster, &cell))?;
            continue;
        }

        if is_first {
            is_first = false;
            console::print("DECIDED               BYTES    BY                ID (TYPE)\n")?;
        }
        let line = format!(
            "{:<20}  {:<7}  {:<16}  {} ({})\n",
            console::format_time(cell.proposed_at),
            cell.bytes,
            proposer_name(cluster, &cell),
            console::escape(&cell.id),
            console::escape(&cell.type_name),
        );
        console::print(&line)?;
    }
    Ok(0)
}

/// Prints one cell with its value. Cells of different types can share an ID, and `--type` then
/// selects one.
async fn get(cluster: &Cluster, args: &GetCellArgs) -> ExitResult {
    // Convert the ID to its stored form, in which a long ID is replaced by its digest.
    let id = DecidedCell::id_of(&StoreId::from(args.id.as_str()));
    let mut cells = DecidedCells::new(&cluster.network, id.as_str());
    let mut matches = Vec::new();

    // This is a prefix scan, and exact matches sort first.
    while let Some(cell) = next_with_retry(cluster, &mut cells).await? {
        if cell.id != id {
            break;
        }
        let type_name = args.type_name.as_ref();
        if type_name.is_none_or(|type_name| *type_name == cell.type_name) {
            matches.push(cell);
        }
    }

    let cell = match matches.as_slice() {
        [] => {
            let text = format!(
                "no cell {} is decided; run `once cells` to list all cells",
                args.id
            );
            return Err(CliError::failed(text));
        }
        [cell] => cell,
        candidates => {
            let types: Vec<&str> = candidates.iter().map(|cell| &*cell.type_name).collect();
            let types = types.join(", ");
            return Err(CliError::usage(format!(
                "{} cells have the ID {}: select one of these types with --type: {types}",
                candidates.len(),
                args.id
            )));
        }
    };

    let request = || cell.encoded_value(&cluster.network);
    let value = retry_while_offline(cluster.retry_timeout, request).await?;
    if args.raw {
        let mut out = std::io::stdout().lock();
        let written = out.write_all(&value).and_then(|()| out.flush());
        written.map_err(|error| CliError::failed(format!("cannot write: {error}")))?;
        return Ok(0);
    }

    // Any value can be shown as escaped bytes. A self-describing one is also shown as JSON.
    let mut object = as_json(cluster, cell);
    let mut display_value = value.escape_ascii().to_string();
    object["value"] = display_value.as_str().into();
    if let Some(json) = crate::output::value_json::to_json(&value) {
        display_value = console::escape_json(&json.to_string());
        object["json"] = json;
    }

    let text = format!(
        "id:      {}\ntype:    {}\ndecided: {} by {}, version {}\nvalue:   {} bytes: {}\n",
        console::escape(&cell.id),
        console::escape(&cell.type_name),
        console::format_time(cell.proposed_at),
        proposer_name(cluster, cell),
        cell.version,
        value.len(),
        display_value,
    );
    console::print_result(&object, text)
}
