//! One idempotency key's whole cycle: exclude duplicates, find no response, and store one.

use std::time::Duration;

use anyhow::{Context, Result};

use super::turns::{self, Metric};
use crate::ours::Store;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::systems::etcd::Etcd;
use crate::systems::once_serve::OnceServe;
use crate::systems::raft_once::{Client, RaftOnce};
use crate::systems::redis::Redis;
use crate::systems::{ETCD, ONCE, OURS, REDIS};

const CLIENTS: u64 = 64;

/// Longer than the workload, because one system's expiry would otherwise use another's turn.
const TTL: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Rust(Client),
    Http,
    Etcd,
    Redis,
}

impl turns::Target for Target {
    fn label(self) -> (&'static str, &'static str) {
        match self {
            Self::Rust(Client::Observer) => (OURS, "`reserve`, `commit`"),
            Self::Rust(_) => (OURS, "`reserve`, `commit`, embedded"),
            Self::Http => (ONCE, "`POST .../reserve`, `PUT`"),
            Self::Etcd => (ETCD, "lock, get, put, unlock"),
            Self::Redis => (REDIS, "`SET NX GET`, `SET`, not replicated"),
        }
    }
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut rust = RaftOnce::start(run.directory("reservations")).await?;
    let mut targets = Vec::from([Client::Observer, Client::Leader].map(Target::Rust));
    let (mut once, mut etcd, mut redis) = (None, None, None);
    if let Some(program) = run.available.once.clone() {
        once = Some(OnceServe::start(&program, &run.directory("once"))?);
        targets.push(Target::Http);
    }
    let ours = targets.clone();
    if let Some(program) = run.available.etcd.clone() {
        etcd = Some(Etcd::start(&program, run.directory("etcd")).await?);
        targets.push(Target::Etcd);
    }
    if let Some(program) = run.available.redis.clone() {
        redis = Some(Redis::start(&program, run.directory("redis")).await?);
        targets.push(Target::Redis);
    }
    let cycle = async |target, load| match target {
        Target::Rust(client) => rust.claim_in(Store::Reserved(TTL), client, load).await,
        Target::Http => {
            let once = once.as_mut().context("no once")?;
            once.reserve_and_put(TTL, load).await
        }
        Target::Etcd => {
            let etcd = etcd.as_ref().context("no etcd")?;
            etcd.lock_and_put(TTL, load).await
        }
        Target::Redis => {
            let redis = redis.as_ref().context("no Redis")?;
            redis.reserve_and_set(TTL, load).await
        }
    };
    let results = turns::measure(run, &targets, &[CLIENTS], cycle).await?;
    rust.stop().await;

    let rate = |target| results.get(target, CLIENTS, Metric::Rate);
    let mut ratios = Table::new(&["Rate of keys", "To etcd's", "To Redis's"]);
    for target in ours {
        let (system, case) = turns::Target::label(target);
        let mut row = vec![format!("{system}, {case}")];
        row.extend([Target::Etcd, Target::Redis].map(|other| rate(target).ratio_to(&rate(other))));
        ratios.rows.push(row);
    }
    Ok(vec![Section {
        title: "Idempotency keys".into(),
        text: format!(
            "{CLIENTS} clients each take a random new key, find that it has no response, store \
             one with a TTL of {} s, and give the key up. A \"claim\" below is that whole cycle. \
             Clients are in another process unless the row says embedded, and HTTP and etcd \
             clients send to the Raft leader. {}\n\n\
             etcd is used over gRPC with its lock service. Each client keeps one lease for all its \
             locks and responses, so they expire together; a TTL per key would add a grant. Redis \
             is one server without a replica, and fsyncs its append-only file before it responds \
             (`appendfsync always`).",
            TTL.as_secs(),
            turns::method(run)
        ),
        tables: vec![ratios, results.table(CLIENTS, Target::Etcd)],
        ..Section::default()
    }])
}
