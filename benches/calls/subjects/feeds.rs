//! A write beside many feeds and waiters of other keys of its map.

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;

use super::maps::{claim, map};
use crate::bench::Bench;
use crate::meter::until_quiet;
use crate::row::Bound;

pub async fn run(b: &Bench) -> Result<()> {
    for (via, node) in b.nodes() {
        let map = map(node);
        let write = async || claim(&map, &b.inputs.name()).await;

        // Each feed has one key, and ends with its value.
        let (keys, mut feeds) = (b.inputs.names(b.size), JoinSet::new());
        for key in &keys {
            let mut changes = map.changes(key.clone()..=key.clone());
            feeds.spawn(async move { anyhow::Ok(changes.next().await.context("no change")??.key) });
        }
        until_quiet().await;
        let row = b.row(via, "claim beside changes(range)");
        row.within(Bound::Claims(10.0)).paced().time(write).await;

        ensure!(feeds.try_join_next().is_none(), "an idle feed has ended");
        claim(&map, &keys[0]).await?;
        ensure!(feeds.join_next().await.context("no feed")??? == keys[0]);
        feeds.shutdown().await;

        let mut waiters = JoinSet::new();
        for key in b.inputs.names(b.size) {
            let map = map.clone();
            waiters.spawn(async move { map.wait(&key).await });
        }
        until_quiet().await;
        b.row(via, "claim beside wait(key)")
            .paced()
            .time(write)
            .await;

        ensure!(
            waiters.try_join_next().is_none(),
            "an idle waiter has ended"
        );
        waiters.shutdown().await;
    }
    Ok(())
}
