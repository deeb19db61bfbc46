//! The latency of other writes while all entries of a large expiring map expire together.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use raft_once::Network;

use super::shown;
use crate::format;
use crate::load;
use crate::ours::{self, Store};
use crate::plan::{VALUE_BYTES, value};
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::samples::{Samples, nanos};
use crate::systems::raft_once::RaftOnce;

const FILL_CLIENTS: u64 = 256;
/// The deadline is set so that a fill at this rate ends in time.
const FILL_RATE_MIN: u32 = 6_000;
/// How long the latency is measured before the deadline.
const BASELINE: Duration = Duration::from_secs(5);
/// The map is polled for remaining entries after this many claims.
const CLAIMS_PER_POLL: u64 = 100;

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let count = run.plan.many_slots;
    let cluster = RaftOnce::start(run.directory("burst")).await?;
    let observer = cluster.observer().clone();
    let filled_by = Instant::now() + Duration::from_secs(count) / FILL_RATE_MIN + BASELINE;
    let deadline = filled_by + BASELINE;
    let network = observer.clone();
    let claim = move |number| {
        let ttl = deadline.saturating_duration_since(Instant::now());
        let map = Store::ExpiringMap(ttl).open(&network);
        async move { map.claim(number, value(VALUE_BYTES)).await }
    };
    let map = ours::expiring_map(&observer, BASELINE);
    load::all(0, count, FILL_CLIENTS, claim).await?;
    ensure!(Instant::now() < filled_by, "the map was filled too slowly");
    tokio::time::sleep_until(filled_by.into()).await;
    ensure!(map.len().await? == count, "entries have expired early");

    let before = probe(run, &observer, async || Ok(Instant::now() >= deadline)).await?;
    let during = probe(run, &observer, async || Ok(map.len().await? == 0)).await?;
    let removal = deadline.elapsed();
    cluster.stop().await;

    let mut table = Table::new(&["One client", "Claims", "Median", "p99", "Highest"]);
    for (when, samples) in [
        ("Before the deadline", before),
        ("During the removal", during),
    ] {
        let latencies = [samples.median(), samples.p99(), samples.max()].map(shown);
        let row = [when.into(), format::count(samples.count())].into_iter();
        table.rows.push(row.chain(latencies).collect());
    }
    Ok(vec![Section {
        title: "Many entries expire together".into(),
        text: format!(
            "An observer claims {} random keys, with TTLs that all end at the same moment. One \
             client then claims new cells, one at a time, until the last entry is removed, which \
             takes {}.",
            format::count(count as usize),
            format::duration(removal),
        ),
        tables: vec![table],
        ..Section::default()
    }])
}

/// Claims new cells one at a time until `is_done`.
async fn probe(
    run: &mut Run,
    network: &Network,
    is_done: impl AsyncFn() -> Result<bool>,
) -> Result<Samples> {
    let (mut latencies, start) = (Vec::new(), Instant::now());
    while !is_done().await? {
        for _ in 0..CLAIMS_PER_POLL {
            let began = Instant::now();
            ours::claim(network, run.numbers(1), value(VALUE_BYTES)).await?;
            latencies.push(nanos(began.elapsed()));
        }
    }
    Ok(Samples::new(latencies, start.elapsed()))
}
