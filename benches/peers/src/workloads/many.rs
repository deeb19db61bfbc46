//! Very many decided cells: what they cost at rest, what a restart among them takes, and whether
//! the next claim is still as fast.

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

/// What the network is like before and after the cells are decided.
struct Seen {
    /// Of a voter, on average, in bytes.
    memory: f64,
    /// Of a voter, on average, in cores.
    cpu: f64,
    /// Packets of all nodes together, in a second.
    packets: f64,
    /// Claims in the leader, by one client and by many.
    singly: Samples,
    together: Samples,
}

async fn look(run: &mut Run, ours: &mut RaftOnce) -> Result<Seen> {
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
    Ok(Seen {
        memory: memory.sum::<Result<u64>>()? as f64 / nodes,
        cpu: (used()? - before).as_secs_f64() / nodes / seconds,
        packets: (proc::packets()? - packets) as f64 / seconds,
        singly,
        together,
    })
}

/// A voter is killed and started again: until it is open, and until it has answered this request.
pub async fn restart(ours: &mut RaftOnce, knows: &str) -> Result<(Duration, Duration)> {
    let name = VOTERS[0];
    ours.kill(name)?;
    let began = Instant::now();
    ours.start_again(name).await?;
    let open = began.elapsed();
    ours.voter(name)?.ask(knows).await?;
    Ok((open, began.elapsed()))
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let count = run.plan.many_cells;
    let mut ours = RaftOnce::start(run.folder("raft-once")).await?;
    let few = look(run, &mut ours).await?;
    let first = run.numbers(count);
    let began = Instant::now();
    ours.fill("fill", first, count, run.plan.clients).await?;
    let filled = began.elapsed();
    let many = look(run, &mut ours).await?;
    let (open, serving) = restart(&mut ours, &format!("knows {}", first + count - 1)).await?;
    ours.stop().await;

    let mut table = Table::new(&["", "Before", "With them", "Of each cell"]);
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
        "CPU of a voter at rest",
        format::percent(few.cpu),
        format::percent(many.cpu),
        none(),
    );
    row(
        "Packets of all nodes at rest, in a second",
        format!("{:.1}", few.packets),
        format!("{:.1}", many.packets),
        none(),
    );
    row(
        "A voter killed and started: until it is open",
        none(),
        format::duration(open),
        none(),
    );
    row(
        "A voter killed and started: until it has answered for a cell",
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
