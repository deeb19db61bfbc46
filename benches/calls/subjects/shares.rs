//! Shares: in a namespace with many released names, and with many shards.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::try_join_all;
use raft_once::lease::{Change, Leases, Share};

use super::leases::{HANDOVERS_MAX, leases, lock};
use crate::bench::Bench;
use crate::row::Bound;
use crate::row::Via::{Command, Http};

const SHARDS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn released(b: &Bench) -> Result<()> {
    let filled = leases(&b.observer);
    b.fill(async |name| lock(&filled, name).await).await?;

    let held = filled.acquire(b.inputs.name()).await?;
    for (via, node) in b.nodes() {
        let holders = async || {
            ensure!(leases(node).holders().await?.len() == 1);
            Ok(())
        };
        b.row(via, "holders").time(holders).await;
    }

    let get = async || {
        ensure!(b.http_json("GET /api/leases").await?["total"] == 1);
        Ok(())
    };
    b.row(Http, "GET /api/leases").time(get).await;

    let list = async || {
        ensure!(b.once("locks").await?.contains(held.name()));
        Ok(())
    };
    b.row(Command, "locks").time(list).await;

    for (via, node) in b.nodes() {
        let leases = leases(node);
        let lock_once = async || lock(&leases, &b.inputs.name()).await;
        b.row(via, "lock").paced().time(lock_once).await;

        let _share = join(&leases, SHARDS, SHARDS).await?;
        let row = b.row(via, "lock beside a share");
        row.within(Bound::Claims(10.0))
            .paced()
            .time(lock_once)
            .await;
    }
    Ok(())
}

pub async fn shards(b: &Bench) -> Result<()> {
    for (via, node) in b.nodes() {
        // Another node holds some of the shards, and gives up one in each call.
        let namespace = b.inputs.name();
        let elsewhere = Leases::new(b.other_node(via), &namespace);
        let withheld = (0..HANDOVERS_MAX).map(|n| n * b.size / HANDOVERS_MAX);
        let withheld = withheld.map(|shard| elsewhere.acquire(shard.to_string()));
        let mut withheld = try_join_all(withheld).await?;

        let (leases, free) = (Leases::new(node, &namespace), b.size - HANDOVERS_MAX);
        let mut joined = None;
        let mut join_once = async || {
            if joined.is_none() {
                joined = Some(join(&leases, b.size, free).await?);
            }
            Ok(())
        };
        b.row(via, "join, for each shard")
            .once_for(free)
            .time(&mut join_once)
            .await;
        join_once().await?;

        let mut share = joined.expect("it has joined");
        let move_one = async || {
            let lease = withheld.swap_remove(b.inputs.below(withheld.len()));
            let shard: u32 = lease.name().parse()?;
            lease.release().await?;
            ensure!(gained(&mut share).await? == shard);
            Ok(())
        };
        b.row(via, "move one shard")
            .paced()
            .at_most(HANDOVERS_MAX)
            .time(move_one)
            .await;

        // This also keeps the releases out of the next node's join.
        let mut leaving = Some((share, withheld));
        let mut leave = async || {
            drop(leaving.take());
            while !leases.holders().await?.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        b.row(via, "leave, for each shard")
            .once_for(b.size)
            .time(&mut leave)
            .await;
        leave().await?;
    }
    Ok(())
}

/// Joins a share as its only member, and waits until it has the `free` shards.
async fn join(leases: &Leases, shards: usize, free: usize) -> Result<Share> {
    let mut share = leases.share(0..shards.try_into()?).await?;
    for _ in 0..free {
        gained(&mut share).await?;
    }
    Ok(share)
}

async fn gained(share: &mut Share) -> Result<u32> {
    match share.next().await {
        Some(Change::Gained(shard, _)) => Ok(shard),
        other => bail!("expected a new shard, and got {other:?}"),
    }
}
