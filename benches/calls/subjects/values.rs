//! Calls on large values.

use anyhow::{Result, ensure};
use raft_once::{Network, OnceMap};

use super::cells::cell;
use crate::bench::Bench;
use crate::cluster::output_of;
use crate::row::Via::{self, Command, Http};

/// Keeps the log short enough that the voters do not flush during most rows.
const WRITES_MAX: usize = 5;

pub async fn run(b: &Bench) -> Result<()> {
    let (name, value) = (b.inputs.name(), b.inputs.text(b.size));
    cell(&b.voter, &name).write(value.clone()).await?;
    OnceMap::writer(&b.voter, "map")
        .write(name.clone(), value.clone())
        .await?;

    for (via, node) in b.nodes() {
        library(b, via, node, &name, &value).await;
    }

    let get = async || {
        ensure!(b.http(&format!("GET /api/cells/{name}"), "", 200).await? == value);
        Ok(())
    };
    b.row(Http, "GET").linear().time(get).await;

    let put = async |key: &str| {
        ensure!(
            b.http(&format!("PUT /api/maps/map/{key}"), &value, 200)
                .await?
                == value
        );
        Ok(())
    };
    let win = async || put(&b.inputs.name()).await;
    b.row(Http, "PUT")
        .linear()
        .at_most(WRITES_MAX)
        .time(win)
        .await;
    let lose = async || put(&name).await;
    b.row(Http, "PUT, lost")
        .linear()
        .at_most(WRITES_MAX)
        .time(lose)
        .await;

    let read = async || {
        ensure!(b.once(&format!("cell {name}")).await?.trim() == value);
        Ok(())
    };
    b.row(Command, "cell").linear().time(read).await;

    std::fs::write(b.path("value"), &value)?;
    let write = async || {
        let mut command = b.command(&format!("cell {} -", b.inputs.name()));
        command.stdin(std::fs::File::open(b.path("value"))?);
        ensure!(output_of(command).await?.trim() == value);
        Ok(())
    };
    b.row(Command, "cell NAME -")
        .linear()
        .at_most(WRITES_MAX)
        .time(write)
        .await;
    Ok(())
}

async fn library(b: &Bench, via: Via, node: &Network, name: &str, value: &str) {
    let map = OnceMap::<String, String>::writer(node, "map");
    let write = |call| b.row(via, call).linear().at_most(WRITES_MAX);

    let read = async || {
        ensure!(cell(node, name).read_linearizable().await?.as_deref() == Some(value));
        Ok(())
    };
    b.row(via, "cell: read_linearizable")
        .linear()
        .time(read)
        .await;

    let get = async || {
        ensure!(map.get(name).await?.as_deref() == Some(value));
        Ok(())
    };
    b.row(via, "map: get").linear().time(get).await;

    let contains = async || {
        ensure!(map.contains_key(name).await?);
        Ok(())
    };
    b.row(via, "map: contains_key").time(contains).await;

    let win_cell = async || {
        ensure!(
            cell(node, &b.inputs.name())
                .claim(value.into())
                .await?
                .is_won()
        );
        Ok(())
    };
    write("cell: claim").time(win_cell).await;

    let lose_cell = async || {
        ensure!(!cell(node, name).claim(value.to_lowercase()).await?.is_won());
        Ok(())
    };
    write("cell: claim, lost").time(lose_cell).await;

    let win_key = async || {
        ensure!(map.claim(b.inputs.name(), value.into()).await?.is_won());
        Ok(())
    };
    write("map: claim").time(win_key).await;

    let lose_key = async || {
        ensure!(!map.claim(name.into(), value.to_lowercase()).await?.is_won());
        Ok(())
    };
    write("map: claim, lost").time(lose_key).await;
}
