//! Claims with a TTL, beside a plain map, etcd's leases and Redis.

use std::time::Duration;

use anyhow::{Context, Result};

use super::turns::{self, Metric};
use crate::ours::Store;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::systems::etcd::{Etcd, Leases};
use crate::systems::raft_once::{Client, RaftOnce};
use crate::systems::redis::Redis;
use crate::systems::{ETCD, OURS, REDIS};

/// Longer than the workload, because one system's expiry would otherwise use another's turn.
const TTL: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Expiring(Client),
    Plain(Client),
    Etcd(Leases),
    Redis,
}

impl turns::Target for Target {
    fn label(self) -> (&'static str, &'static str) {
        match self {
            Self::Expiring(Client::Observer) => (OURS, "expiring map"),
            Self::Expiring(_) => (OURS, "expiring map, embedded"),
            Self::Plain(Client::Observer) => (OURS, "plain map"),
            Self::Plain(_) => (OURS, "plain map, embedded"),
            Self::Etcd(Leases::PerKey) => (ETCD, "one lease per key"),
            Self::Etcd(Leases::Shared) => (ETCD, "one shared lease"),
            Self::Redis => (REDIS, "`SET NX EX`, not replicated"),
        }
    }
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    // Separate clusters, so that neither map pays for the other's snapshots.
    let mut expiring = RaftOnce::start(run.directory("expiring")).await?;
    let mut plain = RaftOnce::start(run.directory("plain")).await?;
    let locations = [
        (Client::Observer, "in another process"),
        (Client::Leader, "embedded in the leader"),
    ];
    let mut targets = Vec::new();
    for (client, _) in locations {
        targets.extend([Target::Expiring(client), Target::Plain(client)]);
    }
    let (mut etcd, mut redis) = (None, None);
    if let Some(program) = run.available.etcd.clone() {
        etcd = Some(Etcd::start(&program, run.directory("etcd")).await?);
        targets.extend([Leases::PerKey, Leases::Shared].map(Target::Etcd));
    }
    if let Some(program) = run.available.redis.clone() {
        redis = Some(Redis::start(&program, run.directory("redis")).await?);
        targets.push(Target::Redis);
    }
    let claim = async |target, load| match target {
        Target::Expiring(client) => {
            expiring
                .claim_in(Store::ExpiringMap(TTL), client, load)
                .await
        }
        Target::Plain(client) => plain.claim_in(Store::RandomMap, client, load).await,
        Target::Etcd(leases) => {
            let etcd = etcd.as_ref().context("no etcd")?;
            etcd.claim_expiring(leases, TTL, load).await
        }
        Target::Redis => {
            let redis = redis.as_ref().context("no Redis")?;
            redis.claim_expiring(TTL, load).await
        }
    };
    let clients = run.plan.clients;
    let results = turns::measure(run, &targets, &[clients], claim).await?;
    expiring.stop().await;
    plain.stop().await;

    let mut ratios = Table::new(&[
        "Rate of the expiring map",
        "To a plain map's",
        "To etcd's, lease per key",
        "To etcd's, shared lease",
        "To Redis's",
    ]);
    for (client, location) in locations {
        let rate = |target| results.get(target, clients, Metric::Rate);
        let others = [
            Target::Plain(client),
            Target::Etcd(Leases::PerKey),
            Target::Etcd(Leases::Shared),
            Target::Redis,
        ];
        let mut row = vec![format!("Clients {location}")];
        row.extend(others.map(|other| rate(Target::Expiring(client)).ratio_to(&rate(other))));
        ratios.rows.push(row);
    }
    Ok(vec![Section {
        title: "Claims with a TTL".into(),
        text: format!(
            "{clients} clients claim random keys of 32 hex digits, from another process unless the \
             row says embedded. The TTL is {} s, so no key expires during the measurement. The \
             expiring and the plain map are in separate clusters. {}\n\n\
             A TTL per key costs etcd a lease grant before each transaction, and the column \"To \
             etcd's\" refers to that row. A shared lease saves the grant, but its keys expire \
             together. Redis is one server without a replica, and fsyncs its append-only file \
             before it responds (`appendfsync always`).",
            TTL.as_secs(),
            turns::method(run)
        ),
        tables: vec![ratios, results.table(clients, Target::Etcd(Leases::PerKey))],
        ..Section::default()
    }])
}
