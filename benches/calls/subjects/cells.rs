//! Cells and the cluster's status, among many decided cells. Each call opens a new handle.

use anyhow::{Result, bail, ensure};
use futures::TryStreamExt;
use raft_once::admin::DecidedCells;
use raft_once::{Network, Once, Reserve};

use super::slots;
use crate::bench::Bench;
use crate::inputs::value_of;
use crate::row::Via::{self, Command, Http};

pub async fn run(b: &Bench) -> Result<()> {
    let names = fill(b).await?;

    // The listings come first, because the other rows add cells.
    listings(b, &names).await;
    status(b).await;
    for (via, node) in b.nodes() {
        reads(b, via, node, &names).await;
        writes(b, via, node, &names).await;
    }
    slots::http(b, "/api/cells", "", &names).await;
    commands(b, &names).await;
    Ok(())
}

/// Lists more cells than a voter's cache holds.
pub async fn many(b: &Bench) -> Result<()> {
    listings(b, &fill(b).await?).await;
    Ok(())
}

/// Decides the cells, and returns their names.
pub async fn fill(b: &Bench) -> Result<Vec<String>> {
    // Not through the observer, which would remember the values and read none of them.
    let write = async |name: &String| {
        ensure!(cell(&b.voter, name).claim(value_of(name)).await?.is_won());
        Ok(())
    };
    Ok(b.fill(write).await?.0)
}

pub fn cell(node: &Network, name: &str) -> Once<String> {
    Once::writer(node, name)
}

async fn listings(b: &Bench, names: &[String]) {
    for (via, node) in b.nodes() {
        let all = async || {
            let cells: Vec<_> = DecidedCells::new(node, "").try_collect().await?;
            ensure!(cells.len() >= b.size);
            Ok(())
        };
        b.row(via, "DecidedCells").linear().time(all).await;

        let one = async || {
            let prefix = b.inputs.pick(names);
            let cells: Vec<_> = DecidedCells::new(node, prefix).try_collect().await?;
            ensure!(cells.len() == 1);
            Ok(())
        };
        b.row(via, "DecidedCells, one prefix").time(one).await;
    }

    let list = async || {
        ensure!(b.once("cells").await?.lines().count() >= b.size);
        Ok(())
    };
    b.row(Command, "cells").linear().time(list).await;
}

async fn status(b: &Bench) {
    for (via, node) in b.nodes() {
        let members = async || {
            ensure!(node.members().await?.len() == 3);
            Ok(())
        };
        b.row(via, "members").time(members).await;

        let upgrade = async || Ok(node.upgrade_status().await.map(drop)?);
        b.row(via, "upgrade_status").time(upgrade).await;

        let tickets = async || Ok(node.tickets().await.map(drop)?);
        b.row(via, "tickets").time(tickets).await;
    }

    let get = async || {
        ensure!(b.http_json("GET /api/status").await?["isConnected"] == true);
        Ok(())
    };
    b.row(Http, "GET /api/status").time(get).await;

    for subcommand in ["status", "members", "upgrade", "tickets"] {
        let run = async || b.once_json(subcommand).await.map(drop);
        b.row(Command, subcommand).time(run).await;
    }
}

async fn reads(b: &Bench, via: Via, node: &Network, names: &[String]) {
    let decided = async || {
        let name = b.inputs.pick(names);
        ensure!(cell(node, name).read_linearizable().await? == Some(value_of(name)));
        Ok(())
    };
    b.row(via, "read_linearizable").time(decided).await;

    let empty = async || {
        ensure!(
            cell(node, &b.inputs.name())
                .read_linearizable()
                .await?
                .is_none()
        );
        Ok(())
    };
    b.row(via, "read_linearizable, empty").time(empty).await;

    let wait = async || {
        let name = b.inputs.pick(names);
        ensure!(*cell(node, name).wait().await? == value_of(name));
        Ok(())
    };
    b.row(via, "wait").time(wait).await;

    let online = async || {
        ensure!(
            cell(node, &b.inputs.name())
                .when()
                .online()
                .await
                .is_reached()
        );
        Ok(())
    };
    b.row(via, "when().online").time(online).await;

    let init = async || {
        let name = b.inputs.pick(names);
        let cell = cell(node, name);
        ensure!(*cell.get_or_init(async || String::new()).await? == value_of(name));
        Ok(())
    };
    b.row(via, "get_or_init, decided").time(init).await;
}

async fn writes(b: &Bench, via: Via, node: &Network, names: &[String]) {
    b.row(via, "claim").time(async || b.claim(node).await).await;

    let lose = async || {
        let cell = cell(node, b.inputs.pick::<String>(names));
        ensure!(!cell.claim(b.inputs.name()).await?.is_won());
        Ok(())
    };
    b.row(via, "claim, lost").time(lose).await;

    let wake = async || {
        let name = b.inputs.name();
        let (here, there) = (cell(node, &name), cell(b.other_node(via), &name));
        let (value, written) = tokio::join!(here.wait(), there.write(value_of(&name)));
        written?;
        ensure!(*value? == value_of(&name));
        Ok(())
    };
    b.row(via, "wait + write elsewhere").time(wake).await;

    let init = async || {
        let name = b.inputs.name();
        let cell = cell(node, &name);
        ensure!(*cell.get_or_init(async || value_of(&name)).await? == value_of(&name));
        Ok(())
    };
    b.row(via, "get_or_init").time(init).await;

    let commit = async || {
        let name = b.inputs.name();
        let Reserve::Granted(reservation) = cell(node, &name).reserve().await? else {
            bail!("a new cell is decided");
        };
        ensure!(reservation.commit(value_of(&name)).await? == value_of(&name));
        Ok(())
    };
    b.row(via, "reserve + commit").time(commit).await;
}

async fn commands(b: &Bench, names: &[String]) {
    let write = async || {
        let name = b.inputs.name();
        let value = value_of(&name);
        ensure!(b.once(&format!("cell {name} {value}")).await?.trim() == value);
        Ok(())
    };
    b.row(Command, "cell NAME VALUE").time(write).await;

    for subcommand in ["cell", "cell --wait", "cells get"] {
        let read = async || {
            let name = b.inputs.pick(names);
            ensure!(
                b.once(&format!("{subcommand} {name}"))
                    .await?
                    .contains(&value_of(name))
            );
            Ok(())
        };
        b.row(Command, subcommand).time(read).await;
    }
}
