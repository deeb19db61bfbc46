//! The leader is killed during writes: how long until the next one is acknowledged.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::shown;
use crate::format;
use crate::ours::{self, VOTERS};
use crate::plan::{VALUE_BYTES, value};
use crate::prober::{EVERY, Prober, now};
use crate::report::quantity::Quantity;
use crate::report::section::{Headline, Section, Table};
use crate::run::Run;
use crate::samples::Samples;
use crate::systems::etcd::Etcd;
use crate::systems::raft_once::RaftOnce;
use crate::systems::voter;
use crate::systems::{ETCD, OURS};

/// Writes go on for so long before the leader is killed.
const BEFORE: Duration = Duration::from_millis(500);
/// No system takes so long.
const GIVE_UP: Duration = Duration::from_secs(20);
/// A prober never comes to the numbers of the next.
const NUMBERS: u64 = 1_000_000;

#[derive(Default)]
struct Found {
    voter: Samples,
    observer: Samples,
    etcd: Samples,
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut ours = RaftOnce::start(run.folder("raft-once")).await?;
    let mut etcd = match run.available.etcd.clone() {
        Some(program) => Some(Etcd::start(&program, run.folder("etcd")).await?),
        None => None,
    };
    let mut found = Found::default();
    for _ in 0..run.plan.kills {
        kill_ours(run, &mut ours, &mut found).await?;
        if let Some(etcd) = &mut etcd {
            kill_etcd(run, etcd, &mut found).await?;
        }
    }
    ours.stop().await;
    Ok(vec![section(&found)])
}

async fn kill_ours(run: &mut Run, system: &mut RaftOnce, found: &mut Found) -> Result<()> {
    // A claim makes sure that somebody leads.
    ours::claim(system.observer(), run.numbers(1), value(VALUE_BYTES)).await?;
    let leader = system.leader().await?;
    let survivor = VOTERS.into_iter().find(|name| *name != leader);
    let survivor = survivor.context("three voters")?;
    let request = format!("probe {}", run.numbers(NUMBERS));
    system.voter(survivor)?.ask(&request).await?;
    let prober = voter::probe(system.observer(), run.numbers(NUMBERS));
    tokio::time::sleep(BEFORE).await;
    let killed = now();
    system.kill(leader)?;
    let request = format!("acknowledged {killed} {}", GIVE_UP.as_millis());
    system.voter(survivor)?.tell(&request).await?;
    found.observer.add(acknowledged(&prober, killed).await?);
    let voter = system.voter(survivor)?;
    let answer = voter.answer(&request, GIVE_UP * 2).await?;
    let first: u64 = answer
        .parse()
        .with_context(|| format!("no write of {survivor} was acknowledged: {answer}"))?;
    found.voter.add(since(killed, first));
    drop(prober);
    system.restart(leader).await
}

async fn kill_etcd(run: &mut Run, etcd: &mut Etcd, found: &mut Found) -> Result<()> {
    let leader = etcd.leader().await?;
    let prober = etcd.probe_without(leader, run.numbers(NUMBERS)).await?;
    tokio::time::sleep(BEFORE).await;
    let killed = now();
    etcd.kill(leader)?;
    found.etcd.add(acknowledged(&prober, killed).await?);
    drop(prober);
    etcd.restart(leader).await
}

async fn acknowledged(prober: &Prober, killed: u64) -> Result<Samples> {
    ensure!(prober.count() > 0, "nothing was ever acknowledged");
    let first = prober.first_since(killed, GIVE_UP).await;
    let first = first.with_context(|| format!("no write was acknowledged in {GIVE_UP:?}"))?;
    Ok(since(killed, first))
}

fn since(killed: u64, first: u64) -> Samples {
    Samples::one(Duration::from_nanos(first.saturating_sub(killed)))
}

fn section(found: &Found) -> Section {
    let rows = [
        (OURS, "writes from another voter", &found.voter),
        (OURS, "writes from an observer", &found.observer),
        (ETCD, "writes to the other members", &found.etcd),
    ];
    let rows = rows
        .into_iter()
        .filter(|(_, _, samples)| !samples.is_empty());
    let etcd = Quantity::duration(found.etcd.median());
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
            "A write starts every {}, and the Raft leader gets SIGKILL. The figure is the \
               time from the kill until a later write is acknowledged. etcd's client is already \
               connected to the other members.",
            format::duration(EVERY)
        ),
        tables: vec![table],
        headlines: vec![Headline {
            what: "Raft leader killed, until the next write".into(),
            ours: Quantity::duration(found.observer.median()),
            etcd,
            embedded: Quantity::duration(found.voter.median()),
        }],
        ..Section::default()
    }
}
