//! `once cells`: what is decided, and what a cell holds.

use std::io::Write;

use raft_once::{DecidedCell, DecidedCells, ReadError, StoreId};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::members::cluster;
use crate::args::Common;
use crate::args::cluster::{Cells, CellsVerb, GetCell};
use crate::error::{ExitResult, FAILED, Problem};
use crate::output::console;
use crate::store::TaskStore;
use crate::store::cluster::{AGAIN, Cluster, ask_again};

pub(crate) async fn cells(store: &TaskStore, common: &Common, args: &Cells) -> ExitResult {
    let cluster = cluster(store)?;
    match &args.verb {
        None => list(cluster, common).await,
        Some(CellsVerb::Get(args)) => get(cluster, common, args).await,
    }
}

/// The next cell. Asks again for as long as `--answer-within` says.
async fn next(cluster: &Cluster, cells: &mut DecidedCells) -> Result<Option<DecidedCell>, Problem> {
    let until = Instant::now() + cluster.answer_within;
    loop {
        match cells.next().await.transpose() {
            Err(ReadError::Offline) if Instant::now() < until => sleep(AGAIN).await,
            cell => return Ok(cell?),
        }
    }
}

fn proposer(cluster: &Cluster, cell: &DecidedCell) -> String {
    let name = cluster.network.name_of(cell.proposer);
    name.unwrap_or_else(|| cell.proposer.to_string())
}

fn as_json(cluster: &Cluster, cell: &DecidedCell) -> Value {
    json!({
        "id": cell.id,
        "type": cell.type_name,
        "bytes": cell.bytes,
        "proposedAt": console::time(cell.proposed_at),
        "by": proposer(cluster, cell),
        "version": cell.version.as_u64(),
    })
}

/// There may be millions: each page is shown before the next one is asked for.
async fn list(cluster: &Cluster, common: &Common) -> ExitResult {
    let mut is_first = true;
    let mut cells = DecidedCells::new(&cluster.network, "");
    while let Some(cell) = next(cluster, &mut cells).await? {
        if common.json {
            console::print_json(&as_json(cluster, &cell))?;
            continue;
        }
        if std::mem::take(&mut is_first) {
            console::print("DECIDED               BYTES    BY                ID (TYPE)\n")?;
        }
        let line = format!(
            "{:<20}  {:<7}  {:<16}  {} ({})",
            console::time(cell.proposed_at),
            cell.bytes,
            proposer(cluster, &cell),
            console::plain(&cell.id),
            console::plain(&cell.type_name),
        );
        console::print(&format!("{line}\n"))?;
    }
    Ok(0)
}

async fn get(cluster: &Cluster, common: &Common, args: &GetCell) -> ExitResult {
    // As it is recorded: long ids are named by their digits.
    let id = DecidedCell::id_of(&StoreId::from(args.id.as_str()));
    let mut cells = DecidedCells::new(&cluster.network, id.as_str());
    let mut found = Vec::new();
    // The cells of this very id come first.
    while let Some(cell) = next(cluster, &mut cells)
        .await?
        .filter(|cell| cell.id == id)
    {
        let wanted = args.type_name.as_ref();
        found.extend(
            wanted
                .is_none_or(|wanted| *wanted == cell.type_name)
                .then_some(cell),
        );
    }
    let cell = match found.as_slice() {
        [] => {
            let text = format!("no cell {} is decided; `once cells` lists all", args.id);
            return Err(Problem::new(FAILED, text));
        }
        [cell] => cell,
        several => {
            let types: Vec<&str> = several.iter().map(|cell| &*cell.type_name).collect();
            let types = types.join(", ");
            return Err(Problem::usage(format!(
                "there are {} cells {}: name one of these types with --type: {types}",
                several.len(),
                args.id
            )));
        }
    };
    let ask = || cell.encoded_value(&cluster.network);
    let value = ask_again(cluster.answer_within, ReadError::Offline, ask).await?;
    if args.raw {
        let mut out = std::io::stdout().lock();
        let written = out.write_all(&value).and_then(|()| out.flush());
        written.map_err(|error| Problem::new(FAILED, format!("cannot write: {error}")))?;
        return Ok(0);
    }
    let mut all = as_json(cluster, cell);
    all["value"] = value.escape_ascii().to_string().into();
    let mut shown = value.escape_ascii().to_string();
    if let Some(json) = crate::output::value_json::of(&value) {
        shown = console::plain_json(&json.to_string());
        all["json"] = json;
    }
    console::result(common.json, &all, || {
        format!(
            "id:      {}\ntype:    {}\ndecided: {} by {}, version {}\nvalue:   {} bytes: {}\n",
            console::plain(&cell.id),
            console::plain(&cell.type_name),
            console::time(cell.proposed_at),
            proposer(cluster, cell),
            cell.version,
            value.len(),
            shown,
        )
    })
}
