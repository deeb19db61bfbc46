//! The time that a new client needs to read a decided value while two of three servers are down.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_once::{Network, Ticket};
use tokio::time::{sleep, timeout};

use super::shown;
use crate::format;
use crate::ours::{self, VOTERS};
use crate::plan::{VALUE_BYTES, value};
use crate::report::quantity::Quantity;
use crate::report::section::{Headline, Section, Table};
use crate::run::Run;
use crate::samples::Samples;
use crate::systems::etcd::{Consistency, Etcd};
use crate::systems::raft_once::RaftOnce;
use crate::systems::{ETCD, OURS};

/// The time between the kills and the first client, in which the survivor notices the outage.
const OUTAGE_BEFORE_READS: Duration = Duration::from_secs(3);
/// It exceeds the 7 s after which etcd gives up by itself.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

const SERIALIZABLE_READ: &str = "serializable read";

/// The reads of one kind.
struct Reads {
    system: &'static str,
    kind: &'static str,
    succeeded: Samples,
    attempts: usize,
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut reads = vec![measure_ours(run).await?];
    if let Some(program) = run.available.etcd.clone() {
        reads.extend(measure_etcd(run, &program).await?);
    }
    Ok(vec![section(&reads)])
}

async fn measure_ours(run: &mut Run) -> Result<Reads> {
    let mut system = RaftOnce::start(run.directory("raft-once")).await?;
    let (number, decided) = (run.numbers(1), value(VALUE_BYTES));
    ours::claim(system.observer(), number, decided.clone()).await?;

    let leader = system.leader().await?;
    let survivor = VOTERS.into_iter().find(|name| *name != leader);
    let survivor = survivor.context("three voters")?;
    let request = format!("applied {number}");
    system.voter(survivor)?.request(&request).await?;

    for name in VOTERS.into_iter().filter(|name| *name != survivor) {
        system.kill(name)?;
    }
    sleep(OUTAGE_BEFORE_READS).await;

    let mut succeeded = Samples::default();
    for _ in 0..run.plan.rounds {
        succeeded.record(join_and_read(system.observer().ticket(), number, &decided).await?);
    }
    system.stop().await;

    Ok(Reads {
        system: OURS,
        kind: "`read_linearizable`",
        succeeded,
        attempts: run.plan.rounds,
    })
}

/// Returns how long a new observer takes to start and to read the cell.
async fn join_and_read(ticket: Ticket, number: u64, decided: &str) -> Result<Duration> {
    let start = Instant::now();
    let observer = Network::join(ticket).await?;
    let read = ours::cell(&observer, number).read_linearizable().await?;
    let elapsed = start.elapsed();

    observer.shutdown().await;
    ensure!(read.as_deref() == Some(decided), "the read is wrong");
    Ok(elapsed)
}

async fn measure_etcd(run: &mut Run, program: &Path) -> Result<Vec<Reads>> {
    let mut etcd = Etcd::start(program, run.directory("etcd")).await?;
    let number = run.numbers(1);
    etcd.claimer().await?(number).await?;

    let leader = etcd.leader().await?;
    let (survivor, follower) = ((leader + 1) % 3, (leader + 2) % 3);
    etcd.wait_until_current(survivor).await?;

    etcd.kill(leader)?;
    etcd.kill(follower)?;
    sleep(OUTAGE_BEFORE_READS).await;

    let mut all = Vec::new();
    for (kind, consistency) in [
        ("default read", Consistency::Linearizable),
        (SERIALIZABLE_READ, Consistency::Serializable),
    ] {
        let mut succeeded = Samples::default();
        for _ in 0..run.plan.rounds {
            let start = Instant::now();
            let read = etcd.connect_and_read(survivor, number, consistency);
            if let Ok(Ok(has_value)) = timeout(READ_TIMEOUT, read).await {
                ensure!(has_value, "the surviving member of etcd lacks the key");
                succeeded.record(start.elapsed());
            }
        }

        all.push(Reads {
            system: ETCD,
            kind,
            succeeded,
            attempts: run.plan.rounds,
        });
    }
    Ok(all)
}

fn section(reads: &[Reads]) -> Section {
    let mut table = Table::new(&["System", "Read", "Succeeded", "Median", "Longest"]);
    table.rows.extend(reads.iter().map(|reads| {
        vec![
            reads.system.into(),
            reads.kind.into(),
            format!("{} of {}", reads.succeeded.count(), reads.attempts),
            shown(reads.succeeded.median()),
            shown(reads.succeeded.max()),
        ]
    }));

    let median =
        |reads: Option<&Reads>| Quantity::duration(reads.and_then(|it| it.succeeded.median()));
    let headline = Headline {
        what: "Two servers down: first read (etcd's may be stale)".into(),
        is_main: true,
        ours: median(reads.iter().find(|reads| reads.system == OURS)),
        etcd: median(reads.iter().find(|reads| reads.kind == SERIALIZABLE_READ)),
        ..Headline::default()
    };

    Section {
        title: "Two of three servers are down".into(),
        text: format!(
            "The Raft leader and a follower get SIGKILL. After {}, new clients read a value that \
             the survivor has, one after another. The time includes connecting. raft-once's client \
             has the addresses of all voters, and etcd's only the survivor's.",
            format::duration(OUTAGE_BEFORE_READS)
        ),
        tables: vec![table],
        headlines: vec![headline],
        ..Section::default()
    }
}
