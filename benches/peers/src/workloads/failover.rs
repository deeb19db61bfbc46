//! The time from killing the Raft leader during writes until the next acknowledged write.

use std::time::Duration;

use anyhow::{Context, Result};

use super::shown;
use crate::child::Worker;
use crate::format;
use crate::ours::{self, VOTERS};
use crate::plan::{VALUE_BYTES, value};
use crate::prober::{Prober, WRITE_INTERVAL, now};
use crate::report::quantity::Quantity;
use crate::report::section::{Headline, Section, Table};
use crate::run::Run;
use crate::samples::Samples;
use crate::systems::etcd::Etcd;
use crate::systems::hiqlite::Hiqlite;
use crate::systems::raft_once::RaftOnce;
use crate::systems::voter;
use crate::systems::{ETCD, HIQLITE, OURS};

/// How long writes run before the leader is killed.
const WARM_UP: Duration = Duration::from_millis(500);
/// The key numbers reserved for each prober, more than it can use.
const NUMBERS: u64 = 1_000_000;

#[derive(Default)]
struct Results {
    voter: Samples,
    observer: Samples,
    etcd: Samples,
    hiqlite: Samples,
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut ours = RaftOnce::start(run.directory("raft-once")).await?;
    let mut etcd = match run.available.etcd.clone() {
        Some(program) => Some(Etcd::start(&program, run.directory("etcd")).await?),
        None => None,
    };
    let mut results = Results::default();
    for _ in 0..run.plan.kills {
        kill_ours(run, &mut ours, &mut results).await?;
        if let Some(etcd) = &mut etcd {
            kill_etcd(run, etcd, &mut results).await?;
        }
        if run.available.hiqlite {
            kill_hiqlite(run, &mut results).await?;
        }
    }
    ours.stop().await;
    Ok(vec![section(&results)])
}

async fn kill_ours(run: &mut Run, system: &mut RaftOnce, results: &mut Results) -> Result<()> {
    // A successful claim proves that there is a leader.
    ours::claim(system.observer(), run.numbers(1), value(VALUE_BYTES)).await?;
    let leader = system.leader().await?;
    let survivor = VOTERS.into_iter().find(|name| *name != leader);
    let survivor = survivor.context("three voters")?;
    let request = format!("probe {}", run.numbers(NUMBERS));
    system.voter(survivor)?.request(&request).await?;
    let prober = voter::probe(system.observer(), run.numbers(NUMBERS));
    tokio::time::sleep(WARM_UP).await;
    let killed = now();
    system.kill(leader)?;
    results.observer.add(acknowledged(&prober, killed).await?);
    let survivor = system.voter(survivor)?;
    results.voter.add(acknowledged_in(survivor, killed).await?);
    drop(prober);
    system.restart(leader).await
}

async fn kill_etcd(run: &mut Run, etcd: &mut Etcd, results: &mut Results) -> Result<()> {
    let leader = etcd.leader().await?;
    let prober = etcd.probe_without(leader, run.numbers(NUMBERS)).await?;
    tokio::time::sleep(WARM_UP).await;
    let killed = now();
    etcd.kill(leader)?;
    results.etcd.add(acknowledged(&prober, killed).await?);
    drop(prober);
    etcd.restart(leader).await
}

/// Kills the leader of a new cluster, because a killed node of hiqlite must rebuild its state.
async fn kill_hiqlite(run: &mut Run, results: &mut Results) -> Result<()> {
    let mut system = Hiqlite::start(run.directory("hiqlite")).await?;
    // A successful claim proves that the follower is connected to the leader.
    system.claim(false, run.warm_up(1)).await?;

    let (leader, mut followers) = system.into_leader_and_followers().await?;
    let survivor = followers.first_mut().context("three nodes")?;

    let request = format!("probe {}", run.numbers(NUMBERS));
    survivor.request(&request).await?;
    tokio::time::sleep(WARM_UP).await;

    let killed = now();
    drop(leader);
    results
        .hiqlite
        .add(acknowledged_in(survivor, killed).await?);
    Ok(())
}

async fn acknowledged(prober: &Prober, killed: u64) -> Result<Samples> {
    Ok(since(killed, prober.first_since(killed).await?))
}

/// Returns the outage that the prober in `node` has measured.
async fn acknowledged_in(node: &mut Worker, killed: u64) -> Result<Samples> {
    let first = node.request(&format!("acknowledged {killed}")).await?;
    Ok(since(killed, first.parse()?))
}

fn since(killed: u64, first: u64) -> Samples {
    Samples::one(Duration::from_nanos(first.saturating_sub(killed)))
}

fn section(results: &Results) -> Section {
    let rows = [
        (OURS, "writes from another voter", &results.voter),
        (OURS, "writes from an observer", &results.observer),
        (ETCD, "writes to the other members", &results.etcd),
        (HIQLITE, "writes from another node", &results.hiqlite),
    ];
    let rows = rows
        .into_iter()
        .filter(|(_, _, samples)| !samples.is_empty());
    let etcd = Quantity::duration(results.etcd.median());
    let mut table = Table::new(&[
        "System",
        "From where",
        "Median",
        "Longest",
        "To etcd's",
        "Kills",
    ]);
    for (system, case, samples) in rows {
        let median = Quantity::duration(samples.median());
        table.rows.push(vec![
            system.into(),
            case.into(),
            median.shown(),
            shown(samples.max()),
            median.ratio_to(&etcd),
            samples.count().to_string(),
        ]);
    }
    Section {
        title: "The leader is killed".into(),
        text: format!(
            "A write starts every {}, and the Raft leader gets SIGKILL. The result is the \
               time from the kill until a later write is acknowledged. etcd's client is already \
               connected to the other members. Each system has its default election timeout.",
            format::duration(WRITE_INTERVAL)
        ),
        tables: vec![table],
        headlines: vec![Headline {
            what: "Raft leader killed, until the next write".into(),
            is_main: true,
            ours: Quantity::duration(results.observer.median()),
            etcd,
            embedded: Quantity::duration(results.voter.median()),
            hiqlite: Quantity::duration(results.hiqlite.median()),
        }],
        ..Section::default()
    }
}
