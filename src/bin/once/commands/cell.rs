//! `once cell`: writes, reads or waits for a write-once cell, in a cluster or locally.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read, stdin, stdout};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use raft_once::internal::duration;
use raft_once::{Once, OnceConfig, OnceError};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::cell_value::{self, BYTES_MAX, CELL_TYPE, CellBytes};
use crate::error::{CliError, ExitResult, RUNNING};
use crate::local::LocalCells;
use crate::output::console;
use crate::store::cluster::Cluster;
use crate::store::{LOCAL_POLL_INTERVAL, TaskStore};

/// Write a value once, or read it.
///
/// The first write wins permanently. `once` prints the winning value verbatim, without a trailing
/// newline.
///
/// A write exits with 0 even if an earlier value has won, so compare the output with yours. After
/// exit code 69 it may still win, and is safe to repeat. A value from standard input includes its
/// final newline.
///
/// Cells are not namespaced. A Rust program reads the same cell as `Once::<String>`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  seed=$(once cell seed \"$(openssl rand -hex 16)\")     # the same on each host
  once cell seed                 # reads it; exits with 1 if it is empty
  once cell seed --wait          # waits until it is written
  openssl rand 32 | once cell key - > key     # binary-safe")]
pub(super) struct CellArgs {
    /// The name of the cell.
    name: String,
    /// The value to write, or `-` to read it from standard input. Use `-` for secrets, because
    /// other users can see arguments.
    #[arg(conflicts_with = "wait")]
    value: Option<OsString>,
    /// Wait until the cell has a value.
    #[arg(long)]
    wait: bool,
    /// Wait at most this long, then exit with 75, or with 69 if no quorum confirms that the cell is
    /// empty.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "wait")]
    timeout: Option<Duration>,
}

pub(super) async fn cell(store: &TaskStore, args: &CellArgs) -> ExitResult {
    let name = &*args.name;
    if name.is_empty() {
        return Err(CliError::usage("the cell name must not be empty"));
    }

    let proposed = args.value.as_deref().map(read_value_arg).transpose()?;
    let value = match (proposed, args.wait) {
        (Some(value), _) => {
            store.check_durability()?;
            match store {
                TaskStore::Cluster(cluster) => write(cluster, name, value).await?,
                TaskStore::Local(local) => LocalCells(local).write(name, &value)?,
            }
        }
        (None, false) => {
            let current = match store {
                TaskStore::Cluster(cluster) => read(cluster, name).await?,
                TaskStore::Local(local) => LocalCells(local).read(name)?,
            };
            current.ok_or_else(|| {
                let text = format!("the cell {name} has no value yet: use --wait to wait for one");
                CliError::failed(text)
            })?
        }
        (None, true) => {
            let wait_timeout = args.timeout.unwrap_or(Duration::MAX);
            match timeout(wait_timeout, wait_for_value(store, name)).await {
                Ok(value) => value?,
                Err(_) => read_after_timeout(store, name).await?,
            }
        }
    };

    print_value(name, &value)
}

/// Reads and validates the value argument. `-` means standard input.
fn read_value_arg(argument: &OsStr) -> Result<Vec<u8>, CliError> {
    let mut value = argument.as_bytes().to_vec();
    if argument == "-" {
        value.clear();
        let read = stdin().take(BYTES_MAX as u64 + 1).read_to_end(&mut value);
        read.map_err(|error| CliError::unreadable(Path::new("-"), &error))?;
    }
    cell_value::check(&value).map_err(CliError::usage)?;
    Ok(value)
}

fn open_cell(cluster: &Cluster, name: &str) -> Once<CellBytes> {
    let config = OnceConfig::new().type_name(CELL_TYPE).unchecked();
    Once::writer_with_config(&cluster.network, name, config)
}

/// Proposes `value`, and returns the value that the cell has afterward.
async fn write(cluster: &Cluster, name: &str, value: Vec<u8>) -> Result<Vec<u8>, CliError> {
    let cell = open_cell(cluster, name);
    let message = "no quorum responds, so it is unknown which value the cell gets";
    let offline = CliError::no_response(message);

    let propose = || async { Ok(cell.write(CellBytes(value.clone())).await?) };
    tokio::select! {
        biased;
        written = cluster.request(propose) => match written? {
            Ok(_) => {}
            Err(OnceError::Offline(_)) => return Err(offline),
            Err(OnceError::Encoding(error)) => return Err(CliError::usage(error.to_string())),
            Err(error) => return Err(error.into()),
        },
        () = wait_until_decided_without_quorum(cluster, &cell) => {}
    }

    // The cell is decided now, so read the winning value, which may be an earlier one.
    let winner = cell.read_linearizable().await?;
    Ok(winner.ok_or(offline)?.0)
}

/// Waits until there is no quorum and a single voter has provided the cell's value, which no write
/// could change.
///
/// This polls the local copy, because awaiting the cell would cost a healthy cluster a
/// subscription.
async fn wait_until_decided_without_quorum(cluster: &Cluster, cell: &Once<CellBytes>) {
    while cluster.network.has_quorum() || cell.is_none() {
        sleep(LOCAL_POLL_INTERVAL).await;
    }
}

async fn read(cluster: &Cluster, name: &str) -> Result<Option<Vec<u8>>, CliError> {
    let cell = open_cell(cluster, name);
    let value = cluster.request(|| cell.read_linearizable()).await??;
    Ok(value.map(|value| value.0))
}

async fn wait_for_value(store: &TaskStore, name: &str) -> Result<Vec<u8>, CliError> {
    match store {
        TaskStore::Cluster(cluster) => {
            let cell = open_cell(cluster, name);
            tokio::select! {
                value = cell.await_value() => Ok(value?.0),
                error = cluster.report_outages() => Err(error),
            }
        }
        TaskStore::Local(local) => loop {
            if let Some(value) = LocalCells(local).read(name)? {
                return Ok(value);
            }
            sleep(LOCAL_POLL_INTERVAL).await;
        },
    }
}

/// Reads the cell one last time after a wait has timed out. Only a quorum can confirm that it is
/// empty.
async fn read_after_timeout(store: &TaskStore, name: &str) -> Result<Vec<u8>, CliError> {
    let value = match store {
        TaskStore::Cluster(cluster) => {
            let value = open_cell(cluster, name).read_linearizable().await?;
            value.map(|value| value.0)
        }
        TaskStore::Local(local) => LocalCells(local).read(name)?,
    };

    let message =
        format!("timed out waiting for a value in the cell {name}: use a longer --timeout");
    value.ok_or_else(|| CliError::new(RUNNING, message))
}

/// Prints the value verbatim. On a terminal, it escapes control characters and appends a newline.
fn print_value(name: &str, value: &[u8]) -> ExitResult {
    if console::is_json() {
        let (key, text) = cell_value::json_field(value);
        return console::print_json(&json!({ "name": name, key: text }));
    }

    if !stdout().is_terminal() {
        return console::print_bytes(value);
    }

    let lines = match str::from_utf8(value) {
        Ok(text) => text
            .lines()
            .map(console::escape)
            .collect::<Vec<_>>()
            .join("\n"),
        Err(_) => value.escape_ascii().to_string(),
    };
    console::print_line(lines)
}
