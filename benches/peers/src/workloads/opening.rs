//! The time to open one cell, and many concurrently.

use anyhow::{Result, ensure};

use super::shown;
use crate::format;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::samples::Samples;
#[cfg(feature = "mosaik")]
use crate::systems::mosaik::Mosaik;
use crate::systems::raft_once::{Client, RaftOnce};
use crate::systems::{MOSAIK, OURS};

/// The measurements on one node.
#[derive(Default)]
struct Results {
    /// The time until one cell is online.
    opened: Samples,
    /// The time until all of many concurrently opened cells are online.
    all_opened: Samples,
    /// A first write of a cell that is open everywhere.
    written: Samples,
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut ours = RaftOnce::start(run.directory("raft-once")).await?;
    let (mut voter, mut observer) = (Results::default(), Results::default());
    let mut errors = Vec::new();
    #[cfg(feature = "mosaik")]
    let (mut leader, mut other) = (Results::default(), Results::default());
    for round in 0..run.plan.rounds {
        measure_ours(run, &mut ours, Client::OtherVoter, &mut voter).await?;
        measure_ours(run, &mut ours, Client::Observer, &mut observer).await?;
        #[cfg(not(feature = "mosaik"))]
        let _ = round;
        #[cfg(feature = "mosaik")]
        if run.available.mosaik && round < run.plan.mosaik_rounds {
            // A failure of mosaik must not discard the results of raft-once.
            if let Err(error) = measure_mosaik(run, &mut leader, &mut other).await {
                let count = run.plan.mosaik_rounds;
                let round = round + 1;
                errors.push(format!("mosaik, round {round} of {count}: {error:#}"));
            }
        }
    }
    ours.stop().await;
    let mut results = vec![
        (OURS, "in a voter", &voter, run.plan.opened_concurrently),
        (
            OURS,
            "in an observer",
            &observer,
            run.plan.opened_concurrently,
        ),
    ];
    #[cfg(feature = "mosaik")]
    if run.available.mosaik {
        results.push((
            MOSAIK,
            "in the node that opened it first",
            &leader,
            run.plan.mosaik_cells,
        ));
        results.push((MOSAIK, "in another node", &other, run.plan.mosaik_cells));
    }
    Ok(vec![section(&results, errors)])
}

async fn measure_ours(
    run: &mut Run,
    ours: &mut RaftOnce,
    client: Client,
    results: &mut Results,
) -> Result<()> {
    let load = run.all(run.plan.opened_singly, 1);
    results.opened.add(ours.open(client, load).await?);
    let count = run.plan.opened_concurrently;
    let load = run.all(count, count);
    results
        .all_opened
        .add(whole(ours.open(client, load).await?, count)?);
    Ok(())
}

/// Starts new nodes in each round, because open mosaik cells use memory and CPU permanently.
#[cfg(feature = "mosaik")]
async fn measure_mosaik(run: &mut Run, leader: &mut Results, other: &mut Results) -> Result<()> {
    let mut mosaik = Mosaik::start(&run.directory("mosaik")).await?;
    leader.opened.add(mosaik.open(run.all(1, 1)).await?);
    let count = run.plan.mosaik_cells;
    let load = run.all(count, count);
    let opened = mosaik.open(load).await?;
    leader.all_opened.add(whole(opened, count)?);
    mosaik.open_on_followers(load.first, count).await?;
    let half = count.div_ceil(2);
    for (at_leader, results, first, count) in [
        (true, leader, load.first, half),
        (false, other, load.first + half, count - half),
    ] {
        let written = mosaik.write(
            at_leader,
            crate::load::Load {
                first,
                count,
                clients: 1,
                ..load
            },
        );
        results.written.add(written.await?);
    }
    Ok(())
}

/// Returns the total duration as one sample.
fn whole(samples: Samples, count: u64) -> Result<Samples> {
    ensure!(
        samples.count() as u64 == count,
        "only {} of {count} cells were opened in time",
        samples.count()
    );
    Ok(Samples::one(samples.elapsed()))
}

fn section(results: &[(&'static str, &str, &Results, u64)], errors: Vec<String>) -> Section {
    let mut table = Table::new(&[
        "System",
        "Where",
        "What",
        "Median",
        "p99, or the longest",
        "Counted",
    ]);
    type Pick = fn(&Results) -> &Samples;
    let picks: [(&str, Pick); 3] = [
        ("one cell opened, until it is online", |f| &f.opened),
        ("cells opened together, until all are online", |f| {
            &f.all_opened
        }),
        ("the first write of a cell that is open", |f| &f.written),
    ];
    for (what, pick) in picks {
        for &(system, location, results, concurrent) in results {
            let samples = pick(results);
            if samples.is_empty() {
                continue;
            }
            let many = what.starts_with("cells");
            let what = if many {
                format!("{concurrent} {what}")
            } else {
                what.into()
            };
            let tail = if samples.count() < 100 {
                samples.max()
            } else {
                samples.p99()
            };
            table.rows.push(vec![
                system.into(),
                location.into(),
                what,
                shown(samples.median()),
                shown(tail),
                format::count(samples.count()),
            ]);
        }
    }
    Section {
        title: "Cells are opened".into(),
        text: "Each cell is opened for the first time. A `Once` in mosaik is its own in-memory \
               Raft group: the first node opens and leads it, and the other two open it before \
               it is written."
            .into(),
        tables: vec![table],
        errors,
        ..Section::default()
    }
}
