//! A map with many entries, permanent or expiring.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, TryStreamExt};
use raft_once::{Network, OnceMap, Reserve};

use super::slots;
use crate::bench::Bench;
use crate::inputs::value_of;
use crate::row::Via;

pub type Map = OnceMap<String, String>;

pub fn map(node: &Network) -> Map {
    Map::writer(node, "map")
}

pub fn expiring_map(node: &Network) -> Map {
    Map::expiring(node, "map", Duration::from_secs(3_600))
}

/// Claims a key that must be empty.
pub async fn claim(map: &Map, key: &str) -> Result<()> {
    ensure!(map.claim(key.into(), value_of(key)).await?.is_won());
    Ok(())
}

pub async fn permanent(b: &Bench) -> Result<()> {
    let keys = library(b, map).await?;
    slots::http(b, "/api/maps/map", "", &keys).await;
    Ok(())
}

pub async fn expiring(b: &Bench) -> Result<()> {
    let keys = library(b, expiring_map).await?;
    slots::http(b, "/api/expiring-maps/map", "&ttl=1h", &keys).await;
    Ok(())
}

/// Fills the map, times the calls of the library, and returns the keys.
async fn library(b: &Bench, open: fn(&Network) -> Map) -> Result<Vec<String>> {
    let filled = open(&b.observer);
    let (mut keys, _) = b.fill(async |key| claim(&filled, key).await).await?;
    keys.sort();

    // The listings come first, because the other rows add entries.
    for (via, node) in b.nodes() {
        listings(b, via, &open(node), &keys).await;
        reads(b, via, &open(node), &keys).await;
    }
    for (via, node) in b.nodes() {
        writes(b, via, &open(node), &keys).await;
        watches(b, via, &open(node), &open(b.other_node(via))).await?;
    }
    Ok(keys)
}

async fn listings(b: &Bench, via: Via, map: &Map, keys: &[String]) {
    let iter = async || {
        ensure!(map.iter().try_collect::<Vec<_>>().await?.len() == b.size);
        Ok(())
    };
    b.row(via, "iter").linear().time(iter).await;

    let replay = async || {
        let changes = map.changes(..).take(b.size);
        ensure!(changes.try_collect::<Vec<_>>().await?.len() == b.size);
        Ok(())
    };
    b.row(via, "changes, all").linear().time(replay).await;

    let ten_keys = || {
        let first = b.inputs.below(b.size - 10);
        keys[first].clone()..keys[first + 10].clone()
    };
    let range = async || {
        ensure!(map.range(ten_keys()).try_collect::<Vec<_>>().await?.len() == 10);
        Ok(())
    };
    b.row(via, "range of 10").time(range).await;

    let replay_range = async || {
        let changes = map.changes(ten_keys()).take(10);
        ensure!(changes.try_collect::<Vec<_>>().await?.len() == 10);
        Ok(())
    };
    b.row(via, "changes, range of 10").time(replay_range).await;

    let len = async || {
        ensure!(map.len().await? == b.size as u64);
        Ok(())
    };
    b.row(via, "len").time(len).await;

    let is_empty = async || {
        ensure!(!map.is_empty().await?);
        Ok(())
    };
    b.row(via, "is_empty").time(is_empty).await;
}

async fn reads(b: &Bench, via: Via, map: &Map, keys: &[String]) {
    let get = async || {
        let key = b.inputs.pick(keys);
        ensure!(map.get(key).await? == Some(value_of(key)));
        Ok(())
    };
    b.row(via, "get").time(get).await;

    let miss = async || {
        ensure!(map.get(&b.inputs.name()).await?.is_none());
        Ok(())
    };
    b.row(via, "get, empty").time(miss).await;

    let contains = async || {
        ensure!(map.contains_key(b.inputs.pick(keys)).await?);
        Ok(())
    };
    b.row(via, "contains_key").time(contains).await;

    let init = async || {
        let key = b.inputs.pick(keys);
        ensure!(map.get_or_init(key.clone(), async || String::new()).await? == value_of(key));
        Ok(())
    };
    b.row(via, "get_or_init, decided").time(init).await;

    let spawn = async || {
        let key = b.inputs.pick(keys);
        let work = async || Ok::<_, Infallible>(String::new());
        ensure!(map.get_or_spawn(key.clone(), work).await? == value_of(key));
        Ok(())
    };
    b.row(via, "get_or_spawn, decided").time(spawn).await;
}

async fn writes(b: &Bench, via: Via, map: &Map, keys: &[String]) {
    let win = async || claim(map, &b.inputs.name()).await;
    b.row(via, "claim").time(win).await;

    let lose = async || {
        ensure!(
            !map.claim(b.inputs.pick(keys).clone(), b.inputs.name())
                .await?
                .is_won()
        );
        Ok(())
    };
    b.row(via, "claim, lost").time(lose).await;

    reservations(b, via, map).await;
}

pub async fn reservations(b: &Bench, via: Via, map: &Map) {
    let init = async || {
        let key = b.inputs.name();
        ensure!(
            map.get_or_init(key.clone(), async || value_of(&key))
                .await?
                == value_of(&key)
        );
        Ok(())
    };
    b.row(via, "get_or_init").time(init).await;

    let spawn = async || {
        let key = b.inputs.name();
        let value = value_of(&key);
        let work = async move || Ok::<_, Infallible>(value);
        ensure!(map.get_or_spawn(key.clone(), work).await? == value_of(&key));
        Ok(())
    };
    b.row(via, "get_or_spawn").time(spawn).await;

    let commit = async || {
        let key = b.inputs.name();
        let Reserve::Granted(reservation) = map.reserve(key.clone()).await? else {
            bail!("a new key is decided");
        };
        ensure!(reservation.commit(value_of(&key)).await? == value_of(&key));
        Ok(())
    };
    b.row(via, "reserve + commit").time(commit).await;

    let release = async || {
        let Some(Reserve::Granted(reservation)) = map.try_reserve(b.inputs.name()).await? else {
            bail!("a new key is decided or held");
        };
        Ok(reservation.release().await?)
    };
    b.row(via, "try_reserve + release").time(release).await;
}

async fn watches(b: &Bench, via: Via, map: &Map, elsewhere: &Map) -> Result<()> {
    let wait = async || {
        let key = b.inputs.name();
        let (value, claimed) = tokio::join!(map.wait(&key), claim(elsewhere, &key));
        claimed?;
        ensure!(value? == value_of(&key));
        Ok(())
    };
    b.row(via, "wait + claim elsewhere").time(wait).await;

    let latest = elsewhere.write(b.inputs.name(), String::new()).await?;
    let mut changes = map.changes_since(latest, ..);
    let follow = async || {
        let key = b.inputs.name();
        claim(elsewhere, &key).await?;
        ensure!(changes.next().await.context("the feed has ended")??.key == key);
        Ok(())
    };
    b.row(via, "next change + claim elsewhere")
        .time(follow)
        .await;
    Ok(())
}
