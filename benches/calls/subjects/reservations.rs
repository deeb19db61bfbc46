//! Reservations and initializers: beside many held keys, and with many callers for one key.

use std::cell::Cell;

use anyhow::{Result, bail, ensure};
use futures::future::try_join_all;
use raft_once::Reserve;

use super::cells::cell;
use super::maps::{self, expiring_map};
use crate::bench::Bench;
use crate::inputs::value_of;
use crate::row::Via::Http;

pub async fn held(b: &Bench) -> Result<()> {
    let holder = expiring_map(&b.observer);
    let reserve = async |key: &String| match holder.reserve(key.clone()).await? {
        Reserve::Granted(reservation) => Ok(reservation),
        Reserve::Decided(_) => bail!("a new key is decided"),
    };
    let (keys, reservations) = b.fill(reserve).await?;

    for (via, node) in b.nodes() {
        let map = expiring_map(node);
        maps::reservations(b, via, &map).await;

        let refused = async || {
            ensure!(
                map.try_reserve(b.inputs.pick(&keys).clone())
                    .await?
                    .is_none()
            );
            Ok(())
        };
        b.row(via, "try_reserve, held").time(refused).await;
    }

    let reserve_over_http = async |key: &str, status| {
        let request = format!("POST /api/expiring-maps/map/{key}/reserve?id={key}");
        b.http(&request, "", status).await.map(drop)
    };
    let refused = async || reserve_over_http(b.inputs.pick::<String>(&keys), 409).await;
    b.row(Http, "reserve, held").time(refused).await;

    let key = b.inputs.name();
    let renew = async || reserve_over_http(&key, 202).await;
    b.row(Http, "reserve, to renew").time(renew).await;

    ensure!(reservations.iter().all(|reservation| reservation.is_held()));
    Ok(())
}

pub async fn contended(b: &Bench) -> Result<()> {
    for (via, node) in b.nodes() {
        let on_cell = async || {
            let (name, runs) = (b.inputs.name(), Cell::new(0));
            let caller = async || {
                let init = async || counted_value(&name, &runs);
                ensure!(*cell(node, &name).get_or_init(init).await? == value_of(&name));
                Ok(())
            };
            try_join_all((0..b.size).map(|_| caller())).await?;
            ensure!(runs.get() == 1);
            Ok(())
        };
        b.row(via, "cell: get_or_init, all")
            .linear()
            .time(on_cell)
            .await;

        let map = expiring_map(node);
        let on_key = async || {
            let (key, runs) = (b.inputs.name(), Cell::new(0));
            let caller = async || {
                let init = async || counted_value(&key, &runs);
                ensure!(map.get_or_init(key.clone(), init).await? == value_of(&key));
                Ok(())
            };
            try_join_all((0..b.size).map(|_| caller())).await?;
            ensure!(runs.get() == 1);
            Ok(())
        };
        b.row(via, "expiring: get_or_init, all")
            .linear()
            .time(on_key)
            .await;
    }
    Ok(())
}

fn counted_value(name: &str, runs: &Cell<usize>) -> String {
    runs.set(runs.get() + 1);
    value_of(name)
}
