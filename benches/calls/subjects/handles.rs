//! Calls on a node that keeps many empty cells open, and so watches them.

use anyhow::{Result, ensure};

use super::cells::cell;
use crate::bench::Bench;
use crate::inputs::value_of;

pub async fn run(b: &Bench) -> Result<()> {
    for (via, node) in b.nodes() {
        let open = async |name: &String| {
            let cell = cell(node, name);
            ensure!(cell.when().online().await.is_reached());
            Ok(cell)
        };
        let (mut names, mut cells) = b.fill(open).await?;

        let status = async || {
            ensure!(node.status().cells.len() >= b.size);
            Ok(())
        };
        b.row(via, "status").linear().time(status).await;

        let readiness = async || Ok(node.check_readiness().await?);
        b.row(via, "check_readiness").time(readiness).await;

        b.row(via, "claim").time(async || b.claim(node).await).await;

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

        let wake = async || {
            let (name, open) = names.pop().zip(cells.pop()).expect("more cells than calls");
            cell(b.other_node(via), &name)
                .write(value_of(&name))
                .await?;
            ensure!(*open.wait().await? == value_of(&name));
            Ok(())
        };
        b.row(via, "wait + write elsewhere").time(wake).await;
    }
    Ok(())
}
