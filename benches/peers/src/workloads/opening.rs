//! Cells that are opened: one, and many at once. In mosaik this takes seconds.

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

/// What is measured of a node.
#[derive(Default)]
struct Found {
    /// One cell: opened, and online.
    opened: Samples,
    /// Many cells at once: until all of them are online.
    all_opened: Samples,
    /// A first write of a cell that is open everywhere.
    written: Samples,
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut ours = RaftOnce::start(run.folder("raft-once")).await?;
    let (mut voter, mut observer) = (Found::default(), Found::default());
    let mut errors = Vec::new();
    #[cfg(feature = "mosaik")]
    let (mut leader, mut other) = (Found::default(), Found::default());
    for round in 0..run.plan.rounds {
        of_ours(run, &mut ours, Client::OtherVoter, &mut voter).await?;
        of_ours(run, &mut ours, Client::Observer, &mut observer).await?;
        #[cfg(not(feature = "mosaik"))]
        let _ = round;
        #[cfg(feature = "mosaik")]
        if run.available.mosaik && round < run.plan.mosaik_rounds {
            // Its failures are its own: they must not take the figures of others with them.
            if let Err(error) = of_mosaik(run, &mut leader, &mut other).await {
                let count = run.plan.mosaik_rounds;
                let round = round + 1;
                errors.push(format!("mosaik, round {round} of {count}: {error:#}"));
            }
        }
    }
    ours.stop().await;
    let mut found = vec![
        (OURS, "in a voter", &voter, run.plan.opened_at_once),
        (OURS, "in an observer", &observer, run.plan.opened_at_once),
    ];
    #[cfg(feature = "mosaik")]
    if run.available.mosaik {
        found.push((
            MOSAIK,
            "in the node that opened it first",
            &leader,
            run.plan.mosaik_cells,
        ));
        found.push((MOSAIK, "in another node", &other, run.plan.mosaik_cells));
    }
    Ok(vec![section(&found, errors)])
}

async fn of_ours(
    run: &mut Run,
    ours: &mut RaftOnce,
    client: Client,
    found: &mut Found,
) -> Result<()> {
    let load = run.all(run.plan.opened_singly, 1);
    found.opened.add(ours.open(client, load).await?);
    let count = run.plan.opened_at_once;
    let load = run.all(count, count);
    found
        .all_opened
        .add(whole(ours.open(client, load).await?, count)?);
    Ok(())
}

/// Nodes of its own in each round: its cells, once open, take memory and CPU all the time.
#[cfg(feature = "mosaik")]
async fn of_mosaik(run: &mut Run, leader: &mut Found, other: &mut Found) -> Result<()> {
    let mut mosaik = Mosaik::start(&run.folder("mosaik")).await?;
    leader.opened.add(mosaik.open(run.all(1, 1)).await?);
    let count = run.plan.mosaik_cells;
    let load = run.all(count, count);
    let opened = mosaik.open(load).await?;
    leader.all_opened.add(whole(opened, count)?);
    mosaik.follow(load.first, count).await?;
    let half = count.div_ceil(2);
    for (at_leader, found, first, count) in [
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
        found.written.add(written.await?);
    }
    Ok(())
}

/// The time of all together, as one sample.
fn whole(samples: Samples, count: u64) -> Result<Samples> {
    ensure!(
        samples.count() as u64 == count,
        "only {} of {count} cells were opened in time",
        samples.count()
    );
    Ok(Samples::one(samples.elapsed()))
}

fn section(found: &[(&'static str, &str, &Found, u64)], errors: Vec<String>) -> Section {
    let mut table = Table::new(&[
        "System",
        "Where",
        "What",
        "Median",
        "p99, or the longest",
        "Counted",
    ]);
    type Pick = fn(&Found) -> &Samples;
    let picks: [(&str, Pick); 3] = [
        ("one cell opened, until it is online", |f| &f.opened),
        ("cells opened together, until all are online", |f| {
            &f.all_opened
        }),
        ("the first write of a cell that is open", |f| &f.written),
    ];
    for (what, pick) in picks {
        for &(system, place, found, at_once) in found {
            let samples = pick(found);
            if samples.is_empty() {
                continue;
            }
            let many = what.starts_with("cells");
            let what = if many {
                format!("{at_once} {what}")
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
                place.into(),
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
