//! Backups of a cluster with many entries.

use std::fs::File;

use anyhow::{Result, ensure};
use raft_once::backup::{self, Backup};

use super::maps::{claim, map};
use crate::bench::Bench;
use crate::row::Via::{Command, Voter};

pub async fn run(b: &Bench) -> Result<()> {
    let map = map(&b.observer);
    b.fill(async |key| claim(&map, key).await).await?;

    let check_size = |backup: Backup| {
        ensure!(backup.decided >= b.size as u64);
        Ok(())
    };
    let new_path = || b.path(&b.inputs.name());
    for (via, node) in b.nodes() {
        let save = async || check_size(backup::save(node, &File::create_new(new_path())?).await?);
        b.row(via, "save").linear().time(save).await;
    }

    b.once("backup saved").await?;
    let saved = || File::open(b.path("saved"));
    let check = async || check_size(backup::check(&saved()?).await?);
    b.row(Voter, "check").linear().time(check).await;

    let restore = async || check_size(backup::restore(&saved()?, new_path(), "a").await?);
    b.row(Voter, "restore").linear().time(restore).await;

    for arguments in ["backup NEW", "restore saved --data-dir NEW"] {
        let run = async || {
            let summary = b
                .once_json(&arguments.replace("NEW", &b.inputs.name()))
                .await?;
            ensure!(summary["decided"].as_u64() >= Some(b.size as u64));
            Ok(())
        };
        b.row(Command, arguments).linear().time(run).await;
    }

    let inspect = async || {
        ensure!(b.once("inspect --entries saved").await?.lines().count() >= b.size);
        Ok(())
    };
    b.row(Command, "inspect --entries")
        .linear()
        .time(inspect)
        .await;
    Ok(())
}
