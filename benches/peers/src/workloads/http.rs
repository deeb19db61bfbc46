//! Claims through the HTTP API of `once serve`, beside etcd's JSON gateway.

use anyhow::{Context, Result};

use super::turns::{self, Columns, Metric};
use crate::report::section::Section;
use crate::run::Run;
use crate::systems::etcd::Etcd;
use crate::systems::once_serve::OnceServe;
use crate::systems::{ETCD, ONCE};

const CLIENTS: [u64; 2] = [1, 64];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Once,
    Etcd,
}

impl turns::Target for Target {
    fn label(self) -> (&'static str, &'static str) {
        match self {
            Self::Once => (ONCE, "HTTP API"),
            Self::Etcd => (ETCD, "JSON gateway"),
        }
    }
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let Some(program) = run.available.once.clone() else {
        return Ok(Vec::new());
    };
    let mut once = OnceServe::start(&program, &run.directory("once"))?;
    let etcd = match run.available.etcd.clone() {
        Some(program) => Some(Etcd::start(&program, run.directory("etcd")).await?),
        None => None,
    };
    let mut targets = vec![Target::Once];
    targets.extend(etcd.iter().map(|_| Target::Etcd));
    let claim = async |target, load| match target {
        Target::Once => once.claim(load).await,
        Target::Etcd => etcd.as_ref().context("no etcd")?.claim_by_http(load).await,
    };
    let results = turns::measure(run, &targets, &CLIENTS, claim).await?;
    let columns = Columns {
        ours: Target::Once,
        etcd: Target::Etcd,
        embedded: None,
        hiqlite: None,
    };
    Ok(vec![Section {
        title: "Claims over HTTP".into(),
        text: format!(
            "Clients send HTTP/1.1 requests to the Raft leader, on loopback and without TLS. \
             `once serve` gets `PUT /api/cells/KEY` and checks a ticket for each. etcd gets the \
             `loopback` workload's transaction as `POST /v3/kv/txn`, without authentication. Each \
             client keeps its connection. {}",
            turns::method(run)
        ),
        tables: CLIENTS
            .map(|clients| results.table(clients, Target::Etcd))
            .into(),
        headlines: vec![
            results.headline("HTTP", columns, 1, Metric::Median),
            results.headline("HTTP", columns, 64, Metric::Rate),
        ],
        ..Section::default()
    }])
}
