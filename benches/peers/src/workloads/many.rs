//! The effect of many decided cells on idle cost, restart time and claim latency.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::shown;
use crate::format;
use crate::ours::VOTERS;
use crate::proc;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::samples::Samples;
use crate::systems::raft_once::{Client, RaftOnce};

/// The metrics that are taken before and after the cells are decided.
struct Metrics {
    /// The mean per voter, in bytes.
    memory: f64,
    /// The mean per voter, in cores.
    cpu: f64,
    /// The packets per second of all nodes.
    packets: f64,
    /// Claims in the leader, by one client and by many.
    singly: Samples,
    together: Samples,
}

async fn read_metrics(run: &mut Run, ours: &mut RaftOnce) -> Result<Metrics> {
    let (mut singly, mut together) = (Samples::default(), Samples::default());
    let all = run.plan.clients;
    for _ in 0..run.plan.rounds {
        for (samples, clients) in [(&mut singly, 1), (&mut together, all)] {
            ours.claim(Client::Leader, run.warm_up(clients)).await?;
            samples.add(ours.claim(Client::Leader, run.measure(clients)).await?);
        }
    }
    tokio::time::sleep(run.plan.settle).await;
    let ids = ours.ids();
    let used = || proc::total_cpu_time(&ids);
    let (before, packets) = (used()?, proc::packets()?);
    tokio::time::sleep(run.plan.watch).await;
    let (seconds, nodes) = (run.plan.watch.as_secs_f64(), ids.len() as f64);
    let memory = ids.iter().map(|id| proc::resident(*id));
    Ok(Metrics {
        memory: memory.sum::<Result<u64>>()? as f64 / nodes,
        cpu: (used()? - before).as_secs_f64() / nodes / seconds,
        packets: (proc::packets()? - packets) as f64 / seconds,
        singly,
        together,
    })
}

/// Kills and restarts a voter. Returns the times until it has started and has served `read`.
pub async fn restart(ours: &mut RaftOnce, read: &str) -> Result<(Duration, Duration)> {
    let name = VOTERS[0];
    ours.kill(name)?;
    let began = Instant::now();
    ours.respawn(name).await?;
    let open = began.elapsed();
    ours.voter(name)?.request(read).await?;
    Ok((open, began.elapsed()))
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let count = run.plan.many_cells;
    let mut ours = RaftOnce::start(run.directory("raft-once")).await?;
    let few = read_metrics(run, &mut ours).await?;
    let first = run.numbers(count);
    let began = Instant::now();
    ours.fill("fill", first, count, run.plan.clients).await?;
    let filled = began.elapsed();
    let many = read_metrics(run, &mut ours).await?;
    let (open, serving) = restart(&mut ours, &format!("knows {}", first + count - 1)).await?;
    ours.stop().await;

    let mut table = Table::new(&["", "Before", "After", "Per cell"]);
    let mut row = |what: &str, few: String, many: String, each: String| {
        table.rows.push(vec![what.into(), few, many, each]);
    };
    let (none, rate) = (String::new, |samples: &Samples| {
        samples.rate().map(format::rate).context("no claims")
    });
    row(
        "A claim by one client, median",
        shown(few.singly.median()),
        shown(many.singly.median()),
        none(),
    );
    row(
        "Claims by all clients",
        rate(&few.together)?,
        rate(&many.together)?,
        none(),
    );
    row(
        "Memory of a voter",
        format::bytes(few.memory),
        format::bytes(many.memory),
        format::bytes((many.memory - few.memory).max(0.0) / count as f64),
    );
    row(
        "CPU of an idle voter",
        format::percent(few.cpu),
        format::percent(many.cpu),
        none(),
    );
    row(
        "Packets per second of the idle cluster",
        format!("{:.1}", few.packets),
        format!("{:.1}", many.packets),
        none(),
    );
    row(
        "Restart after SIGKILL, until started",
        none(),
        format::duration(open),
        none(),
    );
    row(
        "Restart after SIGKILL, until the first read",
        none(),
        format::duration(serving),
        none(),
    );
    Ok(vec![Section {
        title: "Many cells".into(),
        text: format!(
            "The three voters decide {} cells, with {} claims in flight in each, at {:.0} per \
               second. The measured claims run in the Raft leader. After {} s without writes, \
               the idle cluster is observed for {} s, and then one voter is killed and \
               restarted.",
            format::count(count as usize),
            run.plan.clients,
            count as f64 / filled.as_secs_f64(),
            run.plan.settle.as_secs(),
            run.plan.watch.as_secs(),
        ),
        tables: vec![table],
        ..Section::default()
    }])
}
