//! `once cell`: a value that is written once, in a cluster or on one machine.

use std::ffi::OsStr;
use std::io::{IsTerminal, Read, stdin, stdout};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use raft_once::{Error, Once, OnceConfig, ReadError};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::args::Common;
use crate::args::cell::CellArgs;
use crate::cell_value::{self, BYTES_MAX, CELL_TYPE, CellBytes};
use crate::error::{ExitResult, FAILED, Problem, RUNNING, UNAVAILABLE};
use crate::local::LocalCells;
use crate::output::console;
use crate::store::cluster::{Cluster, ask_again};
use crate::store::{LOOK_AGAIN, TaskStore};

pub(crate) async fn cell(store: &TaskStore, common: &Common, args: &CellArgs) -> ExitResult {
    let name = &*args.name;
    if name.is_empty() {
        return Err(Problem::usage("a cell has a name"));
    }
    let offered = args.value.as_deref().map(value_of).transpose()?;
    let value = match (offered, args.wait) {
        (Some(value), _) => {
            store.warn_if_short_lived(common.json);
            match store {
                TaskStore::Cluster(cluster) => write(cluster, name, value).await?,
                TaskStore::Local(here) => LocalCells(here).write(name, &value)?,
            }
        }
        (None, false) => {
            let found = match store {
                TaskStore::Cluster(cluster) => read(cluster, name).await?,
                TaskStore::Local(here) => LocalCells(here).read(name)?,
            };
            found.ok_or_else(|| {
                let text = format!("nobody has written the cell {name} yet: --wait waits for it");
                Problem::new(FAILED, text)
            })?
        }
        (None, true) => match args.timeout {
            None => wait(store, name).await?,
            Some(within) => match timeout(within, wait(store, name)).await {
                Ok(value) => value?,
                Err(_) => after_timeout(store, name).await?,
            },
        },
    };
    show(common, name, &value)
}

/// What the command line offers.
fn value_of(given: &OsStr) -> Result<Vec<u8>, Problem> {
    let mut value = given.as_bytes().to_vec();
    if given == "-" {
        value.clear();
        let read = stdin().take(BYTES_MAX as u64 + 1).read_to_end(&mut value);
        read.map_err(|error| Problem::unreadable(Path::new("-"), &error))?;
    }
    cell_value::check(&value).map_err(Problem::usage)?;
    Ok(value)
}

fn open(cluster: &Cluster, name: &str) -> Once<CellBytes> {
    let config = OnceConfig::new().type_name(CELL_TYPE);
    Once::writer_with_config(&cluster.network, name, config)
}

async fn write(cluster: &Cluster, name: &str, value: Vec<u8>) -> Result<Vec<u8>, Problem> {
    let cell = open(cluster, name);
    let offline = Problem::new(UNAVAILABLE, "no majority of the voters answers");
    let offer = || async {
        let written = cell.write(CellBytes(value.clone())).await;
        written.map_err(|error| match error {
            Error::Offline(_) => offline.clone(),
            Error::Encoding(_, error) => Problem::usage(error.to_string()),
            Error::Denied(_, denied) => denied.into(),
            Error::NetworkDown => Problem::new(UNAVAILABLE, error.to_string()),
        })
    };
    let writing = ask_again(cluster.answer_within, offline.clone(), offer);
    cluster.unless_refused(cluster.saying(writing)).await??;
    // What was written, or what was there before, is known here now.
    let known = cell.read_linearizable().await?;
    Ok(known.ok_or(offline)?.0)
}

async fn read(cluster: &Cluster, name: &str) -> Result<Option<Vec<u8>>, Problem> {
    let cell = open(cluster, name);
    let look = || cell.read_linearizable();
    let looking = ask_again(cluster.answer_within, ReadError::Offline, look);
    let value = cluster.unless_refused(cluster.saying(looking)).await??;
    Ok(value.map(|value| value.0))
}

async fn wait(store: &TaskStore, name: &str) -> Result<Vec<u8>, Problem> {
    match store {
        TaskStore::Cluster(cluster) => {
            let cell = open(cluster, name);
            tokio::select! {
                value = cell.await_value() => Ok(value?.0),
                refused = cluster.say_outages() => Err(refused),
            }
        }
        TaskStore::Local(here) => wait_here(LocalCells(here), name).await,
    }
}

/// Only a quorum can confirm that the cell is empty.
async fn after_timeout(store: &TaskStore, name: &str) -> Result<Vec<u8>, Problem> {
    let value = match store {
        TaskStore::Cluster(cluster) => {
            let value = open(cluster, name).read_linearizable().await?;
            value.map(|value| value.0)
        }
        TaskStore::Local(here) => LocalCells(here).read(name)?,
    };
    let empty = format!("nobody has written the cell {name}: use a longer --timeout");
    value.ok_or_else(|| Problem::new(RUNNING, empty))
}

async fn wait_here(here: LocalCells<'_>, name: &str) -> Result<Vec<u8>, Problem> {
    loop {
        if let Some(value) = here.read(name)? {
            return Ok(value);
        }
        sleep(LOOK_AGAIN).await;
    }
}

/// Prints the value as it is. Only a terminal gets a line, in which nothing moves its cursor.
fn show(common: &Common, name: &str, value: &[u8]) -> ExitResult {
    let text = std::str::from_utf8(value);
    if common.json {
        let (key, value): (_, Value) = match text {
            Ok(text) => ("value", text.into()),
            Err(_) => ("base64", BASE64_STANDARD.encode(value).into()),
        };
        return console::print_json(&json!({ "name": name, key: value }));
    }
    if !stdout().is_terminal() {
        return console::print_bytes(value);
    }
    let lines = match text {
        Ok(text) => text
            .lines()
            .map(console::plain)
            .collect::<Vec<_>>()
            .join("\n"),
        Err(_) => value.escape_ascii().to_string(),
    };
    console::print(&format!("{lines}\n"))
}
