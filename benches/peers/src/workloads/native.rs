//! Claims through each system's native protocol, on loopback and with the delays of a cloud zone.

use std::time::Duration;

use anyhow::{Context, Result};

use super::turns::{self, Columns, Metric, Results};
use crate::format;
use crate::host::Host;
use crate::ours::Store;
use crate::report::section::Section;
use crate::run::Run;
use crate::systems::etcd::Etcd;
use crate::systems::hiqlite::{Durability, Hiqlite};
use crate::systems::raft_once::{Client, RaftOnce};
use crate::systems::{ETCD, HIQLITE, OURS};
use crate::zone::Zone;

const CLIENTS: [u64; 3] = [1, 64, 256];
pub const ZONE_ROUND_TRIP: Duration = Duration::from_millis(1);
pub const ZONE_FSYNC: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Remote,
    RemoteStruct,
    Etcd,
    Embedded,
    Hiqlite,
    HiqliteDeferred,
}

const COLUMNS: Columns<Target> = Columns {
    ours: Target::Remote,
    etcd: Target::Etcd,
    embedded: Some(Target::Embedded),
    hiqlite: Some(Target::Hiqlite),
};

impl turns::Target for Target {
    fn label(self) -> (&'static str, &'static str) {
        match self {
            Self::Remote => (OURS, "in another process"),
            Self::RemoteStruct => (OURS, "a struct, in another process"),
            Self::Etcd => (ETCD, "in another process"),
            Self::Embedded => (OURS, "embedded in the leader"),
            Self::Hiqlite => (HIQLITE, "embedded in the leader"),
            Self::HiqliteDeferred => (HIQLITE, "embedded, default: responds before the fsync"),
        }
    }
}

async fn measure(run: &mut Run, hosts: [Host; 3]) -> Result<Results<Target>> {
    let mut ours = RaftOnce::start_on(hosts.clone(), run.directory("raft-once")).await?;
    let mut targets = vec![Target::Remote, Target::RemoteStruct, Target::Embedded];

    let mut etcd = None;
    if let Some(program) = run.available.etcd.clone() {
        etcd = Some(Etcd::start_on(hosts.clone(), &program, run.directory("etcd")).await?);
        targets.push(Target::Etcd);
    }

    let (mut synced, mut deferred) = (None, None);
    if run.available.hiqlite {
        let mut start =
            |durability| Hiqlite::start_on(&hosts, durability, run.directory("hiqlite"));
        let both = tokio::try_join!(start(Durability::Synced), start(Durability::Deferred))?;
        (synced, deferred) = (Some(both.0), Some(both.1));
        targets.extend([Target::Hiqlite, Target::HiqliteDeferred]);
    }

    let claim = async |target, load| match target {
        Target::Remote => ours.claim(Client::Observer, load).await,
        Target::RemoteStruct => {
            ours.claim_in(Store::StructCells, Client::Observer, load)
                .await
        }
        Target::Etcd => etcd.as_ref().context("no etcd")?.claim(true, load).await,
        Target::Embedded => ours.claim(Client::Leader, load).await,
        Target::Hiqlite => {
            synced
                .as_mut()
                .context("no hiqlite")?
                .claim(true, load)
                .await
        }
        Target::HiqliteDeferred => {
            deferred
                .as_mut()
                .context("no hiqlite")?
                .claim(true, load)
                .await
        }
    };
    let results = turns::measure(run, &targets, &CLIENTS, claim).await?;
    ours.stop().await;
    Ok(results)
}

pub async fn on_loopback(run: &mut Run) -> Result<Vec<Section>> {
    let results = measure(run, Host::three_local()).await?;
    let rows = [
        (1, Metric::Median),
        (64, Metric::Rate),
        (256, Metric::Rate),
        (64, Metric::Cpu),
        (256, Metric::Cpu),
    ];
    Ok(vec![Section {
        title: "Claims on loopback".into(),
        text: format!(
            "Each client has one claim of a new key in flight. raft-once opens a `Once` and claims \
             it, with a `String` or with a struct of that and three more fields; etcd runs a \
             transaction that puts the key if its version is 0, and hiqlite an `INSERT` with \
             `ON CONFLICT DO NOTHING`. In another process, raft-once's clients share one observer, \
             and etcd's have one gRPC connection each to the leader. \
             Server CPU is that of all three servers, so it includes the embedded clients but no \
             others. {}",
            turns::method(run)
        ),
        tables: CLIENTS
            .map(|clients| results.table(clients, Target::Etcd))
            .into(),
        headlines: rows
            .map(|(clients, metric)| results.headline("Loopback", COLUMNS, clients, metric))
            .into(),
        ..Section::default()
    }])
}

pub async fn in_a_zone(run: &mut Run) -> Result<Vec<Section>> {
    if !run.available.isolated {
        eprint!("needs a network namespace: ");
        return Ok(Vec::new());
    }
    let zone = Zone::start(&run.directory("zone"), ZONE_ROUND_TRIP, ZONE_FSYNC)?;
    let round_trip = zone.round_trip()?;
    let results = measure(run, zone.hosts.clone()).await?;
    let rows = [(1, Metric::Median), (64, Metric::Rate), (256, Metric::Rate)];
    let (network_ms, fsync_ms) = (ZONE_ROUND_TRIP.as_millis(), ZONE_FSYNC.as_millis());
    let title = format!("Claims with a {network_ms} ms network and a {fsync_ms} ms fsync");
    let prefix = format!("{network_ms} ms network, {fsync_ms} ms fsync");
    Ok(vec![Section {
        text: format!(
            "This is the `loopback` workload with the delays of a cloud zone. Each server and the \
             client process has its own network namespace. A user-space router adds {network_ms} \
             ms to every round trip between them (measured: {}), and a seccomp filter adds \
             {fsync_ms} ms to every fsync or msync. Both share the cores with the servers, but do \
             not count as server CPU. Embedded clients save the round trip to the leader. {}",
            format::duration(round_trip),
            turns::method(run)
        ),
        tables: CLIENTS
            .map(|clients| results.table(clients, Target::Etcd))
            .into(),
        headlines: rows
            .map(|(clients, metric)| results.headline(&prefix, COLUMNS, clients, metric))
            .into(),
        title,
        ..Section::default()
    }])
}
