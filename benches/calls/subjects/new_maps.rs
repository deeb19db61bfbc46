//! A node's first write to a map, which includes the check of its types.

use anyhow::Result;
use futures::future::try_join_all;

use super::maps::{Map, claim};
use crate::bench::Bench;

pub async fn run(b: &Bench) -> Result<()> {
    for (via, node) in b.nodes() {
        let first_write =
            async |node, map: &str| claim(&Map::writer(node, map), &b.inputs.name()).await;

        let new = async || first_write(node, &b.inputs.name()).await;
        b.row(via, "claim, new map").time(new).await;

        let elsewhere = b.other_node(via);
        let (mut maps, _) = b
            .fill(async |map| first_write(elsewhere, map).await)
            .await?;
        let existing = async || {
            let map = maps.swap_remove(b.inputs.below(maps.len()));
            first_write(node, &map).await
        };
        b.row(via, "claim, existing map").time(existing).await;

        let burst = async || {
            let maps = b.inputs.names(b.size);
            try_join_all(maps.iter().map(|map| first_write(node, map))).await?;
            Ok(())
        };
        b.row(via, "claim, all new maps, for each")
            .once_for(b.size)
            .time(burst)
            .await;
    }
    Ok(())
}
