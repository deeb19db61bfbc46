//! Many concurrent initializers, locks and tasks on one node: on a busy machine, on an idle one,
//! and without a quorum.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::busy::{self, BusyLoops};
use crate::format;
use crate::ours::{Store, VOTERS};
use crate::proc;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::samples::Samples;
use crate::surge::{self, KINDS};
use crate::systems::raft_once::{Client, RaftOnce};

const SOURCES: [(Client, &str); 2] = [
    (Client::Observer, "observer"),
    (Client::OtherVoter, "follower"),
];

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let tables = vec![
        on_a_busy_machine(run).await?,
        exclusive_rate(run).await?,
        without_a_quorum(run).await?,
    ];
    Ok(vec![Section {
        title: "Many concurrent calls".into(),
        text: format!(
            "In the first table, one node holds a lease and then starts {calls} calls together, \
             beside {} busy loops. Each call has its own key and {} of work, and the node also \
             claims an unrelated cell. The second table compares two calls on an idle machine, \
             with {} callers. In the third, {calls} calls wait on an observer after two of the \
             three voters were killed.",
            busy::LOOPS,
            format::duration(surge::WORK),
            run.plan.clients,
            calls = format::count(run.plan.concurrent_calls as usize),
        ),
        tables,
        ..Section::default()
    }])
}

async fn on_a_busy_machine(run: &mut Run) -> Result<Table> {
    let mut table = Table::new(&[
        "Call",
        "From",
        "Succeeded",
        "Work started",
        "Duration",
        "Earlier lease",
        "Unrelated claim",
    ]);
    let count = run.plan.concurrent_calls;
    for kind in KINDS {
        for (client, source) in SOURCES {
            let mut cluster = RaftOnce::start(run.directory("concurrency")).await?;
            let busy = BusyLoops::start(&run.directory("busy"))?;
            let first = run.numbers(count + 1);
            let result = cluster.surge(client, kind, first, count).await?;
            drop(busy);
            cluster.stop().await;
            let row = [format!("`{kind}`"), source.into()].into_iter();
            let row = row.chain(result.split('\t').map(String::from));
            table.rows.push(row.collect());
        }
    }
    Ok(table)
}

async fn exclusive_rate(run: &mut Run) -> Result<Table> {
    let mut table = Table::new(&["From", "`claim`", "`get_or_init_exclusive`", "Share"]);
    let mut cluster = RaftOnce::start(run.directory("exclusive")).await?;
    for (client, source) in SOURCES {
        let mut samples = [Samples::default(), Samples::default()];
        for _ in 0..run.plan.rounds {
            for (store, samples) in [Store::Cells, Store::Exclusive].iter().zip(&mut samples) {
                let load = run.turn(run.plan.clients);
                samples.add(cluster.claim_in(*store, client, load).await?);
            }
        }
        let [claims, exclusive] = samples.map(|samples| samples.rate());
        let (claims, exclusive) = claims.zip(exclusive).context("no call has finished")?;
        table.rows.push(vec![
            source.into(),
            format::rate(claims),
            format::rate(exclusive),
            format::percent(exclusive / claims),
        ]);
    }
    cluster.stop().await;
    Ok(table)
}

async fn without_a_quorum(run: &mut Run) -> Result<Table> {
    let mut table = Table::new(&["Waiting call", "Observer's CPU, of a core", "Voter's"]);
    let count = run.plan.concurrent_calls;
    for kind in KINDS {
        let mut cluster = RaftOnce::start(run.directory("outage")).await?;
        for name in &VOTERS[1..] {
            cluster.kill(name)?;
        }
        let calls = surge::start(cluster.observer(), kind, run.numbers(count), count);
        tokio::time::sleep(run.plan.settle).await;
        let ids = [std::process::id(), cluster.ids()[0]];
        let before = ids.map(proc::cpu_time);
        tokio::time::sleep(run.plan.watch).await;
        let mut row = vec![format!("`{kind}`")];
        for (id, before) in ids.into_iter().zip(before) {
            let used: Duration = proc::cpu_time(id)? - before?;
            row.push(format::percent(used.div_duration_f64(run.plan.watch)));
        }
        table.rows.push(row);
        drop(calls);
        cluster.stop().await;
    }
    Ok(table)
}
